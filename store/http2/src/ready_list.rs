//! Which streams of a connection have something to do: one task polls them all, and only those that were woken.
//!
//! Invariant: a stream that is woken is polled once more, and is in the list once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Wake, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// Bytes of bodies that were read and of which the client is not told yet. Much less than its window.
const WINDOW_UPDATE_BYTES: usize = 256 << 10;

/// What wakes the task of a connection.
#[derive(Debug, Default)]
pub(super) struct ReadyList {
    ready_streams: Mutex<Vec<u32>>,
    task: AtomicWaker,
    read: AtomicUsize,
}

impl ReadyList {
    /// Who is to be woken.
    #[inline]
    pub(super) fn register(&self, waker: &Waker) {
        self.task.register(waker);
    }

    /// The streams that were woken since the last call. Takes an empty list and gives a full one.
    #[inline]
    pub(super) fn ready_streams(&self, list: &mut Vec<u32>) {
        std::mem::swap(&mut *self.ready_streams.lock(), list);
    }

    /// Somebody has read so much of a body.
    #[inline]
    pub(super) fn add_read(&self, bytes: usize) {
        if self.read.fetch_add(bytes, Ordering::Relaxed) + bytes >= WINDOW_UPDATE_BYTES {
            self.task.wake();
        }
    }

    /// Bytes of bodies that were read since the last call.
    #[inline]
    pub(super) fn take_read(&self) -> usize {
        self.read.swap(0, Ordering::Relaxed)
    }
}

/// Wakes one stream.
#[derive(Debug)]
pub(super) struct StreamWaker {
    stream: u32,
    ready_list: Arc<ReadyList>,
    queued: AtomicBool,
}

impl StreamWaker {
    pub(super) fn new(stream: u32, ready_list: &Arc<ReadyList>) -> Arc<Self> {
        Arc::new(Self {
            stream,
            ready_list: Arc::clone(ready_list),
            queued: AtomicBool::new(false),
        })
    }

    pub(super) fn ready_list(&self) -> &ReadyList {
        &self.ready_list
    }

    /// To be called before the stream is polled, so that what wakes it meanwhile is not missed. A swap: what is polled must not be
    /// looked at before.
    #[inline]
    pub(super) fn release(&self) {
        self.queued.swap(false, Ordering::AcqRel);
    }
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::AcqRel) {
            self.ready_list.ready_streams.lock().push(self.stream);
            self.ready_list.task.wake();
        }
    }
}
