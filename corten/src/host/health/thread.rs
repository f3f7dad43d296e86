//! Runs a probe of a file system on a thread that may hang for ever.
//!
//! Invariant: each probe has at most one thread. That thread belongs to no async runtime, which would wait for it when
//! the process exits.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};

/// The time that a disk has to complete the small write with which its host is probed.
///
/// Beyond this limit, `corten status` reports that the disk does not answer.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The thread of one probe, which holds the mutex while it runs.
#[derive(Default)]
pub(super) struct Isolated(Arc<Mutex<()>>);

impl Isolated {
    /// Runs `work` once the previous run has ended. Returns `None` unless both end within [`ANSWER_TIMEOUT`].
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let run = async {
            let running = Arc::clone(&self.0).lock_owned().await;
            let (sender, receiver) = oneshot::channel();
            let thread = std::thread::Builder::new().name("probe".to_owned());
            let started = thread.spawn(move || {
                // Sending fails if the caller has given up, and then nobody needs the result.
                let _ = sender.send(work());
                drop(running);
            });
            started.ok()?;
            receiver.await.ok()
        };
        tokio::time::timeout(ANSWER_TIMEOUT, run).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_probe_that_hangs_gets_no_second_thread() {
        let isolated = Isolated::default();
        let (release, hang) = std::sync::mpsc::channel::<()>();
        let has_run = Arc::new(AtomicBool::new(false));
        let second = Arc::clone(&has_run);
        let results = tokio::join!(
            biased;
            isolated.run(move || hang.recv().is_ok()),
            isolated.run(move || second.swap(true, Ordering::SeqCst)),
        );
        assert_eq!(results, (None, None));
        assert!(!has_run.load(Ordering::SeqCst));
        drop(release);
        assert_eq!(isolated.run(|| 7).await, Some(7));
    }
}
