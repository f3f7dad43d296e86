//! Recognizes a stored time that a wrong clock has written (`docs/decisions/0063-times-from-a-wrong-clock.md`).

use jiff::{SignedDuration, Timestamp};

/// The largest difference between the clocks of two hosts that counts as ordinary skew. Certificates are backdated by
/// the same amount.
const SKEW_TOLERATED: SignedDuration = SignedDuration::from_mins(5);

/// Whether `stored`, the time of something that has already happened, lies further ahead of `now` than the skew between
/// hosts explains. One of the two clocks was then wrong, so nothing may wait for `stored` to pass.
pub fn is_in_future(stored: Timestamp, now: Timestamp) -> bool {
    stored.duration_since(now) > SKEW_TOLERATED
}
