//! The scheduler's event loop: applies watch events to the cache and the queue, schedules while this replica is the
//! leader, and dispatches bindings and status updates. One task owns all state. API calls run concurrently and return
//! results through a bounded channel. Invariant: a pod is assumed before its binding is sent, so capacity is never
//! allocated twice.

mod attempt;
mod barrier;
mod bind;
mod cached_pod;
mod devices;
mod gang;
mod intake;
mod recorders;
mod report;
mod volumes;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use corten_base::admin::{AdminServer, LoopLog};
use corten_base::clock::{self, Instant};
use corten_base::limit::ClientLimit;
use corten_base::shutdown::Shutdown;
use corten_base::tenants::{Spent, Tenant, cpu_time_of};
use corten_client::Client;
use corten_client::cache::{Cache, CacheOptions, Change, Changes};
use corten_client::leader::Leadership;
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::scheduling::v1beta1::PodGroup;
use rand::rngs::StdRng;
use tokio::sync::mpsc;

use crate::config::Config;
use crate::core::cluster::Cluster;
use crate::core::disruption::Budget;
use crate::core::explain::waits;
use crate::core::profile::Profile;
use crate::core::services::Services;
use crate::metrics::Metrics;
use crate::queue::Queue;
use crate::upstream_config::Configuration;
use bind::{BindResult, Binder};
use cached_pod::CachedPod;
use gang::Gangs;
use recorders::Recorders;
use report::Reporter;

/// The most watch events that one pass of the scheduler's event loop handles. Scheduling attempts are batched as well,
/// so that neither kind of work starves the other.
const INTAKE_AT_ONCE: usize = 1_024;
const ATTEMPTS_AT_ONCE: usize = 32;
/// How often the scheduler refreshes its gauges and requeues unschedulable pods that have waited too long.
const TICK: Duration = Duration::from_secs(5);
/// How often idle entries are dropped from the lookup caches.
const SWEEP: Duration = Duration::from_secs(60);

/// The inputs of the event loop.
enum Event {
    Pod(Change<CachedPod>),
    Node(Change<Node>),
    Namespace(Change<Namespace>),
    Budget(Change<PodDisruptionBudget>),
    Service(Change<Service>),
    PodGroup(Change<PodGroup>),
    Storage(crate::core::volumes::Update),
    Devices(crate::core::devices::Update),
    BindResult(BindResult),
    /// A timer fired, or this replica became the leader.
    Look,
    Stop,
}

/// The watch event streams.
struct Sources {
    pods: Changes<CachedPod>,
    nodes: Changes<Node>,
    namespaces: Changes<Namespace>,
    budgets: Changes<PodDisruptionBudget>,
    services: Changes<Service>,
    storage: volumes::Updates,
    bound: mpsc::Receiver<BindResult>,
}

/// The state that watch events update.
struct State {
    /// The profiles by scheduler name. Pods with other names are left to other schedulers.
    profiles: BTreeMap<String, Arc<Profile>>,
    cluster: Cluster,
    queue: Queue,
    budgets: BTreeMap<(String, String), Budget>,
    services: Services,
    /// The uids of pods whose binding is in flight or not yet observed.
    assumed: HashSet<String>,
    gangs: Gangs,
    rng: StdRng,
}

/// The running scheduler.
pub struct Shell {
    state: State,
    sources: Sources,
    caches: Caches,
    leadership: Leadership,
    binder: Binder,
    reporter: Reporter,
    /// Allows only one write at a time to each ResourceClaim.
    claim_writes: ClientLimit<corten_client::ObjectName>,
    metrics: Metrics,
    log: LoopLog,
    next_tick: Instant,
    next_sweep: Instant,
    /// Whether this replica was the leader in the last pass of the event loop.
    was_leading: bool,
}

/// The caches that must be synced before scheduling starts.
#[derive(Clone)]
struct Caches {
    pods: Cache<CachedPod>,
    nodes: Cache<Node>,
    namespaces: Cache<Namespace>,
    budgets: Cache<PodDisruptionBudget>,
    services: Cache<Service>,
    storage: volumes::Watches,
}

impl State {
    fn new(scheduling: &Configuration) -> Self {
        Self {
            profiles: scheduling.profiles.clone(),
            cluster: Cluster::new(),
            queue: Queue::new(scheduling.backoff),
            budgets: BTreeMap::new(),
            services: Services::default(),
            assumed: HashSet::new(),
            gangs: Gangs::default(),
            rng: rand::make_rng(),
        }
    }
}

impl Caches {
    fn start(client: &Client, shutdown: &Shutdown) -> Self {
        Self {
            pods: Cache::start(client, CacheOptions::all(), shutdown),
            nodes: Cache::start(client, CacheOptions::all().compressed(), shutdown),
            namespaces: Cache::start(client, CacheOptions::all(), shutdown),
            budgets: Cache::start(client, CacheOptions::all(), shutdown),
            services: Cache::start(client, CacheOptions::all(), shutdown),
            storage: volumes::Watches::new(client, shutdown),
        }
    }

