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
//!
//! A step cannot be interrupted. One that reads a large object or many objects therefore hands the other tasks of its thread
//! to another, and delays only its own worker. Other steps are too short to be worth that.

mod action;
mod execute;
mod metrics;
mod own_writes;
mod reconciler;
mod workers;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use corten_base::admin::{LoopLog, Loops};
use corten_base::shutdown::Shutdown;

pub use action::{Action, Expected, Plan};
pub use execute::{Executor, Failed};
pub use metrics::Metrics;
use own_writes::OwnWrites;
pub use reconciler::{Controller, Reconciler, Run, Step};
use workers::{Source, Workers};

use crate::cache::{Cache, Change};
use crate::client::Client;
use crate::events::Recorder;
use crate::leader::Leadership;
use crate::object::Cached;
use crate::queue::{RetryPolicy, WorkQueue};
use crate::store::changes::AnyChange;

/// How long a worker waits for a cache to catch up. The key is then retried with back-off.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);
/// The resync period. It is a safety net for missed changes; no controller should depend on it.
const RESYNC: Duration = Duration::from_secs(30 * 60);
/// Workers of one controller unless it asks for another number.
const WORKERS: usize = 8;

/// Runs one controller.
pub struct Runner<C: Reconciler> {
    controller: Arc<C>,
    workers: Workers<C::Key>,
}

impl<C: Reconciler> Runner<C> {
    /// A runner without watches, leader election or registered metrics.
    pub fn new(controller: C, client: &Client) -> Self {
        let controller = Arc::new(controller);
        let workers = Workers {
            controller: Arc::<C>::clone(&controller),
            queue: WorkQueue::new(RetryPolicy::default()),
            sources: Vec::new(),
            own_writes: OwnWrites::default(),
            executor: Executor::new(client.clone()),
            leadership: Leadership::always(),
            costly: Arc::default(),
            term: parking_lot::Mutex::default(),
            relists: AtomicU64::default(),
            count: WORKERS,
            resync: RESYNC,
            coalesce: Duration::ZERO,
            metrics: Metrics::default().controller(controller.name()),
            log: LoopLog::default(),
            loops: None,
        };
        Self {
            controller,
            workers,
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
        let controller = Arc::clone(&self.controller);
        let keys = move |change: AnyChange| keys(&controller, &change.downcast());
        self.workers
            .own_writes
            .caches
            .push(Arc::clone(cache.untyped()));
        self.workers.sources.push(Source {
            cache: Arc::clone(cache.untyped()),
            keys: Arc::new(keys),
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
        self.workers.leadership = leadership;
        self
    }

    /// Sets the maximum number of concurrent reconciles.
    #[must_use]
    pub fn workers(mut self, workers: usize) -> Self {
        self.workers.count = workers.max(1);
        self
    }

    /// Sets the back-off for failing keys.
    #[must_use]
    pub fn retry(mut self, policy: RetryPolicy) -> Self {
        self.workers.queue = WorkQueue::new(policy);
        self
    }

    /// While the controller is busy, a change waits this long for others of the same key. It is for controllers that sum
    /// up many objects, and would otherwise read them all and write once for each change.
    #[must_use]
    pub fn coalesce(mut self, period: Duration) -> Self {
        self.workers.coalesce = period;
        self
    }

    /// Sets the resync period.
    #[must_use]
    pub fn resync(mut self, every: Duration) -> Self {
        self.workers.resync = every;
        self
    }

    /// Records the events that plans ask for; without it they are dropped.
    #[must_use]
    pub fn recorder(mut self, recorder: Recorder) -> Self {
        self.workers.executor = self.workers.executor.with_recorder(recorder);
        self
    }

    /// Counts into these metrics.
    #[must_use]
    pub fn metrics(mut self, metrics: &Metrics) -> Self {
        self.workers.metrics = metrics.controller(self.controller.name());
        self
    }

    /// The work queue, to enqueue keys from other sources than caches. Call it after [`Runner::retry`].
    pub fn queue(&self) -> WorkQueue<C::Key> {
        self.workers.queue.clone()
    }

    /// Publishes the runner's state at `/debug/loops`.
    #[must_use]
    pub fn loops(mut self, loops: &Loops) -> Self {
        self.workers.loops = Some(loops.clone());
        self
    }

    /// Runs until shutdown, then waits for the reconciles in flight.
    pub fn run(self, shutdown: Shutdown) -> impl Future<Output = ()> + Send + use<C> {
        self.workers.run(shutdown)
    }
}

#[cfg(test)]
mod tests;
