//! The path of one request: checks, route, then a redirect or the exchange with a backend.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use corten_api::rules::gateway::objects::UrlFilter;
use corten_base::tasks::{TaskKind, spawn};
use http::header::{CONNECTION, CONTENT_TYPE, HOST, LOCATION, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body::Body;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::time::{Instant, timeout_at};

use super::backend::{Backend, Lease};
use super::body::{Content, RequestBody, ResponseBody};
use super::connection::{Client, InFlight};
use super::headers;
use super::table::Table;
use crate::model::{Action, Forward, Protocol};
use crate::path;

/// The buffer for each direction of a WebSocket. Most are idle, so it is small.
const TUNNEL_BUFFER_BYTES: usize = 4 << 10;
const MALFORMED: StatusCode = StatusCode::BAD_REQUEST;
const MISCONFIGURED: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;

enum Decision {
    Redirect(u16, String),
    Forward(Exchange),
}

/// What a request keeps of the table, which may be replaced meanwhile.
struct Exchange {
    forward: Arc<Forward>,
    backend: Arc<Backend>,
    upgrade: Option<OnUpgrade>,
}

pub(super) async fn respond(
    mut in_flight: InFlight,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, Infallible> {
    let client = &in_flight.client;
    let (mut head, body) = request.into_parts();
    let is_http1 = head.version != Version::HTTP_2;
    let is_head = head.method == Method::HEAD;
    let result = match decide(client, &mut head) {
        Ok(Decision::Forward(exchange)) => exchange.run(head, body).await,
        Ok(Decision::Redirect(status, location)) => {
            let response = Response::builder()
                .status(status)
                .header(LOCATION, location);
            response
                .body(Content::Text(Bytes::new()))
                .map_err(|_| MISCONFIGURED)
        }
        Err(status) => Err(status),
    };
    let closes = matches!(result, Err(MALFORMED)) || client.port.is_draining.load(Relaxed);
    let mut response = result.unwrap_or_else(|status| refusal(status, is_head));
    if closes && is_http1 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let class = usize::from(response.status().as_u16() / 100).min(5);
    client.port.state.responses[class - 1].fetch_add(1, Relaxed);
    in_flight.set_blocked(true);
    Ok(response.map(|content| ResponseBody { content, in_flight }))
}

/// Routes a request. If it is to be forwarded, `head` becomes the head for the backend.
fn decide(client: &Client, head: &mut Parts) -> Result<Decision, StatusCode> {
    if head.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let authority = headers::authority(head).ok_or(MALFORMED)?;
    let host = headers::host(&authority).ok_or(MALFORMED)?;
    let path = path::decode(head.uri.path());
    if !path.starts_with(b"/")
        || path::has_dot_segment(&path)
        || !headers::has_plain_framing(&head.headers)
    {
        return Err(MALFORMED);
    }
    let table = client.port.state.table.load();
    if is_misdirected(&table, client, &host) {
        return Err(StatusCode::MISDIRECTED_REQUEST);
    }
    let route = table
        .route(client.port.number, &host, &path, head)
        .ok_or(StatusCode::NOT_FOUND)?;
    if route
        .allowed
        .as_ref()
        .is_some_and(|ranges| !ranges.iter().any(|range| range.contains(&client.address)))
    {
        return Err(StatusCode::FORBIDDEN);
    }
    let rewritten = |filter: &UrlFilter| {
        let mut target = path::rewrite(head.uri.path(), route.matches.path.len(), &filter.path)?;
        target.extend(head.uri.query().into_iter().flat_map(|query| ["?", query]));
        Some(target)
    };
    let forward = match &route.action {
        Action::Forward(forward) => Arc::clone(forward),
        Action::Refuse(status) => {
            return Err(StatusCode::from_u16(*status).unwrap_or(MISCONFIGURED));
        }
        Action::Location(status, url) => return Ok(Decision::Redirect(*status, url.clone())),
        Action::Redirect(filter) => {
            let target =
                rewritten(filter).or_else(|| head.uri.path_and_query().map(ToString::to_string));
            let url = origin(filter, client, &host) + &target.unwrap_or_default();
            return Ok(Decision::Redirect(filter.status_code.unwrap_or(302), url));
        }
    };
    let backend = Arc::clone(
        pick(&forward)
            .and_then(|key| table.backends.get(key))
            .ok_or(MISCONFIGURED)?,
    );
    if let Some(target) = rewritten(&forward.rewrite) {
        head.uri = target.try_into().map_err(|_| MISCONFIGURED)?;
    }
    let upgrade = headers::upgrade(head).filter(|_| !backend.protocol.http2);
    headers::forward_request(head, client, &authority);
    let host = forward.rewrite.hostname.as_ref();
    let host = host.and_then(|name| name.try_into().ok());
    head.headers.insert(HOST, host.unwrap_or(authority));
    headers::modify(&mut head.headers, &forward.request_headers);
    set_target(head, backend.protocol).ok_or(MALFORMED)?;
    let upgrade = upgrade.and_then(|protocol| {
        headers::set_upgrade(&mut head.headers, protocol);
        head.extensions.remove()
    });
    Ok(Decision::Forward(Exchange {
        forward,
        backend,
        upgrade,
    }))
}

/// Browsers reuse a connection for all names of its certificate. For other names, a new handshake would get another.
fn is_misdirected(table: &Table, client: &Client, host: &str) -> bool {
    let certificate = |name| table.certificate(client.port.number, name);
    let presented = client
        .server_name
        .as_deref()
        .filter(|name| *name != host)
        .and_then(certificate);
    presented.is_some_and(|it| {
        !it.covers(host) && !certificate(host).is_some_and(|own| Arc::ptr_eq(own, it))
    })
}

/// Scheme, host and port of a redirect.
fn origin(filter: &UrlFilter, client: &Client, host: &str) -> String {
    let scheme = filter.scheme.as_deref().unwrap_or(client.port.scheme());
    let host = filter.hostname.as_deref().unwrap_or(host);
    match (
        scheme,
        filter
            .port
            .or(filter.scheme.is_none().then_some(client.port.number)),
    ) {
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    }
}

/// Draws a backend by weight. `None` if all weights are zero.
fn pick(forward: &Forward) -> Option<&String> {
    let total: u64 = forward
        .backends
        .iter()
        .map(|(weight, _)| u64::from(*weight))
        .sum();
    let drawn = if total > 1 {
        rand::random_range(0..total)
    } else {
        0
    };
    let mut sum = 0;
    forward.backends.iter().find_map(|(weight, key)| {
        sum += u64::from(*weight);
        (drawn < sum).then_some(key)
    })
}

/// HTTP/2 has the host in the target, HTTP/1.1 in a header.
fn set_target(head: &mut Parts, protocol: Protocol) -> Option<()> {
    head.version = Version::HTTP_11;
    if protocol.http2 {
        let uri = Uri::builder().scheme(if protocol.tls { "https" } else { "http" });
        let uri = uri.authority(head.headers.remove(HOST)?.as_bytes());
        head.uri = uri
            .path_and_query(head.uri.path_and_query()?.clone())
            .build()
            .ok()?;
    } else if head.uri.authority().is_some() {
        head.uri = head.uri.path_and_query()?.to_string().try_into().ok()?;
    }
    Some(())
}

impl Exchange {
    async fn run(self, mut head: Parts, body: Incoming) -> Result<Response<Content>, StatusCode> {
        let limits = self.forward.limits;
        let body = RequestBody::new(body, limits);
        if body.size_hint().lower() > limits.body_bytes {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        headers::set_framing(
            &mut head.headers,
            body.size_hint().exact(),
            self.backend.protocol.http2,
        );
        let upload = body.upload();
        let mut sending = pin!(
            self.backend
                .send(Request::from_parts(head, body), limits.connect)
        );
        // The deadline of an upload moves with each frame, and may come closer with the last.
        let step = upload
            .as_ref()
            .map_or(limits.read, |_| limits.read.min(limits.send));
        let mut deadline = Instant::now() + step;
        let (mut response, lease) = loop {
            if let Ok(result) = timeout_at(deadline, &mut sending).await {
                break result
                    .map_err(|status| upload.and_then(|it| it.lock().error).unwrap_or(status))?;
            }
            let moved = upload
                .as_ref()
                .map(|it| it.lock().deadline)
                .filter(|moved| *moved > deadline);
            deadline = moved
                .ok_or(StatusCode::GATEWAY_TIMEOUT)?
                .min(deadline + step);
        };
        *response.version_mut() = Version::HTTP_11;
        let switched = (response.status() == StatusCode::SWITCHING_PROTOCOLS)
            .then(|| response.headers_mut().remove(UPGRADE));
        headers::forward_response(response.headers_mut());
        headers::modify(response.headers_mut(), &self.forward.response_headers);
        let Some(protocol) = switched else {
            return Ok(response.map(|body| Content::Backend(body, lease)));
        };
        let (client, protocol) = self.upgrade.zip(protocol).ok_or(StatusCode::BAD_GATEWAY)?;
        headers::set_upgrade(response.headers_mut(), protocol);
        let backend = hyper::upgrade::on(&mut response);
        spawn(
            "tunnel",
            TaskKind::Connection,
            Box::pin(tunnel(client, backend, lease)),
        );
        Ok(response.map(|_| Content::Text(Bytes::new())))
    }
}

async fn tunnel(client: OnUpgrade, backend: OnUpgrade, lease: Lease) -> hyper::Result<()> {
    let denied = lease.denied().clone();
    drop(lease);
    let (mut client, mut backend) = (TokioIo::new(client.await?), TokioIo::new(backend.await?));
    tokio::select! {
        biased;
        () = denied.wait() => {}
        _ = copy_bidirectional_with_sizes(&mut client, &mut backend, TUNNEL_BUFFER_BYTES, TUNNEL_BUFFER_BYTES) => {}
    }
    Ok(())
}

fn refusal(status: StatusCode, is_head: bool) -> Response<Content> {
    let text = if is_head {
        String::new()
    } else {
        format!("{status}\n")
    };
    let mut response = Response::new(Content::Text(text.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