    fn are_synced(&self) -> bool {
        self.pods.is_synced()
            && self.nodes.is_synced()
            && self.namespaces.is_synced()
            && self.budgets.is_synced()
            && self.services.is_synced()
            && self.storage.is_synced()
    }

    async fn wait_synced(&self) {
        self.nodes.wait_synced().await;
        self.pods.wait_synced().await;
        self.namespaces.wait_synced().await;
        self.budgets.wait_synced().await;
        self.services.wait_synced().await;
        self.storage.wait_synced().await;
    }
}

impl Shell {
    /// Starts the scheduler's watches. No pod is scheduled before [`Shell::run`].
    pub fn start(
        config: &Config,
        scheduling: &Configuration,
        client: Client,
        metrics: Metrics,
        leadership: Leadership,
        admin: &AdminServer,
        shutdown: &Shutdown,
    ) -> Self {
        let recorders = Recorders::start(&client, scheduling, shutdown);
        let caches = Caches::start(&client, shutdown);
        let synced = caches.clone();
        let log = LoopLog::default();
        let shown = log.clone();
        admin.loops().add("scheduler", move || shown.report());
        admin.readiness().check("caches", move || {
            if synced.are_synced() {
                Ok(())
            } else {
                Err("the first lists are not complete".to_owned())
            }
        });
        let (results, bound) = mpsc::channel(config.binds_at_once);
        let sources = Sources {
            pods: caches.pods.subscribe(),
            nodes: caches.nodes.subscribe(),
            namespaces: caches.namespaces.subscribe(),
            budgets: caches.budgets.subscribe(),
            services: caches.services.subscribe(),
            storage: caches.storage.subscribe(),
            bound,
        };
        let binder = Binder::new(
            client.clone(),
            recorders.clone(),
            results,
            config.binds_at_once,
        );
        let reporter = Reporter::start(client, &caches, recorders, shutdown);
        Self {
            state: State::new(scheduling),
            sources,
            caches,
            leadership,
            binder,
            reporter,
            metrics,
            log,
            next_tick: Instant::now(),
            next_sweep: Instant::now(),
            claim_writes: ClientLimit::new(tokio::sync::Semaphore::MAX_PERMITS, 1),
            was_leading: false,
        }
    }

