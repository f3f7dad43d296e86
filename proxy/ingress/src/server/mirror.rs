//! Request mirroring in the ingress, which sends copies of requests to a second backend. Invariant: a mirrored request
//! never delays the original request. A mirror that falls behind is aborted.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use corten_base::process::Failure;
use corten_base::tasks::{TaskKind, spawn};
use corten_ingress_config::model::Limits;
use http::request::Parts;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::backend::Backend;
use super::body::RequestBody;
use super::exchange::request_for;

/// The memory limit for all mirrored requests together.
const BUDGET_BYTES: usize = 64 << 20;
/// What a mirrored request is charged to the memory budget besides its body. With this value, at most 256 mirrored
/// requests hold a file descriptor at a time.
const REQUEST_BYTES: u32 = 256 << 10;
/// The maximum number of queued body frames of one mirrored request. It matters when the frames are too small for the
/// memory budget to limit them.
const FRAMES_MAX: usize = 1024;

pub(super) struct Budget(Arc<Semaphore>);

/// A piece of a mirrored request's body, with its share of the memory budget. `None` marks the end of the body.
type Chunk = Option<(Bytes, OwnedSemaphorePermit)>;

/// Receives the body of the original request and passes it to the mirrored request. Dropping it before the end of the
/// body aborts the mirror.
pub(super) struct Feed(mpsc::Sender<Chunk>, Arc<Semaphore>);

/// The body of the mirrored request.
pub(super) struct Copy(mpsc::Receiver<Chunk>);

impl Default for Budget {
    #[expect(
        clippy::disallowed_methods,
        reason = "nobody waits: a copy that finds no room is not sent"
    )]
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES)))
    }
}

impl Budget {
    /// Starts to send a copy of a request to the mirror `backend`. `length` is the body's length, if it is known.
    /// Returns `None` if the memory budget for mirrors is spent.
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
        let request = request_for(&backend, head.clone(), body, length)?;
        let limits = Limits::default();
        let send = async move {
            drop(tokio::time::timeout(limits.read, backend.send(request, limits.connect)).await);
            drop(permit);
        };
        spawn("mirror", TaskKind::Connection, Box::pin(send));
        Some(Feed(sender, Arc::clone(&self.0)))
    }
}

impl Feed {
    /// Passes a frame of the original request's body to the mirrored request. Returns `None` if the mirror has fallen
    /// behind or ended.
    pub(super) fn send(&self, data: Option<&Bytes>, is_last: bool) -> Option<()> {
        if let Some(data) = data {
            let permit = Arc::clone(&self.1)
                .try_acquire_many_owned(data.len().try_into().ok()?)
                .ok()?;
            // The data is copied, because a slice would keep the connection's whole read buffer alive.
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
