//! The agent's main loop: watches the node's pods, runs one worker per pod, and starts the Node reporter and HTTPS
//! server. Invariant: a pod directory without a worker exists only until the pod cache is synced.

mod access;
mod admission;
mod allocation;
mod build;
pub mod cli;
pub mod eviction;
pub mod kubelet;
mod preemption;
pub mod shutdown;
mod static_pods;
mod validation;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::node_admission::{Rejection, Shortfall};
use corten_api::rules::pod::is_active;
use corten_base::admin::AdminServer;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_base::tasks::{self, TaskKind};
use corten_client::cache::{Cache, Change};
use corten_client::events::EventKind;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::RwLock;
use tokio::sync::watch;

use self::admission::Admission;
use self::allocation::Allocator;
use self::static_pods::Listings;
use self::static_pods::mirror::{Mirrors, is_mirror};
use crate::config::Config;
use crate::node::NodeReporter;
use crate::pod::Event;
use crate::pod::resize::Allocation;
use crate::server::AgentServer;
use crate::traits::PodRef;
use crate::tunnel::Tunnels;
use crate::worker::context::NodeContext;
use crate::worker::{self, WorkerHandle};
use eviction::Evictor;

pub use build::services::link_name;
pub use build::{BuildError, Services};

/// The workers of this node's pods, by pod UID. The map is shared with the agent's HTTPS server, which reads it.
pub(crate) type Workers = Arc<RwLock<HashMap<String, WorkerHandle>>>;

/// A node agent that is ready to run: its sockets are bound, but nothing runs yet.
pub struct Agent {
    config: Config,
    context: Arc<NodeContext>,
    workers: Workers,
    pods: Cache<Pod>,
    node_reporter: NodeReporter,
    evictor: Evictor,
    node: watch::Receiver<Option<Arc<Node>>>,
    collector: Option<Arc<crate::images::Collector>>,
    server: AgentServer,
    admin: AdminServer,
    caches: Shutdown,
}

impl Agent {
    /// Runs the node agent until `shutdown`. Containers keep running after that.
    pub fn run(self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Self {
                config,
                context,
                workers,
                pods,
                node_reporter,
                evictor,
                node,
                collector,
                server,
                admin,
                caches,
            } = self;
            tracing::info!(node = context.node_name, data = %context.paths.data_dir.display(), "node agent starts");
            let ready = admin.readiness();
            ready.set(
                "pods",
                Err("the pods of this node are not known yet".to_owned()),
            );
            let allocator = adopt_all(&context, &workers).await;
            let gate = Admission::new(&context, &node_reporter, &node, &caches);
            let mirrors = Mirrors::new(&gate, &node_reporter.recorder, &workers, &pods);
            let listings = static_pods::start(&config, mirrors, &shutdown);
            hold_tunnels(&config, &node_reporter, &server, &admin, &shutdown);
            tasks::spawn(
                "node",
                TaskKind::Critical,
                node_reporter.run(shutdown.clone()),
            );
            tasks::spawn(
                "pressure",
                TaskKind::Critical,
                evictor.run(shutdown.clone()),
            );
            let reporting = report_to_new_nodes(context.clone(), node.clone());
            spawn_until("node-volumes", &shutdown, reporting);
            tasks::spawn(
                "pod-network",
                TaskKind::Critical,
                configure_network(
                    context.clone(),
                    node,
                    config.pod_cidrs.clone(),
                    shutdown.clone(),
                ),
            );
            if let Some(collector) = collector {
                let run = collector.run(shutdown.clone());
                tasks::spawn("image-collection", TaskKind::Background, run);
            }
            serve(server, shutdown.clone());
            serve_admin(admin, config.admin_listen, shutdown.clone());
            let following = follow_pods(&gate, &workers, allocator, &pods, listings, || {
                ready.set("pods", Ok(()));
            });
            tokio::select! {
                biased;
                () = shutdown.wait() => {}
                () = following => tracing::error!("the pod cache stopped"),
            }
            caches.trigger();
            tracing::info!("node agent is stopping; containers keep running");
        })
    }
}

