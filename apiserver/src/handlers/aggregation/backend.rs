//! The backend of one aggregated API group version: the HTTP client, the result of the last availability check, and the
//! proxy that forwards requests.
//!
//! Invariant: the aggregated server gets the authenticated user and none of the caller's credentials, and its redirects
//! never reach the caller, who would follow them with those credentials.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use corten_api::json::Get;
use corten_api::messages::proxy::Unreachable;
use corten_api::status::{Reason, Status};
use corten_base::tasks::{TaskKind, spawn};
use corten_json::Value;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONNECTION, LOCATION, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode};

use super::Aggregator;
use crate::access::authn::front_proxy;
use crate::access::user::{Caller, GROUP_MASTERS, User};
use crate::handlers::streaming::{forwarded_headers, payer_of, pipe};
use crate::http::request::{Body, decode, empty, query_pairs, relayed};
use crate::http::respond::JSON;
use crate::http::verb::Verb;
use crate::outbound::{self, Client, Destination, Identity, Options, Trust};

/// The timeout of the discovery and OpenAPI requests that this API server itself sends to an aggregated server.
/// Upstream uses the same timeout.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The size of one discovery or OpenAPI document of an aggregated API server.
///
/// Beyond this limit, the document cannot be fetched, so its content is missing from the cluster's merged document.
///
/// The limit is high because metrics adapters list thousands of resources.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// The number of query parameters in one request to an aggregated API.
///
/// Beyond this limit, the request fails with 400.
///
/// The aggregated server might ignore a query with too many parameters, including the selectors that were authorized.
const QUERY_PAIRS_MAX: usize = 1000;

pub(crate) struct Backend {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) spec: Value,
    pub(super) client: Result<Client, outbound::Error>,
    pub(super) observed: ArcSwap<Observed>,
}

/// The result of this API server's last availability check of an aggregated API server.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Observed {
    /// Whether the last check of the aggregated server failed. False before the first check, so that an API server that
    /// has just restarted refuses no requests.
    pub(super) unavailable: bool,
    /// The last APIResourceList that the aggregated server returned, in JSON. It is kept while that server is
    /// unavailable.
    pub(super) resources: Option<Bytes>,
    /// The hash of the aggregated server's OpenAPI v3 document, if it serves one.
    pub(super) openapi_hash: Option<String>,
}

impl Backend {
    /// Creates the backend for an APIService's `spec`. `previous` is the backend of the same APIService before its spec
    /// changed, whose last check result is carried over.
    pub(super) fn new(aggregator: &Aggregator, spec: Value, previous: Option<&Arc<Self>>) -> Self {
        let client = || {
            let missing = || {
                outbound::Error::Config(
                    "this API server has no --proxy-client-cert-file".to_owned(),
                )
            };
            let options = Options {
                trust: match spec["insecureSkipTLSVerify"].as_bool() {
                    Some(true) => Trust::Any,
                    _ => crate::outbound::trust_of_ca_bundle(&spec["caBundle"])?,
                },
                identity: Some(Identity::Files(
                    aggregator.identity.clone().ok_or_else(missing)?,
                )),
                resolver: Some(aggregator.registry.caches.clone()),
                purpose: crate::dial::Purpose::Aggregation,
                ..Options::default()
            };
            Client::new(Destination::of_reference(&spec["service"]), options)
        };
        Self {
            group: spec.text("group").to_owned(),
            version: spec.text("version").to_owned(),
            client: client(),
            observed: ArcSwap::new(
                previous
                    .map(|it| it.observed.load_full())
                    .unwrap_or_default(),
            ),
            spec,
        }
    }

    /// The URL path of the aggregated group version, without a leading slash: `apis/<group>/<version>`.
    pub(super) fn path(&self) -> String {
        format!("apis/{}/{}", self.group, self.version)
    }

