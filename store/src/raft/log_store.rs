//! openraft's log storage on top of the write-ahead log.
//!
//! This module only translates calls. Invariant: every write goes into the one ordered stream of the log, so a vote and
//! the entries around it always become durable in the order in which openraft issued them.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use futures::{Stream, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};

use super::types::{Entry, LogId, TypeConfig, Vote};
use super::wal::Wal;
use corten_store_services::offload::offload;

/// The limit on the bytes of commands in one replication message, so that heartbeats and small writes are not stuck
/// behind a huge message.
const READ_BYTES_MAX: usize = 1 << 20;

/// The write-ahead log behind openraft's log storage interface. Clones share one log.
#[derive(Clone)]
pub(crate) struct LogStore {
    wal: Arc<Wal>,
}

impl LogStore {
    pub(crate) fn new(wal: Arc<Wal>) -> Self {
        Self { wal }
    }

    /// The write-ahead log behind this interface.
    pub(crate) fn wal(&self) -> &Arc<Wal> {
        &self.wal
    }

    /// Reads the first entries of `range`, up to about `max_bytes` but at least one.
    pub(super) async fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        read(&self.wal, range, max_bytes).await
    }

    /// Whether the entry at `index` has been purged.
    pub(super) fn is_purged(&self, index: u64) -> bool {
        let (purged, _) = self.wal.bounds();
        purged.is_some_and(|purged| index <= purged.index)
    }
}

/// Reads the log entries in `range`, up to `max_bytes`. Uncached entries are read on a blocking thread, so that a slow
/// disk does not delay heartbeats.
async fn read(wal: &Arc<Wal>, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
    if let Some(entries) = wal.read_cached(range.clone(), max_bytes) {
        return Ok(entries);
    }
    let wal = Arc::clone(wal);
    let read = offload(move || wal.read(range, max_bytes)).await;
    read.map_err(io::Error::other)?
}

/// Reads the log entries in `range` with placeholders for their commands, on a blocking thread if that needs the disk.
async fn outline(wal: &Arc<Wal>, range: Range<u64>) -> io::Result<Vec<Entry>> {
    if let Some(entries) = wal.outline_cached(range.clone()) {
        return Ok(entries);
    }
    let wal = Arc::clone(wal);
    let read = offload(move || wal.outline(range)).await;
    read.map_err(io::Error::other)?
}