/// Starts the task that keeps a tunnel open to each API server until `stop`, unless tunnels are turned off.
fn hold_tunnels(
    config: &Config,
    reporter: &NodeReporter,
    server: &AgentServer,
    admin: &AdminServer,
    stop: &Shutdown,
) {
    if config.tunnel
        && let Some(tunnels) = Tunnels::new(&reporter.name, &config.client, server, admin)
    {
        let running = tunnels.run(
            reporter.client.clone(),
            reporter.recorder.clone(),
            reporter.seen.subscribe(),
        );
        spawn_until("tunnels", stop, running);
    }
}

/// Starts the agent's HTTPS server in the background.
fn serve(server: AgentServer, stop: Shutdown) {
    tasks::spawn("agent-server", TaskKind::Critical, async move {
        if let Err(error) = server.run(stop).await {
            tracing::error!(%error, "the HTTPS server stopped");
        }
    });
}

/// Starts the server for the agent's health and metrics endpoints in the background. Port 0 in `address` turns it off.
fn serve_admin(admin: AdminServer, address: SocketAddr, stop: Shutdown) {
    if address.port() != 0 {
        tasks::spawn("admin", TaskKind::Background, async move {
            if let Err(error) = admin.serve(address, None, stop).await {
                tracing::error!(%error, "the admin server stopped");
            }
        });
    }
}

/// Starts a worker for every pod directory on disk, so that probes continue without the API server. Returns an
/// allocator that holds each of these pods' resources.
async fn adopt_all(context: &Arc<NodeContext>, workers: &Workers) -> Allocator {
    let mut allocator = Allocator::new(context.clone(), workers.clone());
    for dir in worker::stored_pods(&context.paths.data_dir) {
        match crate::paths::read_pod(&dir) {
            Some(pod) => {
                let uid = PodRef::of(&pod).uid;
                // Sanitize the recorded pod, because an agent of release 0.1 recorded whatever spec it was sent.
                let (recorded, _) = validation::sanitize(Arc::new(pod), None);
                let allocated = worker::read_allocation(&dir).unwrap_or_default();
                let pod = allocated.onto(&recorded);
                allocator.hold(&recorded, Allocation::of(&pod));
                let handle = worker::resume(context.clone(), pod);
                workers.write().insert(uid, handle);
            }
            None => {
                // The agent crashed before it wrote the pod's first record or after it removed the record, so nothing
                // runs in this directory.
                tracing::warn!(dir = %dir.display(), "a pod directory without a record is removed");
                let uid = dir
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned();
                // A pod directory can also lack a readable pod record because a power loss has damaged the record. The
                // pod's IP address and devices are then still allocated, so release them.
                if let Some(devices) = &context.devices {
                    let _ = devices.allocations.release(&uid, &dir);
                }
                if let Err(error) = context.network.teardown(&uid).await {
                    tracing::warn!(uid, %error, "the pod's address stays taken");
                }
                if crate::host::mounts::below(&dir).is_empty() {
                    let _ = crate::tree::remove(&dir);
                }
            }
        }
    }
    allocator
}

/// Deleted pods that a restore of the store has brought back, by UID. Each pod starts anew once its old worker has
/// ended.
type Returned = BTreeMap<String, Arc<Pod>>;

