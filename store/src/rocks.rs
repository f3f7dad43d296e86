//! The storage engine on RocksDB: one column family per keyspace, written without RocksDB's own log.
//!
//! The Raft log makes single writes durable, not RocksDB. A flush is atomic over all column families, and a batch
//! carries the applied log position with its rows. After a crash the tables are therefore complete as of some position,
//! and the log replays the rest.
//!
//! Invariant: the directory named in `CURRENT` holds the state. Switching to another directory is one rename, and the
//! other directories are deleted once the named directory was found.

mod current;
mod deferred_unlink;
mod held;
mod live;
mod options;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use corten_store_core::backend::{
    Backend, BackendError, Batch, Cursor, Keyspace, Read, Result, Seeker, Size, merged,
};
use parking_lot::{Mutex, RwLock};

use crate::disk::space::is_full;
use crate::disk::sync_dir;
use crate::raft::mark;
use crate::raft::snapshot::SnapshotDir;
use crate::raft::tables::{Backlog, Tables};
#[cfg(test)]
pub(crate) use current::settle as settle_for_tests;
use current::{current, set_current, state_path};
use held::HeldView;
use live::{Access, Live, View};
pub(crate) use options::RocksOptions;

// Fails a release build if RocksDB was compiled without optimization. RocksDB is linked from a build cache whatever the
// Cargo profile, so an unoptimized one could otherwise go unnoticed in a package or a benchmark.
#[cfg(not(debug_assertions))]
const _: () = if let Some(level) = option_env!("CORTEN_ROCKSDB_OPT_LEVEL") {
    assert!(
        !matches!(level.as_bytes(), b"0"),
        "this RocksDB is not optimized: call `optimize_rocksdb` of xtask/setup/env.sh before a release build"
    );
};

/// A member's tables, stored in an open RocksDB database.
pub(crate) struct Rocks {
    dir: PathBuf,
    options: RocksOptions,
    on_full_disk: OnFullDisk,
    /// What readers see. `None` once the tables are closed.
    state: RwLock<Option<State>>,
    /// The lock that is held while rows are written or `state` is changed.
    writing: Mutex<()>,
    /// Whether the database has refused the held writes for another reason than a full disk. The next write then tries
    /// again and reports that error.
    cannot_resume: AtomicBool,
}

/// The current database, and the writes that it could not take.
#[derive(Clone)]
struct State {
    live: Arc<Live>,
    /// The writes that wait for disk space. `None` while the database accepts writes.
    held: Option<Arc<Batch>>,
}

/// What the tables do when RocksDB has no disk space.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnFullDisk {
    Fail,
    HoldWrites,
}

fn closed() -> BackendError {
    BackendError::corrupt("the store is closed")
}

fn failed(what: impl Into<String>) -> impl FnOnce(rocksdb::Error) -> BackendError {
    let what = what.into();
    move |error| BackendError::new(what, error)
}

fn io_failed(what: impl Into<String>) -> impl FnOnce(io::Error) -> BackendError {
    let what = what.into();
    move |error| BackendError::new(what, error)
}

impl Rocks {
    /// Opens or creates the current database under `dir`, and deletes the other database directories there.
    pub(crate) fn open(dir: &Path, options: RocksOptions) -> Result<Self> {
        Self::open_with(dir, options, OnFullDisk::Fail)
    }

    /// Opens the tables like `open`, for a running member. These tables open on a full disk too, and hold writes in
    /// memory until `resume` finds space. The caller must limit those writes.
    pub(crate) fn open_to_serve(dir: &Path, options: RocksOptions) -> Result<Self> {
        Self::open_with(dir, options, OnFullDisk::HoldWrites)
    }

    fn open_with(dir: &Path, options: RocksOptions, on_full_disk: OnFullDisk) -> Result<Self> {
        std::fs::create_dir_all(dir).map_err(io_failed("create the state directory"))?;
        let number = current::settle(dir)?;
        let open = |access| Live::open(&state_path(dir, number), number, &options, access);
        let live = match open(Access::Write) {
            Err(full) if on_full_disk == OnFullDisk::HoldWrites && is_full(&full) => {
                tracing::error!(error = %full, "the disk is full: keeping changes of the tables in memory");
                // A database that was never created cannot be read either, which must not look like damage.
                open(Access::ReadOnly).map_err(|_| full)?
            }
            opened => opened?,
        };
        let state = State {
            held: live.is_read_only.then(Arc::default),
            live: Arc::new(live),
        };
        Ok(Self {
            dir: dir.to_owned(),
            options,
            on_full_disk,
            state: RwLock::new(Some(state)),
            writing: Mutex::new(()),
            cannot_resume: AtomicBool::new(false),
        })
    }

    /// Returns the text of the damage marker of the closed tables in `dir`, if there is a marker. Marked tables may
    /// still open and serve reads.
    pub(crate) fn marked(dir: &Path) -> Option<String> {
        let number = current(dir).ok().flatten();
        let inner = number.and_then(|number| mark::get(&state_path(dir, number)));
        inner.or_else(|| mark::get(dir))
    }

    /// Marks the closed tables in `dir` as damaged. The marker is moved or deleted together with the tables.
    pub(crate) fn mark(dir: &Path, what: &str) -> io::Result<()> {
        let number = current(dir).ok().flatten();
        let inner = number.map(|number| state_path(dir, number));
        match inner.filter(|path| path.is_dir()) {
            Some(path) => mark::set(&path, what),
            None => mark::set(dir, what),
        }
    }

