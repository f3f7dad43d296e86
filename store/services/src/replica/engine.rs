//! The engine: a member's reads, watches and lease TTLs, and their background work. The code that applies entries owns
//! the writer and publishes its changes here.
//!
//! Invariant: `publish` is called once per committed batch, in order, from one thread.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use corten_base::clock::{Clock, SystemClock};
use corten_base::shutdown::Shutdown;
use corten_store_core::backend::BackendError;
use corten_store_core::lessor::{KeepAlive, Lessor};
use corten_store_core::{Changes, Error, LeaseId, Revision, Store};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::LeaseTtl;
use super::headroom::Headroom;
use super::usage::{PrefixQuota, Usage};
use super::watches::Watches;
use crate::offload::offload;

/// How many rows of old revisions one step of a compaction processes. That is a few milliseconds of work, so writes are
/// hardly held up.
const COMPACTION_STEP_ROWS: usize = 1000;
/// The pause between two steps of a compaction.
const COMPACTION_PAUSE: Duration = Duration::from_millis(5);
/// The percentage of its memory limit to which a member that is short of memory tries to get back.
const RELIEF_PERCENT: u64 = 70;

/// A member's reads, watches and lease TTLs, and their background work. Clones share all state.
#[derive(Clone)]
pub struct Engine {
    inner: Arc<Inner>,
}

struct Inner {
    store: Store,
    watches: Arc<Watches>,
    headroom: Headroom,
    lessor: Mutex<Lessor>,
    /// The usage of the key prefixes that have a quota. `count_prefixes` sets it at startup, or it stays unset.
    usage: OnceLock<Usage>,
    clock: Box<dyn Clock>,
    /// The zero point of the monotonic time in which lease TTLs are counted.
    origin: Instant,
    /// The revision up to which the log has requested compaction. `compaction_done` has the revision up to which
    /// `maintain` has reclaimed the space.
    compaction_wanted: watch::Sender<Revision>,
    compaction_done: watch::Sender<Revision>,
}

impl Engine {
    /// Creates the engine for an open store. It expires no leases until `promote` is called. `checkpoint_every` is the
    /// interval of lease checkpoints.
    pub fn new(store: Store, checkpoint_every: Duration) -> Result<Self, BackendError> {
        Self::with_clock(store, checkpoint_every, Box::new(SystemClock))
    }

