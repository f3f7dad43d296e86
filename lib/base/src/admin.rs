//! The admin port of every process: /livez, /readyz, /healthz, /metrics, /metrics/slis, /version, /debug/loops,
//! /debug/pprof/profile.
//!
//! Readiness is a set of named checks. `?verbose` lists them, `/readyz/<name>` runs one, `?exclude=<name>` skips one.
//! Control loops report their state on /debug/loops and as metrics.

mod checks;
mod format;
mod loops;
#[cfg(target_os = "linux")]
mod profile;
mod registry;
mod serve;
mod slis;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use parking_lot::Mutex;

use checks::Outcome;
pub use checks::Readiness;
use format::Format;
pub use loops::{LoopLog, LoopReport, Loops};
#[cfg(target_os = "linux")]
pub use profile::profile;
pub use registry::Registry;
use slis::Slis;

/// Name of the check that always passes.
const PING: &str = "ping";

/// Response to an admin request.
pub type AdminResponse = Response<Full<Bytes>>;

/// Health checks, metrics and control loop reports of one process. Clones share state.
#[derive(Clone)]
pub struct AdminServer {
    inner: Arc<Inner>,
    has_private_metrics: bool,
    public_pages: Option<Arc<Pages>>,
}

/// Answers the requests for some paths, and returns `None` for all other paths.
type Pages = dyn Fn(&str) -> Option<AdminResponse> + Send + Sync;

struct Inner {
    component: &'static str,
    started: Instant,
    readiness: Readiness,
    loops: Loops,
    registry: Mutex<Registry>,
    slis: Slis,
}

impl AdminServer {
    /// Creates the admin endpoints of `component`, without binding a port.
    pub fn new(component: &'static str) -> Self {
        let mut registry = Registry::default();
        checks::register_process_metrics(&mut registry, component);
        let loops = Loops::default();
        registry.register_collector(Box::new(loops.clone()));
        let readiness = Readiness::default();
        readiness.set(PING, Ok(()));
        Self {
            inner: Arc::new(Inner {
                component,
                started: Instant::now(),
                readiness,
                loops,
                registry: Mutex::new(registry),
                slis: Slis::new(),
            }),
            has_private_metrics: false,
            public_pages: None,
        }
    }

    /// Sets whether the admin ports that are served from this handle refuse `/metrics` to clients on other hosts.
    #[must_use]
    pub fn with_private_metrics(mut self, is_private: bool) -> Self {
        self.has_private_metrics = is_private;
        self
    }

    /// Makes the admin ports that are served from this handle answer with `pages` where it has a page for the path. All
    /// other paths are then served only to clients at a loopback address.
    #[must_use]
    pub fn with_public_pages(
        mut self,
        pages: impl Fn(&str) -> Option<AdminResponse> + Send + Sync + 'static,
    ) -> Self {
        self.public_pages = Some(Arc::new(pages));
        self
    }

    /// The registry of readiness checks.
    pub fn readiness(&self) -> Readiness {
        self.inner.readiness.clone()
    }

    /// The registry of control loop reports.
    pub fn loops(&self) -> Loops {
        self.inner.loops.clone()
    }

    /// Calls `register` with the registry of this process's metrics. A component adds its metrics this way while it is
    /// built.
    pub fn with_registry<T>(&self, register: impl FnOnce(&mut Registry) -> T) -> T {
        register(&mut self.inner.registry.lock())
    }

    /// Answers a request for an admin path, or `None` for any other path, so that a server can mount this beside its own
    /// routes.
    pub fn respond<B>(&self, request: &Request<B>) -> Option<AdminResponse> {
        let format = Format::of(request.headers().get(header::ACCEPT));
        self.answer(request.uri().path(), request.uri().query(), format)
    }

    /// [`AdminServer::respond`] for a request without headers.
    pub fn handle(&self, path: &str, query: Option<&str>) -> Option<AdminResponse> {
        self.answer(path, query, Format::of(None))
    }

    fn answer(&self, path: &str, query: Option<&str>, format: Format) -> Option<AdminResponse> {
        match path {
            // Liveness ignores the readiness checks, because a restart fixes none of their failures.
            "/livez" => Some(self.health_response("livez", vec![(PING.to_owned(), Ok(()))], query)),
            "/readyz" => Some(self.health_response("readyz", self.inner.readiness.run(), query)),
            "/healthz" => Some(self.health_response("healthz", self.inner.readiness.run(), query)),
            "/metrics" => Some(metrics(&self.inner.registry.lock().metrics, format)),
            "/metrics/slis" => Some(self.indicators(format)),
            "/version" => Some(self.version()),
            "/debug/loops" => Some(text(StatusCode::OK, self.inner.loops.page())),
            _ => {
                let mut roots = ["/readyz/", "/livez/", "/healthz/"].into_iter();
                let name = roots.find_map(|root| path.strip_prefix(root))?;
                Some(match self.inner.readiness.run_one(name)? {
                    Ok(()) => text(StatusCode::OK, "ok".to_owned()),
                    Err(reason) => text(StatusCode::INTERNAL_SERVER_ERROR, reason),
                })
            }
        }
    }

    /// Serves /metrics/slis. Runs the checks first, since no probe may have run them yet.
    fn indicators(&self, format: Format) -> AdminResponse {
        let slis = &self.inner.slis;
        slis.record("livez", PING, &Ok(()));
        for (check, outcome) in self.inner.readiness.run() {
            slis.record("readyz", &check, &outcome);
        }
        metrics(slis.registry(), format)
    }