    /// Moves `snapshot` into `dir` as its current database, so that `open` can open it.
    pub(crate) fn make_of(dir: &Path, snapshot: &SnapshotDir) -> io::Result<()> {
        std::fs::create_dir_all(dir)?;
        std::fs::rename(snapshot.path(), state_path(dir, 1))?;
        snapshot.keep();
        set_current(dir, 1)?;
        sync_dir(dir)
    }

    /// Returns the closed tables in `dir` as a snapshot that can be installed.
    pub(crate) fn snapshot_of(dir: &Path) -> io::Result<SnapshotDir> {
        let number = current(dir)?.unwrap_or(1);
        Ok(SnapshotDir::new(state_path(dir, number)))
    }

    fn put(&self, snapshot: &SnapshotDir, aside: Option<PathBuf>) -> Result<()> {
        let _turn = self.writing.lock();
        let number = self.live()?.number + 1;
        let path = state_path(&self.dir, number);
        let what = "install a snapshot";
        match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(BackendError::new(what, error));
            }
            _ => {}
        }
        std::fs::rename(snapshot.path(), &path).map_err(io_failed(what))?;
        snapshot.keep();
        sync_dir(&self.dir).map_err(io_failed(what))?;
        // The new database is opened before `CURRENT` names it, so a snapshot that does not open leaves the old state
        // in place.
        let live = Live::open(&path, number, &self.options, Access::Write)?;
        set_current(&self.dir, number).map_err(io_failed(what))?;
        let state = State {
            live: Arc::new(live),
            held: None,
        };
        if let Some(old) = self.state.write().replace(state) {
            old.live.retire(aside);
        }
        Ok(())
    }

    fn state(&self) -> Result<State> {
        self.state.read().clone().ok_or_else(closed)
    }

    fn live(&self) -> Result<Arc<Live>> {
        Ok(self.state()?.live)
    }

    /// The database, once it has all writes so far. Fails while writes are held for lack of disk space.
    fn complete(&self) -> Result<Arc<Live>> {
        self.release_held()?;
        self.live()
    }
}

impl Tables for Rocks {
    fn close(&self) {
        let _turn = self.writing.lock();
        self.state.write().take();
    }

    fn flush(&self) -> Result<()> {
        self.complete()?.flush()
    }

    fn checkpoint(&self, target: &SnapshotDir) -> Result<()> {
        let live = self.complete()?;
        live.flush()?;
        rocksdb::checkpoint::Checkpoint::new(&live.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(target.path()))
            .map_err(failed("create a checkpoint"))
    }

    fn install(&self, snapshot: &SnapshotDir) -> Result<()> {
        self.put(snapshot, None)
    }

    fn replace(&self, snapshot: &SnapshotDir, aside: PathBuf) -> Result<()> {
        self.put(snapshot, Some(aside))
    }

    fn backlog(&self) -> Backlog {
        self.live().map(|live| live.backlog()).unwrap_or_default()
    }

    fn file_bytes(&self) -> u64 {
        self.live().map_or(0, |live| live.file_bytes())
    }

    fn resize_cache(&self, bytes: usize) {
        if let Ok(live) = self.live() {
            live.resize_cache(bytes);
        }
    }

    fn damage(&self) -> Option<String> {
        self.live().ok()?.damage()
    }

    fn lacks_space(&self) -> bool {
        self.state().is_ok_and(|state| state.held.is_some())
    }

    fn resume(&self) -> Result<()> {
        self.release_held()
    }
}

impl Read for Rocks {
    fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        let State { live, held } = self.state()?;
        match held.as_ref().and_then(|held| held.get(space, key)) {
            Some(written) => Ok(written.cloned()),
            None => live.get(space, key),
        }
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Box<dyn Cursor + '_>> {
        let State { live, held } = self.state()?;
        let cursor = Box::new(View::newest(live).into_cursor(space, from, to)?);
        match held {
            Some(held) => merged(held, cursor, space, from, to),
            None => Ok(cursor),
        }
    }

    fn first(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<(Bytes, Bytes)>> {
        let State { live, held } = self.state()?;
        let view = View::newest(live);
        match held {
            Some(held) => HeldView { view, held }.first(space, from, to),
            None => view.first(space, from, to),
        }
    }
}

impl Backend for Rocks {
    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        // The lock is kept until the database's snapshot is taken. Otherwise the held writes could be released in
        // between, and would then hide later writes of the same rows.
        let state = self.state.read();
        let Some(State { live, held }) = state.clone() else {
            return Box::new(Closed);
        };
        let view = View::frozen(live);
        match held {
            Some(held) => Box::new(HeldView { view, held }),
            None => Box::new(view),
        }
    }

    fn seeker(&self) -> Result<Option<Box<dyn Seeker>>> {
        match self.state()? {
            State { live, held: None } => Ok(Some(Box::new(View::newest(live).into_seeker()))),
            State { held: Some(_), .. } => Ok(None),
        }
    }

    fn write(&self, batch: Batch) -> Result<()> {
        self.write_or_hold(batch)
    }

    fn size(&self) -> Size {
        self.live().map(|live| live.size()).unwrap_or_default()
    }

    fn reclaim(&self) -> Result<()> {
        self.complete()?.reclaim()
    }
}

/// The reader that is handed out after the tables were closed. Every read fails.
struct Closed;

impl Read for Closed {
    fn get(&self, _: Keyspace, _: &[u8]) -> Result<Option<Bytes>> {
        Err(closed())
    }

    fn scan(&self, _: Keyspace, _: &[u8], _: Option<&[u8]>) -> Result<Box<dyn Cursor + '_>> {
        Err(closed())
    }
}