/// Forwards pod changes from the API, and from the directory of static pods, to the workers.
async fn follow_pods(
    gate: &Admission,
    workers: &Workers,
    mut allocator: Allocator,
    pods: &Cache<Pod>,
    mut listings: Listings,
    mut synced: impl FnMut(),
) {
    let mut returned = Returned::new();
    loop {
        tokio::select! {
            biased;
            // Each arm is cancel-safe: both wait for a watch channel.
            () = pods.wait_synced() => break,
            Ok(()) = listings.changed() => {
                apply_static(gate, workers, &mut allocator, &mut returned, &listings).await;
            }
        }
    }
    // Decide which pods are orphans from the subscription's own initial state, so that no deletion can fall between
    // that state and the changes that follow.
    let mut changes = pods.subscribe();
    let first: Vec<Change<Pod>> = std::iter::from_fn(|| changes.try_next()).collect();
    let statics = static_pods::running(workers);
    let listed = first
        .iter()
        .map(Change::object)
        .filter(|pod| !is_mirror(pod));
    let known = listed.chain(statics.iter().map(|it| &it.pod));
    let known: HashSet<String> = known.map(|pod| PodRef::of(pod).uid).collect();
    let orphans: Vec<WorkerHandle> = workers
        .read()
        .iter()
        .filter(|(uid, _)| !known.contains(*uid))
        .map(|(_, worker)| worker.clone())
        .collect();
    for orphan in orphans {
        tracing::info!(pod = %orphan.pod_ref, "the pod was deleted while the agent was down");
        allocator.forget(&orphan.pod_ref.uid);
        // As upstream (`pkg/kubelet/kubelet_pods.go`), an orphaned pod does not get its grace period, because its
        // replacement may be running already.
        orphan.send(Event::Removed { grace: Some(0) }).await;
    }
    synced();
    for change in first {
        apply(gate, workers, &mut allocator, &mut returned, change).await;
    }
    let mut retry = tokio::time::interval(allocation::RETRY);
    retry.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let change = tokio::select! {
            biased;
            // Each arm is cancel-safe: a receive, a watch channel and a timer.
            Ok(()) = listings.changed() => {
                apply_static(gate, workers, &mut allocator, &mut returned, &listings).await;
                continue;
            }
            change = changes.next() => match change {
                Some(change) => change,
                None => return,
            },
            _ = retry.tick(), if allocator.has_waiting() || !returned.is_empty() => {
                allocator.settle().await;
                for pod in std::mem::take(&mut returned).into_values() {
                    update(gate, workers, &mut allocator, &mut returned, pod).await;
                }
                continue;
            }
        };
        apply(gate, workers, &mut allocator, &mut returned, change).await;
    }
}

/// Stops and starts static pods as the newest listing of their directory asks.
async fn apply_static(
    gate: &Admission,
    workers: &Workers,
    allocator: &mut Allocator,
    returned: &mut Returned,
    listings: &Listings,
) {
    let listing = Arc::clone(&listings.borrow());
    let running = static_pods::running(workers);
    for pod in listing.to_stop(&running) {
        remove(workers, allocator, &pod).await;
    }
    for pod in listing.to_start(&running) {
        update(gate, workers, allocator, returned, pod).await;
    }
}

async fn apply(
    gate: &Admission,
    workers: &Workers,
    allocator: &mut Allocator,
    returned: &mut Returned,
    change: Change<Pod>,
) {
    for pod in std::iter::once(change.object()).chain(change.old()) {
        returned.remove(&PodRef::of(pod).uid);
    }
    match change {
        Change::Added(pod) => update(gate, workers, allocator, returned, pod).await,
        Change::Updated { old, new } => {
            if PodRef::of(&old).uid != PodRef::of(&new).uid {
                remove(workers, allocator, &old).await;
            }
            update(gate, workers, allocator, returned, new).await;
        }
        Change::Deleted(pod) => {
            remove(workers, allocator, &pod).await;
            allocator.settle().await;
        }
    }
}

async fn update(
    gate: &Admission,
    workers: &Workers,
    allocator: &mut Allocator,
    returned: &mut Returned,
    pod: Arc<Pod>,
) {
    if is_mirror(&pod) {
        return;
    }
    let reference = PodRef::of(&pod);
    let known = workers.read().get(&reference.uid).cloned();
    if known.as_ref().is_some_and(WorkerHandle::is_removing) {
        returned.insert(reference.uid, pod);
        return;
    }
    let (pod, invalid) = validation::sanitize(pod, allocator.pod(&reference.uid));
    if let Some(cause) = invalid.as_ref().filter(|_| known.is_some()) {
        let message = format!("Changes to the pod's spec are ignored: {cause}");
        gate.context
            .api
            .event(&pod, None, EventKind::Warning, validation::REASON, &message);
    }
    // Settle allocations first, because a worker must receive its allocation before the pod spec that requests it.
    allocator.record(&pod);
    allocator.settle().await;
    if let Some(worker) = known
        && worker.send(Event::Updated(pod.clone())).await
    {
        return;
    }
    // Remove the pod workers that have finished from the map, because their pods no longer hold resources.
    workers
        .write()
        .retain(|_, worker| !worker.is_over() || worker.is_removing());
    let refusal = if !is_active(&pod) {
        None
    } else if let Some(cause) = &invalid {
        Some(Rejection::new(validation::REASON, cause))
    } else {
        match gate.admit(allocator, &pod).await {
            Ok(shortfalls) if shortfalls.is_empty() => None,
            Ok(shortfalls) => preempt_for(workers, allocator, &pod, &shortfalls)
                .await
                .err(),
            Err(refusal) => Some(refusal),
        }
    };
    // While the host shuts down, neither start nor reject a new pod, but leave it until the next boot. Rejecting it
    // would make its controller create a replacement, which could be sent to this node again.
    if *gate.is_stopping.borrow() {
        return;
    }
    if let Some(refusal) = &refusal {
        tracing::warn!(
            pod = %reference,
            reason = refusal.reason,
            message = refusal.message,
            "pod rejected"
        );
    }
    let refusal = refusal.map(|refusal| (refusal.reason, refusal.message));
    if refusal.is_none() {
        allocator.hold(&pod, Allocation::of(&pod));
    }
    let handle = worker::start(gate.context.clone(), pod, refusal);
    workers.write().insert(reference.uid, handle);
}

