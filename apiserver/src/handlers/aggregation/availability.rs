//! Checks each aggregated server and writes its APIService's `Available` condition.
//!
//! Invariant: each API server routes by its own availability checks and not by the stored condition. An API server that
//! cannot reach an aggregated server therefore does not make that API unavailable on the other API servers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_api::json::Get;
use corten_api::kinds::apiregistration::api_service::set_available;
use corten_api::status::Status;
use corten_base::clock;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_json::Value;
use futures::FutureExt;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::backend::{Backend, Observed};
use super::{API_SERVICES, Aggregator};
use crate::objects::Objects;
use crate::outbound::{Client, Unresolved};

/// The time between availability checks of an aggregated API server. Upstream uses the same interval. After a failed
/// check, the shorter `INTERVAL_FAILING` applies.
const INTERVAL: Duration = Duration::from_secs(30);
const INTERVAL_FAILING: Duration = Duration::from_secs(3);
/// How often the cached endpoints of an aggregated API server are compared with those of the last availability check. A
/// change starts a new check at once.
const ENDPOINTS_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of concurrent probes in one availability check of an aggregated API server. The check passes if
/// any probe succeeds.
const PROBES_MAX: usize = 5;

/// Why an aggregated API is unavailable: the reason and the message for the `Available` condition of its APIService.
type Failure = (&'static str, String);

impl Aggregator {
    /// Keeps one availability check task running for each aggregated APIService until shutdown.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let mut changes = self.api_services.changes();
        let mut monitors: BTreeMap<String, (Arc<Backend>, AbortOnDropHandle<()>)> = BTreeMap::new();
        loop {
            let routes = self.routes();
            monitors.retain(|name, (monitored, _)| {
                let current = routes.by_name.get(name);
                if current.is_none() {
                    self.unavailable.remove(&[("name", name.clone())]);
                }
                current.is_some_and(|backend| Arc::ptr_eq(backend, monitored))
            });
            for (name, backend) in &routes.by_name {
                monitors.entry(name.clone()).or_insert_with(|| {
                    let monitor = Arc::clone(&self).monitor(name.clone(), Arc::clone(backend));
                    let task = spawn("apiservice-check", TaskKind::Background, monitor);
                    (Arc::clone(backend), AbortOnDropHandle::new(task))
                });
            }
            // Both arms of this `select!`, which waits for shutdown or for a change, are cancel-safe.
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                _ = changes.changed() => {}
            }
        }
    }

    async fn monitor(self: Arc<Self>, name: String, backend: Arc<Backend>) {
        let endpoints = || backend.client.as_ref().ok().map(Client::addresses);
        loop {
            let checked = endpoints();
            let before = backend.observed.load_full();
            let (observed, failure) = match check(&backend).await {
                Ok(observed) => (observed, None),
                Err(failure) => (
                    Observed {
                        unavailable: true,
                        ..Observed::clone(&before)
                    },
                    Some(failure),
                ),
            };
            self.unavailable
                .get_or_create(&[("name", name.clone())])
                .set(observed.unavailable.into());
            if observed != *before {
                backend.observed.store(Arc::new(observed));
                self.generation.fetch_add(1, Ordering::SeqCst);
            }
            let reported = self.report(&name, failure.as_ref()).await;
            let reported = reported.inspect_err(
                |status| tracing::debug!(name, %status, "APIService status not written"),
            );
            let due = Instant::now()
                + if failure.is_none() && reported.is_ok() {
                    INTERVAL
                } else {
                    INTERVAL_FAILING
                };
            while Instant::now() < due && endpoints() == checked {
                tokio::time::sleep(ENDPOINTS_INTERVAL).await;
            }
        }
    }

    async fn report(&self, name: &str, failure: Option<&Failure>) -> Result<(), Status> {
        let Some(mut object) = Objects::get(&*self.registry, API_SERVICES, "", name).await? else {
            return Ok(());
        };
        let (reason, message) = failure
            .map_or(("Passed", "all checks passed"), |(reason, message)| {
                (reason, message)
            });
        if set_available(
            &mut object,
            failure.is_none(),
            reason,
            message,
            clock::now(),
        ) {
            self.registry
                .update_status(API_SERVICES, "", object)
                .await?;
            tracing::info!(
                name,
                reason,
                detail = message,
                "APIService availability changed"
            );
        }
        Ok(())
    }
}

async fn check(backend: &Backend) -> Result<Observed, Failure> {
    const FAILED: &str = "FailedDiscoveryCheck";
    let client = backend
        .client
        .as_ref()
        .map_err(|error| (FAILED, error.to_string()))?;
    let addresses = client
        .addresses()
        .map_err(|why| unresolved(&backend.spec["service"], &why))?;
    let path = format!("/{}", backend.path());
    // At least two probes are sent, so that one broken pooled connection does not fail the availability check.
    let probes = (0..addresses.len().clamp(2, PROBES_MAX)).map(|_| backend.get(&path).boxed());
    let (resources, _) = futures::future::select_ok(probes).await.map_err(|error| {
        // Idle connections are closed after a failure, because one may lead to the IP of a former pod that now belongs
        // to another server.
        client.close_idle_connections();
        (FAILED, format!("failing or missing response: {error}"))
    })?;
    let index = backend.get("/openapi/v3").await.unwrap_or_default();
    let index: Value = serde_json::from_slice(&index).unwrap_or_default();
    let url = index["paths"][backend.path()]["serverRelativeURL"].as_str();
    let hash = url.map(|url| url.split_once("hash=").unwrap_or_default().1);
    Ok(Observed {
        unavailable: false,
        resources: Some(resources),
        openapi_hash: hash.map(|hash| {
            hash.chars()
                .take_while(char::is_ascii_alphanumeric)
                .collect()
        }),
    })
}

fn unresolved(reference: &Value, why: &Unresolved) -> Failure {
    let name = reference.text("name");
    let service = format!("service/{name} in {}", reference["namespace"]);
    match why {
        Unresolved::NoService(_) => ("ServiceNotFound", format!("{service} is not present")),
        Unresolved::NoPort(_, port) => (
            "ServicePortError",
            format!("{service} is not listening on port {port}"),
        ),
        Unresolved::NoEndpointSlices(_) => (
            "EndpointsNotFound",
            format!("cannot find endpointslices for {service}"),
        ),
        Unresolved::NoReadyEndpoints(_) => (
            "MissingEndpoints",
            format!("endpointslices for {service} have no addresses"),
        ),
        Unresolved::Simulated(_) => ("FailedDiscoveryCheck", why.to_string()),
    }
}
