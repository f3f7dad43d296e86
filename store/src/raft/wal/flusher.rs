//! The one thread that writes and syncs the segment files of the store's write-ahead log.
//!
//! The flusher writes bytes that are already encoded. Invariant: callbacks run only after the `fdatasync` that covers
//! their records, and after the first error every later callback gets an error.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_base::clock::{Clock as _, SystemClock};

use super::state::{Batch, Op};
use super::{Done, Shared, WalOptions, in_file, segment_path};
use crate::disk::DiskFile;
use crate::metrics::log_limiter::LogLimiter;

/// Writes and syncs the queued records of the write-ahead log. A single thread owns it.
pub(crate) struct Flusher {
    shared: Arc<Shared>,
    writer: Writer,
    failed: bool,
}

impl Flusher {
    pub(super) fn new(shared: Arc<Shared>, file: Box<dyn DiskFile>) -> Self {
        let options = &shared.options;
        let segment = shared.state.lock().segment();
        let writer = Writer {
            path: segment_path(&options.dir, segment),
            slow: LogLimiter::default(),
            options: options.clone(),
            file,
        };
        Self {
            shared,
            writer,
            failed: false,
        }
    }

    /// Runs until the log is closed and its queue is empty.
    pub(super) fn run(mut self) {
        while self.wait() {
            self.turn();
        }
    }

    /// Waits for work. Returns `false` once the log is closed and drained.
    fn wait(&self) -> bool {
        let mut state = self.shared.state.lock();
        loop {
            if state.has_work() {
                return true;
            }
            if state.is_closed() {
                return false;
            }
            self.shared.work.wait(&mut state);
        }
    }

    /// Writes all queued operations as one batch, and calls their completion callbacks.
    pub(crate) fn turn(&mut self) {
        let Some(batch) = self.shared.state.lock().take(&self.shared.options) else {
            return;
        };
        self.shared.drained.notify_waiters();
        let Batch { ops, mark } = batch;
        if self.failed {
            return refuse(ops);
        }
        let began = SystemClock.now();
        self.shared.options.in_flight.begin();
        let written = self.writer.write(ops);
        self.shared.options.in_flight.end();
        match written {
            Ok(done) => {
                if let Some(upto) = mark.last() {
                    self.shared.options.write_latency.logged(upto, began);
                }
                self.shared.state.lock().written(mark);
                for callback in done {
                    callback(Ok(()));
                }
            }
            Err(Failed { error, waiting }) => {
                tracing::error!(%error, "cannot write the log; this member must restart");
                self.failed = true;
                self.shared.state.lock().fail(error.to_string());
                for callback in waiting {
                    callback(Err(io::Error::new(error.kind(), error.to_string())));
                }
            }
        }
    }
}

/// Fails the callbacks of operations that were queued before an earlier write failure became visible.
fn refuse(ops: Vec<Op>) {
    for op in ops {
        if let Op::Done(callback) = op {
            callback(Err(io::Error::other("the log failed earlier")));
        }
    }
}

/// A WAL fsync that takes at least this long is logged as slow. etcd has the same threshold.
const SLOW: Duration = Duration::from_secs(1);

struct Writer {
    /// Path of the active segment.
    path: PathBuf,
    slow: LogLimiter,
    options: WalOptions,
    file: Box<dyn DiskFile>,
}

struct Failed {
    error: io::Error,
    waiting: Vec<Done>,
}

impl Writer {
    /// Writes a batch of operations and syncs it if needed. Returns the batch's callbacks, for the caller to run once
    /// no lock is held.
    fn write(&mut self, ops: Vec<Op>) -> Result<Vec<Done>, Failed> {
        self.write_all(ops).map_err(|failed| Failed {
            error: in_file(&self.path, &failed.error),
            waiting: failed.waiting,
        })
    }

    fn write_all(&mut self, ops: Vec<Op>) -> Result<Vec<Done>, Failed> {
        let mut waiting = Vec::new();
        let mut dead = Vec::new();
        let mut writes = Writes::default();
        let mut ops = ops.into_iter();
        while let Some(op) = ops.next() {
            let result = match op {
                Op::Write { offset, data } => writes.add(self.file.as_ref(), offset, &data),
                Op::Rotate { segment } => {
                    let flushed = writes.flush(self.file.as_ref());
                    flushed.and_then(|()| self.rotate(segment))
                }
                // Only zeros lie beyond the end, so this need not wait for the writes before it.
                Op::Shorten { end } => self.file.shorten(end),
                Op::Done(done) => {
                    waiting.push(done);
                    Ok(())
                }
                Op::Delete(segments) => {
                    dead.extend(segments);
                    Ok(())
                }
            };
            if let Err(error) = result {
                // The callbacks of the remaining operations are collected too, because every callback must get an
                // answer.
                waiting.extend(ops.filter_map(|op| match op {
                    Op::Done(done) => Some(done),
                    _ => None,
                }));
                return Err(Failed { error, waiting });
            }
        }
        let result = writes.flush(self.file.as_ref()).and_then(|()| {
            if waiting.is_empty() && dead.is_empty() {
                Ok(())
            } else {
                self.sync()
            }
        });
        if let Err(error) = result {
            return Err(Failed { error, waiting });
        }
        for segment in dead {
            let path = segment_path(&self.options.dir, segment);
            if let Err(error) = self.options.disk.remove(&path) {
                tracing::warn!(%error, path = %path.display(), "cannot delete a purged WAL segment");
            }
        }
        Ok(waiting)
    }

    fn sync(&mut self) -> io::Result<()> {
        let began = SystemClock.now();
        self.file.sync_data()?;
        let now = SystemClock.now();
        let took = now.saturating_duration_since(began);
        self.options.sync_seconds.observe(took.as_secs_f64());
        if took >= SLOW
            && let Some(others) = self.slow.due(now)
        {
            let path = self.path.display();
            tracing::warn!(?took, others, %path, "slow WAL fsync");
        }
        Ok(())
    }

    fn rotate(&mut self, segment: u64) -> io::Result<()> {
        self.sync()?;
        self.path = segment_path(&self.options.dir, segment);
        self.file = create_segment(&self.options, segment)?;
        Ok(())
    }
}

/// Creates a segment file with its space reserved, from the spare segment if there is one, and makes its name durable.
pub(super) fn create_segment(options: &WalOptions, segment: u64) -> io::Result<Box<dyn DiskFile>> {
    let path = segment_path(&options.dir, segment);
    let file = if options
        .spare
        .as_ref()
        .is_some_and(|spare| spare.take(&path))
    {
        options.disk.open(&path)?
    } else {
        let file = options.disk.create(&path)?;
        file.reserve(options.segment_bytes)?;
        file
    };
    file.sync_all()?;
    options.disk.sync_dir(&options.dir)?;
    Ok(file)
}

/// A buffer that joins writes at adjacent file offsets into one system call.
#[derive(Default)]
struct Writes {
    offset: u64,
    data: Vec<u8>,
}

impl Writes {
    fn add(&mut self, file: &dyn DiskFile, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset != self.offset + self.data.len() as u64 {
            self.flush(file)?;
            self.offset = offset;
        }
        if self.data.is_empty() {
            self.offset = offset;
        }
        self.data.extend_from_slice(data);
        Ok(())
    }

    fn flush(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        if self.data.is_empty() {
            return Ok(());
        }
        file.write_all_at(&self.data, self.offset)?;
        self.offset += self.data.len() as u64;
        self.data.clear();
        Ok(())
    }
}
