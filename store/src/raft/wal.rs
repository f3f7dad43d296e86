//! The write-ahead log (WAL) of a member: votes, entries and commit positions in one ordered stream of records.
//!
//! One thread does group commit: it writes everything queued, calls `fdatasync` once, and completes the callbacks.
//! Concurrent proposals share a sync, and a single proposal does not wait. (The alternative, raft-log 0.4, has a fixed
//! linger. With 2 KiB entries and one in flight it made 182 appends/s with a 50 us linger and 503 without; with 128 in
//! flight, 23,548 with and 534 without.)
//!
//! ```text
//!  append / save_vote ──▶ State (index, cache, encoded bytes) ──▶ flusher thread ──▶ NNNN.wal
//!                             ▲ readable at once                       │ after fdatasync
//!                          readers                                     └─▶ callbacks
//! ```
//!
//! Invariant: after a failed write or sync nothing is ever reported durable again; the process must restart.

mod flusher;
mod record;
mod recover;
mod scramble;
mod spare;
mod state;
#[cfg(test)]
pub(crate) mod tests;
mod torn_tail;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::histogram::Histogram;
use prost::Message;

use super::codec;
use super::types::{Entry, LogId, Vote};
use crate::disk::{Disk, DiskFile, HostDisk, space};
use crate::metrics::Metrics;
use crate::metrics::in_flight::InFlightIo;
use crate::metrics::write_latency::WriteLatency;
use crate::priority;
pub(crate) use flusher::Flusher;
pub(crate) use spare::Spare;
use state::{FORMAT_SCRAMBLED, Fetched, Location, State};

/// Completion callback of a write. It runs on the flusher thread and must not block.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// How many bytes of recent entries a write-ahead log keeps in memory, unless it is told otherwise.
pub(crate) const CACHE_BYTES: usize = 16 << 20;

/// The directory, sizes and metrics of a write-ahead log. The default sizes suit a member that has a few hundred MiB to
/// spare.
#[derive(Debug, Clone)]
pub(crate) struct WalOptions {
    pub(crate) dir: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    /// Segment size in bytes, which is also the unit in which space is freed.
    pub(crate) segment_bytes: u64,
    /// The preallocated file that becomes the next segment. `None` if each segment is allocated when it is needed.
    pub(crate) spare: Option<Arc<Spare>>,
    /// How many bytes of recent entries are kept in memory for replication and apply. Older entries are read back from
    /// the files.
    pub(crate) cache_bytes: usize,
    /// The histogram that records the duration of each WAL sync, in seconds.
    pub(crate) sync_seconds: Histogram,
    /// Tracks how long the WAL write in flight has been running, to detect a stalled disk.
    pub(crate) in_flight: InFlightIo,
    /// Records when each batch of entries was written, for the latency breakdown of slow writes.
    pub(crate) write_latency: WriteLatency,
}

impl WalOptions {
    pub(crate) fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            disk: Arc::new(HostDisk),
            segment_bytes: 64 << 20,
            spare: None,
            cache_bytes: CACHE_BYTES,
            sync_seconds: Metrics::default().wal_fsync,
            in_flight: InFlightIo::default(),
            write_latency: WriteLatency::default(),
        }
    }

    fn refill_spare(&self) {
        if let Some(Err(error)) = self.spare.as_ref().map(|spare| spare.refill()) {
            tracing::warn!(%error, "cannot allocate the spare WAL segment");
        }
    }
}

/// Why the write-ahead log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A file system operation failed.
    #[error("log directory {dir}")]
    Io {
        /// The directory of the write-ahead log.
        dir: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A WAL segment is intact, but has the format of another version.
    #[error("log file {file} is of format {format}, which this version does not know")]
    Format {
        /// The path of the segment file with the unknown format.
        file: PathBuf,
        /// The format version that the segment's head record names.
        format: u32,
    },
    /// A WAL segment that was once written completely cannot be read back, so the disk has lost data.
    #[error("log file {file} is damaged at byte {offset}: {what}")]
    Corrupt {
        /// The path of the damaged segment file.
        file: PathBuf,
        /// The byte offset in the file at which the damage begins.
        offset: u64,
        /// A description of what was expected at the damaged position.
        what: String,
    },
}

/// Appends wait for the disk while this many bytes are queued for the WAL, so that a slow disk shows as latency and not
/// as memory use.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// The name of the file in the log's directory that is locked while a process has the log open.
const LOCK: &str = "LOCK";

/// An open write-ahead log, with its flusher thread. It is shared behind an `Arc`.
pub(crate) struct Wal {
    shared: Arc<Shared>,
    flusher: Mutex<Option<JoinHandle<()>>>,
    /// The lock on the WAL directory, held for as long as this process may write. Two writers would destroy the log.
    lock: Mutex<Option<Box<dyn Send + Sync>>>,
}

