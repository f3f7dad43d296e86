//! The worker loop that all controllers share: work queue, retries, leadership, metrics and traces.
//!
//! ```text
//! caches ──changes──▶ keys ──▶ queue ──▶ worker: wait for own writes ─▶ view ─▶ plan ─▶ execute
//!                                ▲                                                  │
//!                                └────────── back-off, requeue_after ◀──────────────┘
//! ```
//!
//! A [`Controller`] supplies `view` and `plan`; a [`Reconciler`] replaces them with one async step. Invariant: a key is
//! planned only when the caches hold all writes of its earlier plans, so no controller needs to track expectations.

mod action;
mod execute;
mod metrics;
mod own_writes;
mod reconciler;

use std::sync::Arc;
use std::time::Duration;

use corten_base::admin::{LoopLog, LoopReport, Loops};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::trace;
use futures::future::BoxFuture;
use jiff::Timestamp;
use tracing::Instrument;

pub use action::{Action, Expected, Plan};
pub use execute::{Executor, Failed};
use metrics::ControllerMetrics;
pub use metrics::Metrics;
use own_writes::{OwnWrites, Watched};
pub use reconciler::{Controller, Reconciler, Run, Step};

use crate::cache::{Cache, Change, Tracker};
use crate::client::Client;
use crate::error::Error;
use crate::events::Recorder;
use crate::leader::Leadership;
use crate::object::{Cached, Revision};
use crate::queue::{ActiveKey, RetryPolicy, WorkQueue};

/// How long a worker waits for a cache to catch up. The key is then retried with back-off.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest back-off while the API is unavailable, so that work goes on soon after it is back.
const RETRY_IN_OUTAGE: Duration = Duration::from_secs(10);
/// The resync period. It is a safety net for missed changes; no controller should depend on it.
const RESYNC: Duration = Duration::from_secs(30 * 60);
/// Workers of one controller unless it asks for another number.
const WORKERS: usize = 8;

/// Turns a cache's changes into keys, for as long as the cache lives.
type Feed<C> =
    dyn Fn(Arc<C>, WorkQueue<<C as Reconciler>::Key>) -> BoxFuture<'static, ()> + Send + Sync;
/// Enqueues the keys of all objects of a cache.
type EnqueueAll<C> = dyn Fn(&C, &WorkQueue<<C as Reconciler>::Key>) + Send + Sync;

/// One watched cache, with its type erased.
struct Source<C: Reconciler> {
    synced: Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>,
    revision: Box<dyn Fn() -> Revision + Send + Sync>,
    feed: Box<Feed<C>>,
    enqueue_all: Box<EnqueueAll<C>>,
}

/// Runs one controller.
pub struct Runner<C: Reconciler> {
    controller: Arc<C>,
    queue: WorkQueue<C::Key>,
    sources: Vec<Source<C>>,
    caches: Vec<Arc<Tracker>>,
    own_writes: Arc<OwnWrites<C::Key>>,
    executor: Executor,
    leadership: Leadership,
    /// The term of the latest reconcile.
    term: parking_lot::Mutex<Option<u64>>,
    workers: usize,
    resync: Duration,
    metrics: ControllerMetrics,
    log: LoopLog,
    loops: Option<Loops>,
}

impl<C: Reconciler> Runner<C> {
    /// A runner without watches, leader election or registered metrics.
    pub fn new(controller: C, client: &Client) -> Self {
        let name = controller.name();
        let executor = Executor::new(client.clone());
        Self {
            controller: Arc::new(controller),
            queue: WorkQueue::new(RetryPolicy::default()),
            sources: Vec::new(),
            caches: Vec::new(),
            own_writes: Arc::new(OwnWrites::default()),
            executor,
            leadership: Leadership::always(),
            term: parking_lot::Mutex::default(),
            workers: WORKERS,
            resync: RESYNC,
            metrics: Metrics::default().controller(name),
            log: LoopLog::default(),
            loops: None,
        }
    }