    /// Fetches the JSON document at `path` from the aggregated server, as the user `system:kube-aggregator`.
    pub(super) async fn get(&self, path: &str) -> Result<Bytes, String> {
        let client = self.client.as_ref().map_err(ToString::to_string)?;
        let request = Request::get(path).header(ACCEPT, JSON).body(empty());
        let mut request = request.map_err(|error| error.to_string())?;
        let user = User::authenticated("system:kube-aggregator", [GROUP_MASTERS]);
        front_proxy::name_user(request.headers_mut(), &user);
        match client.fetch(request, TIMEOUT, DOCUMENT_BYTES_MAX).await {
            Ok(response) if response.status().is_success() => Ok(response.into_body()),
            Ok(response) => Err(format!(
                "bad status from {path}: {}",
                response.status().as_u16()
            )),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Forwards an authorized request and streams the response. Fails with 503 if the server cannot be reached.
    pub(crate) async fn proxy(
        &self,
        caller: &Caller,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        // A path with the legacy `/watch/` prefix is authorized as a watch whatever its HTTP method, so only GET may be
        // forwarded.
        if caller.info.verb == Verb::Watch && request.method() != http::Method::GET {
            return Err(Status::method_not_supported());
        }
        let client = self
            .client
            .as_ref()
            .ok()
            .filter(|_| !self.observed.load().unavailable);
        let client = client.ok_or_else(|| {
            Status::service_unavailable(format!(
                "the server is currently unable to handle the request: APIService {}.{} is not available",
                self.version, self.group
            ))
        })?;
        let upgrade = request
            .headers()
            .contains_key(UPGRADE)
            .then(|| hyper::upgrade::on(&mut request));
        // Other requests end within a minute, and share the pooled connections.
        let is_long_running = caller.info.verb == Verb::Watch || upgrade.is_some();
        let payer = payer_of(caller).filter(|_| is_long_running);
        let response = client
            .send(
                outgoing(caller, request, upgrade.is_some())?,
                payer.as_ref(),
            )
            .await;
        let mut response = response.map_err(|error| {
            let error = &error.to_string();
            Status::service_unavailable(Unreachable::Request { error }.to_string())
        })?;
        let bad_gateway = |why: &str| Err(Status::with_code(502, Reason::Unknown, why));
        match (response.status(), upgrade) {
            (StatusCode::SWITCHING_PROTOCOLS, Some(upgrade)) => {
                spawn(
                    "stream",
                    TaskKind::Connection,
                    pipe(upgrade, hyper::upgrade::on(&mut response)),
                );
                Ok(response.map(|_| empty()))
            }
            (StatusCode::SWITCHING_PROTOCOLS, None) => {
                bad_gateway("the backend switched protocols unasked")
            }
            (code, _) if code.is_redirection() && response.headers().contains_key(LOCATION) => {
                bad_gateway(
                    "the backend attempted to redirect this request, which is not permitted",
                )
            }
            _ => {
                response.headers_mut().remove(CONNECTION);
                response.headers_mut().remove(TRANSFER_ENCODING);
                Ok(response.map(relayed))
            }
        }
    }
}

fn outgoing(
    caller: &Caller,
    request: Request<Body>,
    upgrade: bool,
) -> Result<Request<Body>, Status> {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    // The aggregated server must split the path into the same segments that were authorized here, so paths that could
    // be normalized differently are rejected.
    let mut segments = path.trim_end_matches('/').split('/').skip(1).map(decode);
    if segments.any(|segment| matches!(&*segment, "" | "." | "..") || segment.contains('/')) {
        return Err(Status::bad_request("the path is not in normal form"));
    }
    let uri = match head.uri.query() {
        // The query of an OpenAPI request is dropped, because the aggregated server would answer an outdated `hash`
        // parameter with a redirect.
        Some(query) if !path.starts_with("/openapi/") => format!("{path}?{}", reencode(query)?),
        _ => path.to_owned(),
    };
    let mut headers = forwarded_headers(&head.headers, upgrade);
    if upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    if let Some(encodings) = head.headers.get(ACCEPT_ENCODING) {
        headers.insert(ACCEPT_ENCODING, encodings.clone());
    }
    headers.insert(
        "audit-id",
        HeaderValue::from_str(&caller.request_id).map_err(Status::internal)?,
    );
    front_proxy::name_user(&mut headers, &caller.user).ok_or_else(|| {
        Status::bad_request("the user's name or attributes cannot be sent in HTTP headers")
    })?;
    let request = Request::builder().method(head.method).uri(uri).body(body);
    let mut request = request.map_err(Status::internal)?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// Parses a query string and encodes it again in a canonical form. Parsers differ on unusual queries, and the
/// aggregated server must read the same selectors that were authorized here.
fn reencode(query: &str) -> Result<String, Status> {
    if query_pairs(query).count() > QUERY_PAIRS_MAX {
        return Err(Status::bad_request("the query has too many parameters"));
    }
    let mut encoded = form_urlencoded::Serializer::new(String::new());
    Ok(encoded.extend_pairs(query_pairs(query)).finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forwarded_query_is_encoded_from_its_parsed_pairs() {
        assert_eq!(reencode("b=c=d%20e&&a").unwrap(), "b=c%3Dd+e&a=");
        assert!(reencode(&"a=b&".repeat(QUERY_PAIRS_MAX)).is_ok());
        let refused = reencode(&"a=b&".repeat(QUERY_PAIRS_MAX + 1));
        assert_eq!(refused.unwrap_err().code(), 400);
    }
}
