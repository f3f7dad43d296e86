//! openraft's state machine interface, run by one dedicated thread so that no table write ever holds up the network.
//!
//! This module does not interpret the entries that it applies. Invariant: the apply thread does one thing at a time, so
//! a checkpoint, a snapshot installation and an apply never overlap.

use std::io;
use std::sync::Arc;
use std::sync::mpsc;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot};
use tokio::sync::oneshot;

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
/// A batch of log entries is written to the tables once its commands reach this many bytes, so that replies do not wait
/// for a huge batch.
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
}

/// A handle for running jobs on the apply thread, between the jobs of openraft.
#[derive(Clone)]
pub(crate) struct Jobs {
    queue: mpsc::SyncSender<Job>,
    tables: Arc<dyn Tables>,
}

impl StateMachine {
    /// Returns the state machine handle for openraft, and the `Applier` that must be started to run its jobs.
    pub(crate) fn new(machine: Machine, tables: Arc<dyn Tables>) -> (Self, Applier) {
        let (jobs, queue) = mpsc::sync_channel::<Job>(JOBS);
        let applier = Applier {
            machine,
            queue,
            jobs: jobs.clone(),
        };
        let jobs = Jobs {
            queue: jobs,
            tables,
        };
        (Self { jobs }, applier)
    }

    /// Returns a handle for running jobs other than openraft's on the apply thread.
    pub(crate) fn jobs(&self) -> Jobs {
        self.jobs.clone()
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
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(item) = entries.next().await {
            let item = item?;
            if let openraft::EntryPayload::Normal(command) = &item.0.payload {
                bytes += command.0.len();
            }
            batch.push(item);
            if batch.len() == APPLY_MAX || bytes >= APPLY_BYTES_MAX {
                bytes = 0;
                let full = std::mem::take(&mut batch);
                self.jobs.run(move |machine| machine.apply(full)).await??;
            }
        }
        self.jobs.run(move |machine| machine.apply(batch)).await?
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
