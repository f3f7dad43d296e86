//! Bounds the memory for the names of directories. Layers are unpacked side by side and then wait for those below, so
//! all layers of a pull share one limit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A million names of usual length fit.
const NAME_BYTES_MAX: usize = 128 << 20;

/// One share of the limit. Dropping it gives back what it has spent.
#[derive(Debug)]
pub(in crate::images) struct NameBudget {
    bytes_max: usize,
    spent_by_all: Arc<AtomicUsize>,
    spent: usize,
}

impl Default for NameBudget {
    fn default() -> Self {
        Self::new(NAME_BYTES_MAX)
    }
}

impl NameBudget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            spent_by_all: Arc::default(),
            spent: 0,
        }
    }

    /// Another share of the same limit.
    pub(in crate::images) fn share(&self) -> Self {
        Self {
            bytes_max: self.bytes_max,
            spent_by_all: Arc::clone(&self.spent_by_all),
            spent: 0,
        }
    }

    pub(super) fn spend(&mut self, bytes: usize) -> io::Result<()> {
        self.spent += bytes;
        if self.spent_by_all.fetch_add(bytes, Ordering::Relaxed) + bytes > self.bytes_max {
            return Err(io::Error::other("the image has too many directories"));
        }
        Ok(())
    }
}

impl Drop for NameBudget {
    fn drop(&mut self) {
        self.spent_by_all.fetch_sub(self.spent, Ordering::Relaxed);
    }
}
