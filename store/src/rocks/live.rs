//! One open RocksDB database of the store, and the views and cursors that read it.
//!
//! This module does not decide which directory holds the current state. Invariant: a view keeps its database open. A
//! retired database deletes its directory when the last view of it is gone.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use corten_store_core::backend::{
    BackendError, Batch, Cursor, Keyspace, Read, Result, Seeker, Size,
};
use rocksdb::{
    Cache, ColumnFamily, DB, DBRawIterator, FlushOptions, ReadOptions, Snapshot, WriteBatch,
    WriteOptions,
};

use super::deferred_unlink::DeferredUnlink;
use super::options::{RocksOptions, key_part};
use crate::raft::mark;
use crate::raft::tables::Backlog;

/// How a RocksDB database is opened.
pub(super) enum Access {
    /// For reading only, which needs no disk space.
    ReadOnly,
    Write,
    /// For writing, while this read-only instance of the same database may still have readers.
    WriteAfter(Weak<Live>),
}

/// An open RocksDB database in one numbered state directory.
pub(super) struct Live {
    pub(super) db: DB,
    block_cache: Cache,
    pub(super) number: u64,
    pub(super) is_read_only: bool,
    path: PathBuf,
    retired: AtomicBool,
    /// The path to which the database's directory is moved after it was retired. If unset, the directory is deleted.
    aside: OnceLock<PathBuf>,
    /// A description of the first damage that was found in the database's files. Unset if none was found.
    damage: OnceLock<String>,
    /// Holds the SST files open so that their space is freed gradually. It is dropped after the directory was deleted.
    _tables: Option<DeferredUnlink>,
}

impl Live {
    pub(super) fn open(
        path: &Path,
        number: u64,
        options: &RocksOptions,
        access: Access,
    ) -> Result<Self> {
        let settings = options.database();
        // If an earlier process marked the database as damaged, background compaction stays off. A compaction would hit
        // the damage again and make the database read-only.
        let marked = mark::get(path);
        let block_cache = options.block_cache();
        let families = options.families(&block_cache, marked.is_none());
        let is_read_only = matches!(access, Access::ReadOnly);
        let opened = if is_read_only {
            DB::open_cf_descriptors_read_only(&settings, path, families, false)
        } else {
            DB::open_cf_descriptors(&settings, path, families)
        };
        let db = opened.map_err(|error| {
            let what = format!("open {}", path.display());
            if mark::is_damage(&error) {
                BackendError::new(what, mark::Damaged(error.to_string()))
            } else {
                BackendError::new(what, error)
            }
        })?;
        let damage = OnceLock::new();
        if let Some(what) = marked {
            // The cell was just created, so setting it cannot fail.
            let _ = damage.set(what);
        }
        let tables = match access {
            Access::ReadOnly => None,
            Access::Write => Some(DeferredUnlink::begin(path, || true)),
            // Readers of the earlier instance may still use files that a compaction has unlinked, so those files must
            // not be truncated.
            Access::WriteAfter(earlier) => Some(DeferredUnlink::begin(path, move || {
                earlier.strong_count() == 0
            })),
        };
        Ok(Self {
            db,
            block_cache,
            number,
            is_read_only,
            path: path.to_owned(),
            retired: AtomicBool::new(false),
            aside: OnceLock::new(),
            damage,
            _tables: tables,
        })
    }

    /// A description of the damage that was found in the database's files. `None` if none was found.
    pub(super) fn damage(&self) -> Option<String> {
        self.damage.get().cloned()
    }

    /// Returns a function that converts a RocksDB error to a `BackendError`. If the error means damage, that function
    /// also records the damage and writes the marker file for the next start.
    fn failed<'a>(&'a self, what: &'a str) -> impl FnOnce(rocksdb::Error) -> BackendError + 'a {
        move |error| {
            if mark::is_damage(&error) && self.damage.set(format!("{what}: {error}")).is_ok() {
                tracing::error!(%error, path = %self.path.display(), "the tables are damaged");
                if let Err(error) = mark::set(&self.path, error.as_ref()) {
                    tracing::error!(%error, "cannot mark the damaged tables");
                }
            }
            BackendError::new(what, error)
        }
    }

