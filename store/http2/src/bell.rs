//! Which streams of a connection have something to do: one task polls them all, and only those that were woken.
//!
//! Invariant: a stream that is woken is polled once more, and is in the list once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Wake, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// Bytes of bodies that were read and of which the client is not told yet. Much less than its window.
const UNTOLD_BYTES: usize = 256 << 10;

/// What wakes the task of a connection.
#[derive(Debug, Default)]
pub(super) struct Bell {
    rung: Mutex<Vec<u32>>,
    task: AtomicWaker,
    read: AtomicUsize,
}

impl Bell {
    /// Who is to be woken.
    #[inline]
    pub(super) fn listen(&self, waker: &Waker) {
        self.task.register(waker);
    }

    /// The streams that were woken since the last call. Takes an empty list and gives a full one.
    #[inline]
    pub(super) fn rung(&self, list: &mut Vec<u32>) {
        std::mem::swap(&mut *self.rung.lock(), list);
    }

    /// Somebody has read so much of a body.
    #[inline]
    pub(super) fn add_read(&self, bytes: usize) {
        if self.read.fetch_add(bytes, Ordering::Relaxed) + bytes >= UNTOLD_BYTES {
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
pub(super) struct Rope {
    stream: u32,
    bell: Arc<Bell>,
    pulled: AtomicBool,
}

impl Rope {
    pub(super) fn new(stream: u32, bell: &Arc<Bell>) -> Arc<Self> {
        Arc::new(Self {
            stream,
            bell: Arc::clone(bell),
            pulled: AtomicBool::new(false),
        })
    }

    pub(super) fn bell(&self) -> &Bell {
        &self.bell
    }

    /// To be called before the stream is polled, so that what wakes it meanwhile is not missed. A swap: what is polled must not be
    /// looked at before.
    #[inline]
    pub(super) fn release(&self) {
        self.pulled.swap(false, Ordering::AcqRel);
    }
}

impl Wake for Rope {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.pulled.swap(true, Ordering::AcqRel) {
            self.bell.rung.lock().push(self.stream);
            self.bell.task.wake();
        }
    }
}
