//! Validates and summarizes a stream of the store's rows without a backend, to verify backups. The caller checks
//! framing and checksums.
//!
//! Invariant: a row that this code cannot have written is an error, and rows are not retained.

use bytes::Bytes;

use crate::{
    backend::{BackendError, Keyspace, Result},
    codec::{self, Record},
    hash::{KvHash, KvHasher},
    ids::{Position, Revision},
    state::State,
};

/// Validates and summarizes the rows of a backup. The rows must come in the order of `Keyspace::ALL`, and ascending
/// within each keyspace.
#[derive(Debug)]
pub struct Inspector {
    facts: Facts,
    head: Option<State>,
    /// Keyspace and key of the previous row.
    last: Option<(Keyspace, Bytes)>,
    /// The highest revision seen so far.
    newest: Revision,
    hasher: Option<KvHasher>,
}

/// The summary of a complete set of rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Facts {
    /// The number of rows in all keyspaces.
    pub rows: u64,
    /// The number of keys that exist at the newest revision.
    pub keys: u64,
    /// The newest revision.
    pub revision: Revision,
    /// The compacted revision.
    pub compacted: Revision,
    /// The last applied log position.
    pub applied: Option<Position>,
    /// The `HashKV` of the keys. `None` unless a hash was asked for.
    pub hash: Option<KvHash>,
}

impl Inspector {
    /// Creates an inspector. With `hash_at`, a revision and a compacted revision, it also hashes the keys as a member's
    /// `HashKV` does.
    pub fn new(hash_at: Option<(Revision, Revision)>) -> Self {
        Self {
            facts: Facts::default(),
            head: None,
            last: None,
            newest: Revision::ZERO,
            hasher: hash_at.map(|(at, compacted)| KvHasher::new(at, compacted)),
        }
    }

    /// Validates and counts the next row. If the row is the latest version of a key that exists, returns the client's
    /// key and value.
    pub fn push(
        &mut self,
        space: Keyspace,
        key: &Bytes,
        value: &Bytes,
    ) -> Result<Option<(Bytes, Bytes)>> {
        if let Some((before, last)) = &self.last
            && (space, key) <= (*before, last)
        {
            return Err(BackendError::corrupt("rows are not in order"));
        }
        let mut latest = None;
        match space {
            Keyspace::Key => latest = self.key_row(key, value)?,
            Keyspace::Rev => {
                self.newest = self.newest.max(codec::rev_row_revision(key)?);
            }
            Keyspace::Lease if key.len() < 8 => {
                return Err(BackendError::corrupt("short lease row"));
            }
            Keyspace::Lease => {}
            Keyspace::Meta => {
                if key == codec::META_STATE {
                    self.head = Some(State::decode(value.clone())?);
                }
            }
        }
        self.facts.rows += 1;
        self.last = Some((space, key.clone()));
        Ok(latest)
    }

    fn key_row(&mut self, key: &Bytes, value: &Bytes) -> Result<Option<(Bytes, Bytes)>> {
        let (prefix, revision) = codec::split_key_row(key)?;
        let record = Record::decode(value.clone())?;
        let before = self.last.as_ref().map(|(_, last)| last);
        let same = before.is_some_and(|last| {
            codec::split_key_row(last).is_ok_and(|(before, _)| before == prefix)
        });
        self.newest = self.newest.max(revision);
        if let Some(hasher) = &mut self.hasher {
            hasher.push(key, value)?;
        }
        match record {
            // The first row of a key is its newest version, so that row tells whether the key exists.
            Record::Value { value, .. } if !same => {
                self.facts.keys += 1;
                Ok(Some((codec::user_key(key)?, value)))
            }
            Record::Value { .. } | Record::Tombstone => Ok(None),
        }
    }

    /// Returns the summary of the backup's rows. Fails if the row that records the store's current revision is missing,
    /// or if any row has a newer revision than that.
    pub fn finish(self) -> Result<Facts> {
        let head = self
            .head
            .ok_or_else(|| BackendError::corrupt("the state row is missing"))?;
        if self.newest > head.revision {
            return Err(BackendError::corrupt(format!(
                "a row of revision {} beyond the head at {}",
                self.newest, head.revision
            )));
        }
        Ok(Facts {
            revision: head.revision,
            compacted: head.compacted,
            applied: head.applied,
            hash: self.hasher.map(KvHasher::finish),
            ..self.facts
        })
    }
}
