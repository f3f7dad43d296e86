//! The latest heartbeat or append that each follower has acknowledged: the proof that this member still leads.
//!
//! openraft keeps this too, but matches the responses on the log's stream to requests by log ID. A request that only carries the
//! commit index has the ID of the one before it, so an old response can pass for a new one. A leader that wakes from a pause
//! then confirms reads although another leads. Invariant: here a response counts only for the request that it answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::types::MemberId;

/// A moment on this member. The sequence orders two that the clock cannot tell apart.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    sequence: u64,
    at: Instant,
}

/// Which requests count.
#[derive(Clone, Copy)]
pub(crate) enum Sent {
    After(Stamp),
    Within(Duration),
}

/// Shared by the links, which record, and the readers.
#[derive(Clone, Default)]
pub(crate) struct Acks {
    sequence: Arc<AtomicU64>,
    /// The term of each request, and when it was sent.
    latest: watch::Sender<BTreeMap<MemberId, (u64, Stamp)>>,
}

impl Acks {
    pub(crate) fn stamp(&self) -> Stamp {
        Stamp {
            sequence: self.sequence.fetch_add(1, Ordering::SeqCst),
            at: Instant::now(),
        }
    }

    /// `follower` has accepted this member as the leader of `term`, in response to a request that was sent after `sent`.
    pub(crate) fn record(&self, follower: MemberId, term: u64, sent: Stamp) {
        self.latest.send_modify(|latest| {
            let known = latest.entry(follower).or_insert((term, sent));
            // Heartbeats and appends overtake each other.
            if (term, sent.sequence) > (known.0, known.1.sequence) {
                *known = (term, sent);
            }
        });
    }

    /// Changes with each acknowledgement.
    pub(crate) fn changes(&self) -> watch::Receiver<BTreeMap<MemberId, (u64, Stamp)>> {
        self.latest.subscribe()
    }

    /// Whether `me` and those who have acknowledged it in `term` are a majority of each set of `voters`.
    pub(crate) fn is_quorum(
        &self,
        me: MemberId,
        voters: &[BTreeSet<MemberId>],
        term: u64,
        sent: Sent,
    ) -> bool {
        let latest = self.latest.borrow();
        let counts = |&(acked_term, stamp): &(u64, Stamp)| {
            acked_term == term
                && match sent {
                    Sent::After(since) => stamp.sequence > since.sequence,
                    Sent::Within(age) => stamp.at.elapsed() < age,
                }
        };
        let agrees = |id: &&MemberId| **id == me || latest.get(*id).is_some_and(counts);
        voters
            .iter()
            .all(|set| set.iter().filter(agrees).count() * 2 > set.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_of_the_same_term_that_was_sent_after_the_read_confirms_it() {
        let acks = Acks::default();
        let [me, second, third, fourth] = [1, 2, 3, 4].map(MemberId);
        let voters = [
            BTreeSet::from([me, second, third]),
            BTreeSet::from([me, third, fourth]),
        ];
        let (before, read, after) = (acks.stamp(), Sent::After(acks.stamp()), acks.stamp());
        for (term, sent, expected) in [
            (4, after, false),
            (5, before, false),
            (5, after, true),
            (5, before, true),
        ] {
            acks.record(second, term, sent);
            assert_eq!(acks.is_quorum(me, &voters[..1], 5, read), expected);
        }
        assert!(!acks.is_quorum(me, &voters, 5, read), "both sets count");
        assert!(!acks.is_quorum(me, &voters[..1], 5, Sent::Within(Duration::ZERO)));
    }
}