    /// Marks this database as replaced. When its last holder drops it, its directory is moved to `aside`, or deleted if
    /// `aside` is `None`.
    pub(super) fn retire(&self, aside: Option<PathBuf>) {
        if let Some(aside) = aside {
            // A database is retired only once, so setting the path cannot fail.
            let _ = self.aside.set(aside);
        }
        self.retired.store(true, Ordering::Relaxed);
    }

    fn family(&self, space: Keyspace) -> &ColumnFamily {
        self.db
            .cf_handle(space.name())
            .expect("every keyspace is opened")
    }

    pub(super) fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self
            .db
            .get_cf(self.family(space), key)
            .map_err(self.failed("read a row"))?;
        Ok(value.map(Bytes::from))
    }

    pub(super) fn write(&self, batch: &Batch) -> Result<()> {
        let mut rows = WriteBatch::default();
        for (space, key, value) in batch.iter() {
            let family = self.family(space);
            match value {
                Some(value) => rows.put_cf(family, key, value),
                None => rows.delete_cf(family, key),
            }
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db
            .write_opt(rows, &options)
            .map_err(self.failed("write a batch"))
    }

    pub(super) fn flush(&self) -> Result<()> {
        let families: Vec<_> = Keyspace::ALL
            .into_iter()
            .map(|space| self.family(space))
            .collect();
        self.db
            .flush_cfs_opt(&families, &FlushOptions::default())
            .map_err(self.failed("flush"))
    }

    /// Compacts the tables to drop deleted rows. It fails without compacting if the tables are damaged, because a
    /// compaction would make them read-only.
    pub(super) fn reclaim(&self) -> Result<()> {
        if let Some(damage) = self.damage() {
            return Err(BackendError::new(
                "rewrite the tables",
                mark::Damaged(damage),
            ));
        }
        self.flush()?;
        for space in Keyspace::ALL {
            self.db
                .compact_range_cf(self.family(space), None::<&[u8]>, None::<&[u8]>);
        }
        Ok(())
    }

    /// A RocksDB property for each keyspace. Unreadable values count as zero, since they serve only metrics and quotas.
    fn property_values(&self, name: &'static str) -> impl Iterator<Item = u64> {
        Keyspace::ALL.into_iter().map(move |space| {
            self.db
                .property_int_value_cf(self.family(space), name)
                .ok()
                .flatten()
                .unwrap_or(0)
        })
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.property_values("rocksdb.total-sst-files-size").sum()
    }

    pub(super) fn resize_cache(&self, bytes: usize) {
        // A clone is a handle on the same cache.
        self.block_cache.clone().set_capacity(bytes);
    }

    pub(super) fn size(&self) -> Size {
        let sum = |name| self.property_values(name).sum::<u64>();
        let memory = sum("rocksdb.cur-size-all-mem-tables");
        Size {
            allocated: self.file_bytes() + memory,
            in_use: sum("rocksdb.estimate-live-data-size") + memory,
        }
    }

    pub(super) fn backlog(&self) -> Backlog {
        // The delayed write rate and the write stop are properties of the whole database, whichever keyspace is asked.
        let most = |name| self.property_values(name).max().unwrap_or(0);
        Backlog {
            unmerged: most("rocksdb.num-files-at-level0"),
            bytes: self
                .property_values("rocksdb.estimate-pending-compaction-bytes")
                .sum(),
            writes_held_to: most("rocksdb.actual-delayed-write-rate"),
            writes_stopped: most("rocksdb.is-write-stopped") != 0,
        }
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        if !self.retired.load(Ordering::Relaxed) {
            return;
        }
        // The database is still open while its directory is moved or deleted. That is safe, because RocksDB writes
        // nothing to a database that nobody holds.
        self.db.cancel_all_background_work(true);
        let gone = match self.aside.get() {
            Some(aside) => std::fs::rename(&self.path, aside),
            None => std::fs::remove_dir_all(&self.path),
        };
        if let Err(error) = gone {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove a replaced state directory");
        }
    }
}

