//! Limits how many small frames of one HTTP body may be queued for writing in the ingress.
//!
//! HTTP/2 flow control counts only payload, but a queued frame also takes a slot in the queue and keeps its read buffer
//! alive. Invariant: the memory of a body's frames is within a small factor of their payload, plus a constant.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::PollSemaphore;

/// The size below which a body frame counts as small. It is a quarter of the HTTP/2 read buffer.
const SMALL_BYTES: usize = 4 << 10;
/// How many small frames of a body are let through without counting. Most bodies have no more than this, and so need no
/// allocation for the counter.
const UNCOUNTED: u8 = 2;
const QUEUED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct SmallFrames {
    seen: u8,
    slots: Option<PollSemaphore>,
    next: Option<OwnedSemaphorePermit>,
}

struct Queued {
    data: Box<[u8]>,
    _slot: OwnedSemaphorePermit,
}

impl SmallFrames {
    /// Ready when the body may read another frame, because few enough of its small frames are still queued.
    #[expect(clippy::disallowed_methods, reason = "the permits belong to one body")]
    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.seen == UNCOUNTED && self.next.is_none() {
            let new = || PollSemaphore::new(Arc::new(Semaphore::new(QUEUED_MAX)));
            self.next = ready!(self.slots.get_or_insert_with(new).poll_acquire(cx));
        }
        Poll::Ready(())
    }

    /// Counts a frame of the body and returns the same bytes. A small frame holds a slot until the returned bytes are
    /// dropped.
    pub(super) fn count(&mut self, data: Bytes) -> Bytes {
        if data.len() >= SMALL_BYTES {
            return data;
        }
        self.seen = UNCOUNTED.min(self.seen + 1);
        match self.next.take() {
            Some(slot) => Bytes::from_owner(Queued {
                data: data[..].into(),
                _slot: slot,
            }),
            None => data,
        }
    }
}

impl AsRef<[u8]> for Queued {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn a_body_waits_until_its_small_frames_are_written() {
        let mut frames = SmallFrames::default();
        let mut cx = Context::from_waker(Waker::noop());
        let buffer = Bytes::from(vec![7; SMALL_BYTES]);
        let mut read = |length| {
            let is_ready = frames.poll_ready(&mut cx).is_ready();
            is_ready.then(|| frames.count(buffer.slice(..length)))
        };
        let large = Vec::from_iter((0..1_000).map_while(|_| read(SMALL_BYTES)));
        let mut small = Vec::from_iter((0..1_000).map_while(|_| read(100)));
        assert_eq!((large.len(), small.len()), (1_000, QUEUED_MAX + 2));
        assert_eq!(small.pop().unwrap(), buffer[..100]);
        assert_ne!(read(100).unwrap().as_ptr(), buffer.as_ptr());
    }
}
