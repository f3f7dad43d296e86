//! Exponential back-off from 10 s to 5 min, like the kubelet's. Pure.

use std::time::Duration;

use corten_api::rules::container::{BACKOFF_INITIAL, BACKOFF_MAX, BACKOFF_RESET};

/// The exponential back-off of one container's restarts or image pulls. The first failure is retried at once. Later
/// failures wait 10 s, 20 s, and so on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backoff {
    current: Option<(Duration, Duration)>,
}

impl Backoff {
    /// Restores a checkpointed back-off from its next delay and the start of the last attempt.
    pub fn resumed(delay: Duration, updated: Duration) -> Self {
        Self {
            current: Some((delay.min(BACKOFF_MAX), updated)),
        }
    }

    /// The next delay and the start of the last attempt, as [`Backoff::resumed`] takes them. `None` if there was no
    /// failure.
    pub fn state(&self) -> Option<(Duration, Duration)> {
        self.current
    }

    /// How long the next restart or image pull must wait after a failure at the time `failed_at`.
    pub fn delay(&self, failed_at: Duration) -> Duration {
        match self.current {
            Some((delay, updated)) if failed_at.saturating_sub(updated) <= BACKOFF_RESET => delay,
            _ => Duration::ZERO,
        }
    }

    /// Records that an attempt begins at `now`, which makes the delay after the next failure longer.
    pub fn tried(&mut self, now: Duration) {
        let next = match self.delay(now) {
            Duration::ZERO => BACKOFF_INITIAL,
            delay => (delay * 2).min(BACKOFF_MAX),
        };
        self.current = Some((next, now));
    }

    /// Resets the back-off.
    pub fn reset(&mut self) {
        self.current = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_to_five_minutes_and_forgets() {
        let mut backoff = Backoff::default();
        let mut now = Duration::from_secs(1);
        let mut delays = Vec::new();
        for _ in 0..8 {
            now += backoff.delay(now);
            delays.push(backoff.delay(now).as_secs());
            backoff.tried(now);
        }
        assert_eq!(delays, [0, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(
            backoff.delay(now + Duration::from_secs(601)),
            Duration::ZERO
        );
    }
}
