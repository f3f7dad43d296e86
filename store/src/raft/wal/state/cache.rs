//! Looks up the entries of the store's write-ahead log, and limits those that are cached in memory.
//!
//! Invariant: an entry leaves the cache only after it was written to its segment.

use std::ops::Range;

use bytes::Bytes;
use openraft::EntryPayload;

use super::{Fetched, Slot, State};
use crate::raft::types::{Command, Entry};

/// What stands for the command in the outline of an entry. It is no valid protobuf message, so it cannot be applied by
/// mistake.
const OMITTED: Command = Command(Bytes::from_static(&[0]));

impl State {
    /// Looks up the entries of `range` that exist, up to about `max_bytes` but at least one.
    pub(in crate::raft::wal) fn fetch(&self, range: Range<u64>, max_bytes: usize) -> Vec<Fetched> {
        let start = range.start.max(self.first);
        let end = range.end.min(self.next_index());
        let mut budget = max_bytes;
        let mut found = Vec::with_capacity(end.saturating_sub(start) as usize);
        for index in start..end {
            let slot = &self.slots[(index - self.first) as usize];
            if !found.is_empty() && slot.bytes > budget {
                break;
            }
            budget = budget.saturating_sub(slot.bytes);
            found.push(match &slot.entry {
                Some(entry) => Fetched::Cached(entry.clone()),
                None => Fetched::OnDisk(slot.location),
            });
        }
        found
    }

    /// Looks up the log entries whose indexes lie in `range`, without their commands, which hold the written keys and values.
    pub(in crate::raft::wal) fn outline(&self, range: Range<u64>) -> Vec<Fetched> {
        let indexes = range.start.max(self.first)..range.end.min(self.next_index());
        let slots = indexes.map(|index| &self.slots[(index - self.first) as usize]);
        let outline = |slot: &Slot| match &slot.entry {
            _ if slot.has_command => Fetched::Cached(Entry {
                log_id: slot.log_id,
                payload: EntryPayload::Normal(OMITTED),
            }),
            Some(entry) => Fetched::Cached(entry.clone()),
            None => Fetched::OnDisk(slot.location),
        };
        slots.map(outline).collect()
    }

    /// Changes how many bytes of entries may stay cached.
    pub(in crate::raft::wal) fn resize_cache(&mut self, bytes: usize) {
        self.cache_bytes_max = bytes;
        self.evict();
    }

    pub(super) fn evict(&mut self) {
        while self.cached_bytes > self.cache_bytes_max
            && self.cached_from < self.written.min(self.next_index())
        {
            let at = (self.cached_from - self.first) as usize;
            self.cached_from += 1;
            let slot = &mut self.slots[at];
            if slot.entry.take().is_some() {
                self.cached_bytes -= slot.bytes;
            }
        }
    }

    pub(super) fn uncache(&mut self, slot: &Slot) {
        if slot.entry.is_some() {
            self.cached_bytes -= slot.bytes;
        }
    }
}

pub(super) fn entry_bytes(entry: &Entry) -> usize {
    const OVERHEAD: usize = size_of::<Slot>();
    match &entry.payload {
        EntryPayload::Normal(command) => OVERHEAD + command.0.len(),
        EntryPayload::Blank => OVERHEAD,
        // A membership is a few hundred bytes; its exact size does not matter to a budget of MiBs.
        EntryPayload::Membership(_) => OVERHEAD + 1024,
    }
}
