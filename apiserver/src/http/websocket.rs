//! Watches and logs over WebSocket, for browsers: one event or log chunk per message.
//!
//! The request is handled as a plain GET, and only a successful response is upgraded. Logs use the subprotocol
//! `binary.k8s.io` (the default) or `base64.binary.k8s.io`. A watch sends JSON as text and protobuf as binary messages,
//! whatever its subprotocol is.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{Buf, Bytes, BytesMut};
use corten_api::protobuf::STREAM_MEDIA_TYPE;
use corten_api::status::{Reason, Status};
use corten_base::linger;
use corten_base::tasks::{TaskKind, spawn};
use futures::{SinkExt, StreamExt};
use http::header::{
    CONNECTION, ORIGIN, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE,
};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use crate::http::request::{Body, RequestInfo, empty};
use crate::http::verb::Verb;

/// The maximum size in bytes of a WebSocket message from a watch or log client. Such clients need to send only pings
/// and close frames, which are far smaller.
const INCOMING_BYTES_MAX: usize = 64 << 10;

const BINARY: &str = "binary.k8s.io";
const BASE64_BINARY: &str = "base64.binary.k8s.io";
/// The maximum size in bytes of one watch event that is sent over WebSocket. It is larger than any API object.
const EVENT_BYTES_MAX: usize = 64 << 20;

/// How the response body is split into messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    /// Each chunk of the response body is sent as one binary WebSocket message.
    Binary,
    /// Each chunk of the response body is sent as one WebSocket text message in base64.
    Base64,
    /// One text message per JSON line.
    Lines,
    /// One binary message per protobuf event, without the four bytes of length that precede it in the body.
    LengthPrefixed,
}

/// A WebSocket handshake that waits for the handler's response.
pub(crate) struct PendingUpgrade {
    upgrade: OnUpgrade,
    accept: HeaderValue,
    protocol: Option<HeaderValue>,
    framing: Framing,
}

/// If a watch or log request asks for a WebSocket upgrade, removes the upgrade headers so that the handler sees a plain
/// request, and returns the handshake to complete later. Returns `None` for any other request.
pub(crate) fn take_upgrade(
    info: &RequestInfo,
    request: &mut Request<Body>,
) -> Result<Option<PendingUpgrade>, Status> {
    let is_log = info.resource == "pods" && info.subresource == "log";
    if !asks_for_upgrade(request.headers()) || !(is_log || info.verb == Verb::Watch) {
        return Ok(None);
    }
    let key = request.headers().get(SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| Status::bad_request("Sec-WebSocket-Key is missing"))?;
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes()));
    let (protocol, framing) = negotiate_protocol(request.headers(), is_log)?;
    let protocol = protocol.and_then(|name| HeaderValue::from_str(name).ok());
    let upgrade = hyper::upgrade::on(&mut *request);
    for name in [
        CONNECTION,
        UPGRADE,
        SEC_WEBSOCKET_KEY,
        SEC_WEBSOCKET_PROTOCOL,
    ] {
        request.headers_mut().remove(name);
    }
    Ok(Some(PendingUpgrade {
        upgrade,
        accept: accept.map_err(Status::internal)?,
        protocol,
        framing,
    }))
}

/// Refuses the handshakes of a watch that upstream's WebSocket library refuses: with 403 if there is no `Origin` header,
/// and with 400 if the client offers several subprotocols.
pub(crate) fn check_strictly(info: &RequestInfo, headers: &HeaderMap) -> Result<(), Status> {
    if info.verb != Verb::Watch || !asks_for_upgrade(headers) {
        return Ok(());
    }
    if !headers.contains_key(ORIGIN) {
        let why = "a watch over WebSocket needs the header Origin";
        return Err(Status::with_code(403, Reason::Forbidden, why));
    }
    if offered_protocols(headers).len() > 1 {
        return Err(Status::bad_request(
            "a watch over WebSocket may offer only one subprotocol",
        ));
    }
    Ok(())
}

fn asks_for_upgrade(headers: &HeaderMap) -> bool {
    let upgrade = headers.get(UPGRADE);
    upgrade.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

fn offered_protocols(headers: &HeaderMap) -> Vec<&str> {
    headers
        .get_all(SEC_WEBSOCKET_PROTOCOL)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(',').map(str::trim))
        .collect()
}

