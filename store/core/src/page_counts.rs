//! Caches how many keys follow a page, so that a paginated list counts its range once instead of once per page.
//!
//! The first page still counts everything, as the API requires. Invariant: an entry belongs to one revision, so it
//! cannot go stale.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::{ids::Revision, span::Span};

/// Maximum number of entries. The oldest is evicted, which costs that list's next page a scan.
const LISTS_MAX: usize = 1024;

/// The remainder of a range at a revision.
type Remainder = (Revision, Span);

/// The number of keys that remain after recently served pages.
#[derive(Debug, Default)]
pub(crate) struct PageCounts {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    counts: HashMap<Remainder, i64>,
    /// Oldest first.
    order: VecDeque<Remainder>,
}

impl PageCounts {
    /// The number of live keys of a span at a revision, if a page ended just before it.
    pub(crate) fn get(&self, at: Revision, span: &Span) -> Option<i64> {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.counts.get(&(at, span.clone())).copied()
    }

    /// Records how many live keys of a span follow `last`.
    pub(crate) fn record(&self, at: Revision, span: &Span, last: &[u8], count: i64) {
        let Span::Range { end, .. } = span else {
            return;
        };
        let rest = Span::Range {
            start: successor(last),
            end: end.clone(),
        };
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        if inner.counts.insert((at, rest.clone()), count).is_some() {
            return;
        }
        inner.order.push_back((at, rest));
        if inner.order.len() > LISTS_MAX
            && let Some(oldest) = inner.order.pop_front()
        {
            inner.counts.remove(&oldest);
        }
    }
}

/// The first key after `key`, where clients start the next page.
fn successor(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.put_u8(0);
    next.freeze()
}
