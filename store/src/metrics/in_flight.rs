//! Tracks how long the store's current write to the write-ahead log (WAL) has been running. A latency histogram cannot
//! show a system call that never returns.
//!
//! Invariant: the reported age is that of the one batch being written now.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_base::clock::{Clock as _, SystemClock};
use parking_lot::Mutex;

/// The smoothing divisor of the moving average of WAL write times. Each new sample has the weight `1 / INERTIA`.
const INERTIA: u32 = 8;
/// A WAL write that takes at least this long counts towards reporting the disk as slow.
const SLOW: Duration = Duration::from_millis(500);
/// How many slow WAL writes in a row make the disk count as slow. A single one is a stall, which is reported while it
/// lasts.
const SLOW_IN_A_ROW: u32 = 4;
/// How long after the last slow WAL write the disk still counts as slow, if no further write shows its speed.
const SLOW_LASTS: Duration = Duration::from_secs(60);

/// The start time of the WAL write in flight, and the average duration of such writes. The WAL's writer updates it, and
/// the tasks that monitor the disk read clones of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightIo(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    since: Option<Instant>,
    usual: Duration,
    /// How many of the latest writes in a row were slow.
    slow_in_a_row: u32,
    /// When the latest write ended, and how long it took.
    latest: Option<(Instant, Duration)>,
}

impl State {
    fn record(&mut self, took: Duration, now: Instant) {
        self.usual = (self.usual * (INERTIA - 1) + took) / INERTIA;
        self.latest = Some((now, took));
        self.slow_in_a_row = if took >= SLOW {
            self.slow_in_a_row.saturating_add(1)
        } else {
            0
        };
    }

    fn slow(&self, now: Instant) -> Option<Duration> {
        let (ended, took) = self.latest?;
        let is_recent = now.saturating_duration_since(ended) < SLOW_LASTS;
        (self.slow_in_a_row >= SLOW_IN_A_ROW && is_recent).then_some(took)
    }
}

impl InFlightIo {
    pub(crate) fn begin(&self) {
        self.0.lock().since = Some(SystemClock.now());
    }

    pub(crate) fn end(&self) {
        let mut state = self.0.lock();
        if let Some(since) = state.since.take() {
            let now = SystemClock.now();
            state.record(now.saturating_duration_since(since), now);
        }
    }

    /// How long the WAL batch that is being written has taken so far. Zero if no write is in flight.
    pub(crate) fn lasts(&self) -> Duration {
        let since = self.0.lock().since;
        since.map_or(Duration::ZERO, |since| {
            SystemClock.now().saturating_duration_since(since)
        })
    }

    /// The moving average of the time that writing one WAL batch takes.
    pub(crate) fn usual(&self) -> Duration {
        self.0.lock().usual
    }

    /// How long the latest WAL write took, if the last few writes were all slow.
    pub(crate) fn slow(&self) -> Option<Duration> {
        self.0.lock().slow(SystemClock.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_after_several_slow_writes_and_until_a_fast_one() {
        let now = SystemClock.now();
        let mut state = State::default();
        for _ in 0..SLOW_IN_A_ROW {
            assert_eq!(state.slow(now), None);
            state.record(SLOW, now);
        }
        assert_eq!(state.slow(now), Some(SLOW));
        assert_eq!(state.slow(now + SLOW_LASTS), None, "the member is idle");
        state.record(SLOW / 2, now);
        assert_eq!(state.slow(now), None);
    }
}
