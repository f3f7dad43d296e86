//! Lines of the log that may come by the thousand, told now and then.
//!
//! Knows nothing of what is told. Invariant: nothing is lost from the count: each line says how many others were not told.

use std::time::{Duration, Instant};

/// Between two such lines, so that a slow disk does not get the log to write as well.
const EVERY: Duration = Duration::from_secs(10);

/// One kind of line.
#[derive(Debug, Default)]
pub(crate) struct Seldom {
    told: Option<Instant>,
    untold: u32,
}

impl Seldom {
    /// How many were not told since the last line, if one is due now. Otherwise this one is not told either.
    pub(crate) fn due(&mut self, now: Instant) -> Option<u32> {
        let lately = |told| now.saturating_duration_since(told) < EVERY;
        if self.told.is_some_and(lately) {
            self.untold += 1;
            return None;
        }
        self.told = Some(now);
        Some(std::mem::take(&mut self.untold))
    }
}

#[cfg(test)]
mod tests {
    use corten_base::clock::{Clock as _, SystemClock};

    use super::*;

    #[test]
    fn what_is_not_told_is_counted() {
        let now = SystemClock.now();
        let mut line = Seldom::default();
        assert_eq!(line.due(now), Some(0));
        assert_eq!(line.due(now), None);
        assert_eq!(line.due(now + EVERY / 2), None);
        assert_eq!(line.due(now + EVERY), Some(2));
        assert_eq!(line.due(now + EVERY * 2), Some(0));
    }
}