    /// Waits for the caches to sync, then runs the scheduler's event loop until shutdown.
    pub async fn run(mut self, shutdown: &Shutdown) {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            // The watch events must be consumed while the caches sync, because a reflector waits when its queue of
            // changes is full.
            () = Self::fill(&mut self.state, &mut self.sources, &self.caches) => {}
        }
        let nodes = self.state.cluster.len();
        tracing::info!(
            nodes,
            pods = self.caches.pods.len(),
            "caches are synced, scheduling"
        );
        loop {
            let began = Instant::now();
            let busy = self.drain_events() | self.place_some();
            self.tick();
            if busy {
                tokio::task::yield_now().await;
                if shutdown.is_triggered() {
                    return;
                }
                continue;
            }
            match self.wait(began, shutdown).await {
                Event::Stop => return,
                event => self.apply(event),
            }
        }
    }

    /// Applies watch events to `state` until all caches have synced.
    async fn fill(state: &mut State, sources: &mut Sources, caches: &Caches) {
        let synced = caches.wait_synced();
        tokio::pin!(synced);
        loop {
            let change = tokio::select! {
                biased;
                // Node events come first, so that a node is known when its pods arrive.
                Some(change) = sources.nodes.next() => Event::Node(change),
                Some(change) = sources.namespaces.next() => Event::Namespace(change),
                Some(change) = sources.budgets.next() => Event::Budget(change),
                Some(change) = sources.services.next() => Event::Service(change),
                Some(event) = sources.storage.next() => event,
                Some(change) = sources.pods.next() => Event::Pod(change),
                () = &mut synced => return,
            };
            state.handle_event(change);
        }
    }

    /// Handles pending events without waiting. Returns whether there were any.
    fn drain_events(&mut self) -> bool {
        let mut taken = 0;
        while taken < INTAKE_AT_ONCE {
            let sources = &mut self.sources;
            let event = if let Ok(bound) = sources.bound.try_recv() {
                Event::BindResult(bound)
            } else if let Some(change) = sources.nodes.try_next() {
                Event::Node(change)
            } else if let Some(Some(event)) = sources.storage.next().now_or_never() {
                event
            } else if let Some(change) = sources.pods.try_next() {
                Event::Pod(change)
            } else if let Some(change) = sources.namespaces.try_next() {
                Event::Namespace(change)
            } else if let Some(change) = sources.budgets.try_next() {
                Event::Budget(change)
            } else if let Some(change) = sources.services.try_next() {
                Event::Service(change)
            } else {
                break;
            };
            self.apply(event);
            taken += 1;
        }
        taken > 0
    }

    /// Schedules a batch of ready pods. Returns whether there were any.
    fn place_some(&mut self) -> bool {
        for group in std::mem::take(&mut self.state.gangs.to_wake) {
            self.state.queue.wake_group(&group, Instant::now());
        }
        let changed_groups = std::mem::take(&mut self.state.gangs.changed);
        let was_leading = std::mem::replace(&mut self.was_leading, self.leadership.is_leading());
        if !self.was_leading {
            return false;
        }
        if !was_leading {
            self.complete_partial_gangs();
        }
        for group in &changed_groups {
            self.report_if_scheduled(group);
        }
        let mut placed = 0;
        while placed < ATTEMPTS_AT_ONCE && self.binder.has_room() {
            let Some(turn) = self.state.queue.take(Instant::now()) else {
                break;
            };
            let pod = Arc::clone(&turn.pod);
            let (attempted, cpu) = cpu_time_of(|| self.attempt(turn));
            placed += attempted;
            self.state.queue.charge(&pod, cpu);
            let account = self.metrics.ledger.account(&Tenant::of(&pod.namespace));
            account.spend(Spent::operation(cpu));
        }
        placed > 0
    }

    /// Waits for the next input of the scheduler's event loop. Every `select!` arm is cancel-safe, because the channels
    /// keep what was not taken.
    ///
    /// No timer is set for a pod whose back-off had already ended at the time `since`. If that pod is still queued, it
    /// is waiting for this replica to become the leader or for the result of a binding.
    async fn wait(&mut self, since: Instant, shutdown: &Shutdown) -> Event {
        let due = self
            .state
            .queue
            .next_due(since)
            .unwrap_or(self.next_tick)
            .min(self.next_tick);
        let leadership = self.leadership.clone();
        let leading = leadership.is_leading();
        let sources = &mut self.sources;
        tokio::select! {
            biased;
            () = shutdown.wait() => Event::Stop,
            Some(bound) = sources.bound.recv() => Event::BindResult(bound),
            Some(change) = sources.nodes.next() => Event::Node(change),
            Some(change) = sources.pods.next() => Event::Pod(change),
            Some(change) = sources.namespaces.next() => Event::Namespace(change),
            Some(change) = sources.budgets.next() => Event::Budget(change),
            Some(change) = sources.services.next() => Event::Service(change),
            Some(event) = sources.storage.next() => event,
            () = leadership.wait_leading(), if !leading => Event::Look,
            () = clock::sleep_until(due) => Event::Look,
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::BindResult(bound) => self.bound(bound),
            Event::Look | Event::Stop => {}
            change => self.state.handle_event(change),
        }
    }

    /// Handles the result of a binding.
    fn bound(&mut self, bound: BindResult) {
        self.binder.completed(&bound);
        self.finish_devices(&bound.pod);
        if let Some(group) = &bound.pod.group {
            self.state.gangs.bind_ended(group, &bound);
        }
        let uid = &bound.pod.uid;
        if self.state.cluster.storage.finish(uid, bound.result.is_ok()) {
            self.state.queue.wake(waits::STORAGE, Instant::now());
        }
        let has_nominated = bound.has_nominated();
        match bound.result {
            Ok(()) => {
                self.metrics.bound(bound.added.elapsed(), bound.took);
                self.log.succeeded(clock::host_now());
                self.state.queue.remove(uid);
            }
            Err(error) => {
                tracing::warn!(pod = bound.pod.full_name(), node = bound.node, %error, "binding failed");
                self.metrics.attempt("error", bound.took);
                let why = format!("{} to {}: {error}", bound.pod.full_name(), bound.node);
                self.log.failed(clock::host_now(), why);
                self.state.unassume(uid);
                if error.is_not_found() {
                    self.state.queue.remove(uid);
                } else if devices::awaits_upgrade(&error) {
                    // The binding failed because the cluster's upgrade is not finalized yet. No watch event announces
                    // the finalization, so the pod waits as unschedulable, and is retried at the latest when the
                    // queue's maximum wait has passed.
                    self.state.queue.wait_for(uid, waits::NODE, Instant::now());
                } else {
                    self.state.queue.retry(uid, Instant::now());
                }
                let released =
                    self.state
                        .hold_node_for_gang(&bound.pod, &bound.node, has_nominated);
                for pod in released {
                    self.reporter.clear_nomination(&pod);
                }
            }
        }
    }

    fn tick(&mut self) {
        let now = Instant::now();
        if now < self.next_tick {
            return;
        }
        self.next_tick = now + TICK;
        if now >= self.next_sweep {
            self.next_sweep = now + SWEEP;
            self.state.cluster.forget_idle();
        }
        self.state.queue.wake_overdue(now);
        if self.was_leading {
            // Write the scheduled condition of every PodGroup that should have it. This makes up for writes that
            // failed, or that an earlier leader did not make.
            for group in self.state.cluster.pod_groups.names() {
                self.report_if_scheduled(group);
            }
        }
        // A replica that does not lead sees the same pending pods, but they do not wait for it.
        let backlog = self.was_leading.then(|| self.state.queue.backlog());
        let ledger = &self.metrics.ledger;
        ledger.add_queue("pending pods", move || backlog.clone().unwrap_or_default());
        self.log
            .depth(self.state.queue.depths().total(), self.binder.in_flight());
        self.metrics
            .depths(self.state.queue.depths(), self.state.cluster.len());
    }
}
