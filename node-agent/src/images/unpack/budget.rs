//! Bounds the work of unpacking: the memory for the names of directories, and how long it goes on after its pull has
//! ended. Layers are unpacked side by side and then wait for those below, so all layers of a pull share one limit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio_util::sync::{CancellationToken, DropGuard};

/// A million names of usual length fit.
const NAME_BYTES_MAX: usize = 128 << 20;

/// One share of the limit. Dropping it gives back what it has spent.
#[derive(Debug)]
pub(in crate::images) struct Budget {
    bytes_max: usize,
    spent_by_all: Arc<AtomicUsize>,
    spent: usize,
    cancelled: CancellationToken,
}

/// A stream that fails once the budget is cancelled.
pub(super) struct Cancellable<'a, R>(pub(super) R, pub(super) &'a Budget);

impl Default for Budget {
    fn default() -> Self {
        Self::new(NAME_BYTES_MAX)
    }
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            spent_by_all: Arc::default(),
            spent: 0,
            cancelled: CancellationToken::new(),
        }
    }

    /// Another share of the same limit.
    pub(in crate::images) fn share(&self) -> Self {
        Self {
            bytes_max: self.bytes_max,
            spent_by_all: Arc::clone(&self.spent_by_all),
            spent: 0,
            cancelled: self.cancelled.clone(),
        }
    }

    /// Dropping the guard cancels all shares.
    pub(in crate::images) fn cancel_on_drop(&self) -> DropGuard {
        self.cancelled.clone().drop_guard()
    }

    /// Fails if the work is cancelled. Each loop whose length an image decides must call it.
    pub(in crate::images) fn check(&self) -> io::Result<()> {
        if self.cancelled.is_cancelled() {
            return Err(io::Error::other("the pull has ended"));
        }
        Ok(())
    }

    pub(super) fn spend(&mut self, bytes: usize) -> io::Result<()> {
        self.spent += bytes;
        if self.spent_by_all.fetch_add(bytes, Ordering::Relaxed) + bytes > self.bytes_max {
            return Err(io::Error::other("the image has too many directories"));
        }
        Ok(())
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        self.spent_by_all.fetch_sub(self.spent, Ordering::Relaxed);
    }
}

impl<R: io::Read> io::Read for Cancellable<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.check()?;
        self.0.read(buffer)
    }
}
