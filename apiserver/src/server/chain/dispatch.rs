//! Routes an authorized request to its handler.
//!
//! Aggregated group versions go to their server.
//! Other resources go to `rest`, or to `streaming` for stream subresources. Other paths go to `discovery`, `openapi` or the
//! admin endpoints. An unknown path gets a 404 Status.

use corten_api::level::ApiLevel;
use corten_api::status::Status;
use corten_json::json;
use http::{Method, Request, Response};
use http_body_util::BodyExt;

use super::FilterChain;
use crate::access::user::Caller;
use crate::handlers::{openapi, streaming, version};
use crate::http::request::Body;
use crate::http::verb::Verb;
use crate::http::{compress, respond, websocket};

impl FilterChain {
    pub(super) async fn dispatch(
        &self,
        caller: Caller,
        mut request: Request<Body>,
        grpc: bool,
    ) -> Result<Response<Body>, Status> {
        if grpc {
            return Ok((self.grpc)(caller, request).await);
        }
        if caller
            .info
            .path
            .starts_with(crate::handlers::encryption::PATH)
        {
            return Ok((self.rest)(caller, request).await);
        }
        let info = std::sync::Arc::clone(&caller.info);
        let aggregator = self.extensions.aggregator.as_deref();
        if let Some(backend) = aggregator.and_then(|aggregator| aggregator.backend_of(&info)) {
            return Box::pin(backend.proxy(&caller, request)).await;
        }
        if self.extensions.is_strict {
            // Corten skips the empty segments of a path, and upstream finds no route for them.
            if info.subresource != "proxy" && request.uri().path().contains("//") {
                return Err(Status::no_such_path());
            }
            websocket::check_strictly(&info, request.headers())?;
        }
        if !info.is_resource_request {
            let merge = aggregator
                .map(|aggregator| aggregator.intercept(&mut request))
                .transpose()?;
            let local = self.non_resource(request).await?;
            return match merge.flatten() {
                Some(merge) => Box::pin(merge.finish(local)).await,
                None => Ok(local),
            };
        }
        match websocket::take_upgrade(&info, &mut request)? {
            Some(upgrade) => Ok(upgrade.respond(self.resource(caller, request).await?)),
            None => self.resource(caller, request).await,
        }
    }

    async fn resource(
        &self,
        caller: Caller,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let info = &caller.info;
        // Only the core API group has streaming subresources. The request was authorized for its own group, and another
        // group may have resources with the same names.
        if info.api_group.is_empty() && (info.resource == "pods" || info.subresource == "proxy") {
            if matches!(
                info.subresource.as_str(),
                "exec" | "attach" | "portforward" | "proxy"
            ) && let Some(registry) = &self.extensions.stream_admission
            {
                Box::pin(streaming::admission::admit(registry, &caller, &mut request)).await?;
            }
            match info.subresource.as_str() {
                "log" | "exec" | "attach" | "portforward" => {
                    let _gauge = Running::enter(self.metrics.long_running("stream"));
                    return Box::pin(self.streaming.serve(&caller, request)).await;
                }
                "proxy" => {
                    let _gauge = Running::enter(self.metrics.long_running("proxy"));
                    return Box::pin(self.streaming.proxy(&caller, request)).await;
                }
                _ => {}
            }
        }
        let gzip = matches!(info.verb, Verb::Get | Verb::List)
            && compress::accepts_gzip(request.headers());
        let response = (self.rest)(caller, request).await;
        Ok(if gzip {
            compress::apply(response)
        } else {
            response
        })
    }

    async fn non_resource(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        if let Some(publisher) = &self.publisher
            && let Some(response) = Box::pin(publisher.serve(&request)).await?
        {
            return Ok(response);
        }
        #[cfg(target_os = "linux")]
        if request.method() == Method::GET
            && let Some(profile) = corten_base::admin::profile(request.uri())
        {
            return Ok(profile
                .await
                .map(|body| body.map_err(|never| match never {}).boxed_unsync()));
        }
        // Health checks and metrics must not wait for the store.
        let first = request.uri().path().split('/').nth(1);
        let describes_api = matches!(
            first,
            Some("" | "api" | "apis" | "openapi" | "version" | "statusz")
        );
        let level = match &self.publisher {
            Some(publisher) if describes_api => publisher.level().await?,
            _ => ApiLevel::LATEST,
        };
        self.path(&request, level)
    }

    fn path(&self, request: &Request<Body>, level: ApiLevel) -> Result<Response<Body>, Status> {
        if request.method() != Method::GET && request.method() != Method::HEAD {
            return Err(Status::method_not_supported());
        }
        let path = request.uri().path();
        let discovery = &self.extensions.discovery;
        match path.trim_end_matches('/') {
            "" => return Ok(respond::json(&json!({"paths": discovery.paths(level)}))),
            "/version" => return Ok(respond::json(&version::document(level))),
            "/statusz" => return self.zpages.statusz(request.headers(), level),
            "/flagz" => return self.zpages.flagz(request.headers()),
            "/.well-known/openid-configuration" => return self.openid(request, true),
            "/openid/v1/jwks" => return self.openid(request, false),
            _ => {}
        }
        if path == "/api"
            || path.starts_with("/api/")
            || path == "/apis"
            || path.starts_with("/apis/")
        {
            return discovery.serve(request, level);
        }
        if path.starts_with("/openapi/") {
            return openapi::serve(request, level);
        }
        let respond = self
            .admin
            .respond(request)
            .ok_or_else(Status::page_not_found)?;
        Ok(respond.map(|body| body.map_err(|never| match never {}).boxed_unsync()))
    }

    fn openid(
        &self,
        request: &Request<Body>,
        configuration: bool,
    ) -> Result<Response<Body>, Status> {
        let tokens = self
            .authenticator
            .tokens
            .as_ref()
            .ok_or_else(Status::no_such_path)?;
        let host = request
            .headers()
            .get(http::header::HOST)
            .and_then(|host| host.to_str().ok());
        let host = host
            .or_else(|| request.uri().authority().map(http::uri::Authority::as_str))
            .unwrap_or("localhost");
        let mut response = if configuration {
            respond::json(&tokens.openid_configuration(host))
        } else {
            let mut response = respond::json(&tokens.jwks());
            let kind = http::HeaderValue::from_static("application/jwk-set+json");
            response
                .headers_mut()
                .insert(http::header::CONTENT_TYPE, kind);
            response
        };
        // Token verifiers cache the keys for as long as this header allows. Upstream also allows one hour
        // (`pkg/routes/openidmetadata.go`).
        let lifetime = http::HeaderValue::from_static("public, max-age=3600");
        response
            .headers_mut()
            .insert(http::header::CACHE_CONTROL, lifetime);
        Ok(response)
    }
}

/// Increments a gauge until dropped.
struct Running(prometheus_client::metrics::gauge::Gauge);

impl Running {
    fn enter(gauge: prometheus_client::metrics::gauge::Gauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.dec();
    }
}
