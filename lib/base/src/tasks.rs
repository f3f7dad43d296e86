//! The only place that spawns tasks, so that each has a name and a rule for what its panic means. A critical task that
//! panics takes the process down: half a component is worse than a restart.

use std::future::Future;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::{Builder, Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};
use tracing::Instrument;

/// How important a task is to its process, which decides what a panic of the task means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskKind {
    /// The process cannot do its job without the task, so a panic stops the process with exit code 70.
    Critical,
    /// The process can go on without the task, so a panic is only logged.
    Background,
    /// The task serves one peer, so a panic ends only that peer's connection.
    Connection,
}

/// Spawns `future` as a Tokio task that is logged under `name`. `kind` decides whether a panic of the task stops the
/// process.
pub fn spawn<F>(name: &'static str, kind: TaskKind, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(name, kind, Box::pin(future))
}

/// Spawns a boxed future as a task, and handles its panic according to `kind`. Tokio's task machinery is compiled for
/// each type of future, which takes 25 KiB of code. With boxing it is compiled only once for each type of output.
fn spawn_boxed<T: Send + 'static>(
    name: &'static str,
    kind: TaskKind,
    future: BoxFuture<'static, T>,
) -> JoinHandle<T> {
    let span = match kind {
        TaskKind::Connection => tracing::Span::none(),
        TaskKind::Critical | TaskKind::Background => tracing::info_span!("task", task = name),
    };
    let guarded = async move {
        match std::panic::AssertUnwindSafe(future).catch_unwind().await {
            Ok(output) => output,
            Err(panic) => {
                tracing::error!(task = name, ?kind, "task panicked: {}", describe(&panic));
                if kind == TaskKind::Critical {
                    let error = format!("the task {name} panicked: {}", describe(&panic));
                    crate::termination::record(&error);
                    std::process::exit(EXIT_SOFTWARE);
                }
                std::panic::resume_unwind(panic)
            }
        }
    };
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the one place that may spawn"
    )]
    tokio::spawn(guarded.instrument(span))
}

/// Runs `work` on the blocking pool. A simulation runs it in place, because a second thread would not be deterministic.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if crate::net::is_simulated() {
        Ok(work())
    } else {
        tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> T + Send>).await
    }
}

/// Runs `work` on the current thread. If `is_costly`, the Tokio worker first hands its other tasks to another thread,
/// so that `work` does not block them. That handover takes microseconds, which is longer than ordinary work takes.
pub fn isolated<T>(is_costly: bool, work: impl FnOnce() -> T) -> T {
    if is_costly && is_multi_threaded() {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Runs `work` on a thread and runtime of its own, so that no other task can delay it. That runtime also drives the
/// timers of `work` and the connections that it opens. `work` stops when the returned future is dropped.
pub async fn on_own_thread(work: BoxFuture<'static, ()>) {
    if !is_multi_threaded() {
        return work.await;
    }
    let (_alive, dropped) = oneshot::channel::<()>();
    let work = futures::future::select(dropped, work).in_current_span();
    let thread = tokio::task::spawn_blocking(move || {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .thread_keep_alive(Duration::from_secs(1))
            .build()
            .expect("a process that has just started has file descriptors left");
        drop(runtime.block_on(work));
        runtime.shutdown_background();
    });
    if let Err(Ok(panic)) = thread.await.map_err(JoinError::try_into_panic) {
        std::panic::resume_unwind(panic);
    }
}

/// Whether the current Tokio runtime is multi-threaded. A simulation, and a test with a paused clock, must keep to
/// their one thread.
fn is_multi_threaded() -> bool {
    Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// `EX_SOFTWARE` of sysexits.h: an internal error.
const EXIT_SOFTWARE: i32 = 70;

fn describe(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_background_panic_is_returned_to_the_joiner() {
        let handle = spawn("test", TaskKind::Background, async { panic!("boom") });
        let error = handle.await.expect_err("it panicked");
        assert!(error.is_panic());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn work_on_its_own_thread_goes_on_while_all_workers_are_busy() {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let (start, started) = oneshot::channel();
        let busy = spawn("busy", TaskKind::Background, async move {
            start.send(()).unwrap();
            receiver.recv_timeout(Duration::from_secs(60))
        });
        on_own_thread(Box::pin(async move {
            started.await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
            sender.send(()).unwrap();
        }))
        .await;
        assert_eq!(busy.await.unwrap(), Ok(()));
    }
}
