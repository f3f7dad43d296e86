//! The interface to the tables (the applied state) beyond reading and writing rows: flush, checkpoint and replacement.
//!
//! Invariant: after a crash the tables are at a batch boundary, no older than the last flush.

use std::path::PathBuf;

use corten_store_core::backend::{Backend, Result};

use super::snapshot::SnapshotDir;

/// The storage engine's compaction backlog. As it grows, the engine throttles and finally stops writes.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Backlog {
    /// The number of RocksDB level-0 files in the keyspace that has the most.
    pub(crate) unmerged: u64,
    /// Estimated bytes pending compaction.
    pub(crate) bytes: u64,
    /// Throttled write rate in bytes per second; 0 when not throttled.
    pub(crate) writes_held_to: u64,
    /// Whether writes are stopped.
    pub(crate) writes_stopped: bool,
}

/// The tables that hold one member's applied state, with the operations that Raft needs for snapshots and repair.
pub(crate) trait Tables: Backend {
    /// Makes everything written so far durable, all keyspaces as one.
    fn flush(&self) -> Result<()>;

    /// Writes the current state to the directory of `target`, sharing files where the file system can.
    fn checkpoint(&self, target: &SnapshotDir) -> Result<()>;

    /// Replaces the tables with a received snapshot. Readers that began earlier keep the old state until they end.
    fn install(&self, snapshot: &SnapshotDir) -> Result<()>;

    /// Replaces damaged tables with `snapshot`, and moves the damaged files to `aside` once their last reader has
    /// finished.
    fn replace(&self, snapshot: &SnapshotDir, aside: PathBuf) -> Result<()>;

    /// How far the storage engine is behind with its compactions.
    fn backlog(&self) -> Backlog;

    /// The size in bytes of the tables' files, which leaves out the rows that are still in memory.
    fn file_bytes(&self) -> u64 {
        self.size().allocated
    }

    /// Changes the size in bytes of the cache for the tables' files, if the storage engine has one.
    fn resize_cache(&self, _bytes: usize) {}

    /// A description of the damage that a read or write has found in the tables. `None` if none was found.
    fn damage(&self) -> Option<String>;

    /// Whether writes are kept in memory, because the disk was full when the storage engine needed space. Flushes and
    /// checkpoints fail meanwhile.
    fn lacks_space(&self) -> bool {
        false
    }

    /// Hands the writes that were kept in memory to the storage engine. Fails if the disk is still full.
    fn resume(&self) -> Result<()> {
        Ok(())
    }

    /// Closes the files once the last active reader has finished. Later reads and writes fail.
    fn close(&self);
}
