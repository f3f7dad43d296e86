//! API discovery: `/api`, `/apis` and their group and version documents, in legacy and aggregated form.
//!
//! The discovery documents are built from the registry of kinds once for each API level, and kept encoded.
//!
//! Invariant: legacy and aggregated discovery both list exactly the resources that requests are routed to, because
//! discovery and routing use the same descriptors.

pub(super) mod documents;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use corten_api::kinds;
use corten_api::level::ApiLevel;
use corten_api::status::Status;
use corten_json::Value;
use http::header::{ACCEPT, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, Request, Response};
use sha2::{Digest, Sha256};

use super::unstored;
use crate::embedding::Embedding;
use crate::http::accept::{Accept, Range};
use crate::http::request::Body;
use crate::http::respond::{self, Buffering, not_modified};

/// The 404 error for a REST path in the API group `group` that is not served. Upstream words this error differently
/// outside its built-in groups (`k8s.io/apiserver/pkg/util/notfoundhandler`).
pub(super) fn not_served(group: &str) -> Status {
    if kinds::registry().all().any(|kind| kind.group == group) {
        Status::no_such_path()
    } else {
        Status::page_not_found()
    }
}

/// A discovery document that is encoded as JSON and ready to be sent, with its ETag.
pub(super) struct Encoded {
    bytes: Bytes,
    etag: HeaderValue,
}

impl Encoded {
    pub(super) fn of(value: &Value) -> Self {
        let bytes = Bytes::from(value.to_vec());
        let digest = hex::encode_upper(Sha256::digest(&bytes));
        let etag = HeaderValue::from_str(&format!("\"{digest}\""))
            .expect("hexadecimal digits are a header value");
        Self { bytes, etag }
    }
}

/// The discovery formats that a client can request for `/api` and `/apis`: legacy or aggregated discovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Classic,
    Aggregated,
}

/// The version of the aggregated discovery API. Kubernetes 1.38 serves no other version.
const AGGREGATED: &str = "v2";

/// The discovery documents of one API level, by path. Each form is built on first use, because most clients need only
/// aggregated discovery.
struct Documents {
    kinds: kinds::Kinds,
    unstored: Vec<unstored::Group>,
    classic: OnceLock<BTreeMap<String, Encoded>>,
    aggregated: OnceLock<BTreeMap<&'static str, Encoded>>,
}

impl Documents {
    fn classic(&self) -> &BTreeMap<String, Encoded> {
        self.classic
            .get_or_init(|| build_classic(&self.kinds, &self.unstored))
    }

    fn aggregated(&self) -> &BTreeMap<&'static str, Encoded> {
        self.aggregated.get_or_init(|| {
            let build = |core| documents::aggregated(&self.kinds, &self.unstored, AGGREGATED, core);
            let paths = [("/api", true), ("/apis", false)];
            BTreeMap::from(paths.map(|(path, core)| (path, Encoded::of(&build(core)))))
        })
    }
}

/// The discovery documents of the built-in APIs that one server serves. Those of an API level are built on first use.
#[derive(Default)]
pub struct BuiltIn {
    embedding: Arc<Embedding>,
    by_level: [OnceLock<Documents>; ApiLevel::ALL.len()],
}

fn build_classic(kinds: &kinds::Kinds, unstored: &[unstored::Group]) -> BTreeMap<String, Encoded> {
    let mut classic = BTreeMap::new();
    let mut add = |path: String, value: &Value| drop(classic.insert(path, Encoded::of(value)));
    add("/api".to_owned(), &documents::core_versions(kinds));
    add("/apis".to_owned(), &documents::group_list(kinds, unstored));
    for group in kinds.groups() {
        if !group.name.is_empty() {
            add(format!("/apis/{}", group.name), &documents::group(&group));
        }
        for version in &group.versions {
            let prefix = if group.name.is_empty() {
                "/api".to_owned()
            } else {
                format!("/apis/{}", group.name)
            };
            add(
                format!("{prefix}/{version}"),
                &documents::resource_list(kinds, group.name, version),
            );
        }
    }
    for (path, document) in unstored.iter().flat_map(unstored::Group::documents) {
        add(path, &document);
    }
    classic
}

impl BuiltIn {
    /// The documents of a server with the switches `embedding`.
    pub fn new(embedding: Arc<Embedding>) -> Self {
        Self {
            embedding,
            by_level: Default::default(),
        }
    }

