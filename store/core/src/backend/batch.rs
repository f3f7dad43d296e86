//! An atomic write batch for the store's backend. The batch is sorted, so it also serves reads of uncommitted data. The
//! last write to a row wins.
//!
//! Invariant: iteration is ordered by keyspace, then by key.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

use super::Keyspace;

/// An atomic batch of writes and deletions for the storage backend, at most one per row. A value of `None` deletes the
/// row.
#[derive(Debug, Default, Clone)]
pub struct Batch {
    rows: [BTreeMap<Bytes, Option<Bytes>>; Keyspace::ALL.len()],
}

impl Batch {
    /// Sets a row.
    pub fn put(&mut self, space: Keyspace, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.rows[space.slot()].insert(key.into(), Some(value.into()));
    }

    /// Removes a row.
    pub fn delete(&mut self, space: Keyspace, key: impl Into<Bytes>) {
        self.rows[space.slot()].insert(key.into(), None);
    }

    /// Takes the write or deletion of a row out of the batch again.
    pub(crate) fn forget(&mut self, space: Keyspace, key: &[u8]) {
        self.rows[space.slot()].remove(key);
    }

    /// Adds the writes and deletions of `later`, which replace those of the same rows.
    pub fn append(&mut self, later: Self) {
        for (rows, later) in self.rows.iter_mut().zip(later.rows) {
            rows.extend(later);
        }
    }

    /// The value that the batch writes to a row. Returns `None` if the batch does not touch the row, and `Some(None)`
    /// if it deletes the row.
    pub fn get(&self, space: Keyspace, key: &[u8]) -> Option<Option<&Bytes>> {
        self.rows[space.slot()].get(key).map(Option::as_ref)
    }

    /// Whether nothing would be written.
    pub fn is_empty(&self) -> bool {
        self.rows.iter().all(BTreeMap::is_empty)
    }

    /// Number of rows touched.
    pub fn len(&self) -> usize {
        self.rows.iter().map(BTreeMap::len).sum()
    }

    /// The total size of the batch's keys and values, in bytes.
    pub fn bytes(&self) -> u64 {
        let row = |(_, key, value): (Keyspace, &Bytes, Option<&Bytes>)| {
            (key.len() + value.map_or(0, Bytes::len)) as u64
        };
        self.iter().map(row).sum()
    }

    /// Iterates over the batch's rows, ordered by keyspace and key. A value of `None` is a deletion.
    pub fn iter(&self) -> impl Iterator<Item = (Keyspace, &Bytes, Option<&Bytes>)> {
        Keyspace::ALL.into_iter().flat_map(|space| {
            self.rows[space.slot()]
                .iter()
                .map(move |(key, value)| (space, key, value.as_ref()))
        })
    }

    /// The batch's rows in one keyspace from `from` up to, but not including, `to`. A value of `None` is a deletion.
    pub(crate) fn range<'a>(
        &'a self,
        space: Keyspace,
        from: Bound<&[u8]>,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Bytes, Option<&'a Bytes>)> + use<'a> {
        let start = match from {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => &[],
        };
        // A reversed range is turned into an empty range, because `BTreeMap::range` would panic.
        let end = match to {
            Some(to) if to <= start => Bound::Excluded(start),
            Some(to) => Bound::Excluded(to),
            None => Bound::Unbounded,
        };
        let from = match (from, end) {
            (Bound::Excluded(key), Bound::Excluded(end)) if key == end => Bound::Included(key),
            (from, _) => from,
        };
        self.rows[space.slot()]
            .range::<[u8], _>((from, end))
            .map(|(key, value)| (key, value.as_ref()))
    }
}
