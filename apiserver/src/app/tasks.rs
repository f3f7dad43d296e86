//! What runs beside the requests: caches, authorizer, system objects, the kubernetes Service, repairs, compaction.
//!
//! Invariant: nothing here delays the listener; until the tasks have done their first work the server answers, but is not
//! ready.

use std::sync::Arc;
use std::time::Duration;

use corten_base::admin::AdminServer;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};

use super::Server;
use crate::access::authz::live::ClusterAuthorizer;
use crate::bootstrap;
use crate::fairness::seats::Seats;
use crate::objects::Objects;
use crate::registry::{Registry, allocators, create_system_objects};
use crate::server::chain::FilterChain;
use crate::storage::cache::Caches;
use crate::storage::{self, Revision};

/// The store may still be electing a leader when the server starts.
const RETRY: Duration = Duration::from_millis(300);
/// How soon arrived rules are noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A readiness check of its own, so that people see what is missing.
const BOOTSTRAP: &str = "bootstrap";

/// How often the store is asked whether it answers, and how long it may take: longer than an election.
const STORE_EVERY: Duration = Duration::from_secs(2);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The store's check has the name that people know from upstream's server.
const STORE: &str = "etcd";

/// Starts everything; all of it ends with the server.
pub(super) fn start(server: &Server) {
    let shutdown = &server.inner;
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
            shutdown.clone(),
        ),
    );
    let objects: Arc<dyn Objects> = Arc::clone(&server.registry) as Arc<dyn Objects>;
    server.authorizer.start(&objects, shutdown);
    if let Some(seats) = server.chain.seats() {
        seats.start(&objects, shutdown);
    }
    bootstrap::aggregate::start(&objects, shutdown);
    spawn(
        "compaction",
        TaskKind::Background,
        storage::compact_regularly(server.registry.store.clone(), shutdown.clone()),
    );
    spawn(
        "allocations",
        TaskKind::Background,
        allocators::repair(server.registry.store.clone(), shutdown.clone()),
    );
    let (registry, admin, stop) = (
        Arc::clone(&server.registry),
        server.admin.clone(),
        shutdown.clone(),
    );
    let (advertised, authorizer) = (server.advertised.clone(), Arc::clone(&server.authorizer));
    let services = registry.allocators.service_cidr;
    let client_ca = server.client_ca.clone();
    let seats = server.chain.seats().map(Arc::clone);
    spawn("bootstrap", TaskKind::Critical, async move {
        system_objects(&registry, &stop).await;
        bootstrap::run(&objects, services, &stop).await;
        bootstrap::client_ca::start(&objects, client_ca, &stop);
        bootstrap::token_tracking::start(&objects, &stop);
        let living = Arc::new(registry.store.clone());
        bootstrap::endpoints::start(&objects, living, advertised, &stop);
        wait_for_defaults(&authorizer, seats.as_deref(), &stop).await;
        authorizer.loaded();
        admin.readiness().set(BOOTSTRAP, Ok(()));
    });
}

/// What was just written reaches those who obey it through the watch cache, a moment later.
async fn wait_for_defaults(
    authorizer: &ClusterAuthorizer,
    seats: Option<&Seats>,
    shutdown: &Shutdown,
) {
    loop {
        let rules = authorizer.synced() && bootstrap::roles_loaded(authorizer);
        if rules && seats.is_none_or(bootstrap::flow_control_loaded) || shutdown.is_triggered() {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Adds the checks. Done while building: a server that does not run yet is not ready either.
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
    let caches = Arc::clone(caches);
    readiness.check("watch-cache", move || match caches.observed() {
        Revision::ZERO => Err("nothing has been loaded from the store yet".to_owned()),
        _ => Ok(()),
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

/// Who is sent here while the store does not answer gets errors, when another server might be well.
async fn check_store(store: storage::Store, admin: AdminServer, shutdown: Shutdown) {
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
        admin.readiness().set(STORE, outcome);
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            () = tokio::time::sleep(STORE_EVERY) => {}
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
