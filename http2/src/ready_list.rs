//! The ready list of a connection: its task polls only the streams that were woken.
//!
//! Invariant: a woken stream is in the list once and is polled again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Wake, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// The woken streams, and the waker of the connection's task.
#[derive(Debug, Default)]
pub(super) struct ReadyList {
    ready_streams: Mutex<Vec<u32>>,
    task: AtomicWaker,
    read: AtomicUsize,
    /// The value of `read` at which the task is woken to send a WINDOW_UPDATE.
    read_max: AtomicUsize,
}

impl ReadyList {
    /// Registers the connection's task.
    #[inline]
    pub(super) fn register(&self, waker: &Waker) {
        self.task.register(waker);
    }

    /// Appends the streams woken since the last call.
    #[inline]
    pub(super) fn ready_streams(&self, list: &mut Vec<u32>) {
        list.append(&mut self.ready_streams.lock());
    }

    /// Wakes the task once this many bytes are read, which may be so already.
    pub(super) fn wake_after(&self, bytes: usize) {
        self.read_max.store(bytes, Ordering::SeqCst);
        self.add_read(0);
    }

    /// Records consumed body bytes.
    #[inline]
    pub(super) fn add_read(&self, bytes: usize) {
        if self.read.fetch_add(bytes, Ordering::SeqCst) + bytes
            >= self.read_max.load(Ordering::SeqCst).max(1)
        {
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

    /// Call before polling the stream, so that no wake-up is lost. The swap's acquire ordering keeps the poll's reads
    /// after it.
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
