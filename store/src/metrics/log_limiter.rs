//! Lines of the log that may come by the thousand, told now and then.
//!
//! Knows nothing of what is told. Invariant: nothing is lost from the count: each line says how many others were not told.

use std::time::{Duration, Instant};

/// Between two such lines, so that a slow disk does not get the log to write as well.
const EVERY: Duration = Duration::from_secs(10);

/// One kind of line.
#[derive(Debug, Default)]
pub(crate) struct LogLimiter {
    last_logged: Option<Instant>,
    suppressed: u32,
}

impl LogLimiter {
    /// How many were not told since the last line, if one is due now. Otherwise this one is not told either.
    pub(crate) fn due(&mut self, now: Instant) -> Option<u32> {
        let lately = |last_logged| now.saturating_duration_since(last_logged) < EVERY;
        if self.last_logged.is_some_and(lately) {
            self.suppressed += 1;
            return None;
        }
        self.last_logged = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use corten_base::clock::{Clock as _, SystemClock};

    use super::*;

    #[test]
    fn what_is_not_told_is_counted() {
        let now = SystemClock.now();
        let mut line = LogLimiter::default();
        assert_eq!(line.due(now), Some(0));
        assert_eq!(line.due(now), None);
        assert_eq!(line.due(now + EVERY / 2), None);
        assert_eq!(line.due(now + EVERY), Some(2));
        assert_eq!(line.due(now + EVERY * 2), Some(0));
    }
}
