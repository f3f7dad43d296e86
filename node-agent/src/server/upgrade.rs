//! HTTP upgrades: protocol negotiation, the 101 response and the task that serves the stream. The session is opened
//! before the 101, so its errors are plain HTTP errors.

use std::future::Future;

use corten_base::tasks::{TaskKind, spawn};
use http::header::{
    CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::access::AccessError;
use super::allowance::Allowance;
use super::route::{Body, HttpError, full};
use super::{spdy, websocket};
use crate::traits::{StreamRequest, StreamSession};

/// The header for SPDY subprotocol negotiation.
pub(super) const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
/// Supported exec and attach subprotocols, the newest first.
const WEBSOCKET_COMMAND: &[&str] = &[
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
];
const SPDY_COMMAND: &[&str] = &["v5.channel.k8s.io", "v4.channel.k8s.io"];

/// The protocol in the `Upgrade` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UpgradeKind {
    WebSocket,
    Spdy,
}

pub(super) fn wanted(headers: &HeaderMap) -> Option<UpgradeKind> {
    let upgrade = headers.get(UPGRADE)?.to_str().ok()?.to_ascii_lowercase();
    match upgrade.as_str() {
        "websocket" => Some(UpgradeKind::WebSocket),
        "spdy/3.1" => Some(UpgradeKind::Spdy),
        _ => None,
    }
}

/// Chooses a subprotocol: the first one that the client offers in the request header `header` and that is also in the
/// supported list `ours`.
pub(super) fn negotiate(
    headers: &HeaderMap,
    header: &HeaderName,
    ours: &[&'static str],
) -> Option<&'static str> {
    headers
        .get_all(header)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(',').map(str::trim))
        .find_map(|offered| ours.iter().find(|protocol| **protocol == offered))
        .copied()
}

/// Chooses the subprotocol of a WebSocket from `ours`. A client that offers none gets the unversioned channel protocol,
/// whose name is "". Returns `None` if there is no subprotocol in common.
///
/// The first protocol in `ours`, which is the newest, wins wherever the client lists it. The reason is that upstream
/// hands every request that offers the newest protocol to a handler that speaks no other
/// (`pkg/kubelet/server/server.go`). Among the remaining protocols, the client's order decides.
pub(super) fn negotiate_channels(
    headers: &HeaderMap,
    ours: &[&'static str],
) -> Option<&'static str> {
    if !headers.contains_key(SEC_WEBSOCKET_PROTOCOL) {
        return Some("");
    }
    negotiate(headers, &SEC_WEBSOCKET_PROTOCOL, ours.get(..1)?)
        .or_else(|| negotiate(headers, &SEC_WEBSOCKET_PROTOCOL, ours))
}

/// Upgrades an exec or attach request to WebSocket or SPDY, and serves the session in a new task. Returns the 101
/// response.
pub(super) async fn remote(
    mut request: Request<Incoming>,
    streams: &StreamRequest,
    session: impl Future<Output = Result<StreamSession, AccessError>>,
    allowance: Allowance,
) -> Result<Response<Body>, HttpError> {
    let bad = |message: &str| HttpError(StatusCode::BAD_REQUEST, message.to_owned());
    let kind = wanted(request.headers())
        .ok_or_else(|| bad("you must ask for an upgrade to WebSocket or SPDY/3.1"))?;
    let headers = request.headers();
    let (protocol, ours) = match kind {
        UpgradeKind::WebSocket => (
            negotiate_channels(headers, WEBSOCKET_COMMAND),
            WEBSOCKET_COMMAND,
        ),
        UpgradeKind::Spdy => (
            negotiate(headers, &STREAM_PROTOCOL, SPDY_COMMAND),
            SPDY_COMMAND,
        ),
    };
    let protocol = protocol.ok_or_else(|| {
        HttpError(
            StatusCode::FORBIDDEN,
            format!(
                "unsupported subprotocol; this server supports {}",
                ours.join(", ")
            ),
        )
    })?;
    let response = match kind {
        UpgradeKind::WebSocket => websocket_response(request.headers(), protocol)?,
        UpgradeKind::Spdy => spdy_response(protocol),
    };
    let session = session.await?;
    let upgrade = hyper::upgrade::on(&mut request);
    let streams = streams.clone();
    spawn("remote-command", TaskKind::Connection, async move {
        match upgrade.await {
            Ok(upgraded) => match kind {
                UpgradeKind::WebSocket => {
                    let framing = websocket::Framing::of(protocol);
                    let socket = websocket::accept(upgraded, allowance).await;
                    websocket::remote(socket, framing, &streams, session).await
                }
                UpgradeKind::Spdy => {
                    let io = hyper_util::rt::TokioIo::new(upgraded);
                    spdy::command::remote(io, &streams, session, allowance).await
                }
            },
            Err(error) => tracing::debug!(%error, "the client left before the upgrade"),
        }
    });
    Ok(response)
}

pub(super) fn websocket_response(
    headers: &HeaderMap,
    protocol: &'static str,
) -> Result<Response<Body>, HttpError> {
    let key = headers.get(SEC_WEBSOCKET_KEY).ok_or_else(|| {
        HttpError(
            StatusCode::BAD_REQUEST,
            "Sec-WebSocket-Key is missing".to_owned(),
        )
    })?;
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes()))
        .map_err(|error| HttpError(StatusCode::BAD_REQUEST, error.to_string()))?;
    let mut response = switching(HeaderValue::from_static("websocket"));
    response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, accept);
    if !protocol.is_empty() {
        response
            .headers_mut()
            .insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
    }
    Ok(response)
}

pub(super) fn spdy_response(protocol: &'static str) -> Response<Body> {
    let mut response = switching(HeaderValue::from_static("SPDY/3.1"));
    response
        .headers_mut()
        .insert(STREAM_PROTOCOL, HeaderValue::from_static(protocol));
    response
}

fn switching(to: HeaderValue) -> Response<Body> {
    let mut response = Response::new(full(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, to);
    response
}
