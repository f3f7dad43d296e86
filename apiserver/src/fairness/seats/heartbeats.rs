//! Lets the renewals of node Leases start together.
//!
//! They are nearly all writes of an idle cluster. One by one, each pays for an fsync and for waking threads in three
//! processes. Invariant: a renewal waits at most [`PERIOD`], and holds no seat meanwhile.

use std::time::Duration;

use corten_api::meta::NAMESPACE_NODE_LEASE;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::access::user::User;
use crate::http::request::RequestInfo;

/// A fortieth of the interval between a node's renewals.
const PERIOD: Duration = Duration::from_millis(250);

/// When the latest batch starts, or started.
#[derive(Default)]
pub(super) struct Heartbeats(Mutex<Option<Instant>>);

impl Heartbeats {
    /// Waits for the next batch, if the request is a node's renewal and another one was just before it.
    pub(super) async fn align(&self, user: &User, info: &RequestInfo) {
        let is_renewal = info.resource == "leases"
            && info.namespace == NAMESPACE_NODE_LEASE
            && matches!(info.verb.as_str(), "update" | "patch")
            && user.node_name().is_some();
        if is_renewal && let Some(start) = self.next_start(Instant::now()) {
            tokio::time::sleep_until(start).await;
        }
    }

    /// `None` means at once.
    fn next_start(&self, now: Instant) -> Option<Instant> {
        let mut latest = self.0.lock();
        *latest = Some(match *latest {
            Some(start) if start > now => start,
            Some(start) => now.max(start + PERIOD),
            None => now,
        });
        latest.filter(|start| *start > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_renewals_start_together_and_rare_ones_at_once() {
        let (heartbeats, epoch) = (Heartbeats::default(), Instant::now());
        let starts = [0, 10, 249, 251, 400, 750, 2000].map(|at| {
            let start = heartbeats.next_start(epoch + Duration::from_millis(at));
            start.map(|start| (start - epoch).as_millis())
        });
        assert_eq!(
            starts,
            [None, Some(250), Some(250), Some(500), Some(500), None, None]
        );
    }
}
