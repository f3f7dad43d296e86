//! Keeps the parsed trees of the objects that were last written or parsed.
//!
//! A write is followed at once by readers of its tree, such as the node authorizer, and often by the next write. Admission
//! reads the same few objects for each request. Invariant: items hold trees only weakly, so this queue bounds their memory.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use corten_json::Value;
use parking_lot::Mutex;

/// Counted in bytes of JSON. A tree takes about five times that.
const BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct RecentTrees(Mutex<Trees>);

#[derive(Debug, Default)]
struct Trees {
    /// Each with the size of its JSON, oldest first.
    queue: VecDeque<(Arc<Value>, usize)>,
    total: usize,
}

impl RecentTrees {
    /// Keeps a tree whose JSON has `bytes`, until newer ones displace it.
    pub(super) fn keep(&self, tree: Value, bytes: usize) -> Weak<Value> {
        if bytes > BYTES_MAX / 8 {
            return Weak::new();
        }
        let tree = Arc::new(tree);
        // Declared before the guard, so that they are freed outside the lock.
        let mut displaced = Vec::new();
        let Trees { queue, total } = &mut *self.0.lock();
        queue.push_back((Arc::clone(&tree), bytes));
        *total += bytes;
        while *total > BYTES_MAX
            && let Some((oldest, bytes)) = queue.pop_front()
        {
            *total -= bytes;
            displaced.push(oldest);
        }
        Arc::downgrade(&tree)
    }

    /// Called periodically, so that an idle server holds next to nothing.
    pub(super) fn clear(&self) {
        let _all = std::mem::take(&mut *self.0.lock());
    }
}
