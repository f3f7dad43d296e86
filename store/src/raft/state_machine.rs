//! openraft's state machine interface, run by one dedicated thread so that no table write ever holds up the network.
//!
//! This module does not interpret the entries that it applies. Invariant: the apply thread does one thing at a time, so
//! a checkpoint, a snapshot installation and an apply never overlap.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot};
use tokio::sync::oneshot;

use super::log_store::LogStore;
use super::machine::Machine;
use super::snapshot::SnapshotDir;
use super::tables::Tables;
use super::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::disk::space::is_full;
use crate::priority;
use crate::raft::mark;
use corten_store_services::offload::offload;

/// The maximum number of log entries that are applied in one write to the tables. It is enough to make writes rare, and
/// few enough that replies do not wait for a huge batch.
const APPLY_MAX: usize = 1024;
/// The most bytes of commands that are read from the log and applied at once, unless a single command is larger. It
/// limits the memory of a member that is far behind, and how long replies wait.
const APPLY_BYTES_MAX: usize = 4 << 20;
/// The capacity of the apply thread's queue: one job from openraft and one from a repair, so that sending never blocks.
const JOBS: usize = 2;

/// A job for the apply thread.
pub(crate) enum Job {
    Run(Box<dyn FnOnce(&mut Machine) + Send>),
    /// Stops the thread even if handles remain.
    Stop,
}

/// The state machine and its job queue.
pub(crate) struct Applier {
    pub(crate) machine: Machine,
    pub(crate) queue: mpsc::Receiver<Job>,
    jobs: mpsc::SyncSender<Job>,
}

impl Applier {
    /// Returns the handle for running jobs on `machine`, and the `Applier` that must be started to run them.
    pub(crate) fn new(machine: Machine, tables: Arc<dyn Tables>) -> (Jobs, Self) {
        let (jobs, queue) = mpsc::sync_channel::<Job>(JOBS);
        let applier = Self {
            machine,
            queue,
            jobs: jobs.clone(),
        };
        let jobs = Jobs {
            queue: jobs,
            tables,
        };
        (jobs, applier)
    }

    /// Starts the apply thread, which runs queued jobs until it is stopped or all handles on the queue are dropped.
    pub(crate) fn start(self) -> io::Result<ApplyThread> {
        let Applier {
            mut machine,
            queue,
            jobs,
        } = self;
        let thread = std::thread::Builder::new()
            .name("apply".to_owned())
            .spawn(move || {
                priority::raise_priority();
                while let Ok(Job::Run(job)) = queue.recv() {
                    job(&mut machine);
                }
            })?;
        Ok(ApplyThread { jobs, thread })
    }
}

/// The running apply thread, which must be stopped after openraft has stopped.
pub(crate) struct ApplyThread {
    jobs: mpsc::SyncSender<Job>,
    thread: std::thread::JoinHandle<()>,
}

impl ApplyThread {
    /// Stops the apply thread, which flushes the tables as it exits. Blocks until the thread has ended.
    pub(crate) fn stop(self) -> std::thread::Result<()> {
        // An error means that the thread has already exited.
        let _ = self.jobs.send(Job::Stop);
        self.thread.join()
    }
}

/// The state machine that openraft calls. It passes each call to the apply thread as a job.
pub(crate) struct StateMachine {
    jobs: Jobs,
    log: LogStore,
}

/// A handle for running jobs on the apply thread, between the jobs of openraft.
#[derive(Clone)]
pub(crate) struct Jobs {
    queue: mpsc::SyncSender<Job>,
    tables: Arc<dyn Tables>,
}

impl StateMachine {
    /// Creates the state machine handle for openraft, which applies the entries of `log`.
    pub(crate) fn new(jobs: Jobs, log: LogStore) -> Self {
        Self { jobs, log }
    }
}

impl Jobs {
    /// The member's tables, for direct access outside the apply thread.
    pub(crate) fn tables(&self) -> &Arc<dyn Tables> {
        &self.tables
    }

