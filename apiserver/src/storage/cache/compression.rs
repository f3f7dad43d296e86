//! Compresses the objects of the watch cache once they have rested, so that its memory follows the rate of changes and not
//! the size of the cluster.
//!
//! Invariant: the work is done beside the feeder and never delays it. If it falls behind, objects only stay plain longer.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use corten_api::handle::Descriptor;
use corten_base::delta::Compressor;
use corten_base::{tasks, ticks};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Item;
use super::encodings::EncodingCache;
use super::spill::SpillFile;

/// How long a new version of an object stays plain. Watchers read it in this time, and so do most writes that replace it.
const REST: Duration = Duration::from_secs(2);
/// The bytes of new versions from which the oldest are compressed before they have rested.
const RESTING_BYTES_MAX: usize = 4 << 20;
/// The bytes of JSON, with earlier versions, from which the objects of a resource are compressed at all. The roles, bindings and webhook
/// configurations of most clusters stay below it, and are read for every request.
pub(super) const RESOURCE_BYTES_MIN: usize = 256 << 10;

/// The compression of all resources of one API server.
#[derive(Debug, Default)]
pub(super) struct Compression {
    resting: Mutex<VecDeque<Resting>>,
    resting_bytes: AtomicUsize,
    /// Signals that there may be work in a moment, and that there is work now.
    wakeup: Notify,
    is_urgent: Notify,
    pub(super) spill: OnceLock<SpillFile>,
}

/// How the objects of one resource are compressed together.
#[derive(Clone, Debug)]
pub(super) struct Siblings {
    /// Chooses their bases. Secrets have none, so that no copy outlives a deleted Secret.
    compressor: Option<Arc<Compressor>>,
    /// Whether they share blocks of the spill file. That suits Events, which few clients read, and which expire in the order of
    /// their writes, so that a block is freed as a whole.
    share_blocks: bool,
}

#[derive(Debug)]
struct Resting {
    since: Instant,
    item: Weak<Item>,
    bytes: usize,
    siblings: Siblings,
}

impl Siblings {
    pub(super) fn of(kind: &Descriptor) -> Self {
        Self {
            compressor: (kind.resource() != "secrets").then(Arc::default),
            share_blocks: kind.resource() == "events" && !kind.is_custom(),
        }
    }
}

impl Compression {
    /// Has `item` compressed when it has rested, if it is still in use then.
    pub(super) fn later(&self, item: &Arc<Item>, siblings: &Siblings) {
        let bytes = item.json_length();
        let before = self.resting_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.resting.lock().push_back(Resting {
            since: Instant::now(),
            item: Arc::downgrade(item),
            bytes,
            siblings: siblings.clone(),
        });
        if before == 0 {
            self.wake();
        }
        if before + bytes > RESTING_BYTES_MAX {
            self.is_urgent.notify_one();
        }
    }

    /// Compresses `item` now. That may write to the spill file, and so must not be done on an async worker.
    pub(super) fn now(&self, item: &Item, siblings: &Siblings) {
        item.compress(siblings.compressor.as_deref(), self.spill.get());
    }

    /// Moves `items`, which have just been compressed, to the spill file if their resource's objects share its blocks. Must not
    /// be done on an async worker.
    pub(super) fn spill_together<'a>(
        &self,
        items: impl Iterator<Item = &'a Item>,
        siblings: &Siblings,
    ) {
        if let Some(spill) = self.spill.get().filter(|_| siblings.share_blocks) {
            Item::spill_together(items, spill);
        }
    }

    /// Lets [`Compression::run`] look for work soon.
    pub(super) fn wake(&self) {
        self.wakeup.notify_one();
    }

    /// Compresses rested objects, and frees unused encodings and blocks of the spill file. Sleeps while nothing changes.
    pub(super) async fn run(self: Arc<Self>, encodings: Arc<EncodingCache>) {
        loop {
            if self.resting.lock().is_empty() {
                self.wakeup.notified().await;
            }
            let is_due = tokio::select! {
                biased;
                () = self.is_urgent.notified() => false,
                () = ticks::next(REST / 2) => true,
            };
            let rested = self.take_rested();
            let has_dropped = self.spill.get().is_some_and(SpillFile::has_dropped);
            if rested.is_empty() && !has_dropped && encodings.held() == 0 {
                continue;
            }
            let compression = Arc::clone(&self);
            let encodings = is_due.then(|| Arc::clone(&encodings));
            let work = move || compression.work(rested, encodings.as_deref());
            if tasks::blocking(work).await.is_err() {
                tracing::error!("compressing the watch cache has failed");
            }
        }
    }

    fn take_rested(&self) -> Vec<Resting> {
        let now = Instant::now();
        let mut resting = self.resting.lock();
        let mut rested = Vec::new();
        let is_full = || self.resting_bytes.load(Ordering::Relaxed) > RESTING_BYTES_MAX / 2;
        while let Some(next) = resting.pop_front_if(|it| is_full() || now - it.since >= REST) {
            self.resting_bytes.fetch_sub(next.bytes, Ordering::Relaxed);
            rested.push(next);
        }
        rested
    }

    fn work(&self, rested: Vec<Resting>, encodings: Option<&EncodingCache>) {
        let mut sharing_blocks = Vec::new();
        for Resting { item, siblings, .. } in rested {
            if let Some(item) = item.upgrade() {
                self.now(&item, &siblings);
                sharing_blocks.extend(siblings.share_blocks.then_some(item));
            }
        }
        if let Some(encodings) = encodings {
            encodings.expire(std::time::Instant::now());
        }
        if let Some(spill) = self.spill.get() {
            Item::spill_together(sharing_blocks.iter().map(|item| &**item), spill);
            spill.free_dropped();
        }
    }
}

#[cfg(test)]
mod tests;
