//! The API server's end of a tunnel, which opens the streams.
//!
//! Invariant: the node can open no stream and push nothing, so it makes the API server buffer data only on streams that
//! the API server has opened.

use std::sync::Arc;

use bytes::Bytes;
use corten_base::tenants::{Account, Budget, Tenant};
use corten_base::tenants::{Share, Shares};
use h2::client::SendRequest;
use http::{Request, StatusCode};

use crate::keepalive;
use crate::protocol::{self, Server, Target, Transport};
use crate::stream::{self, Cause, Stream};

/// The number of connections through one tunnel to the node agent itself, for logs, exec, attach, port-forward and
/// metrics.
///
/// Beyond this limit, further such requests for that node fail on that API server. From 80 % of it on, so do those of
/// the namespaces that have most.
const AGENT_STREAMS_MAX: u64 = 1_024;
/// The number of connections through one tunnel for the `proxy` subresources of pods, Services and the node.
///
/// Beyond this limit, further such requests for that node fail with 503 on that API server. From 80 % of it on, so do
/// those of the namespaces that have most.
const PROXY_STREAMS_MAX: u64 = 256;
/// The number of connections through one tunnel to admission and conversion webhooks.
///
/// Beyond this limit, the API server tries another pod of the webhook, or the call fails.
const WEBHOOK_STREAMS_MAX: u64 = 256;
/// The number of connections through one tunnel to aggregated API servers. Each watch holds one.
///
/// Beyond this limit, the API server tries another pod of the aggregated server, or the request fails with 503. From 80 %
/// of it on, so do the watches of the namespaces that have most.
const AGGREGATION_STREAMS_MAX: u64 = 512;
/// The largest size in bytes of the headers of a node's answer.
const HEADER_BYTES_MAX: u32 = 8 << 10;

/// What a stream is for. Each purpose has its own limit, so that users' streams cannot use up those of webhooks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// A request to the node agent.
    Agent,
    /// A user's request for a `proxy` subresource.
    Proxy,
    /// A call of an admission or conversion webhook.
    #[default]
    Webhook,
    /// A request to an aggregated API server.
    Aggregation,
}

/// The limit of each purpose, in the order of the variants.
const LIMITS: [u64; 4] = [
    AGENT_STREAMS_MAX,
    PROXY_STREAMS_MAX,
    WEBHOOK_STREAMS_MAX,
    AGGREGATION_STREAMS_MAX,
];

/// The tenant to which a stream is charged.
#[derive(Clone, Debug)]
pub struct Payer {
    /// The tenant of the request that needs the stream.
    pub tenant: Tenant,
    /// The API server's memory budget.
    pub budget: Arc<Budget>,
}

/// The window of one stream, charged to a tenant's memory until this is dropped. The whole window is charged from the
/// start, because the node may fill it at any time.
struct Window(Arc<Account>);

impl Window {
    fn charge(payer: &Payer) -> Result<Self, OpenError> {
        let account = payer.budget.ledger().account(&payer.tenant);
        let shortage = payer.budget.shortage();
        if shortage.is_some_and(|shortage| account.held_bytes() > shortage.share) {
            return Err(OpenError::ShortOfMemory(payer.tenant.clone()));
        }
        account.hold(protocol::STREAM_WINDOW.into());
        Ok(Self(account))
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.0.release(protocol::STREAM_WINDOW.into());
    }
}

/// Why no stream was opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The tunnel takes no new streams. Another tunnel of the same node may.
    #[error("{0}")]
    Closed(String),
    /// The limit of streams for the purpose is reached.
    #[error("too many connections are open through the node's tunnel")]
    Full,
    /// The streams for the purpose are scarce, and the tenant has its share of them.
    #[error(
        "too many connections are open through the node's tunnel, and {0} has its share of them"
    )]
    OverShare(Tenant),
    /// The API server's memory is scarce, and the tenant has its share of it.
    #[error("the API server is short of memory, and {0} holds more than its share")]
    ShortOfMemory(Tenant),
    /// The target is not one that the node offers.
    #[error("the node agent does not forward to it: {0}")]
    Refused(String),
    /// The node could not connect to the target.
    #[error("{0}")]
    Failed(String),
}

/// Opens streams on one tunnel. Clones share the tunnel and its limits.
#[derive(Clone)]
pub struct Opener {
    requests: SendRequest<Bytes>,
    slots: [Shares; LIMITS.len()],
    cause: Cause,
}

