//! Maintains this member's NOSPACE alarm: clears it when space is available again, and raises it when the disk fills up
//! through replicated writes or other files. The services raise it for their own puts.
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
use crate::offload::offload;

/// Interval of the space check.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a full store reclaims space.
const RECLAIM_EVERY: Duration = Duration::from_secs(10);
/// Percent of the quota below which there is space again.
const FREE_BELOW: u64 = 90;

/// Watches over this member's alarm until `shutdown`.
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
        if !store.no_space() {
            if member.disk_room() == 0 {
                tracing::error!("the disk is nearly full: raising the NOSPACE alarm");
                set_alarm(&member, AlarmAction::Activate).await;
            }
            continue;
        }
        let ours = |alarm: &corten_proto::etcd::etcdserverpb::AlarmMember| {
            alarm.member_id == member.id().0 && alarm.alarm() == AlarmType::Nospace
        };
        if !store.alarms().is_ok_and(|alarms| alarms.iter().any(ours)) {
            continue;
        }
        if !has_space(&member) {
            reclaim(&member, &mut reclaimed_at).await;
            continue;
        }
        if set_alarm(&member, AlarmAction::Deactivate).await {
            tracing::info!("space is available again: cleared the NOSPACE alarm");
        }
    }
}

/// Returns whether it succeeded; the next check retries.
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

impl Member {
    /// Bytes that the disk has left beyond the reserve.
    pub(crate) fn disk_room(&self) -> u64 {
        let reserve = self.parts.disk_reserve;
        if reserve == 0 {
            return u64::MAX;
        }
        self.disk_free().saturating_sub(reserve)
    }

    /// Free disk space in bytes. Unlimited if it cannot be read; then the WAL detects a full disk.
    fn disk_free(&self) -> u64 {
        match rustix::fs::statvfs(&self.parts.incoming) {
            Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize),
            Err(error) => {
                tracing::debug!(%error, "cannot read the free disk space");
                u64::MAX
            }
        }
    }
}

/// Makes RocksDB reclaim the space of deleted rows. It normally does so during later writes, which a full store
/// rejects.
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

fn has_space(member: &Member) -> bool {
    let limit = member.quota_bytes();
    let free_below = limit / 100 * FREE_BELOW;
    let below_quota = limit == 0 || member.engine().store().size().allocated < free_below;
    // Require a little more than the reserve, so that the alarm does not flap.
    let reserve = member.parts.disk_reserve;
    below_quota && member.disk_room() >= reserve / 100 * (100 - FREE_BELOW)
}
