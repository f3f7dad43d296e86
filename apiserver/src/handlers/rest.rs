//! The Kubernetes REST API: translates HTTP requests into registry calls and encodes the results.
//!
//! The filter chain has authenticated and authorized the request. Invariant: every error is a JSON Status, and a body
//! is read only up to its limit.

mod binary;
pub(crate) mod body;
mod cost;
mod encode;
mod lists;
mod negotiate;
mod pretty;
mod query;
mod stream;
mod table;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use corten_api::status::Status;
use corten_json::Value;
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response};
use parking_lot::Mutex;

use crate::access::audit;
use crate::access::user::Caller;
use crate::fairness::compute::isolate_if;
use crate::http::compress::accepts_gzip;
use crate::http::request::Body;
use crate::http::respond;
use crate::http::verb::Verb;
use crate::registry::{Context, DeleteOptions, PatchKind, Registry, Reply, Target};
use cost::Syntax;
use negotiate::Negotiated;
use query::Query;

/// Shared state of the REST handler.
#[derive(Clone)]
pub struct Api {
    pub registry: Arc<Registry>,
}

impl Api {
    /// Creates the handler state.
    pub fn new(registry: Arc<Registry>) -> Self {
        Self { registry }
    }
}

/// Serves a resource request that the filter chain has authorized for `caller`.
pub async fn handle(api: &Api, caller: &Caller, request: Request<Body>) -> Response<Body> {
    match respond_to(api, caller, request).await {
        Ok(response) => response,
        Err(status) => respond::status(&status),
    }
}

/// A request with its parsed path, query and headers.
struct Call<'a> {
    api: &'a Api,
    target: Target,
    context: Context,
    query: Query,
    accepted: Negotiated,
    /// Whether the client accepts gzip.
    gzip: bool,
    /// Warnings about the request body, sent even if the request fails.
    warnings: Mutex<Vec<String>>,
}

async fn respond_to(
    api: &Api,
    caller: &Caller,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let info = &caller.info;
    if !info.is_resource_request {
        return Box::pin(super::encryption::serve(
            &api.registry.store,
            caller,
            request,
        ))
        .await;
    }
    if info.api_version == corten_api::custom::ANY_VERSION {
        return Err(Status::no_such_path());
    }
    // The object name is taken from the URL path. `info.name` may instead come from a field selector, and that name is
    // only for authorization.
    let name = info.parts.get(1).map_or("", String::as_str);
    let target = api
        .registry
        .resolve(
            &info.api_group,
            &info.api_version,
            &info.resource,
            &info.namespace,
            name,
            &info.subresource,
        )
        .await
        .map_err(|status| {
            if status.code() == 404 && info.subresource.is_empty() {
                super::discovery::not_served(&info.api_group)
            } else {
                status
            }
        })?;
    let embedding = &api.registry.embedding;
    if !target.descriptor.is_custom() && embedding.withholds(&info.api_group, &info.api_version) {
        return Err(Status::no_such_path());
    }
    let query = request.uri().query().unwrap_or("");
    let query = Query::parse(query, &caller.user_agent, info.verb.borrowed())?;
    let watching = info.verb == Verb::Watch;
    let accepted = negotiate::negotiate(request.headers(), &query, &target, watching)?;
    let context = query.context(caller);
    let call = Call {
        api,
        target,
        context,
        query,
        accepted,
        gzip: accepts_gzip(request.headers()),
        warnings: Mutex::default(),
    };
    let answered = call.dispatch(info.verb.borrowed(), request).await;
    let mut response = answered.unwrap_or_else(|status| {
        audit::response_object(|| status.to_json());
        respond::status(&status)
    });
    let mut warnings = std::mem::take(&mut *call.warnings.lock());
    warnings.extend(call.context.admission.take_warnings());
    warnings.extend(call.target.descriptor.deprecation());
    respond::add_warnings(&mut response, warnings);
    Ok(response)
}