    /// Runs `work` on the apply thread and returns its result. The queue has room for only one job besides openraft's.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Machine) -> T + Send + 'static,
    ) -> io::Result<T> {
        let gone = || io::Error::other("the apply thread has ended");
        let (answer, answered) = oneshot::channel();
        let job = Job::Run(Box::new(move |machine: &mut Machine| {
            // Sending the result fails only if the caller no longer waits for it, which happens when openraft was
            // stopped. The error is therefore ignored.
            let _ = answer.send(work(machine));
        }));
        self.queue.send(job).map_err(|_| gone())?;
        answered.await.map_err(|_| gone())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotDir;
    type SnapshotBuilder = Flusher;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let meta = self.jobs.run(|machine| machine.meta()).await?;
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut outlines = VecDeque::new();
        while let Some(item) = entries.next().await {
            outlines.push_back(item?);
        }
        while !outlines.is_empty() {
            let batch = next_batch(&self.log, &mut outlines).await?;
            self.jobs.run(move |machine| machine.apply(batch)).await??;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Flusher> {
        // No snapshot is built while the state machine is halted by damaged tables. It skips entries in that state, and
        // a snapshot would let openraft purge them from the log.
        let halted = self.jobs.run(|machine| machine.is_halted()).await;
        match halted {
            Ok(true) => None,
            _ => Some(self.get_snapshot_builder().await),
        }
    }

    async fn get_snapshot_builder(&mut self) -> Flusher {
        let meta = self.jobs.run(|machine| machine.meta()).await;
        Flusher {
            meta,
            tables: Arc::clone(&self.jobs.tables),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotDir,
    ) -> io::Result<()> {
        let meta = meta.clone();
        self.jobs
            .run(move |machine| machine.install(&meta, &snapshot))
            .await?
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<OwnSnapshot>> {
        let made = self.jobs.run(Machine::checkpoint).await??;
        Ok(made.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Takes one batch from the front of `outlines`, and reads its entries from `log`. openraft passes the entries without
/// their commands (see `LogStore::entries_stream`). It purges no entry before that is applied.
async fn next_batch(
    log: &LogStore,
    outlines: &mut VecDeque<EntryResponder<TypeConfig>>,
) -> io::Result<Vec<EntryResponder<TypeConfig>>> {
    let start = outlines.front().map_or(0, |(first, _)| first.log_id.index);
    let end = start + outlines.len().min(APPLY_MAX) as u64;
    let entries = log.read(start..end, APPLY_BYTES_MAX).await?;
    let mut pairs = entries.iter().zip(outlines.iter());
    if entries.is_empty() || pairs.any(|(entry, (outline, _))| entry.log_id != outline.log_id) {
        let error = format!("the log lacks the committed entries from {start} on");
        return Err(io::Error::other(error));
    }
    let responders = outlines
        .drain(..entries.len())
        .map(|(_, responder)| responder);
    Ok(entries.into_iter().zip(responders).collect())
}

type OwnSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotDir>;

/// openraft's snapshot builder. It only makes the applied state durable, which is all that purging the log needs. The
/// files to send are created when a member asks for them, so that idle snapshots hold no disk space.
pub(crate) struct Flusher {
    meta: io::Result<SnapshotMeta>,
    tables: Arc<dyn Tables>,
}

impl RaftSnapshotBuilder<TypeConfig> for Flusher {
    type SnapshotData = SnapshotDir;

    async fn build_snapshot(&mut self) -> io::Result<OwnSnapshot> {
        let meta = match &self.meta {
            Ok(meta) => meta.clone(),
            Err(error) => return Err(io::Error::new(error.kind(), error.to_string())),
        };
        let tables = Arc::clone(&self.tables);
        let flushed = offload(move || tables.flush()).await;
        let meta = match flushed.map_err(io::Error::other)? {
            Ok(()) => meta,
            // If the tables are damaged or the disk is full, report an empty snapshot, so that no log entry is purged.
            // Returning the error would stop a member that can recover while it runs.
            Err(error) if mark::of(&error).is_some() || is_full(&error) => SnapshotMeta::default(),
            Err(error) => return Err(io::Error::other(error)),
        };
        // openraft keeps only the metadata of a built snapshot, so the directory is a placeholder.
        let snapshot = SnapshotDir::placeholder();
        Ok(Snapshot { meta, snapshot })
    }
}

#[cfg(test)]
mod tests {
    use openraft::{EntryPayload, RaftLogReader as _};

    use super::*;
    use crate::raft::types::{Command, Entry};
    use crate::raft::wal::{Wal, WalOptions};

    fn command_bytes((entry, _): &EntryResponder<TypeConfig>) -> usize {
        match &entry.payload {
            EntryPayload::Normal(command) => command.0.len(),
            _ => 0,
        }
    }

    #[tokio::test]
    async fn a_member_that_is_far_behind_loads_only_one_batch_of_commands() {
        let dir = tempfile::tempdir().expect("temp dir");
        let wal = Wal::open(WalOptions {
            cache_bytes: 2 << 20,
            ..WalOptions::new(dir.path())
        });
        let wal = Arc::new(wal.expect("open"));
        let written = Vec::from_iter((0..12_u8).map(|index| Entry {
            log_id: LogId::new_term_index(1, index.into()),
            payload: match index {
                0 => EntryPayload::Blank,
                _ => EntryPayload::Normal(Command(vec![index; 1 << 20].into())),
            },
        }));
        let (done, durable) = oneshot::channel();
        let done = Box::new(move |result| drop(done.send(result)));
        wal.append(written.clone(), done).expect("accepted");
        durable.await.expect("answered").expect("durable");

        let mut log = LogStore::new(wal);
        let stream = log.entries_stream(0..12).await;
        let mut outlines: VecDeque<_> = stream
            .map(|entry| (entry.expect("read"), None))
            .collect()
            .await;
        assert!(outlines.iter().map(command_bytes).sum::<usize>() < 100);
        let mut applied = Vec::new();
        while !outlines.is_empty() {
            let batch = next_batch(&log, &mut outlines).await.expect("read");
            assert!(batch.iter().map(command_bytes).sum::<usize>() <= APPLY_BYTES_MAX);
            applied.extend(batch.into_iter().map(|(entry, _)| entry));
        }
        assert_eq!(applied, written);
    }
}
