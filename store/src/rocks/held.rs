//! Keeps the tables usable while the disk is full, by holding writes in memory on top of the RocksDB database.
//!
//! RocksDB refuses all writes once a flush has failed for lack of space, and cannot be opened for writing without
//! space. Held writes are as safe as those in a memtable, because the Raft log has them until a flush has succeeded.
//!
//! Invariant: while any write is held, all later writes are held too, and RocksDB gets them together as one batch.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use corten_store_core::backend::{BackendError, Batch, Cursor, Keyspace, Read, Result, merged};

use super::live::{Access, Live, View};
use super::{OnFullDisk, Rocks, State, closed, state_path};
use crate::disk::space::{free_bytes, is_full};

/// The free bytes that the disk must have before a read-only database is opened for writing again. RocksDB preallocates
/// 4 MiB for its manifest, and each failed attempt leaves small files behind.
const REOPEN_BYTES_MIN: u64 = 16 << 20;

/// A view of the database with the held writes on top of it.
pub(super) struct HeldView {
    pub(super) view: View,
    pub(super) held: Arc<Batch>,
}

impl Read for HeldView {
    fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        match self.held.get(space, key) {
            Some(written) => Ok(written.cloned()),
            None => self.view.get(space, key),
        }
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Box<dyn Cursor + '_>> {
        let base = self.view.scan(space, from, to)?;
        merged(&*self.held, base, space, from, to)
    }
}

impl Rocks {
    /// Writes `batch` to the database, or holds it in memory if the disk is full.
    pub(super) fn write_or_hold(&self, batch: Batch) -> Result<()> {
        if self.cannot_resume.load(Ordering::Relaxed) {
            self.release_held()?;
        }
        let _turn = self.writing.lock();
        if let State { live, held: None } = self.state()? {
            match live.write(&batch) {
                Err(error) if self.on_full_disk == OnFullDisk::HoldWrites && is_full(&error) => {
                    tracing::error!(%error, "the disk is full: keeping changes of the tables in memory");
                }
                written => return written,
            }
        }
        let mut state = self.state.write();
        let held = &mut state.as_mut().ok_or_else(closed)?.held;
        // Readers keep the version that they have begun with, in which case `make_mut` copies the held rows.
        Arc::make_mut(held.get_or_insert_default()).append(batch);
        Ok(())
    }

    /// Writes the held rows to the database, if there are any. Fails if the disk is still full.
    pub(super) fn release_held(&self) -> Result<()> {
        if self.state()?.held.is_none() {
            return Ok(());
        }
        let _turn = self.writing.lock();
        let released = self.write_held();
        let is_stuck = released.as_ref().is_err_and(|error| !is_full(error));
        self.cannot_resume.store(is_stuck, Ordering::Relaxed);
        released
    }

    fn write_held(&self) -> Result<()> {
        let State { mut live, held } = self.state()?;
        let Some(held) = held else {
            return Ok(());
        };
        if live.is_read_only {
            if free_bytes(&self.dir) < REOPEN_BYTES_MIN {
                let full = io::Error::from(rustix::io::Errno::NOSPC);
                return Err(BackendError::new("open the tables for writing", full));
            }
            let path = state_path(&self.dir, live.number);
            let access = Access::WriteAfter(Arc::downgrade(&live));
            live = Arc::new(Live::open(&path, live.number, &self.options, access)?);
            *self.state.write() = Some(State {
                live: Arc::clone(&live),
                held: Some(Arc::clone(&held)),
            });
        }
        // RocksDB looks for free space every five seconds, and then accepts writes again by itself. An empty batch
        // shows whether it does, without copying all held rows.
        live.write(&Batch::default())?;
        live.write(&held)?;
        *self.state.write() = Some(State { live, held: None });
        tracing::info!(
            rows = held.len(),
            "the disk has space again: the tables accept writes"
        );
        Ok(())
    }
}