impl Opener {
    /// Starts the API server's end of a tunnel on an upgraded `connection`. The tunnel works while the returned future
    /// is polled. That future ends with the tunnel, and returns why it has ended.
    pub async fn start(
        connection: Box<dyn Transport>,
    ) -> Result<(Self, impl Future<Output = String> + Send), String> {
        let (connection, last_read) = keepalive::watch(connection);
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(protocol::STREAM_WINDOW)
            .initial_connection_window_size(protocol::CONNECTION_WINDOW)
            .max_frame_size(protocol::FRAME_BYTES_MAX)
            .max_header_list_size(HEADER_BYTES_MAX)
            .max_send_buffer_size(protocol::SEND_BUFFER_BYTES)
            .data_frame_budget(protocol::SMALL_FRAMES_BYTES_MAX)
            .max_concurrent_reset_streams(protocol::STREAMS_MAX as usize)
            .reset_stream_duration(protocol::RESET_MEMORY)
            .handshake(connection);
        let started = Box::pin(handshake).await;
        let (requests, connection) = started.map_err(|error| stream::why_closed(&error))?;
        let mut connection = Box::new(connection);
        let pings = connection.ping_pong().expect("nobody else has taken it");
        let opener = Self {
            requests,
            slots: LIMITS.map(Shares::new),
            cause: Cause::default(),
        };
        let cause = Arc::clone(&opener.cause);
        let running = async move {
            let why = tokio::select! {
                biased;
                ended = &mut connection => match ended {
                    Ok(()) => stream::CLOSED.to_owned(),
                    Err(error) => stream::why_closed(&error),
                },
                why = keepalive::until_dead(pings, last_read) => why,
            };
            cause.get_or_init(|| why).clone()
        };
        Ok((opener, running))
    }

    /// Asks the node for a connection to `target`, and waits for its answer. The caller must limit the time. A stream
    /// without a `payer` is the cluster's own.
    pub async fn open(
        &self,
        target: &Target,
        purpose: Purpose,
        payer: Option<&Payer>,
    ) -> Result<Stream, OpenError> {
        let slot = self.take_slot(purpose, payer)?;
        let path = protocol::CONNECT_PATH;
        let request = Request::post(format!("http://node{path}?{}", target.to_query()));
        let (response, sender) = self.send(request, false)?;
        let response = response.await.map_err(|error| self.closed(&error))?;
        let error = || protocol::error_of(response.headers());
        match response.status() {
            StatusCode::OK => {}
            StatusCode::BAD_GATEWAY => return Err(OpenError::Failed(error())),
            _ => return Err(OpenError::Refused(error())),
        }
        let cause = Arc::clone(&self.cause);
        Ok(Stream::new(sender, response.into_body(), cause, slot))
    }

    /// Tells the node which API servers are alive, and waits for its answer. The caller must limit the time.
    pub async fn announce(&self, servers: &[Server]) -> Result<(), OpenError> {
        let path = protocol::SERVERS_PATH;
        let query = protocol::servers_to_query(servers);
        let (response, _) = self.send(Request::put(format!("http://node{path}?{query}")), true)?;
        response.await.map_err(|error| self.closed(&error))?;
        Ok(())
    }

    /// Records why the caller is about to close the tunnel, for the errors of its streams.
    pub fn explain_close(&self, why: &str) {
        self.cause.get_or_init(|| why.to_owned());
    }

    /// The number of streams that are open or opening.
    pub fn streams(&self) -> usize {
        self.slots.iter().map(Shares::used).sum::<u64>() as usize
    }

    fn take_slot(
        &self,
        purpose: Purpose,
        payer: Option<&Payer>,
    ) -> Result<(Share, Option<Window>), OpenError> {
        let slots = &self.slots[purpose as usize];
        let Some(payer) = payer else {
            let share = slots.take(&Tenant::CLUSTER, 1).ok_or(OpenError::Full)?;
            return Ok((share, None));
        };
        let share = slots.take(&payer.tenant, 1);
        let share = share.ok_or_else(|| OpenError::OverShare(payer.tenant.clone()))?;
        Ok((share, Some(Window::charge(payer)?)))
    }

    fn send(
        &self,
        request: http::request::Builder,
        is_complete: bool,
    ) -> Result<(h2::client::ResponseFuture, h2::SendStream<Bytes>), OpenError> {
        // Requests beyond the node's own limit would queue up in the HTTP/2 library, without a bound.
        if self.requests.current_max_send_streams() < protocol::STREAMS_MAX as usize {
            let why = "the node allows too few streams on its tunnel";
            return Err(OpenError::Closed(why.to_owned()));
        }
        let request = request.body(());
        let request = request.map_err(|error| OpenError::Refused(error.to_string()))?;
        let sent = self.requests.clone().send_request(request, is_complete);
        sent.map_err(|error| self.closed(&error))
    }

    fn closed(&self, error: &h2::Error) -> OpenError {
        OpenError::Closed(stream::describe(error, &self.cause))
    }
}
