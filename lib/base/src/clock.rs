//! An abstraction of the clock, which tests and the simulation replace. Pure logic gets `now` as an argument, and the
//! I/O code around it reads the time here.

use std::time::Instant;

use jiff::{SignedDuration, Timestamp};

/// The smallest change of the wall clock that counts as a step. NTP corrects smaller errors gradually.
const STEP_MIN: SignedDuration = SignedDuration::from_secs(10);

/// A source of the current time, which tests and the simulation can replace.
pub trait Clock: Send + Sync + 'static {
    /// Monotonic time, for durations and deadlines.
    fn now(&self) -> Instant;
    /// Wall time, for what people and the API read; never for deciding how long something took.
    fn wall(&self) -> Timestamp;
}

/// The host's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall(&self) -> Timestamp {
        Timestamp::now()
    }
}

/// Notices when the wall clock is set, by comparing it with the monotonic clock. A suspended machine looks the same,
/// because the monotonic clock stands still meanwhile.
#[derive(Debug, Default)]
pub struct Steps {
    last: Option<(Instant, Timestamp)>,
}

impl Steps {
    /// Whether the wall clock was set forward or back by more than 10 s since the previous call.
    pub fn has_stepped(&mut self, clock: &dyn Clock) -> bool {
        let monotonic = clock.now();
        let wall = clock.wall();
        let Some((last_monotonic, last_wall)) = self.last.replace((monotonic, wall)) else {
            return false;
        };
        let elapsed = SignedDuration::try_from(monotonic - last_monotonic).unwrap_or_default();
        (wall.duration_since(last_wall) - elapsed).abs() > STEP_MIN
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    struct Reading(Instant, Timestamp);

    impl Clock for Reading {
        fn now(&self) -> Instant {
            self.0
        }

        fn wall(&self) -> Timestamp {
            self.1
        }
    }

    #[test]
    fn a_step_in_either_direction_is_noticed_once() {
        let origin = Instant::now();
        let mut steps = Steps::default();
        for (monotonic, wall, expected) in [
            (0, 9000, false),
            (600, 9601, false),
            (605, 2406, true),
            (610, 2411, false),
            (615, 9616, true),
        ] {
            let wall = Timestamp::from_second(wall).unwrap();
            let reading = Reading(origin + Duration::from_secs(monotonic), wall);
            assert_eq!(steps.has_stepped(&reading), expected, "{monotonic}");
        }
    }
}