struct Shared {
    options: WalOptions,
    state: Mutex<State>,
    /// Wakes the flusher thread when there is something to write, or when the log is closing.
    work: Condvar,
    /// Wakes the appends that wait for room when the flusher has taken the queued writes.
    drained: tokio::sync::Notify,
}

impl Wal {
    /// Opens or creates the log in `options.dir`, and starts its flusher thread.
    pub(crate) fn open(options: WalOptions) -> Result<Wal, WalError> {
        let dir = options.dir.clone();
        let (wal, flusher) = Wal::prepare(options)?;
        let thread = std::thread::Builder::new()
            .name("wal-flush".to_owned())
            .spawn(move || {
                priority::raise_priority();
                flusher.run();
            })
            .map_err(|source| WalError::Io { dir, source })?;
        *wal.flusher.lock() = Some(thread);
        Ok(wal)
    }

    /// Opens or creates the log; nothing is written until the flusher runs.
    pub(crate) fn prepare(options: WalOptions) -> Result<(Wal, Flusher), WalError> {
        let io_error = |source| WalError::Io {
            dir: options.dir.clone(),
            source,
        };
        let disk = &options.disk;
        disk.create_dir_all(&options.dir).map_err(io_error)?;
        let lock = disk.lock(&options.dir.join(LOCK)).map_err(io_error)?;
        // Recovery may have to begin a new segment, for which it needs the spare on a full disk.
        options.refill_spare();
        let (state, file) = recover::recover(&options)?;
        options.refill_spare();
        let shared = Arc::new(Shared {
            options,
            state: Mutex::new(state),
            work: Condvar::new(),
            drained: tokio::sync::Notify::new(),
        });
        let flusher = Flusher::new(Arc::clone(&shared), file);
        let wal = Wal {
            shared,
            flusher: Mutex::new(None),
            lock: Mutex::new(Some(lock)),
        };
        Ok((wal, flusher))
    }

    /// Returns the log ids of the last purged entry and of the last entry.
    pub(crate) fn bounds(&self) -> (Option<LogId>, Option<LogId>) {
        let state = self.shared.state.lock();
        (state.purged, state.last())
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.shared.state.lock().vote
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.shared.state.lock().committed
    }

    /// Bytes in log files, for deciding when a snapshot is due.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.shared.state.lock().disk_bytes()
    }

    /// The bytes that the log can take without new disk space: the rest of the current segment, and the spare segment.
    pub(crate) fn preallocated_bytes(&self) -> u64 {
        let spare = self.shared.options.spare.as_ref();
        self.shared.state.lock().segment_room() + spare.map_or(0, |spare| spare.bytes())
    }

    /// Allocates the spare segment again after the log has used it, if the disk has room. Blocks on the disk.
    pub(crate) fn refill_spare(&self) {
        self.shared.options.refill_spare();
    }

    /// Whether the log's file system has become read-only. Blocks on the disk.
    pub(crate) fn is_read_only(&self) -> bool {
        space::is_read_only(&self.shared.options.dir.join(LOCK))
    }

    /// Waits until fewer than `QUEUED_BYTES_MAX` bytes are queued for the flusher.
    pub(crate) async fn room(&self) {
        loop {
            let notified = self.shared.drained.notified();
            if self.shared.state.lock().queued_bytes() < QUEUED_BYTES_MAX {
                return;
            }
            notified.await;
        }
    }

    /// Appends entries to the log. They are readable on return, and durable once `done` is called with `Ok`.
    pub(crate) fn append(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        done: Done,
    ) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.check()?;
        for entry in entries {
            state.append(entry, &self.shared.options)?;
        }
        state.sync(done);
        drop(state);
        self.shared.work.notify_one();
        Ok(())
    }

    /// Records the vote; `done` is called once it is durable.
    pub(crate) fn save_vote(&self, vote: Vote, done: Done) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.check()?;
        state.save_vote(vote, &self.shared.options);
        state.sync(done);
        drop(state);
        self.shared.work.notify_one();
        Ok(())
    }

    /// Records the commit position. It is written with the next batch, and never causes a sync of its own.
    pub(crate) fn save_committed(&self, committed: Option<LogId>) {
        self.shared.state.lock().save_committed(committed);
    }

    /// Removes every entry after `last`, or all entries if `last` is `None`. On disk, the truncation is ordered before
    /// any later append.
    pub(crate) fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.check()?;
        state.truncate_after(last, &self.shared.options);
        drop(state);
        self.shared.work.notify_one();
        Ok(())
    }

    /// Removes every entry up to `upto`, and files that hold nothing else.
    pub(crate) fn purge(&self, upto: LogId) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.check()?;
        if state.defers_purge(upto) {
            return Ok(());
        }
        state.purge(upto, &self.shared.options);
        drop(state);
        self.shared.work.notify_one();
        Ok(())
    }

    /// Defers purging until the guard is dropped. Only one guard may exist at a time.
    pub(crate) fn hold(self: &Arc<Self>) -> PurgeGuard {
        self.shared.state.lock().hold();
        PurgeGuard(Arc::clone(self))
    }

    /// Scrambles the entries from the next segment on, and begins that segment soon. It cannot be undone, and release
    /// 0.2 cannot read the log afterwards.
    pub(crate) fn scramble_entries(&self) {
        self.shared.state.lock().next_format = FORMAT_SCRAMBLED;
    }

    /// Changes how many bytes of recent entries are kept in memory.
    pub(crate) fn resize_cache(&self, bytes: usize) {
        self.shared.state.lock().resize_cache(bytes);
    }

    /// Returns the entries in `range`, up to about `max_bytes`, without reading the disk. `None` unless all of those
    /// entries are cached.
    pub(crate) fn read_cached(&self, range: Range<u64>, max_bytes: usize) -> Option<Vec<Entry>> {
        let fetched = self.shared.state.lock().fetch(range, max_bytes);
        all_cached(fetched)
    }

    /// Returns what `outline` does, without reading the disk. `None` if that is not possible.
    pub(crate) fn outline_cached(&self, range: Range<u64>) -> Option<Vec<Entry>> {
        let fetched = self.shared.state.lock().outline(range);
        all_cached(fetched)
    }

    /// The entries of `range` that exist, in order, with a placeholder for each command. Blocks while an old entry
    /// without a command is read from the disk.
    pub(crate) fn outline(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let fetched = self.shared.state.lock().outline(range);
        self.load(fetched)
    }

    /// The entries of `range` that exist, in order, up to about `max_bytes` of commands but at least one. Blocks while the
    /// disk is read.
    pub(crate) fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let fetched = self.shared.state.lock().fetch(range, max_bytes);
        self.load(fetched)
    }

    fn load(&self, fetched: Vec<Fetched>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::with_capacity(fetched.len());
        let mut reader = ColdReader {
            options: &self.shared.options,
            open: None,
        };
        for item in fetched {
            entries.push(match item {
                Fetched::Cached(entry) => entry,
                Fetched::OnDisk(location) => reader.read(&location)?,
            });
        }
        Ok(entries)
    }
}

