//! CPU rates from periodic samples of cgroup counters. Pure. A restarted container has a new cgroup, so a rate never
//! spans a restart.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How often the CPU counters of cgroups are sampled.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// How many CPU samples are kept per cgroup. The rate is computed from the oldest sample, which gives a window of 10 to
/// 15 s.
const SAMPLES: usize = 3;
/// The shortest window for which a CPU rate is reported. A shorter window would mostly show scheduling noise.
const WINDOW_MIN: Duration = Duration::from_secs(2);

/// Average CPU use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub nano_cores: u64,
    pub window: Duration,
}

impl Rate {
    /// The rate at which `cpu_nanos` were used within `window`. `None` if the window is too short.
    pub(super) fn over(cpu_nanos: u64, window: Duration) -> Option<Self> {
        let window = Some(window).filter(|it| *it >= WINDOW_MIN)?;
        let nano_cores = u128::from(cpu_nanos) * 1_000_000_000 / window.as_nanos();
        let nano_cores = u64::try_from(nano_cores).ok()?;
        Some(Self { nano_cores, window })
    }
}

/// Recent CPU counters in nanoseconds, by cgroup.
#[derive(Default)]
pub struct Rates(Mutex<HashMap<String, VecDeque<(Instant, u64)>>>);

impl Rates {
    pub(super) fn record(&self, group: &str, cpu_nanos: u64, now: Instant) {
        // A failed read of the CPU counter gives 0. That sample is skipped, because the next rate computed from it
        // would be huge.
        if cpu_nanos == 0 {
            return;
        }
        let mut all = self.0.lock();
        let samples = all.entry(group.to_owned()).or_default();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back((now, cpu_nanos));
    }

    /// The average CPU rate of the cgroup `group` from its oldest sample until `now`, when its counter is `cpu_nanos`.
    /// `None` if there is no sample, the window is too short, or the counter has gone down.
    pub(super) fn of(&self, group: &str, cpu_nanos: u64, now: Instant) -> Option<Rate> {
        let (at, before) = *self.0.lock().get(group)?.front()?;
        Rate::over(
            cpu_nanos.checked_sub(before)?,
            now.saturating_duration_since(at),
        )
    }

    /// Drops the cgroups that are no longer sampled.
    pub(super) fn forget(&self, now: Instant) {
        let recent = |(at, _): &(Instant, u64)| now.saturating_duration_since(*at) < INTERVAL * 2;
        self.0
            .lock()
            .retain(|_, samples| samples.back().is_some_and(recent));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_covers_the_last_samples_and_is_never_negative() {
        let rates = Rates::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let rate = |seconds, nanos| {
            rates
                .of("a", nanos, at(seconds))
                .map(|rate| rate.nano_cores)
        };
        rates.record("a", 100, at(0));
        assert_eq!(rate(1, 200), None, "the window is too short");
        assert_eq!(rate(4, 500), Some(100));
        for seconds in [5, 10, 15] {
            rates.record("a", 1000, at(seconds));
        }
        assert_eq!(rate(17, 1120), Some(10));
        assert_eq!(rate(17, 5), None, "the counter was reset");
        rates.forget(at(60));
        assert_eq!(rate(60, 2000), None);
    }
}