/// Preempts lower-priority pods to make room for the critical `pod`. The victims' resources count as free at once,
/// before they terminate. Fails if no set of victims is enough.
async fn preempt_for(
    workers: &Workers,
    allocator: &Allocator,
    pod: &Pod,
    shortfalls: &[Shortfall],
) -> Result<(), Rejection> {
    let others = allocator.others(&PodRef::of(pod).uid);
    let pods: Vec<&Pod> = others.iter().map(|other| &**other).collect();
    let Some(victims) = preemption::victims(pod, &pods, shortfalls) else {
        let shortfalls: Vec<String> = shortfalls.iter().map(ToString::to_string).collect();
        return Err(Rejection::new(
            "UnexpectedAdmissionError",
            &format!(
                "Unexpected error while attempting to recover from admission failure: preemption: error finding a set of \
                 pods to preempt: no set of running pods found to reclaim resources: {}",
                shortfalls.join("; ")
            ),
        ));
    };
    for at in victims {
        let victim = PodRef::of(pods[at]);
        tracing::warn!(pod = %victim, by = %PodRef::of(pod), "preempting a pod");
        let worker = workers.read().get(&victim.uid).cloned();
        if let Some(worker) = worker {
            worker.send(Event::Preempted).await;
        }
    }
    Ok(())
}

async fn remove(workers: &Workers, allocator: &mut Allocator, pod: &Pod) {
    let uid = &PodRef::of(pod).uid;
    let grace = pod.metadata.deletion_grace_period_seconds;
    allocator.forget(uid);
    let known = workers.read().get(uid).cloned();
    if let Some(worker) = known {
        worker.send(Event::Removed { grace }).await;
    }
}

/// Notifies the volume service each time that the Node object has been registered anew, with a new UID.
async fn report_to_new_nodes(
    context: Arc<NodeContext>,
    mut node: watch::Receiver<Option<Arc<Node>>>,
) {
    let mut known = None;
    while node.changed().await.is_ok() {
        let uid = node
            .borrow_and_update()
            .as_ref()
            .and_then(|it| it.metadata.uid.clone());
        if std::mem::replace(&mut known, uid) != known {
            context.volumes.report_to_new_node().await;
        }
    }
}

/// Configures the pod network with the Node's pod CIDRs once the Node has them, and again when they change. `fallback`
/// is used while the Node has none.
async fn configure_network(
    context: Arc<NodeContext>,
    mut node: watch::Receiver<Option<Arc<Node>>>,
    fallback: Vec<ipnet::IpNet>,
    shutdown: Shutdown,
) {
    let mut configured: Vec<ipnet::IpNet> = Vec::new();
    loop {
        let current = node.borrow_and_update().clone();
        let mut cidrs = current
            .as_deref()
            .map(corten_api::rules::ip::pod_cidrs)
            .unwrap_or_default();
        if cidrs.is_empty() {
            cidrs.clone_from(&fallback);
        }
        let mut retry = false;
        if !cidrs.is_empty() && cidrs != configured {
            match context.network.configure(&cidrs).await {
                Ok(()) => configured = cidrs,
                Err(error) => {
                    tracing::warn!(%error, "the pod network could not be configured yet");
                    retry = true;
                }
            }
        }
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            changed = node.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(Duration::from_secs(1)), if retry => {}
        }
    }
}
