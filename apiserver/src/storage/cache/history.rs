//! Snapshots pinned by paginated lists.
//!
//! Invariant: they are limited in number, age and bytes. Without a snapshot a page is read from the store, or fails
//! with 410 after compaction.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Snapshot;
use crate::storage::Revision;

/// As long as the store keeps every revision.
const KEEP_FOR: Duration = Duration::from_secs(300);
/// Maximum number of snapshots. Each pins only the objects that have changed since.
const SNAPSHOTS_MAX: usize = 64;

/// Snapshots by the revision that their lists show.
#[derive(Default)]
pub(super) struct History {
    kept: VecDeque<PinnedSnapshot>,
}

struct PinnedSnapshot {
    revision: Revision,
    since: Instant,
    /// The resource's churn counter at that time. Its growth is an upper limit on the bytes pinned.
    churn: usize,
    snapshot: Arc<Snapshot>,
}

impl History {
    pub(super) fn keep(
        &mut self,
        revision: Revision,
        snapshot: &Arc<Snapshot>,
        churn: usize,
        now: Instant,
    ) {
        self.expire(now);
        if self.kept.iter().any(|kept| kept.revision == revision) {
            return;
        }
        if self.kept.len() == SNAPSHOTS_MAX {
            self.kept.pop_front();
        }
        self.kept.push_back(PinnedSnapshot {
            revision,
            since: now,
            churn,
            snapshot: Arc::clone(snapshot),
        });
    }

    pub(super) fn get(&mut self, revision: Revision, now: Instant) -> Option<Arc<Snapshot>> {
        self.expire(now);
        let found = self.kept.iter().find(|kept| kept.revision == revision);
        found.map(|kept| Arc::clone(&kept.snapshot))
    }

    pub(super) fn expire(&mut self, now: Instant) {
        while let Some(first) = self.kept.front()
            && now.duration_since(first.since) > KEEP_FOR
        {
            self.kept.pop_front();
        }
    }

    /// Drops the oldest snapshots until at most `bytes_max` are pinned. `churn` is the resource's current counter.
    pub(super) fn shrink(&mut self, churn: usize, bytes_max: usize) {
        while let Some(first) = self.kept.front()
            && churn.saturating_sub(first.churn) > bytes_max
        {
            self.kept.pop_front();
        }
    }
}
