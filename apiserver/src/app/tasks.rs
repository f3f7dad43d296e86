//! The API server's background tasks and readiness checks: watch cache, authorizer, default objects, allocation repair
//! and compaction.
//!
//! Invariant: no task delays the listener. During startup the server serves requests but is not ready.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corten_base::admin::AdminServer;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::ticks;
use tokio::sync::{oneshot, watch};

use super::Server;
use crate::access::authz::live::ClusterAuthorizer;
use crate::bootstrap;
use crate::bootstrap::endpoints::StorePresence;
use crate::fairness::seats::Seats;
use crate::objects::Objects;
use crate::registry::{Registry, allocators, create_system_objects, maintain_definitions};
use crate::server::chain::FilterChain;
use crate::storage::cache::Caches;
use crate::storage::{self, Revision};

/// The delay before the API server tries again to create the system objects. At startup, the store may still be
/// electing a leader.
const RETRY: Duration = Duration::from_millis(300);
/// The name of the readiness check that passes once the cluster's default objects, such as the default RBAC roles, are
/// loaded.
const BOOTSTRAP: &str = "bootstrap";

/// How often the API server checks that the store answers. The timeout of one check, `STORE_TIMEOUT`, is longer than a
/// leader election in the store.
const STORE_EVERY: Duration = Duration::from_secs(2);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The name of the readiness check for the store. Upstream gives its check the same name.
const STORE: &str = "etcd";

/// Starts all background tasks; they stop with the server.
///
/// When `stopping` is triggered, the API server becomes unready and removes its address from the `kubernetes` Service.
/// The returned task finishes once the address is removed.
pub(super) fn start(
    server: &Server,
    stopping: &Shutdown,
    store_lost: watch::Sender<bool>,
) -> tokio::task::JoinHandle<()> {
    unready_when(stopping.clone(), &server.admin);
    super::security::start(server);
    let stopping = stopping.clone();
    let shutdown = &server.inner;
    // The tunnels outlast the draining of requests, which may need webhooks behind them.
    if let Some(tunnels) = server.chain.dialer().tunnels() {
        tunnels.start(&server.advertised.server, shutdown);
    }
    spawn(
        "watch-cache",
        TaskKind::Critical,
        Arc::clone(&server.caches).run(shutdown.clone()),
    );
    spawn(
        "store-check",
        TaskKind::Background,
        check_store(
            server.registry.store.clone(),
            server.admin.clone(),
            store_lost,
            shutdown.clone(),
        ),
    );
    let objects: Arc<dyn Objects> = Arc::clone(&server.registry) as Arc<dyn Objects>;
    server.authorizer.start(&objects, shutdown);
    let embedding = &server.registry.embedding;
    if embedding.has_additions() {
        server.authorizer.follow_ingresses(&objects, shutdown);
    }
    if let Some(seats) = server.chain.seats() {
        seats.start(&objects, shutdown);
    }
    if embedding.controller_work {
        bootstrap::aggregate::start(&objects, shutdown);
    }
    let definitions = maintain_definitions(Arc::clone(&server.registry), shutdown.clone());
    spawn("definitions", TaskKind::Background, definitions);
    maintain_store(&server.registry, shutdown);
    start_bootstrap(server, objects, stopping)
}

/// Starts the task that creates the default objects and then makes the server ready. The task goes on to maintain the
/// endpoints of the `kubernetes` Service until `stopping` is triggered.
fn start_bootstrap(
    server: &Server,
    objects: Arc<dyn Objects>,
    stopping: Shutdown,
) -> tokio::task::JoinHandle<()> {
    let registry = Arc::clone(&server.registry);
    let admin = server.admin.clone();
    let stop = server.inner.clone();
    let advertised = server.advertised.clone();
    let authorizer = Arc::clone(&server.authorizer);
    let defaults = server.defaults;
    let bootstrapped = server.bootstrapped.clone();
    let aggregator = server.chain.extensions.aggregator.clone();
    let client_ca = server.client_ca.clone();
    let node_name = server.node_name.clone();
    let living = Arc::new(StorePresence {
        store: registry.store.clone(),
        tunnels: server.chain.dialer().tunnels().cloned(),
    });
    let seats = server.chain.seats().map(Arc::clone);
    spawn("bootstrap", TaskKind::Critical, async move {
        let mut advertising = None;
        let create = async {
            system_objects(&registry, &stop).await;
            bootstrap::run(&objects, defaults, &stop).await;
            if registry.embedding.client_certificates {
                bootstrap::client_ca::start(&objects, client_ca, &stop);
            }
            bootstrap::token_tracking::start(&objects, &stop);
            let (attempted, first_attempt) = oneshot::channel();
            advertising = Some(bootstrap::endpoints::start(
                &objects, living, advertised, attempted, &stopping,
            ));
            super::extensions::start(&registry, aggregator, &stop).await;
            // Clients expect the `kubernetes` Service as soon as the server is ready. A failure does not keep the
            // server unready, because its cause may be a setting that only pods depend on.
            drop(first_attempt.await);
        };
        let load = async {
            tokio::select! {
                biased;
                () = stop.wait() => {}
                () = wait_for_defaults(&authorizer, seats.as_deref(), defaults.roles) => {}
            }
        };
        tokio::join!(biased; Box::pin(create), load);
        authorizer.loaded();
        if let Some(node) = node_name {
            bootstrap::node_role::start(&objects, node, &stop);
        }
        admin.readiness().set(BOOTSTRAP, Ok(()));
        bootstrapped.send_replace(true);
        if let Some(advertising) = advertising {
            drop(advertising.await);
        }
    })
}

