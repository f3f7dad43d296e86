//! Copies of requests. Invariant: a mirror never delays the request; one that falls behind is aborted.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use corten_base::process::Failure;
use corten_base::tasks::{TaskKind, spawn};
use http::request::Parts;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::backend::Backend;
use super::body::RequestBody;
use super::exchange::request_for;
use crate::model::Limits;

/// The memory for all mirrors together.
const BUDGET_BYTES: usize = 64 << 20;
/// What a request costs besides its body. So at most 256 hold a file descriptor.
const REQUEST_BYTES: u32 = 256 << 10;
/// Bounds the frames of one body where they are too small for the budget to.
const FRAMES_MAX: usize = 1024;

pub(super) struct Budget(Arc<Semaphore>);

/// `None` is the end of the body.
type Chunk = Option<(Bytes, OwnedSemaphorePermit)>;

/// Takes the body of the original request. Dropping it before the end aborts the mirror.
pub(super) struct Feed(mpsc::Sender<Chunk>, Arc<Semaphore>);

/// The body of the mirrored request.
pub(super) struct Copy(mpsc::Receiver<Chunk>);

impl Default for Budget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES)))
    }
}

impl Budget {
    /// Starts a copy of a request whose body has this length. `None` if the budget is spent.
    pub(super) fn start(
        &self,
        backend: Arc<Backend>,
        head: &Parts,
        length: Option<u64>,
    ) -> Option<Feed> {
        let permit = Arc::clone(&self.0)
            .try_acquire_many_owned(REQUEST_BYTES)
            .ok()?;
        let (sender, receiver) = mpsc::channel(FRAMES_MAX);
        let body = match length {
            Some(0) => RequestBody::Empty,
            _ => RequestBody::Mirror(Copy(receiver), Default::default()),
        };
        let (request, limits) = (
            request_for(&backend, head.clone(), body, length)?,
            Limits::default(),
        );
        let send = async move {
            drop(tokio::time::timeout(limits.read, backend.send(request, limits.connect)).await);
            drop(permit);
        };
        spawn("mirror", TaskKind::Connection, Box::pin(send));
        Some(Feed(sender, Arc::clone(&self.0)))
    }
}

impl Feed {
    /// `None` if the mirror has fallen behind or ended.
    pub(super) fn send(&self, data: Option<&Bytes>, is_last: bool) -> Option<()> {
        if let Some(data) = data {
            let permit = Arc::clone(&self.1)
                .try_acquire_many_owned(data.len().try_into().ok()?)
                .ok()?;
            // A slice would keep the connection's whole buffer alive.
            self.0
                .try_send(Some((Bytes::copy_from_slice(data), permit)))
                .ok()?;
        }
        if is_last {
            self.0.try_send(None).ok()?;
        }
        Some(())
    }
}

impl Copy {
    pub(super) fn poll_data(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Failure>>> {
        self.0.poll_recv(cx).map(|chunk| match chunk {
            Some(chunk) => chunk.map(|(data, _)| Ok(data)),
            None => Some(Err("the body is incomplete".into())),
        })
    }
}
