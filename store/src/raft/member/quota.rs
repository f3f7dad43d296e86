//! Maintains a store member's NOSPACE alarm. The alarm is cleared when space is available again, and raised when the
//! disk fills up through replicated writes or other files. The gRPC services raise the alarm themselves for the puts
//! that they receive.
//!
//! Invariant: only this member's alarm is cleared, and only well below the quota, so that it does not flap.

use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::ticks;
use corten_proto::corten::store::v1 as pb;
use corten_proto::etcd::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use pb::raft_request::Command;
use tokio::time::Instant;

use super::Member;
use corten_store_services::offload::offload;

/// How often a member checks its disk space and quota, to raise or clear the NOSPACE alarm.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a store with a NOSPACE alarm makes RocksDB reclaim the space of deleted rows.
const RECLAIM_EVERY: Duration = Duration::from_secs(10);
/// The NOSPACE alarm is cleared only when the store's size is below this percentage of its quota.
const FREE_BELOW: u64 = 90;

/// Raises this member's NOSPACE alarm when its disk is nearly full, and clears the alarm when there is space again.
/// Runs until `shutdown`.
pub(crate) async fn run_quota(member: Arc<Member>, shutdown: Shutdown) {
    let mut tick = ticks::every(POLL_INTERVAL);
    let mut reclaimed_at = None;
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            _ = tick.tick() => {}
        }
        let store = member.engine().store();
        let ours = |alarm: &corten_proto::etcd::etcdserverpb::AlarmMember| {
            alarm.member_id == member.id().0 && alarm.alarm() == AlarmType::Nospace
        };
        let is_raised =
            store.no_space() && store.alarms().is_ok_and(|alarms| alarms.iter().any(ours));
        if !is_raised {
            if member.disk_room() == 0 {
                tracing::error!("the disk is nearly full: raising the NOSPACE alarm");
                set_alarm(&member, AlarmAction::Activate).await;
            }
            continue;
        }
        if !member.is_below_quota() || !member.has_disk_room() {
            reclaim(&member, &mut reclaimed_at).await;
            continue;
        }
        if set_alarm(&member, AlarmAction::Deactivate).await {
            tracing::info!("space is available again: cleared the NOSPACE alarm");
        }
    }
}

/// Proposes to raise or clear this member's NOSPACE alarm, and returns whether that succeeded. After a failure, the
/// next periodic check tries again.
async fn set_alarm(member: &Member, action: AlarmAction) -> bool {
    let command = Some(Command::Alarm(AlarmRequest {
        action: action as i32,
        member_id: member.id().0,
        alarm: AlarmType::Nospace as i32,
    }));
    let request = pb::RaftRequest {
        command,
        ..Default::default()
    };
    let done = member.propose(&request).await;
    if let Err(error) = &done {
        tracing::debug!(%error, "cannot change the alarm now");
    }
    done.is_ok()
}

/// Makes RocksDB reclaim the space of deleted rows, at most once per `RECLAIM_EVERY`. RocksDB normally does so during
/// later writes, which a full store rejects.
async fn reclaim(member: &Member, last: &mut Option<Instant>) {
    if last.is_some_and(|last| last.elapsed() < RECLAIM_EVERY) {
        return;
    }
    let backend = Arc::clone(member.engine().store().backend());
    let done = offload(move || backend.reclaim()).await;
    if let Ok(Err(error)) = done {
        tracing::warn!(%error, "cannot reclaim space");
    }
    *last = Some(Instant::now());
}

impl Member {
    /// Whether the store is far enough below its quota for the NOSPACE alarm to be cleared.
    pub(super) fn is_below_quota(&self) -> bool {
        let limit = self.quota_bytes();
        limit == 0 || self.engine().store().size().allocated < limit / 100 * FREE_BELOW
    }

    /// Whether the disk has enough room for the NOSPACE alarm to be cleared. That takes a little more than the reserve,
    /// so that the alarm does not flap.
    pub(super) fn has_disk_room(&self) -> bool {
        self.disk_room() > self.parts.disk_reserve / 100 * (100 - FREE_BELOW)
    }
}