/// A reader's view of the database: either its newest state, or a RocksDB snapshot.
pub(super) struct View {
    // This field must be declared before `live`. Fields are dropped in order, and the snapshot must be dropped before
    // its database.
    frozen: Option<Snapshot<'static>>,
    live: Arc<Live>,
}

impl View {
    pub(super) fn newest(live: Arc<Live>) -> Self {
        Self { frozen: None, live }
    }

    pub(super) fn frozen(live: Arc<Live>) -> Self {
        let snapshot = live.db.snapshot();
        #[expect(
            unsafe_code,
            reason = "a snapshot that owns its database cannot be written with a lifetime"
        )]
        // SAFETY: the snapshot borrows the database inside `live`. The `Arc` beside it keeps that database alive and at
        // the same address, and is dropped after the snapshot. The extended lifetime does not leave this type.
        let snapshot = unsafe { std::mem::transmute::<Snapshot<'_>, Snapshot<'static>>(snapshot) };
        Self {
            frozen: Some(snapshot),
            live,
        }
    }

    fn read_options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        if let Some(snapshot) = &self.frozen {
            options.set_snapshot(snapshot);
        }
        options
    }

    fn iterator(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<DBRawIterator<'_>>> {
        if to.is_some_and(|to| to <= from) {
            return Ok(None);
        }
        let mut options = self.read_options();
        // Total order seek is turned on, because by default RocksDB limits a scan to the prefix of its start key.
        options.set_total_order_seek(true);
        if let Some(to) = to {
            options.set_iterate_upper_bound(to);
        }
        let mut rows = self
            .live
            .db
            .raw_iterator_cf_opt(self.live.family(space), options);
        rows.seek(from);
        rows.status().map_err(self.live.failed("scan"))?;
        Ok(Some(rows))
    }

    /// The first row of the range `from..to` in a keyspace. If the range covers only the versions of one key, the
    /// lookup uses prefix Bloom filters, which rule out most SST files.
    pub(super) fn first(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<(Bytes, Bytes)>> {
        let mut options = self.read_options();
        match to {
            Some(to) if to <= from => return Ok(None),
            Some(to) => options.set_iterate_upper_bound(to),
            None => {}
        }
        if is_one_key(space, from, to) {
            options.set_prefix_same_as_start(true)
        } else {
            options.set_total_order_seek(true)
        }
        let family = self.live.family(space);
        let mut rows = self.live.db.raw_iterator_cf_opt(family, options);
        rows.seek(from);
        rows.status().map_err(self.live.failed("look up a row"))?;
        let copied = rows
            .item()
            .map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Ok(copied)
    }

    /// Converts the view into a cursor for repeated lookups of single keys. Seeking an iterator is cheaper than
    /// creating one for each lookup.
    pub(super) fn into_seeker(self) -> OwnedSeeker {
        let mut options = self.read_options();
        options.set_prefix_same_as_start(true);
        let family = self.live.family(Keyspace::Key);
        let rows = self.live.db.raw_iterator_cf_opt(family, options);
        #[expect(
            unsafe_code,
            reason = "a cursor that owns its view cannot be written with a lifetime"
        )]
        // SAFETY: the iterator borrows the database and the snapshot. The view that is stored beside the iterator keeps
        // both alive, and is dropped after the iterator.
        let rows =
            unsafe { std::mem::transmute::<DBRawIterator<'_>, DBRawIterator<'static>>(rows) };
        OwnedSeeker { rows, view: self }
    }

    /// Converts the view into a cursor over the rows of `space` from `from` up to `to`. The cursor keeps the view
    /// alive.
    pub(super) fn into_cursor(
        self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<OwnedRows> {
        let rows = self.iterator(space, from, to)?;
        #[expect(
            unsafe_code,
            reason = "a cursor that owns its view cannot be written with a lifetime"
        )]
        // SAFETY: the iterator borrows the database and the snapshot. The view that is stored beside the iterator keeps
        // both alive, and is dropped after the iterator.
        let rows = rows.map(|rows| unsafe {
            std::mem::transmute::<DBRawIterator<'_>, DBRawIterator<'static>>(rows)
        });
        Ok(OwnedRows {
            rows: Rows {
                rows,
                live: Arc::clone(&self.live),
            },
            _view: self,
        })
    }
}