/// Chooses one of the WebSocket subprotocols that the client offers, and the matching way to split the response into
/// messages. Authentication has already removed any subprotocol that carries a bearer token.
fn negotiate_protocol(
    headers: &HeaderMap,
    is_log: bool,
) -> Result<(Option<&str>, Framing), Status> {
    let offered = offered_protocols(headers);
    if !is_log {
        // A browser fails the connection unless the server names one of the subprotocols that it has offered.
        return Ok((offered.first().copied(), Framing::Lines));
    }
    if offered.is_empty() {
        return Ok((None, Framing::Binary));
    }
    let supported = offered.into_iter().find_map(|name| match name {
        BINARY => Some((Some(name), Framing::Binary)),
        BASE64_BINARY => Some((Some(name), Framing::Base64)),
        _ => None,
    });
    supported.ok_or_else(|| {
        Status::bad_request(format!(
            "unsupported WebSocket subprotocol; logs support {BINARY} and {BASE64_BINARY}"
        ))
    })
}

impl PendingUpgrade {
    /// Completes the WebSocket handshake if the handler's `response` has status 200, and then sends its body as
    /// WebSocket messages. Any other response is returned unchanged.
    pub(crate) fn respond(self, response: Response<Body>) -> Response<Body> {
        if response.status() != StatusCode::OK {
            return response;
        }
        let framing = match response.headers().get(http::header::CONTENT_TYPE) {
            Some(media_type) if media_type == STREAM_MEDIA_TYPE => Framing::LengthPrefixed,
            _ => self.framing,
        };
        let mut switching = Response::new(empty());
        *switching.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = switching.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(SEC_WEBSOCKET_ACCEPT, self.accept);
        if let Some(protocol) = self.protocol {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        let upgrade = self.upgrade;
        spawn("websocket", TaskKind::Connection, async move {
            match upgrade.await {
                Ok(upgraded) => {
                    let io = TokioIo::new(upgraded);
                    // Messages from the client are discarded, so a small limit on their size is enough.
                    let limit = Some(INCOMING_BYTES_MAX);
                    let config = WebSocketConfig::default()
                        .max_message_size(limit)
                        .max_frame_size(limit);
                    let socket =
                        WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await;
                    send_body(socket, response.into_body(), framing).await;
                }
                Err(error) => tracing::debug!(%error, "the client left before the upgrade"),
            }
        });
        switching
    }
}

/// Sends `body` as WebSocket messages until it ends or the client disconnects.
async fn send_body<S>(mut socket: WebSocketStream<S>, mut body: Body, framing: Framing)
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
{
    let sending = async {
        let mut rest = BytesMut::new();
        // A log stream starts with an empty message, which tells clients that it is open. For a watch, the empty chunk
        // produces no message.
        for message in messages(framing, &mut rest, Bytes::new()) {
            socket.send(message).await.ok()?;
        }
        while rest.len() <= EVENT_BYTES_MAX {
            tokio::select! {
                biased;
                frame = body.frame() => {
                    let Some(Ok(frame)) = frame else {
                        let code = CloseCode::Normal;
                        let reason = "".into();
                        return socket.close(Some(CloseFrame { code, reason })).await.ok();
                    };
                    let Ok(chunk) = frame.into_data() else { continue };
                    for message in messages(framing, &mut rest, chunk) {
                        socket.send(message).await.ok()?;
                    }
                }
                // The socket is read so that pings are answered and a close frame is noticed. Each pong is flushed
                // before more is read.
                read = socket.next() => {
                    read?.ok()?;
                    socket.flush().await.ok()?;
                }
            }
        }
        None
    };
    sending.await;
    drop(body); // a watch need not wait for the client's close frame
    linger::close(socket.into_inner()).await;
}

/// Returns the WebSocket messages that are complete once `chunk` of the response body has arrived. `rest` buffers an
/// incomplete watch event between calls.
fn messages(framing: Framing, rest: &mut BytesMut, chunk: Bytes) -> Vec<Message> {
    match framing {
        Framing::Binary => vec![Message::Binary(chunk)],
        Framing::Base64 => vec![Message::Text(BASE64.encode(chunk).into())],
        Framing::Lines => {
            rest.extend_from_slice(&chunk);
            let mut lines = Vec::new();
            while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                let line = rest.split_to(end + 1);
                let line = String::from_utf8_lossy(&line).into_owned();
                lines.push(Message::Text(line.into()));
            }
            lines
        }
        Framing::LengthPrefixed => {
            rest.extend_from_slice(&chunk);
            std::iter::from_fn(|| take_length_prefixed(rest))
                .map(Message::Binary)
                .collect()
        }
    }
}

