//! Watches a store member's disk for being full or read-only, and recovers when there is space again. The alarm that
//! follows from a full disk is in `quota`.
//!
//! Invariant: a member whose tables hold writes in memory has no room for puts, whatever the disk reports.

use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::ticks;
use corten_proto::etcd::etcdserverpb::AlarmType;

use super::Member;
use crate::disk::space::{DiskFault, free_bytes, is_full};
use crate::raft::types::MemberId;
use corten_store_services::offload::offload;

/// How often a member checks whether its disk is full or read-only.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the log's spare segment allocated, resumes the tables after a full disk, and records the disk's condition for
/// the readiness check. Runs until `shutdown`.
pub(crate) async fn watch_space(member: Arc<Member>, shutdown: Shutdown) {
    let mut tick = ticks::every(POLL_INTERVAL);
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            _ = tick.tick() => {}
        }
        let watched = Arc::clone(&member);
        let Ok(fault) = offload(move || watched.tend_disk()).await else {
            return;
        };
        let before = std::mem::replace(&mut *member.disk_fault.lock(), fault);
        if let Some(fault) = fault.filter(|_| fault != before) {
            tracing::error!("{}", member.describe(fault));
        }
    }
}

impl Member {
    /// The free bytes on the data disk beyond the configured reserve. Unlimited (`u64::MAX`) if the reserve is zero,
    /// until the tables have run out of space.
    pub(crate) fn disk_room(&self) -> u64 {
        if self.parts.jobs.tables().lacks_space() {
            return 0;
        }
        match self.parts.disk_reserve {
            0 => u64::MAX,
            reserve => free_bytes(&self.parts.data_dir).saturating_sub(reserve),
        }
    }

    /// The bytes that can still be appended to the write-ahead log.
    pub(crate) fn log_room(&self) -> u64 {
        free_bytes(&self.parts.data_dir).saturating_add(self.parts.wal.preallocated_bytes())
    }

    /// A sentence that says that this member's disk is full or read-only, as of the last check. `None` if it is
    /// neither. It does not touch the disk.
    pub(crate) fn disk_problem(&self) -> Option<String> {
        let fault = *self.disk_fault.lock();
        fault.map(|fault| self.describe(fault))
    }

    /// A clause that names the member whose disk keeps the store from accepting puts. `None` if the cause seems to be
    /// this member's quota, or if the alarm belongs to no member.
    pub(crate) fn full_disk(&self) -> Option<String> {
        let membership = self.membership();
        let name_of = |id: MemberId| Some(membership.get_node(&id)?.name.clone());
        if !self.has_disk_room() {
            return Some(format!(
                "the disk of member {} is full",
                name_of(self.id())?
            ));
        }
        if !self.is_below_quota() {
            return None;
        }
        let alarms = self.engine().store().alarms().ok()?;
        let name = alarms
            .iter()
            .filter(|alarm| alarm.alarm() == AlarmType::Nospace)
            .map(|alarm| MemberId(alarm.member_id))
            .filter(|id| *id != self.id() || self.quota_bytes() == 0)
            .find_map(name_of)?;
        Some(format!("member {name} has a full disk, or is at its quota"))
    }

    fn describe(&self, fault: DiskFault) -> String {
        format!("the disk of {} is {fault}", self.parts.data_dir.display())
    }

    /// Does what had to wait for disk space, and returns what is wrong with the disk. Blocks on the disk.
    fn tend_disk(&self) -> Option<DiskFault> {
        if self.parts.wal.is_read_only() {
            return Some(DiskFault::ReadOnly);
        }
        self.parts.wal.refill_spare();
        if let Err(error) = self.parts.jobs.tables().resume()
            && !is_full(&error)
        {
            tracing::error!(%error, "the tables do not accept writes after a full disk");
        }
        (self.disk_room() == 0).then_some(DiskFault::Full)
    }
}
