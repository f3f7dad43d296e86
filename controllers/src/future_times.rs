//! Replaces stored times that lie in the future, for controllers that wait for some time after an event. Such a time
//! comes from a clock that was ahead (`docs/decisions/0063-times-from-a-wrong-clock.md`).
//!
//! Invariant: a wait is never shorter than it was meant to be, and a wrong clock at most doubles it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use parking_lot::Mutex;

/// How many different future times one controller remembers. If there are more, all their waits begin again.
const TIMES_MAX: usize = 100_000;

/// When this process first saw each stored time that still lies in the future.
#[derive(Debug, Default)]
pub struct FutureTimes(Mutex<BTreeMap<Timestamp, Timestamp>>);

impl FutureTimes {
    /// The latest time at which an event that is dated `stored` can have happened. That is `stored` itself if it has
    /// passed, and otherwise the `now` of the first call with this `stored`.
    pub(crate) fn corrected(&self, stored: Timestamp, now: Timestamp) -> Timestamp {
        if stored <= now {
            return stored;
        }
        let mut first_seen = self.0.lock();
        *first_seen = first_seen.split_off(&now);
        if first_seen.len() >= TIMES_MAX && !first_seen.contains_key(&stored) {
            first_seen.clear();
        }
        let seen = first_seen.entry(stored).or_insert(now);
        // The clock may have been set back again since the first call.
        *seen = now.min(*seen);
        *seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_future_time_counts_from_when_it_was_first_seen() {
        let times = FutureTimes::default();
        let at = |second| Timestamp::from_second(second).unwrap();
        for (stored, now, expected) in [
            (50, 100, 50),
            (7200, 100, 100),
            (7200, 160, 100),
            (7300, 160, 160),
            (7200, 30, 30),
            (7200, 7200, 7200),
        ] {
            assert_eq!(times.corrected(at(stored), at(now)), at(expected), "{now}");
        }
    }
}
