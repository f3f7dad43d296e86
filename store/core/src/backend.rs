//! The storage engine interface: ordered rows in named keyspaces, snapshots and atomic batches.
//!
//! A backend sees only bytes. Invariant: a batch becomes visible atomically, and a snapshot never changes.

mod batch;
mod merged;

use bytes::Bytes;

pub use batch::Batch;
pub use merged::merged;

/// The length in bytes of the revision at the end of every row key in `Keyspace::Key`. The rest of the row key is the
/// same for all versions of one key, and differs between keys, so a storage engine may group rows by that prefix.
pub const REVISION_BYTES: usize = 8;

/// One of the separate tables of rows in the store's backend. Each is sorted by the bytes of its row keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Keyspace {
    /// The versions of keys. A row maps an escaped key and a revision, in descending order, to that version's record.
    Key,
    /// The changes in revision order. A row maps a revision and a sub-revision to the changed key. These rows are the
    /// watch history, and the work list of compaction.
    Rev,
    /// The keys attached to each lease. A row's key is the lease ID and the attached key, and its value is empty.
    Lease,
    /// The store's own records: its state, the membership, leases and alarms.
    Meta,
}

impl Keyspace {
    /// All keyspaces, in a fixed order. A backup that leaves one out is broken.
    pub const ALL: [Self; 4] = [Self::Key, Self::Rev, Self::Lease, Self::Meta];

    /// The keyspace's stable name, which can serve as the name of a RocksDB column family.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Rev => "rev",
            Self::Lease => "lease",
            Self::Meta => "meta",
        }
    }

    pub(crate) const fn slot(self) -> usize {
        match self {
            Self::Key => 0,
            Self::Rev => 1,
            Self::Lease => 2,
            Self::Meta => 3,
        }
    }
}

/// A failure of the storage engine. The state machine cannot recover from it, so the server stops the member.
#[derive(Debug, thiserror::Error)]
#[error("storage backend: {what}{}", said(.cause))]
pub struct BackendError {
    /// The operation that failed, or the description of the corrupt data.
    pub what: String,
    /// The engine's error. It is part of the message instead of the source chain, because it names the file and most
    /// callers forward this error as text, through Raft or to a client.
    pub cause: Option<Box<dyn std::error::Error + Send + Sync>>,
}

fn said(cause: &Option<Box<dyn std::error::Error + Send + Sync>>) -> String {
    cause
        .as_ref()
        .map(|cause| format!(": {cause}"))
        .unwrap_or_default()
}

impl BackendError {
    /// An error of the engine while doing `what`.
    pub fn new(
        what: impl Into<String>,
        cause: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self {
            what: what.into(),
            cause: Some(cause.into()),
        }
    }

    /// An error for corrupt data: rows that the store cannot have written.
    pub fn corrupt(what: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            cause: None,
        }
    }
}

/// The result of a backend operation.
pub type Result<T> = std::result::Result<T, BackendError>;

/// A position in the ordered rows of one keyspace. It borrows rows, so that skipped values are never copied.
pub trait Cursor {
    /// The key of the row under the cursor. `None` at the end of the scan.
    fn key(&self) -> Option<&[u8]>;
    /// The value of the row under the cursor. Call it only while `key` returns `Some`.
    fn value(&self) -> &[u8];
    /// The key as owned bytes; engines that keep `Bytes` avoid the copy.
    fn key_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.key().unwrap_or_default())
    }
    /// The value as owned bytes; engines that keep `Bytes` avoid the copy.
    fn value_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.value())
    }
    /// Moves to the next row.
    fn advance(&mut self) -> Result<()>;
    /// Moves forward to the first row at or after `key`, within the bounds of the scan.
    fn seek(&mut self, key: &[u8]) -> Result<()>;
}

/// Read access to the rows of a storage backend or of a snapshot of it.
pub trait Read {
    /// The value of the row with this key, if there is one.
    fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>>;

    /// A cursor over `from..to`, positioned on the first row. Without `to`, it runs to the end of the keyspace.
    fn scan(&self, space: Keyspace, from: &[u8], to: Option<&[u8]>)
    -> Result<Box<dyn Cursor + '_>>;

    /// The first row in the range `from..to` of a keyspace. The default implementation opens a cursor; a storage engine
    /// can override it with something faster.
    fn first(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<(Bytes, Bytes)>> {
        let cursor = self.scan(space, from, to)?;
        Ok(cursor
            .key()
            .is_some()
            .then(|| (cursor.key_bytes(), cursor.value_bytes())))
    }
}

/// Serves many lookups of a key's versions in one unchanging state of the backend.
pub trait Seeker {
    /// The first row of `from..to`, a range within the versions of one key.
    fn first(&mut self, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>>;
}

/// The size of the store's database on disk in bytes, for etcd's Status call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Total size of the files.
    pub allocated: u64,
    /// The engine's estimate of the size of live rows.
    pub in_use: u64,
}

/// A storage engine for the store. Reading it directly, instead of through a snapshot, sees the newest state. Only the
/// single writer and a compaction may do that.
pub trait Backend: Read + Send + Sync + 'static {
    /// A snapshot of the current state.
    fn snapshot(&self) -> Box<dyn Read + Send + '_>;

    /// A `Seeker` for many single-key lookups, if the engine has one that beats separate calls of `first`.
    fn seeker(&self) -> Result<Option<Box<dyn Seeker>>> {
        Ok(None)
    }

    /// Writes the batch atomically.
    fn write(&self, batch: Batch) -> Result<()>;

    /// The size of the database on disk.
    fn size(&self) -> Size;

    /// Reclaims the space of deleted rows now instead of in the background. May take long; reads and writes continue.
    fn reclaim(&self) -> Result<()> {
        Ok(())
    }
}