    /// Enqueues the result of `keys` for each change of `cache`. The cache must also select the controller's own writes
    /// of this kind, because the runner waits for them there.
    #[must_use]
    pub fn watch<T: Cached>(
        mut self,
        cache: &Cache<T>,
        keys: impl Fn(&C, &Change<T>) -> Vec<C::Key> + Send + Sync + 'static,
    ) -> Self {
        let keys = Arc::new(keys);
        self.own_writes.watch(Watched::new(cache));
        self.caches.push(Arc::clone(cache.tracker()));
        let (for_sync, for_revision, for_feed, for_all) =
            (cache.clone(), cache.clone(), cache.clone(), cache.clone());
        let keys_of_all = Arc::clone(&keys);
        self.sources.push(Source {
            synced: Box::new(move || {
                let cache = for_sync.clone();
                Box::pin(async move { cache.wait_synced().await })
            }),
            revision: Box::new(move || for_revision.revision()),
            feed: Box::new(move |controller, queue| {
                let (mut changes, keys) = (for_feed.subscribe(), Arc::clone(&keys));
                Box::pin(async move {
                    while let Some(change) = changes.next().await {
                        for key in keys(&controller, &change) {
                            queue.add(key);
                        }
                    }
                })
            }),
            enqueue_all: Box::new(move |controller, queue| {
                for object in for_all.list() {
                    for key in keys_of_all(controller, &Change::Added(object)) {
                        queue.add(key);
                    }
                }
            }),
        });
        self
    }

    /// Delays the first reconcile until `cache` is synced. Its changes enqueue nothing.
    #[must_use]
    pub fn wait_for<T: Cached>(self, cache: &Cache<T>) -> Self {
        self.watch(cache, |_, _| Vec::new())
    }

    /// Acts only while this process leads; keys are kept meanwhile.
    #[must_use]
    pub fn leader(mut self, leadership: Leadership) -> Self {
        self.leadership = leadership;
        self
    }

    /// Sets the maximum number of concurrent reconciles.
    #[must_use]
    pub fn workers(mut self, workers: usize) -> Self {
        self.workers = workers.max(1);
        self
    }

    /// Sets the back-off for failing keys.
    #[must_use]
    pub fn retry(mut self, policy: RetryPolicy) -> Self {
        self.queue = WorkQueue::new(policy);
        self
    }

    /// Sets the resync period.
    #[must_use]
    pub fn resync(mut self, every: Duration) -> Self {
        self.resync = every;
        self
    }

    /// Records the events that plans ask for; without it they are dropped.
    #[must_use]
    pub fn recorder(mut self, recorder: Recorder) -> Self {
        self.executor = self.executor.with_recorder(recorder);
        self
    }

    /// Counts into these metrics.
    #[must_use]
    pub fn metrics(mut self, metrics: &Metrics) -> Self {
        self.metrics = metrics.controller(self.controller.name());
        self
    }

    /// The work queue, to enqueue keys from other sources than caches. Call it after [`Runner::retry`].
    pub fn queue(&self) -> WorkQueue<C::Key> {
        self.queue.clone()
    }

    /// Publishes the runner's state at `/debug/loops`.
    #[must_use]
    pub fn loops(mut self, loops: &Loops) -> Self {
        self.loops = Some(loops.clone());
        self
    }

