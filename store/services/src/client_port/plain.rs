//! The plain HTTP endpoints that every store member has on its client port: etcd's health checks and `/version`.
//!
//! Invariant: these endpoints are unauthenticated and therefore reveal no stored data.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;

use super::health;
use crate::replica::Replica;
use crate::services::ETCD_VERSION;
use crate::snapshot::STORAGE_VERSION;

/// Adds the health checks and `/version` of `replica` to the gRPC routes.
pub fn add_to(routes: Routes, replica: Arc<dyn Replica>) -> Routes {
    let fallback = tower::service_fn(move |request: Request<_>| {
        let replica = Arc::clone(&replica);
        let (head, _) = request.into_parts();
        async move { Ok::<_, Infallible>(answer(replica.as_ref(), &head).await) }
    });
    Routes::from(routes.into_axum_router().fallback_service(fallback))
}

/// Answers a request that no gRPC service has taken: a health check, `/version`, or an unknown path.
pub async fn answer(replica: &dyn Replica, request: &Parts) -> Response<Body> {
    if is_grpc(&request.headers) {
        return Status::unimplemented("").into_http();
    }
    let path = request.uri.path();
    if !matches!(path, "/health" | "/version") && !health::is_check(path) {
        return not_found();
    }
    if let Some(refusal) = refuse_method(&request.method) {
        return refusal;
    }
    let query = request.uri.query().unwrap_or_default();
    match path {
        "/health" => health::health(replica, query).await,
        "/version" => json(StatusCode::OK, version()),
        path => health::checks(replica, path, query).await,
    }
}

pub(super) fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Whether a request with these headers is a gRPC call.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// The response of a read-only endpoint to `method`, unless that is GET or HEAD.
pub fn refuse_method(method: &Method) -> Option<Response<Body>> {
    if method == Method::GET || method == Method::HEAD {
        return None;
    }
    let mut answer = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    let headers = answer.headers_mut();
    headers.insert(ALLOW, HeaderValue::from_static("GET"));
    Some(answer)
}

fn version() -> Vec<u8> {
    let version = serde_json::json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": STORAGE_VERSION,
        "storage": STORAGE_VERSION,
    });
    version.to_string().into_bytes()
}

/// A response with a JSON document.
pub fn json(status: StatusCode, body: Vec<u8>) -> Response<Body> {
    whole(status, "application/json", body.into())
}

pub(super) fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    whole(status, "text/plain; charset=utf-8", body.into())
}

fn whole(status: StatusCode, kind: &'static str, body: Bytes) -> Response<Body> {
    let mut answer = Response::new(Body::new(Full::new(body)));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(
        "x-content-type-options",
        HeaderValue::from_static("nosniff"),
    );
    answer
}