impl Call<'_> {
    async fn dispatch(
        &self,
        verb: Verb<&str>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let registry = &self.api.registry;
        let context = &self.context;
        let target = &self.target;
        registry.level_serving(target).await?;
        target.check_scope(verb)?;
        match verb {
            Verb::Get => {
                let reply = registry
                    .get(target, self.query.resource_version.as_deref())
                    .await?;
                self.reply(reply)
            }
            Verb::List => {
                let list = registry.list(target, &self.query.list()?).await?;
                lists::reply(self, list).await
            }
            Verb::Watch if *request.method() != Method::GET => Err(Status::method_not_supported()),
            Verb::Watch => match registry.watch(target, &self.query.watch()).await {
                Ok(watch) => Ok(stream::watch(self, watch)),
                // The error is sent as a watch event and not as an HTTP status, because clients list again only when an
                // event tells them that their resource version is unusable.
                Err(status) if matches!(status.code(), 410 | 504) => {
                    Ok(stream::failed(self, &status))
                }
                Err(status) => Err(status),
            },
            Verb::Create => {
                let object = self.read_object(request).await?;
                self.reply(registry.create(context, target, object).await?)
            }
            Verb::Update => {
                let object = self.read_object(request).await?;
                self.reply(registry.update(context, target, object).await?)
            }
            Verb::Patch => {
                let kind = patch_kind(&request)?;
                self.query.check_patch(kind)?;
                let patch = self.read_body(request, Syntax::of_patch(kind)).await?;
                audit::request_text(&patch);
                self.reply(registry.patch(context, target, kind, &patch).await?)
            }
            Verb::Delete => {
                let options = self.read_options(request).await?;
                self.reply(registry.delete(context, target, &options).await?)
            }
            Verb::DeleteCollection => {
                let options = self.read_options(request).await?;
                let list = registry
                    .delete_collection(context, target, &self.query.list()?, &options)
                    .await?;
                lists::reply(self, list).await
            }
            _ => Err(Status::method_not_supported()),
        }
    }

    /// Reads the request's body. If working on it may take long, the request then moves to a task of its own.
    async fn read_body(
        &self,
        request: Request<Body>,
        syntax: Syntax,
    ) -> Result<bytes::Bytes, Status> {
        let bytes = body::read(request.into_body()).await?;
        isolate_if(cost::may_compute_long(
            &self.context.user,
            &self.target,
            &bytes,
            syntax,
        ))
        .await;
        Ok(bytes)
    }

    async fn read_object(&self, request: Request<Body>) -> Result<Value, Status> {
        let media_type = body::MediaType::of(request.headers())?;
        let bytes = self.read_body(request, media_type.into()).await?;
        let (mut object, mut warnings) =
            body::decode(&bytes, media_type, &self.target, self.context.validation)?;
        let repeated = corten_api::meta::drop_repeated_owners(&mut object);
        if !repeated.is_empty() {
            let uids = repeated.join(", ");
            warnings.push(format!(
                ".metadata.ownerReferences has owners more than once, which are kept once: {uids}"
            ));
        }
        audit::request_object(&object);
        self.warnings.lock().extend(warnings);
        Ok(object)
    }

    async fn read_options(&self, request: Request<Body>) -> Result<DeleteOptions, Status> {
        // The media type of an empty body does not matter.
        let media_type = body::MediaType::of(request.headers());
        let syntax = media_type.as_ref().map_or(Syntax::Text, |it| (*it).into());
        let bytes = self.read_body(request, syntax).await?;
        let mut options = if bytes.is_empty() {
            self.query.delete_options()?
        } else {
            DeleteOptions::from_json(
                &body::delete_options(&bytes, media_type?).inspect(audit::request_object)?,
            )?
        };
        options.dry_run |= self.context.dry_run;
        Ok(options)
    }

    fn reply(&self, reply: Reply) -> Result<Response<Body>, Status> {
        audit::response_object(|| reply.clone().into_value());
        encode::reply(self, reply)
    }
}

/// The patch type from `Content-Type`; 415 if it is unknown.
fn patch_kind(request: &Request<Body>) -> Result<PatchKind, Status> {
    debug_assert_eq!(request.method(), Method::PATCH);
    let given = request
        .headers()
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or("");
    let media_type = given.split(';').next().unwrap_or("").trim();
    match media_type {
        "application/json-patch+json" => Ok(PatchKind::Json),
        "application/merge-patch+json" => Ok(PatchKind::Merge),
        "application/strategic-merge-patch+json" => Ok(PatchKind::Strategic),
        "application/apply-patch+yaml" => Ok(PatchKind::Apply),
        _ => Err(Status::unsupported_media_type([
            "application/json-patch+json",
            "application/merge-patch+json",
            "application/strategic-merge-patch+json",
            "application/apply-patch+yaml",
        ])),
    }
}