    /// Creates the engine for an open store, with `clock` as the time source for lease TTLs.
    pub fn with_clock(
        store: Store,
        checkpoint_every: Duration,
        clock: Box<dyn Clock>,
    ) -> Result<Self, BackendError> {
        let leases = store.leases().map_err(backend)?;
        let lessor = Mutex::new(Lessor::new(leases, checkpoint_every));
        let watches = Arc::new(Watches::new(store.clone()));
        let origin = clock.now();
        // The space of revisions that were compacted before a restart may not be reclaimed yet, so the background
        // compaction runs once at startup.
        let compaction_wanted = watch::Sender::new(store.compacted());
        let compaction_done = watch::Sender::new(Revision::ZERO);
        let inner = Inner {
            store,
            watches,
            headroom: Headroom::default(),
            lessor,
            usage: OnceLock::new(),
            clock,
            origin,
            compaction_wanted,
            compaction_done,
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// The store, for reads.
    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    /// The registry of this member's watches.
    pub fn watches(&self) -> &Arc<Watches> {
        &self.inner.watches
    }

    /// The memory that this member has for its clients.
    pub fn headroom(&self) -> &Headroom {
        &self.inner.headroom
    }

    /// Ends the largest watch streams if the member is short of memory. The member calls this periodically.
    pub fn relieve_memory(&self) {
        let Some(shortage) = self.headroom().shortage() else {
            return;
        };
        let excess = shortage
            .used
            .saturating_sub(shortage.limit / 100 * RELIEF_PERCENT);
        let streams = self.inner.watches.end_largest(excess);
        if streams > 0 {
            tracing::warn!(
                streams,
                shortage.used,
                shortage.limit,
                "short of memory: ended the largest watch streams"
            );
        }
    }

    /// Starts tracking the usage of the key prefixes in `quotas`. Call it before any entry is applied.
    pub fn count_prefixes(&self, quotas: Vec<PrefixQuota>) -> Result<(), BackendError> {
        let usage = Usage::new(quotas, &self.inner.store).map_err(backend)?;
        // Setting the usage cannot fail, because nothing else sets it.
        let _ = self.inner.usage.set(usage);
        Ok(())
    }

    /// Usage of the prefixes that have a quota.
    pub fn usage(&self) -> Option<&Usage> {
        self.inner.usage.get()
    }

    /// Publishes a committed batch: events to the watches, leases to the lessor, compaction to the background task.
    pub fn publish(&self, changes: Changes) {
        if !changes.leases.is_empty() {
            let now = self.elapsed();
            let mut lessor = self.inner.lessor.lock();
            changes
                .leases
                .iter()
                .for_each(|change| lessor.observe(change, now));
        }
        if let Some(usage) = self.usage() {
            usage.follow(&changes);
        }
        self.inner.watches.publish(&changes);
        if let Some(compacted) = changes.compacted {
            self.inner.compaction_wanted.send_replace(compacted);
        }
    }

    /// Reloads the leases, watches and prefix usage from the store, after the store's content was replaced by another
    /// member's snapshot.
    pub fn reset(&self) -> Result<(), BackendError> {
        let leases = self.inner.store.leases().map_err(backend)?;
        self.inner.lessor.lock().reset(leases);
        self.inner.watches.reset();
        if let Some(usage) = self.usage() {
            usage.recount(&self.inner.store).map_err(backend)?;
        }
        self.inner
            .compaction_wanted
            .send_replace(self.inner.store.compacted());
        Ok(())
    }

    /// Starts expiring leases, because this member has become the leader. Each lease gets its checkpointed TTL plus
    /// `grace`.
    pub fn promote(&self, grace: Duration) {
        let now = self.elapsed();
        self.inner.lessor.lock().promote(now, grace);
    }

    /// Stops expiring leases, because this member no longer leads.
    pub fn demote(&self) {
        self.inner.lessor.lock().demote();
    }

    /// The leases that are due for a checkpoint, each with its remaining TTL in seconds. The batch fits into one
    /// command.
    pub fn due_checkpoints(&self) -> Vec<(LeaseId, i64)> {
        let now = self.elapsed();
        self.inner.lessor.lock().due_checkpoints(now)
    }

    /// Renews a lease.
    pub fn keep_alive(&self, id: LeaseId) -> KeepAlive {
        let now = self.elapsed();
        self.inner.lessor.lock().keep_alive(id, now)
    }

    /// The granted and remaining TTL of a lease.
    pub fn lease_ttl(&self, id: LeaseId) -> Option<LeaseTtl> {
        let remaining = self.inner.lessor.lock().remaining(id, self.elapsed())?;
        Some(LeaseTtl {
            granted: remaining.granted,
            remaining: remaining.left,
        })
    }

    /// The next batch of expired leases, to be revoked with one command.
    pub fn expired(&self) -> Vec<LeaseId> {
        let now = self.elapsed();
        self.inner.lessor.lock().expired(now)
    }

    /// Waits until the background compaction has reclaimed the space of the revisions below `revision`.
    pub async fn compacted_on_disk(&self, revision: Revision) {
        // The sender lives in `self`, so the wait cannot fail.
        let _ = self
            .inner
            .compaction_done
            .subscribe()
            .wait_for(|done| *done >= revision)
            .await;
    }

    /// Background work: catches up lagging watchers from history and reclaims compacted space. Runs until `shutdown`.
    pub async fn maintain(self, shutdown: Shutdown) {
        tokio::select! {
            biased;
            () = shutdown.wait() => {}
            () = self.inner.watches.catch_up() => {}
            () = self.compact() => {}
        }
    }

    async fn compact(&self) {
        let mut wanted = self.inner.compaction_wanted.subscribe();
        wanted.mark_changed();
        while wanted.changed().await.is_ok() {
            let target = *wanted.borrow_and_update();
            match self.compact_to(target).await {
                Ok(()) => {
                    self.inner.compaction_done.send_replace(target);
                }
                // A failed compaction only leaves space unreclaimed. The next compaction starts over from the oldest
                // row.
                Err(error) => tracing::error!(%error, %target, "cannot reclaim compacted space"),
            }
        }
    }

    async fn compact_to(&self, target: Revision) -> Result<(), BackendError> {
        let mut compaction = self.inner.store.compaction();
        loop {
            let step = offload(move || {
                let done = compaction.step(COMPACTION_STEP_ROWS);
                (compaction, done)
            });
            let done;
            (compaction, done) = step
                .await
                .map_err(|error| BackendError::new(format!("compact to {target}"), error))?;
            if done? {
                return Ok(());
            }
            tokio::time::sleep(COMPACTION_PAUSE).await;
        }
    }

    fn elapsed(&self) -> Duration {
        self.inner
            .clock
            .now()
            .saturating_duration_since(self.inner.origin)
    }
}

/// Converts a store error from reading rows to a `BackendError`. Such reads are expected to fail only in the backend.
fn backend(error: Error) -> BackendError {
    match error {
        Error::Backend(error) => error,
        other => BackendError::new("read leases", other),
    }
}
