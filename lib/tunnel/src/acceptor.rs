//! The node's end of a tunnel, which answers the API server's requests.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::shutdown::Shutdown;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{Response, StatusCode};

use crate::keepalive;
use crate::protocol::{self, Server, Target, Transport};
use crate::stream::{self, Cause, Stream};

/// How long an API server may take to begin HTTP/2 on a tunnel that it has accepted.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest size in bytes of the headers of a request. It fits a list of several hundred API servers.
const HEADER_BYTES_MAX: u32 = 64 << 10;

/// An API server's request for a connection. Dropping it without an answer gives the API server an error.
pub struct Request {
    /// What the API server wants to connect to.
    pub target: Target,
    receiver: RecvStream,
    responder: SendResponse<Bytes>,
    cause: Cause,
    /// Counts the stream among the tunnel's streams to the node agent. `None` for other targets.
    session: Option<Arc<()>>,
}

/// What an API server has sent.
pub(crate) enum Message {
    Connect(Request),
    Servers(Vec<Server>),
}

/// How a tunnel has ended.
pub(crate) struct Ended {
    pub(crate) cause: String,
    /// The number of streams to the node agent itself, such as logs and execs, that were open.
    pub(crate) sessions: usize,
}

impl Request {
    /// Tells the API server that the connection is made. Returns `None` if the API server no longer waits for it.
    pub fn accept(mut self) -> Option<Stream> {
        let sender = self.responder.send_response(Response::new(()), false);
        let sender = sender.ok()?;
        Some(Stream::new(sender, self.receiver, self.cause, self.session))
    }

    /// Tells the API server that the target is not one that this node offers.
    pub fn refuse(mut self, why: &str) {
        respond(&mut self.responder, StatusCode::FORBIDDEN, Some(why));
    }

    /// Tells the API server that connecting to the target has failed.
    pub fn fail(mut self, why: &str) {
        respond(&mut self.responder, StatusCode::BAD_GATEWAY, Some(why));
    }
}

fn respond(responder: &mut SendResponse<Bytes>, status: StatusCode, error: Option<&str>) {
    let mut response = Response::new(());
    *response.status_mut() = status;
    if let Some(error) = error {
        protocol::set_error(response.headers_mut(), error);
    }
    // Sending fails only if the API server no longer waits for the answer.
    let _ = responder.send_response(response, true);
}

/// Serves a tunnel until it ends, and passes each message to `handle`, which must not block. Once `retire` is
/// triggered, the tunnel takes no new streams, and ends with its last one.
pub(crate) async fn serve(
    connection: Box<dyn Transport>,
    retire: Shutdown,
    mut handle: impl FnMut(Message),
) -> Ended {
    let (connection, last_read) = keepalive::watch(connection);
    let handshake = Box::pin(builder().handshake::<_, Bytes>(connection));
    let unused = |cause| Ended { cause, sessions: 0 };
    let mut connection = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(connection)) => Box::new(connection),
        Ok(Err(error)) => return unused(stream::why_closed(&error)),
        Err(_) => return unused("the API server did not begin to use it".to_owned()),
    };
    let pings = connection.ping_pong().expect("nobody else has taken it");
    let mut dead = std::pin::pin!(keepalive::until_dead(pings, last_read));
    let cause = Cause::default();
    let session = Arc::new(());
    let mut sessions = 0;
    let mut is_retired = false;
    let why = loop {
        let accepting = poll_fn(|context| {
            // The sessions are counted before each poll, because a poll that finds the tunnel broken also ends them.
            sessions = Arc::strong_count(&session) - 1;
            connection.poll_accept(context)
        });
        // All arms are cancel-safe: `dead` keeps its state between rounds, and the others have none.
        let accepted = tokio::select! {
            biased;
            () = retire.wait(), if !is_retired => None,
            accepted = accepting => Some(accepted),
            why = &mut dead => break why,
        };
        match accepted {
            None => {
                is_retired = true;
                connection.graceful_shutdown();
            }
            Some(None) => break stream::CLOSED.to_owned(),
            Some(Some(Err(error))) => break stream::why_closed(&error),
            Some(Some(Ok((request, responder)))) => {
                if let Some(message) = read(request, responder, &cause, &session) {
                    handle(message);
                }
            }
        }
    };
    Ended {
        cause: cause.get_or_init(|| why).clone(),
        sessions,
    }
}

fn builder() -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(protocol::STREAM_WINDOW)
        .initial_connection_window_size(protocol::CONNECTION_WINDOW)
        .max_concurrent_streams(protocol::STREAMS_MAX)
        .max_frame_size(protocol::FRAME_BYTES_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_send_buffer_size(protocol::SEND_BUFFER_BYTES)
        .data_frame_budget(protocol::SMALL_FRAMES_BYTES_MAX)
        .max_concurrent_reset_streams(protocol::STREAMS_MAX as usize)
        .max_pending_accept_reset_streams(protocol::STREAMS_MAX as usize)
        .reset_stream_duration(protocol::RESET_MEMORY);
    builder
}

/// Interprets a request of the API server. A request that this release does not understand is refused, and gives `None`.
fn read(
    request: http::Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
    cause: &Cause,
    session: &Arc<()>,
) -> Option<Message> {
    let path = request.uri().path();
    let query = request.uri().query().unwrap_or_default();
    if path == protocol::SERVERS_PATH {
        respond(&mut responder, StatusCode::OK, None);
        return Some(Message::Servers(protocol::servers_from_query(query)));
    }
    let Some(target) = Target::from_query(query).filter(|_| path == protocol::CONNECT_PATH) else {
        let why = "this release does not know that kind of target";
        respond(&mut responder, StatusCode::NOT_FOUND, Some(why));
        return None;
    };
    Some(Message::Connect(Request {
        session: (target == Target::Agent).then(|| Arc::clone(session)),
        target,
        receiver: request.into_body(),
        responder,
        cause: Arc::clone(cause),
    }))
}