    /// Runs until shutdown, then waits for the reconciles in flight.
    pub async fn run(self, shutdown: Shutdown) {
        let name = self.controller.name();
        let synced = futures::future::join_all(self.sources.iter().map(|source| (source.synced)()));
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            _ = synced => {}
        }
        tracing::info!(
            controller = name,
            workers = self.workers,
            "caches are synced, reconciling"
        );
        let runner = Arc::new(self);
        if let Some(loops) = &runner.loops {
            let shown = Arc::downgrade(&runner);
            loops.add(name, move || {
                shown.upgrade().map(|it| it.report()).unwrap_or_default()
            });
        }
        for source in &runner.sources {
            let feed = (source.feed)(Arc::clone(&runner.controller), runner.queue.clone());
            let stop = shutdown.clone();
            spawn("controller-feed", TaskKind::Critical, async move {
                tokio::select! {
                    biased;
                    () = stop.wait() => {}
                    () = feed => {}
                }
            });
        }
        let workers: Vec<_> = (0..runner.workers)
            .map(|_| {
                let (runner, shutdown) = (Arc::clone(&runner), shutdown.clone());
                spawn("controller-worker", TaskKind::Critical, async move {
                    runner.work(&shutdown).await;
                })
            })
            .collect();
        runner.run_timers(&shutdown).await;
        runner.queue.close();
        futures::future::join_all(workers).await;
    }

    fn report(&self) -> LoopReport {
        let revision = self.sources.iter().map(|source| (source.revision)()).min();
        let leads = if self.leadership.is_leading() {
            "leads"
        } else {
            "waits for the lease"
        };
        LoopReport {
            queued: self.queue.len(),
            running: self.queue.processing(),
            note: format!("{leads}, caches at {}", revision.unwrap_or_default()),
            ..self.log.report()
        }
    }

    /// Resyncs and refreshes gauges until shutdown.
    async fn run_timers(&self, shutdown: &Shutdown) {
        let mut gauges = tokio::time::interval(Duration::from_secs(5));
        let mut resync = tokio::time::interval(self.resync);
        resync.tick().await;
        loop {
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                _ = gauges.tick() => {
                    self.metrics.depth(self.queue.len());
                    self.metrics.added(self.queue.take_adds());
                }
                _ = resync.tick() => {
                    for source in &self.sources {
                        (source.enqueue_all)(&self.controller, &self.queue);
                    }
                }
            }
        }
    }

    async fn work(&self, shutdown: &Shutdown) {
        loop {
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                () = self.leadership.wait_leading() => {}
            }
            let Some(taken) = self.queue.take().await else {
                return;
            };
            self.metrics.taken(taken.queued());
            let span = trace::run("reconcile", self.controller.name(), taken.key());
            self.reconcile(taken).instrument(span).await;
        }
    }

    async fn reconcile(&self, taken: ActiveKey<C::Key>) {
        let key = taken.key().clone();
        if !self.own_writes.settled(&key, CACHE_TIMEOUT).await {
            self.metrics.stale();
            let error = Error::timeout("the watch for earlier writes");
            return self.finish(taken, Err(error));
        }
        if !self.enter_term() {
            return self.queue.add(key);
        }
        let begin = tokio::time::Instant::now();
        let run = Run {
            key: &key,
            executor: &self.executor,
            leadership: &self.leadership,
            own_writes: &self.own_writes,
            caches: &self.caches,
        };
        let step = self.controller.step(key.clone(), &run).await;
        let errors = match &step {
            Ok(Step::Failed { actions, .. }) => actions.len(),
            Ok(_) => 0,
            Err(_) => 1,
        };
        self.metrics.ran(begin.elapsed(), errors);
        if !self.leadership.is_leading() {
            // Part of the plan may have been skipped: reconcile the key again once leadership returns.
            self.queue.add(key);
        }
        self.finish(taken, step);
    }

    /// Whether this process leads. The first call in a term restarts the controller's timers.
    fn enter_term(&self) -> bool {
        let Some(term) = self.leadership.term() else {
            return false;
        };
        let mut last = self.term.lock();
        if last.replace(term) != Some(term) {
            self.controller.restart_timers();
        }
        true
    }

    /// Records the result of a step and schedules the key's next reconcile.
    fn finish(&self, taken: ActiveKey<C::Key>, step: Result<Step, Error>) {
        match step {
            Ok(Step::Done) => taken.succeeded(),
            Ok(Step::RequeueAfter(delay)) => taken.requeue_after(delay),
            Ok(Step::Retry) => {
                taken.failed();
            }
            Ok(Step::Failed {
                actions,
                requeue_after,
            }) => {
                if let Some(first) = actions.first() {
                    self.log_failure(taken.key(), &first.action, &first.error);
                }
                let errors: Vec<&Error> = actions.iter().map(|failed| &failed.error).collect();
                return self.back_off(taken, requeue_after, &errors);
            }
            Err(error) => {
                self.log_failure(taken.key(), "reconcile", &error);
                return self.back_off(taken, None, &[&error]);
            }
        }
        self.log.succeeded(Timestamp::now());
    }

    /// Requeues a failed key with back-off, shortened by the plan's timer and extended by the server's Retry-After.
    fn back_off(
        &self,
        taken: ActiveKey<C::Key>,
        requeue_after: Option<Duration>,
        errors: &[&Error],
    ) {
        let key = taken.key().clone();
        let delay = taken.failed();
        let retry_after = errors.iter().filter_map(|error| error.retry_after()).max();
        let outage = errors
            .iter()
            .any(|error| error.is_outage())
            .then_some(RETRY_IN_OUTAGE);
        let soonest = requeue_after.into_iter().chain(outage).min();
        if let Some(due) = soonest.filter(|due| *due < delay) {
            self.queue.add_after(key.clone(), due);
        }
        if let Some(later) = retry_after.filter(|later| *later > delay) {
            self.queue.postpone(&key, later);
        }
    }

    fn log_failure(&self, key: &C::Key, action: &str, error: &Error) {
        self.log
            .failed(Timestamp::now(), format!("{key:?}: {action}: {error}"));
        let (controller, retries) = (self.controller.name(), self.queue.failures(key));
        if is_stale_cache_error(error) {
            tracing::debug!(controller, ?key, action, %error, retries, "cache was stale, will retry");
        } else {
            tracing::warn!(controller, ?key, action, %error, retries, "reconcile failed, will retry");
        }
    }
}

/// Whether the error should disappear once the cache has caught up.
fn is_stale_cache_error(error: &Error) -> bool {
    matches!(
        error,
        Error::Conflict(_) | Error::AlreadyExists(_) | Error::NotFound(_)
    )
}

#[cfg(test)]
mod tests;
