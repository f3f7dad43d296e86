//! Runs the background tasks of one probe's HTTP/2 connection, for no longer than the probe lasts.

use corten_base::tasks::{TaskKind, spawn};
use tokio_util::sync::{CancellationToken, DropGuard};

/// An executor whose tasks end when its guard is dropped. Otherwise the tasks of a connection would last for as long as
/// the server keeps the connection open.
#[derive(Clone)]
pub(super) struct ScopedExecutor(CancellationToken);

impl ScopedExecutor {
    pub(super) fn with_guard() -> (Self, DropGuard) {
        let done = CancellationToken::new();
        (Self(done.clone()), done.drop_guard())
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for ScopedExecutor {
    fn execute(&self, task: F) {
        let task = self.0.clone().run_until_cancelled_owned(task);
        spawn("probe-http2", TaskKind::Connection, task);
    }
}