/// Converts a range of log indexes to its first index and its exclusive end.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&end) => end + 1,
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        read(&self.wal, start..end, usize::MAX).await
    }

    /// Streams the log entries in `range` **without their commands**.
    ///
    /// openraft calls this only to pass committed entries to the state machine, and collects the whole range first,
    /// however far the member is behind. So `StateMachine::apply` reads the commands itself, a few MiB at a time. Check
    /// that there is still no other caller when openraft is updated.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let (entries, error) = match outline(&self.wal, start..end).await {
            Ok(entries) => (entries, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        stream::iter(entries.into_iter().map(Ok).chain(error.map(Err)))
    }

    /// Reads the log entries from `start` for one replication message. The result is empty if `start` has been purged.
    ///
    /// That case can occur because openraft's replication task may still run a command that openraft's core has
    /// abandoned, after the core has purged its entries. If later entries were returned instead, the task would send
    /// them as if they began at `start`.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = read(&self.wal, start..end, READ_BYTES_MAX).await;
        // The purge point is checked after the read, because a purge can delete the segment during the read.
        if self.is_purged(start) {
            return Ok(Vec::new());
        }
        entries
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.wal.vote())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (last_purged_log_id, last_log_id) = self.wal.bounds();
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, durable) = tokio::sync::oneshot::channel();
        self.wal
            .save_vote(*vote, Box::new(|result| drop(done.send(result))))?;
        durable
            .await
            .map_err(|_| io::Error::other("the log stopped before the vote was durable"))?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.wal.save_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        // A committed position beyond the end of the log would make openraft replay entries that are not there. The
        // position is only a hint, so it can be dropped.
        let (_, last) = self.wal.bounds();
        Ok(self
            .wal
            .committed()
            .filter(|committed| Some(*committed) <= last))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter();
        self.wal.room().await;
        self.wal
            .append(entries, Box::new(|result| callback.io_completed(result)))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        self.wal.truncate_after(last_log_id)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.wal.purge(log_id)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
    use std::time::Duration;

    use bytes::Bytes;
    use corten_base::tasks::{TaskKind, spawn};
    use openraft::EntryPayload;
    use parking_lot::Mutex;

    use super::*;
    use crate::disk::{Disk, DiskFile, HostDisk};
    use crate::raft::types::Command;
    use crate::raft::wal::WalOptions;

    /// A disk that signals each `open` and blocks it until released.
    #[derive(Debug)]
    struct Gated {
        asked: SyncSender<()>,
        open: Mutex<Receiver<()>>,
    }

    impl Disk for Gated {
        fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
            HostDisk.create_dir_all(dir)
        }
        fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
            HostDisk.lock(path)
        }
        fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
            HostDisk.list(dir)
        }
        fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
            HostDisk.create(path)
        }
        fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
            self.asked.send(()).expect("the test waits");
            self.open.lock().recv().expect("the test opens");
            HostDisk.open(path)
        }
        fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
            HostDisk.read(path)
        }
        fn remove(&self, path: &Path) -> io::Result<()> {
            HostDisk.remove(path)
        }
        fn sync_dir(&self, dir: &Path) -> io::Result<()> {
            HostDisk.sync_dir(dir)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_slow_read_of_old_entries_does_not_block_the_runtime() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (asked, is_asked) = sync_channel(1);
        let (open, opens) = sync_channel(1);
        let wal = Wal::open(WalOptions {
            disk: Arc::new(Gated {
                asked,
                open: Mutex::new(opens),
            }),
            cache_bytes: 0,
            ..WalOptions::new(dir.path())
        });
        let wal = Arc::new(wal.expect("open"));
        let entry = Entry {
            log_id: LogId::new_term_index(1, 0),
            payload: EntryPayload::Normal(Command(Bytes::from_static(b"old"))),
        };
        let (done, durable) = tokio::sync::oneshot::channel();
        let done = Box::new(move |result| drop(done.send(result)));
        wal.append([entry.clone()], done).expect("accepted");
        durable.await.expect("answered").expect("durable");

        let mut log = LogStore::new(Arc::clone(&wal));
        let reading = spawn("reading", TaskKind::Background, async move {
            log.limited_get_log_entries(0, 1).await
        });
        is_asked.recv().expect("the file is opened");
        // The runtime has one worker, so this task runs only if the read does not block it.
        let (beat, beats) = sync_channel(1);
        let _beating = spawn("beating", TaskKind::Background, async move {
            beat.send(()).expect("the test waits");
        });
        let beats = beats.recv_timeout(Duration::from_secs(5));
        open.send(()).expect("the reader waits");
        let read = reading.await.expect("no panic").expect("read");
        assert_eq!(read, vec![entry]);
        beats.expect("others go on meanwhile");
    }

    #[tokio::test]
    async fn replication_from_a_purged_entry_reads_nothing_and_ends() {
        let dir = tempfile::tempdir().expect("temp dir");
        let wal = Arc::new(Wal::open(WalOptions::new(dir.path())).expect("open"));
        let id = |index| LogId::new_term_index(1, index);
        let entries = (0..6).map(|index| Entry {
            log_id: id(index),
            payload: EntryPayload::Blank,
        });
        wal.append(entries, Box::new(drop)).expect("accepted");
        wal.purge(id(2)).expect("purged");
        let mut log = LogStore::new(wal);
        for (start, expected) in [(0, 0), (2, 0), (3, 3)] {
            let entries = log.limited_get_log_entries(start, 6).await.expect("read");
            assert_eq!(entries.len(), expected, "from {start}");
            let request = openraft::raft::AppendEntriesRequest {
                vote: Vote::new_committed(1, crate::raft::types::MemberId(1)),
                prev_log_id: start.checked_sub(1).map(id),
                entries,
                leader_commit: None,
            };
            let is_stuck = crate::raft::network::is_stuck(&log, &request);
            assert_eq!(is_stuck, expected == 0, "from {start}");
        }
    }
}
