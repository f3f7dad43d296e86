//! Detects a stalled WAL disk on the leader and transfers the leadership.
//!
//! A leader can commit through its followers, and its heartbeats touch no file. A stalled disk would therefore trigger
//! no election, even once the tables block and every write hangs. Disk errors are different: they stop the member at
//! once.
//!
//! Invariant: leadership goes only to a voter that has entries this member could not write, so a stall of shared
//! storage moves nothing.

use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::ticks;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout};

use super::Member;
use crate::raft::tables::Backlog;
use crate::raft::types::MemberId;

/// How many times per election timeout the WAL disk is checked for a stall.
const POLLS_PER_ELECTION: u32 = 4;
/// How many election timeouts the leader's WAL disk must be stalled before the leadership is transferred. A transfer
/// fails a few requests, while a short stall costs clients nothing.
const ELECTIONS: u32 = 4;
/// A WAL write counts as stalled only after this multiple of the disk's average latency, so that a consistently slow
/// disk does not cause a leadership transfer.
const TIMES_USUAL: u32 = 4;

/// How long a WAL write may hang before the leader transfers its leadership, given the election timeout and the disk's
/// average latency `usual`.
fn stall_threshold(election: Duration, usual: Duration) -> Duration {
    (election * ELECTIONS).max(usual * TIMES_USUAL)
}

/// Logs a warning when the WAL disk stalls. If this member leads and the stall lasts, transfers the leadership to a
/// voter that is further ahead. Runs until `shutdown`.
pub(crate) async fn watch_disk(member: Arc<Member>, election: Duration, shutdown: Shutdown) {
    let in_flight = &member.parts.metrics.wal_in_flight;
    let mut tick = ticks::every(election / POLLS_PER_ELECTION);
    let mut logged = false;
    let mut asked: Option<Instant> = None;
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            _ = tick.tick() => {}
        }
        let lasts = in_flight.lasts();
        let stall_threshold = stall_threshold(election, in_flight.usual());
        if lasts < stall_threshold / 2 {
            if logged {
                tracing::info!("the WAL disk has recovered");
            }
            logged = false;
            continue;
        }
        if !logged {
            tracing::warn!(?lasts, "the WAL disk is stalled");
            logged = true;
        }
        if lasts < stall_threshold || asked.is_some_and(|at| at.elapsed() < stall_threshold) {
            continue;
        }
        if let Some(to) = member.voter_ahead() {
            tracing::warn!(%to, ?lasts, "transferring leadership because the WAL disk is stalled");
            asked = Some(Instant::now());
            // The transfer has a timeout, because Raft itself may be blocked on the stalled disk. In that case its
            // heartbeats stop, so the other members elect a new leader anyway.
            let trigger = member.raft().trigger();
            let given = trigger.transfer_leader(to);
            if let Ok(Err(_)) = timeout(election, given).await {
                return;
            }
        }
    }
}

impl Member {
    /// How long the WAL write in flight has taken so far. Zero if there is none.
    pub(crate) fn log_waits(&self) -> Duration {
        self.parts.metrics.wal_in_flight.lasts()
    }

    /// The compaction backlog of the tables.
    pub(crate) fn backlog(&self) -> Backlog {
        self.parts.jobs.tables().backlog()
    }

    /// How long the WAL disk has been stalled, if that exceeds the warning threshold.
    pub(crate) fn disk_hangs(&self, election: Duration) -> Option<Duration> {
        let lasts = self.log_waits();
        let usual = self.parts.metrics.wal_in_flight.usual();
        (lasts >= stall_threshold(election, usual) / 2).then_some(lasts)
    }

    /// How long the latest WAL write took, if the last few writes were all slow.
    pub(crate) fn disk_is_slow(&self) -> Option<Duration> {
        self.parts.metrics.wal_in_flight.slow()
    }

    /// On the leader: the voter whose log goes furthest, if it goes further than what this member's disk has.
    fn voter_ahead(&self) -> Option<MemberId> {
        if !self.parts.raft.is_leader() {
            return None;
        }
        let best = self.best_successor()?;
        let metrics = self.parts.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        let has = |id: &MemberId| replication.get(id).and_then(|at| Some(at.as_ref()?.index));
        (has(&best) > has(&self.id())).then_some(best)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stall_threshold_grows_with_the_average_disk_latency() {
        let seconds = Duration::from_secs;
        assert_eq!(stall_threshold(seconds(1), Duration::ZERO), seconds(4));
        assert_eq!(
            stall_threshold(seconds(1), Duration::from_millis(300)),
            seconds(4)
        );
        assert_eq!(stall_threshold(seconds(1), seconds(3)), seconds(12));
    }
}
