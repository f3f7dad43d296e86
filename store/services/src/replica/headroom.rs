//! The memory that a member has for large requests and responses.
//!
//! Large messages share a quarter of the member's memory budget. That part shrinks when the process is short of memory,
//! whatever has taken it.
//!
//! Invariant: a small message is never refused and is not counted, so heartbeats and deletions always pass.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use corten_base::tenants::{Budget, Shortage};

/// The size in bytes up to which a request to the store, or its response, always passes.
///
/// Beyond this limit, it fails with `too many requests` if the store member lacks the memory for it.
pub const SMALL_BYTES_MAX: usize = 64 << 10;
/// Large messages may hold one in this many bytes of the budget. A message exists twice while it is encoded.
const DIVISOR: u64 = 4;
/// The bytes that large messages may hold while memory is short, which is enough for a few of the largest objects.
const SHORT_BYTES: u64 = 16 << 20;

/// The memory budget of a member, and how much of it large messages hold. Without a budget, nothing is refused.
#[derive(Debug, Default)]
pub struct Headroom {
    budget: OnceLock<Budget>,
    held: Arc<AtomicU64>,
}

/// The memory of one message, which is given back when this is dropped.
#[derive(Debug, Default)]
pub struct Held {
    /// The size of the message so far.
    bytes: usize,
    /// The counter of all large messages, and what this message has added to it. `None` while the message is small.
    charged: Option<(Arc<AtomicU64>, u64)>,
}

impl Headroom {
    /// Makes `budget` the limit of this member. A second budget is ignored.
    pub fn limit_to(&self, budget: Budget) {
        self.budget.get_or_init(|| budget);
    }

    /// `None` while the member has enough memory.
    pub fn shortage(&self) -> Option<Shortage> {
        self.budget.get()?.shortage()
    }

    /// Whether so little memory is left that only small messages pass.
    pub fn is_critical(&self) -> bool {
        self.shortage()
            .is_some_and(|shortage| shortage.is_critical())
    }

    /// Takes the memory for a message of `bytes`. `None` if the member lacks it.
    pub fn hold(&self, bytes: usize) -> Option<Held> {
        let mut held = Held::default();
        self.grow(&mut held, bytes).then_some(held)
    }

    /// Takes `bytes` more for the message that `held` belongs to, and returns whether the member has them.
    pub fn grow(&self, held: &mut Held, bytes: usize) -> bool {
        let size = held.bytes + bytes;
        let charged = held.charged.as_ref().map_or(0, |(_, charged)| *charged);
        if let Some(budget) = self.budget.get()
            && size > SMALL_BYTES_MAX
            && size as u64 > charged
        {
            // The charge is rounded up, so that a read of many small keys rarely touches the shared counter.
            let more = size.next_multiple_of(SMALL_BYTES_MAX) as u64 - charged;
            let capacity = capacity(budget.limit(), budget.shortage());
            if self.held.fetch_add(more, Ordering::Relaxed) + more > capacity {
                self.held.fetch_sub(more, Ordering::Relaxed);
                return false;
            }
            held.charged = Some((Arc::clone(&self.held), charged + more));
        }
        held.bytes = size;
        true
    }
}

impl Held {
    /// Whether the message is large enough to be counted.
    pub fn is_counted(&self) -> bool {
        self.charged.is_some()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some((all, charged)) = &self.charged {
            all.fetch_sub(*charged, Ordering::Relaxed);
        }
    }
}

/// The bytes that all large messages together may hold in a member that may use `limit` bytes.
fn capacity(limit: u64, shortage: Option<Shortage>) -> u64 {
    match shortage {
        None => limit / DIVISOR,
        Some(shortage) if shortage.is_critical() => 0,
        Some(_) => SHORT_BYTES.min(limit / DIVISOR),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use corten_base::tenants::{Ledger, Tenant};

    use super::*;

    /// A limit that is far above what a test process really uses.
    const LIMIT: usize = 400 << 30;

    /// A budget of which `percent` are in use.
    pub(crate) fn budget_at(percent: u64) -> Budget {
        let ledger = Ledger::default();
        let used = LIMIT as u64 / 100 * percent;
        ledger.account(&Tenant::CLUSTER).hold(used);
        Budget::new(ledger, Some(LIMIT as u64))
    }

    #[test]
    fn large_messages_share_a_part_of_the_budget_that_shrinks_when_memory_is_short() {
        for (percent, room) in [(0, LIMIT / 4), (85, 16 << 20), (95, 0)] {
            let headroom = Headroom::default();
            headroom.limit_to(budget_at(percent));
            let mut first = headroom.hold(room / 2).expect("half fits");
            assert!(headroom.grow(&mut first, room / 2), "{percent}");
            assert!(headroom.hold(SMALL_BYTES_MAX + 1).is_none(), "{percent}");
            assert!(headroom.hold(SMALL_BYTES_MAX).is_some(), "{percent}");
            drop(first);
            assert!(headroom.hold(room).is_some(), "{percent}");
        }
    }
}