    fn at(&self, level: ApiLevel) -> &Documents {
        self.by_level[level.index()].get_or_init(|| Documents {
            kinds: kinds::served_at(level)
                .subset(|kind| !self.embedding.withholds(kind.group, kind.version)),
            unstored: unstored::groups(&self.embedding),
            classic: OnceLock::new(),
            aggregated: OnceLock::new(),
        })
    }

    /// Serves a GET for a discovery document.
    pub fn serve(
        &self,
        request: &Request<Body>,
        level: ApiLevel,
    ) -> Result<Response<Body>, Status> {
        let path = request.uri().path().trim_end_matches('/');
        let form = if matches!(path, "/api" | "/apis") {
            wanted(request.headers())?
        } else {
            Form::Classic
        };
        let document =
            self.find(path, form, level)
                .ok_or_else(|| match path.strip_prefix("/apis/") {
                    Some(rest) => not_served(rest.split('/').next().unwrap_or(rest)),
                    None => Status::no_such_path(),
                })?;
        Ok(send(request, document, form))
    }

    fn find(&self, path: &str, form: Form, level: ApiLevel) -> Option<&Encoded> {
        match form {
            Form::Classic => self.at(level).classic().get(path),
            Form::Aggregated => self.at(level).aggregated().get(path),
        }
    }

    /// The discovery document at `path`, parsed as JSON. Null if there is no built-in document at that path.
    pub(super) fn document(&self, path: &str, form: Form, level: ApiLevel) -> Value {
        self.find(path, form, level)
            .and_then(|found| serde_json::from_slice(&found.bytes).ok())
            .unwrap_or_default()
    }

    /// The URL paths that the API server lists in its response to `GET /`.
    pub(crate) fn paths(&self, level: ApiLevel) -> Vec<&str> {
        let own = [
            "/.well-known/openid-configuration",
            "/flagz",
            "/healthz",
            "/livez",
            "/metrics",
            "/metrics/slis",
            "/openapi/v2",
            "/openapi/v3",
            "/openid/v1/jwks",
            "/readyz",
            "/statusz",
            "/version",
        ];
        let mut paths: Vec<&str> = own.to_vec();
        paths.extend(self.at(level).classic().keys().map(String::as_str));
        paths.sort_unstable();
        paths
    }
}

pub(super) fn send(request: &Request<Body>, document: &Encoded, form: Form) -> Response<Body> {
    let content_type = match form {
        Form::Classic => respond::JSON,
        Form::Aggregated => AGGREGATED_JSON,
    };
    if matches_etag(request.headers(), &document.etag) {
        return not_modified(&document.etag);
    }
    let mut response = respond::json_bytes(document.bytes.clone());
    response.extensions_mut().insert(Buffering::Shared);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(ETAG, document.etag.clone());
    headers.insert(VARY, HeaderValue::from_static("Accept"));
    response
}

/// Whether the request's `If-None-Match` header lists `etag`.
pub(crate) fn matches_etag(headers: &HeaderMap, etag: &HeaderValue) -> bool {
    let wanted = etag.as_bytes();
    headers.get_all(IF_NONE_MATCH).iter().any(|value| {
        value
            .as_bytes()
            .split(|&byte| byte == b',')
            .any(|tag| tag.trim_ascii() == wanted)
    })
}

const AGGREGATED_JSON: HeaderValue = HeaderValue::from_static(
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
);

/// Chooses legacy or aggregated discovery from the `Accept` header. As in upstream, aggregated discovery is chosen
/// whenever it is acceptable, whatever its quality value
/// (`k8s.io/apiserver/pkg/endpoints/discovery/aggregated/wrapper.go`).
pub(super) fn wanted(headers: &HeaderMap) -> Result<Form, Status> {
    const OFFERED: [(&str, ()); 1] = [("application/json", ())];
    let Some(accept) = Accept::read(headers, &ACCEPT) else {
        return Ok(Form::Classic);
    };
    let classic = || {
        accept.choose(&OFFERED, |range, ()| {
            range.parameter("as").is_empty().then_some(Form::Classic)
        })
    };
    let found = accept.choose(&OFFERED, |range, ()| aggregated(range));
    found
        .or_else(classic)
        .ok_or_else(|| Status::not_acceptable(["application/json"]))
}

fn aggregated(range: &Range<'_>) -> Option<Form> {
    let asked = range.parameter("as") == "APIGroupDiscoveryList"
        && range.parameter("g") == "apidiscovery.k8s.io"
        && range.parameter("v") == AGGREGATED;
    asked.then_some(Form::Aggregated)
}