impl Wal {
    /// Writes what is queued, rejects further writes, and waits for the flusher to finish.
    pub(crate) fn close(&self) {
        self.shared.state.lock().close();
        self.shared.work.notify_one();
        if let Some(thread) = self.flusher.lock().take()
            && thread.join().is_err()
        {
            tracing::error!("the WAL flusher thread panicked");
        }
        self.lock.lock().take();
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.close();
    }
}

/// A guard that defers purges of the write-ahead log until it is dropped.
pub(crate) struct PurgeGuard(Arc<Wal>);

impl Drop for PurgeGuard {
    fn drop(&mut self) {
        let put_off = self.0.shared.state.lock().release_hold();
        if let Some(upto) = put_off
            && let Err(error) = self.0.purge(upto)
        {
            tracing::debug!(%error, "deferred WAL purge failed");
        }
    }
}

/// Reads single log entries that are no longer cached from the segment files. It keeps the most recently used file
/// open.
struct ColdReader<'a> {
    options: &'a WalOptions,
    open: Option<(u64, Box<dyn DiskFile>)>,
}

impl ColdReader<'_> {
    fn read(&mut self, location: &Location) -> io::Result<Entry> {
        let path = segment_path(&self.options.dir, location.segment);
        let payload = self
            .payload(&path, location)
            .map_err(|error| in_file(&path, &error))?;
        let payload = payload.ok_or_else(|| {
            let at = location.offset;
            let error = format!("the entry at byte {at} does not match its checksum");
            in_file(&path, &io::Error::new(io::ErrorKind::InvalidData, error))
        })?;
        decode_entry(payload).map_err(|error| in_file(&path, &error))
    }

    /// Reads the encoded log entry at `location` from the segment file `path`. `None` if the record does not match its
    /// checksum.
    fn payload(&mut self, path: &Path, location: &Location) -> io::Result<Option<Bytes>> {
        if self
            .open
            .as_ref()
            .is_none_or(|(segment, _)| *segment != location.segment)
        {
            let file = self.options.disk.open(path)?;
            self.open = Some((location.segment, file));
        }
        let (_, file) = self.open.as_ref().expect("opened above");
        let mut data = vec![0; location.len as usize];
        file.read_exact_at(&mut data, location.offset)?;
        Ok(record::parse_lone(&Bytes::from(data), location.chain))
    }
}

/// The entries of `fetched`, or `None` if one of them must be read from the disk.
fn all_cached(fetched: Vec<Fetched>) -> Option<Vec<Entry>> {
    let cached = |item| match item {
        Fetched::Cached(entry) => Some(entry),
        Fetched::OnDisk(_) => None,
    };
    fetched.into_iter().map(cached).collect()
}

fn decode_entry(payload: Bytes) -> io::Result<Entry> {
    let message = corten_proto::corten::store::v1::LogEntry::decode(payload)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    codec::entry(message).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Adds the path to an error.
fn in_file(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn segment_path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:016x}.wal"))
}