/// Whether the row range `from..to` covers only the versions of one key. That is so if `to` is the row prefix of
/// `from`'s key with its last byte incremented.
fn is_one_key(space: Keyspace, from: &[u8], to: Option<&[u8]>) -> bool {
    let key = key_part(from);
    let counted_up = |to: &[u8]| match (to.split_last(), key.split_last()) {
        (Some((end, to)), Some((last, key))) => to == key && last.checked_add(1) == Some(*end),
        _ => false,
    };
    space == Keyspace::Key && to.is_some_and(counted_up)
}

impl Read for View {
    fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self
            .live
            .db
            .get_cf_opt(self.live.family(space), key, &self.read_options())
            .map_err(self.live.failed("read a row"))?;
        Ok(value.map(Bytes::from))
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Box<dyn Cursor + '_>> {
        Ok(Box::new(Rows {
            rows: self.iterator(space, from, to)?,
            live: Arc::clone(&self.live),
        }))
    }

    fn first(
        &self,
        space: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<(Bytes, Bytes)>> {
        View::first(self, space, from, to)
    }
}

/// A cursor over a range of rows that borrows its view of the database.
struct Rows<'a> {
    /// The RocksDB iterator. `None` if the range is empty.
    rows: Option<DBRawIterator<'a>>,
    /// The database that the cursor reads, so that a failed read can record damage in it. It is declared after `rows`,
    /// so it is dropped last.
    live: Arc<Live>,
}

/// A cursor over a range of rows that owns its view of the database.
pub(super) struct OwnedRows {
    // The cursor is declared before the view that it borrows from, so that the cursor is dropped first.
    rows: Rows<'static>,
    _view: View,
}

/// A cursor for repeated lookups of single keys that owns its view of the database.
pub(super) struct OwnedSeeker {
    // The iterator is declared before the view that it borrows from, so that the iterator is dropped first.
    rows: DBRawIterator<'static>,
    view: View,
}

impl Seeker for OwnedSeeker {
    fn first(&mut self, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>> {
        self.rows.seek(from);
        let status = self.rows.status();
        status.map_err(self.view.live.failed("look up a row"))?;
        let row = self.rows.item().filter(|(key, _)| *key < to);
        Ok(row.map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))))
    }
}

impl Cursor for Rows<'_> {
    fn key(&self) -> Option<&[u8]> {
        self.rows.as_ref().and_then(|rows| rows.key())
    }

    fn value(&self) -> &[u8] {
        self.rows
            .as_ref()
            .and_then(|rows| rows.value())
            .unwrap_or_default()
    }

    fn advance(&mut self) -> Result<()> {
        self.step(|rows| rows.next())
    }

    fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.step(|rows| {
            if rows.key().is_some_and(|at| at < key) {
                rows.seek(key);
            }
        })
    }
}

impl Rows<'_> {
    fn step(&mut self, step: impl FnOnce(&mut DBRawIterator<'_>)) -> Result<()> {
        let Some(rows) = &mut self.rows else {
            return Ok(());
        };
        // Moving an iterator that is at its end is undefined in RocksDB.
        if rows.valid() {
            step(rows);
        }
        rows.status().map_err(self.live.failed("scan"))
    }
}

impl Cursor for OwnedRows {
    fn key(&self) -> Option<&[u8]> {
        self.rows.key()
    }

    fn value(&self) -> &[u8] {
        self.rows.value()
    }

    fn advance(&mut self) -> Result<()> {
        self.rows.advance()
    }

    fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.rows.seek(key)
    }
}
