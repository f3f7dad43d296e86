//! What dynamic admission keeps across the phases and retries of one request: its deadline and its warnings.
//!
//! Invariant: a request that runs out of time is refused, also if every webhook has `failurePolicy: Ignore`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corten_api::status::Status;
use indexmap::IndexMap;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Upstream's limit for a write, webhooks included.
const TIMEOUT: Duration = Duration::from_secs(34);
/// Limits on `Warning` headers, below those of common clients and proxies.
const WARNINGS_MAX: usize = 32;
const WARNING_BYTES_MAX: usize = 1024;
const CHECKPOINTS_PER_YIELD: usize = 32;

/// The deadline, warnings and webhook durations of one request.
#[derive(Debug)]
pub struct Progress {
    deadline: Mutex<Instant>,
    warnings: Mutex<Vec<String>>,
    checkpoints: AtomicUsize,
    /// Total time by webhook name.
    calls: Mutex<IndexMap<String, Duration>>,
}

impl Default for Progress {
    fn default() -> Self {
        Self::with_timeout(TIMEOUT)
    }
}

impl Progress {
    /// With a deadline of `timeout` from now.
    pub fn with_timeout(timeout: Duration) -> Self {
        Self {
            deadline: Mutex::new(Instant::now() + timeout),
            warnings: Mutex::default(),
            calls: Mutex::default(),
            checkpoints: AtomicUsize::default(),
        }
    }

    /// Starts the usual time anew, for a request that writes many objects.
    pub fn restart(&self) {
        *self.deadline.lock() = Instant::now() + TIMEOUT;
    }

    /// The warnings for the client, which it gets even if the request failed.
    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }

    pub(super) fn warn(&self, text: &str) {
        let text = text[..text.floor_char_boundary(WARNING_BYTES_MAX)].to_owned();
        let mut warnings = self.warnings.lock();
        if !text.is_empty() && warnings.len() < WARNINGS_MAX && !warnings.contains(&text) {
            warnings.push(text);
        }
    }

    pub(super) fn record_call(&self, webhook: &str, took: Duration) {
        *self.calls.lock().entry(webhook.to_owned()).or_default() += took;
    }

    pub(super) fn remaining(&self) -> Duration {
        self.deadline
            .lock()
            .saturating_duration_since(Instant::now())
    }

    /// Fails with 504 after the deadline, and says where the time went.
    pub(super) fn check_deadline(&self) -> Result<(), Status> {
        if !self.remaining().is_zero() {
            return Ok(());
        }
        let mut message = "request did not complete within the allotted timeout".to_owned();
        for (webhook, took) in self.calls.lock().iter() {
            message += &format!("; webhook {webhook:?} took {:.1}s", took.as_secs_f64());
        }
        Err(Status::timeout(&message, 0))
    }

    /// Between policy evaluations, which never wait: lets other tasks run, and checks the deadline.
    pub(super) async fn checkpoint(&self) -> Result<(), Status> {
        // Tokio's budget does not apply in the task of a connection.
        if self.checkpoints.fetch_add(1, Ordering::Relaxed) % CHECKPOINTS_PER_YIELD
            == CHECKPOINTS_PER_YIELD - 1
        {
            tokio::task::yield_now().await;
        }
        self.check_deadline()
    }
}