/// Removes the first protobuf event from `buffer`, if it is complete.
fn take_length_prefixed(buffer: &mut BytesMut) -> Option<Bytes> {
    let (prefix, event) = buffer.split_first_chunk()?;
    let length = usize::try_from(u32::from_be_bytes(*prefix)).ok()?;
    if event.len() < length {
        return None;
    }
    buffer.advance(size_of::<u32>());
    Some(buffer.split_to(length).freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_is_read_only_as_fast_as_it_reads() {
        let (near, far) = tokio::io::duplex(64);
        let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        let server = WebSocketStream::from_raw_socket(far, Role::Server, None).await;
        let idle = http_body_util::StreamBody::new(futures::stream::pending()).boxed_unsync();
        spawn(
            "test",
            TaskKind::Connection,
            send_body(server, idle, Framing::Lines),
        );
        let pings = async {
            for _ in 0..100 {
                client.send(Message::Ping("a".into())).await.unwrap();
            }
        };
        let hour = std::time::Duration::from_secs(3600);
        assert!(tokio::time::timeout(hour, pings).await.is_err());
        assert_eq!(
            client.next().await.unwrap().unwrap(),
            Message::Pong("a".into())
        );
    }

    #[test]
    fn messages_end_where_events_end() {
        let mut rest = BytesMut::new();
        let mut split = |chunk: &'static str| messages(Framing::Lines, &mut rest, chunk.into());
        assert_eq!(split("{\"a\""), []);
        let both = [Message::text("{\"a\":1}\n"), Message::text("{}\n")];
        assert_eq!(split(":1}\n{}\n{\"b"), both);
        assert_eq!(split("\":2}\n"), [Message::text("{\"b\":2}\n")]);
        let mut split =
            |chunk: &'static str| messages(Framing::LengthPrefixed, &mut rest, chunk.into());
        assert_eq!(split("\0\0\0\x02a"), []);
        assert_eq!(
            split("b\0\0\0\x01c\0\0"),
            [Message::binary("ab"), Message::binary("c")]
        );
        assert_eq!(split("\0\x01d"), [Message::binary("d")]);
        let chunk = || Bytes::from_static(b"hi");
        let binary = messages(Framing::Binary, &mut rest, chunk());
        assert_eq!(binary, [Message::binary(chunk())]);
        let letters = messages(Framing::Base64, &mut rest, chunk());
        assert_eq!(letters, [Message::text("aGk=")]);
    }

    #[test]
    fn the_clients_first_usable_subprotocol_is_chosen() {
        for (offered, is_log, expected) in [
            ("", true, Ok((None, Framing::Binary))),
            (
                "other, binary.k8s.io",
                true,
                Ok((Some(BINARY), Framing::Binary)),
            ),
            (
                "base64.binary.k8s.io, binary.k8s.io",
                true,
                Ok((Some(BASE64_BINARY), Framing::Base64)),
            ),
            ("v4.channel.k8s.io", true, Err(400)),
            ("", false, Ok((None, Framing::Lines))),
            (
                BASE64_BINARY,
                false,
                Ok((Some(BASE64_BINARY), Framing::Lines)),
            ),
        ] {
            let mut headers = HeaderMap::new();
            if !offered.is_empty() {
                headers.insert(SEC_WEBSOCKET_PROTOCOL, offered.parse().expect("a header"));
            }
            let chosen = negotiate_protocol(&headers, is_log).map_err(|status| status.code());
            assert_eq!(chosen, expected, "{offered}");
        }
    }
}