    fn version(&self) -> AdminResponse {
        let body = serde_json::json!({
            "component": self.inner.component,
            "version": crate::version::version(),
            "gitCommit": crate::version::GIT_COMMIT,
            "kubernetes": crate::version::kubernetes(),
            "uptimeSeconds": self.inner.started.elapsed().as_secs(),
        });
        with_type(StatusCode::OK, "application/json", body.to_string())
    }

    /// Combines the check results into one response, skipping those that the query excludes.
    fn health_response(
        &self,
        page: &'static str,
        results: Vec<(String, Outcome)>,
        query: Option<&str>,
    ) -> AdminResponse {
        let pairs = || query.unwrap_or_default().split('&');
        let verbose = pairs().any(|pair| pair == "verbose" || pair.starts_with("verbose="));
        let mut excluded: Vec<&str> = pairs().filter_map(|p| p.strip_prefix("exclude=")).collect();
        let mut body = String::new();
        let mut failed = false;
        for (check, outcome) in &results {
            if pairs().any(|pair| pair.strip_prefix("exclude=") == Some(check)) {
                excluded.retain(|name| name != check);
                body.push_str(&format!("[+]{check} excluded: ok\n"));
                continue;
            }
            self.inner.slis.record(page, check, outcome);
            match outcome {
                Ok(()) => body.push_str(&format!("[+]{check} ok\n")),
                Err(reason) => {
                    failed = true;
                    body.push_str(&format!("[-]{check} failed: {reason}\n"));
                }
            }
        }
        if !excluded.is_empty() {
            // Truncate the check names that are echoed from the query. Otherwise a client could make the server hold a
            // large response in memory by never reading it.
            let names = format!("{excluded:?}");
            body.push_str(&format!(
                "warn: there are no checks to exclude by these names: {names:.200}\n"
            ));
        }
        if !failed && !verbose {
            return text(StatusCode::OK, "ok".to_owned());
        }
        let (status, outcome) = if failed {
            (StatusCode::INTERNAL_SERVER_ERROR, "failed")
        } else {
            (StatusCode::OK, "passed")
        };
        body.push_str(&format!("{page} check {outcome}\n"));
        text(status, body)
    }
}

fn metrics(registry: &prometheus_client::registry::Registry, format: Format) -> AdminResponse {
    match format.write(registry) {
        Ok(body) => with_type(StatusCode::OK, format.content_type(), body),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn text(status: StatusCode, body: String) -> AdminResponse {
    with_type(status, "text/plain; charset=utf-8", body)
}

fn with_type(status: StatusCode, content_type: &'static str, body: String) -> AdminResponse {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_names_the_failing_checks() {
        let admin = AdminServer::new("test");
        assert_eq!(admin.handle("/readyz", None).expect("known").status(), 200);
        admin.readiness().set("store", Err("no leader".to_owned()));
        assert_eq!(admin.handle("/readyz", None).expect("known").status(), 500);
        assert_eq!(
            admin.handle("/readyz/store", None).expect("known").status(),
            500
        );
        assert_eq!(admin.handle("/livez", None).expect("known").status(), 200);
        admin.readiness().set("store", Ok(()));
        assert_eq!(admin.handle("/readyz", None).expect("known").status(), 200);
        assert!(admin.handle("/api", None).is_none());
        admin.readiness().set("store", Err("no leader".to_owned()));
        let code = |path, query| {
            admin
                .handle(path, query)
                .map(|answer| answer.status().as_u16())
        };
        assert_eq!(code("/readyz", Some("exclude=store&verbose")), Some(200));
        assert_eq!(code("/readyz", Some("exclude=stor")), Some(500));
        assert_eq!(code("/healthz/store", None), Some(500));
        assert_eq!(code("/healthz/ping", None), Some(200));
        assert_eq!(code("/healthz/pong", None), None);
        assert_eq!(admin.handle("/metrics", None).expect("known").status(), 200);
    }

    #[test]
    fn a_health_response_does_not_grow_with_its_query() {
        use hyper::body::Body as _;
        let query = format!("verbose&exclude={}", "a".repeat(2_000));
        let response = AdminServer::new("test").handle("/readyz", Some(&query));
        assert!(response.expect("known").body().size_hint().lower() < 500);
    }

    #[tokio::test]
    async fn sli_metrics_include_checks_that_were_never_probed() {
        use http_body_util::BodyExt as _;
        let admin = AdminServer::new("test");
        admin.readiness().set("store", Err("no leader".to_owned()));
        admin.handle("/readyz", None);
        admin.readiness().set("store", Ok(()));
        admin.handle("/readyz", None);
        admin.handle("/readyz", Some("exclude=store"));
        let page = admin.handle("/metrics/slis", None).expect("known");
        let page = page.into_body().collect().await.expect("a page").to_bytes();
        let page = String::from_utf8_lossy(&page);
        for line in [
            r#"kubernetes_healthcheck{name="ping",type="livez"} 1"#,
            r#"kubernetes_healthcheck{name="store",type="readyz"} 1"#,
            r#"kubernetes_healthchecks_total{name="store",type="readyz",status="error"} 1"#,
            r#"kubernetes_healthchecks_total{name="store",type="readyz",status="success"} 2"#,
            r#"kubernetes_healthchecks_total{name="ping",type="readyz",status="success"} 4"#,
        ] {
            assert!(page.contains(line), "{line} is not in\n{page}");
        }
    }
}
