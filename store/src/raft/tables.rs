//! The interface to the tables (the applied state) beyond reading and writing rows: flush, checkpoint and replacement.
//!
//! Invariant: after a crash the tables are at a batch boundary, no older than the last flush.

use std::path::PathBuf;

use corten_store_core::backend::{Backend, Result};

use super::snapshot::SnapshotDir;

/// The compaction backlog. As it grows, the engine throttles and finally stops writes.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Backlog {
    /// Level-0 files of the keyspace that has the most.
    pub(crate) unmerged: u64,
    /// Estimated bytes pending compaction.
    pub(crate) bytes: u64,
    /// Throttled write rate in bytes per second; 0 when not throttled.
    pub(crate) writes_held_to: u64,
    /// Whether writes are stopped.
    pub(crate) writes_stopped: bool,
}

/// The tables of one member.
pub(crate) trait Tables: Backend {
    /// Makes everything written so far durable, all keyspaces as one.
    fn flush(&self) -> Result<()>;

    /// Writes the current state to the directory of `target`, sharing files where the file system can.
    fn checkpoint(&self, target: &SnapshotDir) -> Result<()>;

    /// Replaces the state by a received one. Readers that began before keep the old state until they end.
    fn install(&self, snapshot: &SnapshotDir) -> Result<()>;

    /// Like `install`, but moves the damaged tables to `aside` once their last reader has finished.
    fn replace(&self, snapshot: &SnapshotDir, aside: PathBuf) -> Result<()>;

    /// How far the engine is behind.
    fn backlog(&self) -> Backlog;

    /// What was found damaged when something was read or written, if anything was.
    fn damage(&self) -> Option<String>;

    /// Closes the files once the last active reader has finished. Later reads and writes fail.
    fn close(&self);
}
