//! The leader's heartbeat timer.
//!
//! openraft's `heartbeat_interval` is also the deadline of a heartbeat's response. A follower that is slower than one
//! interval would count as lost, though it hears the leader. So that setting only holds the deadline, and this timer
//! replaces openraft's.

use std::time::Duration;

use corten_base::shutdown::Shutdown;

use super::member::Raft;

/// Makes the member send heartbeats at each `interval` while it leads. Runs until `shutdown`.
pub(crate) async fn run(raft: Raft, interval: Duration, shutdown: Shutdown) {
    let mut tick = tokio::time::interval(interval);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            _ = tick.tick() => {}
        }
        if raft.is_leader() {
            // This fails only once Raft has stopped, which the server reports.
            let _ = raft.trigger().heartbeat().await;
        }
    }
}
