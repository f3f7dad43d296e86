//! The audit log: `audit.k8s.io/v1` events, selected by a [`Policy`], sent to a file and to a webhook.
//!
//! A full queue drops events and counts them, so that a hung disk or webhook does not stop the cluster. Invariant: every
//! request that the policy selects is logged or counted as dropped, even if its client disconnects.

mod file;
mod policy;
mod record;
#[cfg(test)]
mod tests;
mod webhook;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_base::admin::Registry;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub use policy::Policy;
pub use record::{
    Record, Request, annotate, current, new_id, request_object, request_text, response_object,
};

use crate::outbound;

/// The maximum number of audit events queued for each backend. Upstream's webhook backend has the same default buffer
/// size (`k8s.io/apiserver/pkg/server/options/audit.go`).
const QUEUE_EVENTS: usize = 10_000;
/// The maximum total size, in bytes, of the audit events queued for each backend. Events that include bodies can be
/// large.
const QUEUE_BYTES: usize = 64 << 20;

/// Path and rotation limits of the audit log.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The path of the audit log file, or `-` for standard output. Rotated files have this path with a number appended.
    pub path: PathBuf,
    /// The size in bytes at which the audit log file is rotated.
    pub bytes_max: u64,
    /// The maximum number of rotated audit log files to keep.
    pub files_max: usize,
    /// The maximum age of a rotated audit log file. Older files are removed at the next rotation.
    pub age_max: Duration,
    /// Whether [`Log::written`] waits for the file. A hung disk then holds up every response.
    pub is_blocking: bool,
}

impl Settings {
    /// The default settings for an audit log at `path`: rotate at 100 MiB, and keep ten rotated files for up to 366
    /// days.
    pub fn at(path: PathBuf) -> Self {
        Self {
            path,
            bytes_max: 100 << 20,
            files_max: 10,
            age_max: Duration::from_secs(366 * 24 * 3600),
            is_blocking: false,
        }
    }
}

/// The audit log: its policy and the queues of its backends. The default value has no backend and logs nothing.
#[derive(Default)]
pub struct Log {
    /// The audit policy. With `None`, all requests except routine traffic are logged at the level Metadata.
    policy: Option<Policy>,
    queues: Vec<Queue>,
    events: Counter,
    dropped: Counter,
}

struct Queue {
    sender: mpsc::Sender<Queued>,
    bytes: Arc<tokio::sync::Semaphore>,
    /// How far the backend has got. `None` unless responses wait for the backend.
    progress: Option<watch::Sender<Progress>>,
}

/// How many audit events a backend's queue has been given, and how many of those are written or lost by now.
#[derive(Default)]
struct Progress {
    given: u64,
    done: u64,
}

/// Counts one audit event as given when it is made, and as done when it is dropped.
struct Unwritten(watch::Sender<Progress>);

impl Unwritten {
    fn new(progress: &watch::Sender<Progress>) -> Self {
        progress.send_modify(|progress| progress.given += 1);
        Self(progress.clone())
    }
}

impl Drop for Unwritten {
    fn drop(&mut self) {
        self.0.send_modify(|progress| progress.done += 1);
    }
}

/// An audit event in JSON that waits in a backend's queue. Its size counts against the queue's byte limit until it is
/// dropped.
struct Queued {
    json: Arc<str>,
    _bytes: tokio::sync::OwnedSemaphorePermit,
    _unwritten: Option<Unwritten>,
}

impl Log {
    /// A log without backends.
    pub fn new(policy: Option<Policy>) -> Self {
        Self {
            policy,
            ..Self::default()
        }
    }

    /// Adds a file backend to the audit log and starts the task that writes it. At `shutdown`, the task writes the
    /// events that are still queued and then ends.
    pub fn add_file(&mut self, settings: Settings, shutdown: &Shutdown) -> JoinHandle<()> {
        let queue = self.add_queue(settings.is_blocking.then(watch::Sender::default));
        let task = file::write(settings, queue, self.dropped.clone(), shutdown.clone());
        spawn("audit-file", TaskKind::Background, task)
    }

    /// Adds a webhook backend to the audit log and starts the task that sends to it. At `shutdown`, the task sends the
    /// events that are still queued and then ends.
    pub fn add_webhook(&mut self, client: outbound::Client, shutdown: &Shutdown) -> JoinHandle<()> {
        let task = webhook::send(
            client,
            self.add_queue(None),
            self.dropped.clone(),
            shutdown.clone(),
        );
        spawn("audit-webhook", TaskKind::Background, task)
    }

    /// Registers the metrics that count generated and lost audit events.
    pub fn register(&self, registry: &mut Registry) {
        let help = "Audit events lost because the queue was full or the write failed";
        registry.register("apiserver_audit_error", help, self.dropped.clone());
        registry.register(
            "apiserver_audit_event",
            "Audit events generated",
            self.events.clone(),
        );
    }

    /// Whether a backend makes responses wait for [`Log::written`].
    pub fn is_blocking(&self) -> bool {
        self.queues.iter().any(|queue| queue.progress.is_some())
    }

    /// Waits until each blocking backend has written, or lost, the audit events that were logged before this call.
    pub async fn written(&self) {
        for progress in self
            .queues
            .iter()
            .filter_map(|queue| queue.progress.as_ref())
        {
            let mut progress = progress.subscribe();
            let given = progress.borrow().given;
            // The wait cannot fail, because this log holds a sender.
            drop(progress.wait_for(|progress| progress.done >= given).await);
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "nobody waits: an event that finds no room is dropped and counted"
    )]
    fn add_queue(&mut self, progress: Option<watch::Sender<Progress>>) -> mpsc::Receiver<Queued> {
        let (sender, receiver) = mpsc::channel(QUEUE_EVENTS);
        let bytes = Arc::new(tokio::sync::Semaphore::new(QUEUE_BYTES));
        self.queues.push(Queue {
            sender,
            bytes,
            progress,
        });
        receiver
    }

    fn send(&self, json: &str) {
        self.events.inc();
        let size = u32::try_from(json.len()).unwrap_or(u32::MAX);
        let json = Arc::from(json);
        for queue in &self.queues {
            let permit = Arc::clone(&queue.bytes).try_acquire_many_owned(size);
            let event = permit.map(|permit| Queued {
                json: Arc::clone(&json),
                _bytes: permit,
                _unwritten: queue.progress.as_ref().map(Unwritten::new),
            });
            if !event.is_ok_and(|event| queue.sender.try_send(event).is_ok()) {
                self.dropped.inc();
            }
        }
    }
}

/// Waits for audit events in `queue` and returns up to `limit` of them. Returns `None` once the server is shutting down
/// and the queue is empty.
async fn next_batch(
    queue: &mut mpsc::Receiver<Queued>,
    limit: usize,
    shutdown: &Shutdown,
) -> Option<Vec<Queued>> {
    let mut batch = Vec::new();
    tokio::select! {
        biased;
        // Both `select!` arms are cancel-safe. The arm for the audit event queue is polled first, so that at shutdown
        // the queue is drained before this function returns `None`.
        received = queue.recv_many(&mut batch, limit) => (received > 0).then_some(batch),
        () = shutdown.wait() => None,
    }
}

fn join(events: &[Queued], separator: &str) -> String {
    let texts: Vec<&str> = events.iter().map(|event| &*event.json).collect();
    texts.join(separator)
}
