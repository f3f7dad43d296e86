//! Publishes custom kinds in discovery and OpenAPI, by extending the documents of the built-in kinds.
//!
//! Nothing is built when a definition changes, only when a client asks. Invariant: a response shows the definitions that
//! the server routes by at that moment.

mod discovery;
mod openapi;

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::custom::CustomKind;
use corten_api::kinds;
use corten_api::level::ApiLevel;
use corten_api::status::Status;
use http::{Method, Request, Response};

use crate::http::request::{Body, empty};
use crate::registry::definitions_not_loaded;
use crate::storage::Revision;
use crate::storage::cache::{Caches, Catalog};

/// Serves the documents in which custom kinds appear.
pub struct Publisher {
    caches: Arc<Caches>,
    discovery: discovery::Roots,
    /// One document is built at a time, which bounds memory and lets waiting clients share the result.
    openapi: Arc<tokio::sync::Mutex<openapi::Documents>>,
}

/// The published kinds by group and version.
type Published = BTreeMap<String, BTreeMap<String, Vec<CustomKind>>>;

impl Publisher {
    /// A publisher of the definitions in these caches.
    pub fn new(caches: &Arc<Caches>) -> Self {
        Self {
            caches: Arc::clone(caches),
            discovery: discovery::Roots::default(),
            openapi: Arc::default(),
        }
    }

    /// The API level whose kinds are published, once it is loaded.
    pub async fn level(&self) -> Result<ApiLevel, Status> {
        Ok(self.caches.loaded_level().await?)
    }

    /// The response to a non-resource request; `None` if custom kinds have no part in it.
    pub fn serve<'a>(
        &'a self,
        request: &Request<Body>,
    ) -> impl Future<Output = Result<Option<Response<Body>>, Status>> + use<'a> {
        // A reference to a request with a body cannot be held across an await.
        let mut head = Request::new(empty());
        *head.method_mut() = request.method().clone();
        *head.uri_mut() = request.uri().clone();
        *head.headers_mut() = request.headers().clone();
        self.respond(head)
    }

    async fn respond(&self, request: Request<Body>) -> Result<Option<Response<Body>>, Status> {
        let path = request.uri().path().trim_matches('/').to_owned();
        let segments: Vec<&str> = path.split('/').collect();
        let (group, version) = match segments[..] {
            _ if !matches!(*request.method(), Method::GET | Method::HEAD) => return Ok(None),
            ["apis"] | ["openapi", "v2" | "v3"] => (None, None),
            ["apis", group] => (Some(group), None),
            ["apis", group, version] | ["openapi", "v3", "apis", group, version] => {
                (Some(group), Some(version))
            }
            _ => return Ok(None),
        };
        let mut catalog = self.caches.catalog();
        let is_built_in = kinds::registry()
            .all()
            .any(|kind| Some(kind.group) == group);
        if !is_built_in && published(&catalog, group, version).is_empty() {
            // Clients remember what discovery lacks, so the response must not come from a cache that lags.
            self.caches
                .wait_for(Revision::ZERO)
                .await
                .map_err(|_| definitions_not_loaded())?;
            if group.is_some() {
                self.caches.wait_fresh().await?;
            }
            catalog = self.caches.catalog();
        }
        let kinds = published(&catalog, group, version);
        if kinds.is_empty() {
            return Ok(None);
        }
        let level = self.level().await?;
        if segments[0] == "apis" {
            return match group {
                None => self
                    .discovery
                    .serve(&request, &catalog, &kinds, level)
                    .map(Some),
                Some(group) => Ok(Some(discovery::serve_group(
                    &request, &kinds, group, version, level,
                ))),
            };
        }
        let mut documents = Arc::clone(&self.openapi).lock_owned().await;
        let serve = move || documents.serve(&request, &catalog, &kinds, level).map(Some);
        tokio::task::spawn_blocking(serve)
            .await
            .map_err(Status::internal)?
    }
}

fn published(catalog: &Catalog, group: Option<&str>, version: Option<&str>) -> Published {
    let mut published = Published::new();
    let definitions = catalog
        .definitions()
        .filter(|found| group.is_none_or(|group| group == found.group));
    for definition in definitions.filter(|found| found.established && found.is_served()) {
        for kind in definition
            .served()
            .filter(|kind| version.is_none_or(|name| name == kind.version().name))
        {
            let versions = published.entry(definition.group.clone()).or_default();
            versions
                .entry(kind.version().name.clone())
                .or_default()
                .push(kind);
        }
    }
    published
}