fn maintain_store(registry: &Arc<Registry>, shutdown: &Shutdown) {
    let compaction = storage::compact_regularly(registry.store.clone(), shutdown.clone());
    spawn("compaction", TaskKind::Background, compaction);
    let repair = allocators::repair(registry.store.clone(), shutdown.clone());
    spawn("allocations", TaskKind::Background, repair);
    let registry = Arc::clone(registry);
    let shutdown = shutdown.clone();
    spawn("history", TaskKind::Background, async move {
        registry.history.trim_regularly(shutdown).await
    });
}

fn unready_when(stopping: Shutdown, admin: &AdminServer) {
    admin.readiness().check("shutdown", move || {
        if stopping.is_triggered() {
            Err("the server is shutting down".to_owned())
        } else {
            Ok(())
        }
    });
}

/// Waits until the default objects have reached the authorizer and flow control through the watch cache.
async fn wait_for_defaults(
    authorizer: &ClusterAuthorizer,
    seats: Option<&Seats>,
    roles: bootstrap::Roles,
) {
    if let Some(seats) = seats {
        seats
            .wait_for_configuration(bootstrap::flow_control_loaded)
            .await;
    }
    bootstrap::wait_for_roles(authorizer, roles).await;
}

/// Registers the API server's readiness checks. This is done when the server is built, so that a server that has not
/// been run yet reports that it is not ready.
pub(super) fn readiness(
    admin: &AdminServer,
    caches: &Arc<Caches>,
    authorizer: &Arc<ClusterAuthorizer>,
    chain: &FilterChain,
) {
    let readiness = admin.readiness();
    readiness.set(
        BOOTSTRAP,
        Err("system objects are not in place yet".to_owned()),
    );
    let level = caches.level_changes();
    readiness.check("api-level", move || match &*level.borrow() {
        Some(Err(unknown)) => Err(unknown.to_string()),
        _ => Ok(()),
    });
    let caches = Arc::clone(caches);
    // An unreadable stored object fails the readiness check only while the server starts, as in upstream. Otherwise one
    // corrupt value would take all API servers out of their load balancer at once.
    let was_readable = AtomicBool::new(false);
    readiness.check("watch-cache", move || {
        // A missing key stops the caches for all resources, so clients must go to a server that has the key.
        if caches.lacks_key() {
            let cause = storage::crypt::CryptError::NoKey;
            return Err(format!("a stored value cannot be read: {cause}"));
        }
        if caches.observed() == Revision::ZERO {
            return Err("nothing has been loaded from the store yet".to_owned());
        }
        if !was_readable.load(Ordering::Relaxed) {
            // Anyone may read `/readyz`, so the message leaves out the name of the unreadable object. The name is only
            // in the log.
            let readable = caches.require_readable();
            readable.map_err(|error| format!("a stored value cannot be read: {}", error.defect))?;
            was_readable.store(true, Ordering::Relaxed);
        }
        Ok(())
    });
    let authorizer = Arc::clone(authorizer);
    readiness.check("authorization", move || {
        if authorizer.synced() {
            Ok(())
        } else {
            Err("rules are still being loaded".to_owned())
        }
    });
    if let Some(seats) = chain.seats().map(Arc::clone) {
        readiness.check("priority-and-fairness", move || {
            if seats.is_configured() {
                Ok(())
            } else {
                Err("priority levels are still being loaded".to_owned())
            }
        });
    }
}

/// Checks the store periodically and fails readiness while it is unreachable, so that clients are routed to another API
/// server.
///
/// The channel `lost` reports that the store is lost, but only after two failed checks in a row. A single failure can
/// come from a burst of load, which would get worse if clients were made to reconnect.
async fn check_store(
    store: storage::Store,
    admin: AdminServer,
    lost: watch::Sender<bool>,
    shutdown: Shutdown,
) {
    let mut failed_before = false;
    loop {
        let answered = tokio::select! {
            biased;
            () = shutdown.wait() => return,
            answered = tokio::time::timeout(STORE_TIMEOUT, store.current_revision()) => answered,
        };
        let outcome = match answered {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the store has not answered for {STORE_TIMEOUT:?}")),
        };
        let is_lost = std::mem::replace(&mut failed_before, outcome.is_err()) && outcome.is_err();
        lost.send_if_modified(|lost| std::mem::replace(lost, is_lost) != is_lost);
        admin.readiness().set(STORE, outcome);
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            () = ticks::next(STORE_EVERY) => {}
        }
    }
}

async fn system_objects(registry: &Registry, shutdown: &Shutdown) {
    loop {
        let created = tokio::select! {
            biased;
            () = shutdown.wait() => return,
            created = create_system_objects(registry) => created,
        };
        match created {
            Ok(()) => return,
            Err(status) => tracing::warn!(%status, "system objects are not in place yet"),
        }
        tokio::time::sleep(RETRY).await;
    }
}
