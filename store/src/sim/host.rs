//! One simulated host: its machine and storage, which outlive crashes, and the process of a member on it.
//!
//! Decides nothing about when things break.

use corten_sim_platform::machine::{Machine, Process};
use rand::Rng;
use rand::rngs::StdRng;

use crate::config::Settings;
use crate::raft::identity::Identity;
use crate::raft::types::{LogId, Vote};
use crate::raft::wal::{Wal, WalError};
use crate::server::StoreError;
pub(super) use crate::simulated::Served;
use crate::simulated::{SimMember, Storage};

/// A machine and what runs on it.
pub(super) struct Host {
    pub(super) machine: Machine,
    pub(super) settings: Settings,
    pub(super) identity: Identity,
    pub(super) storage: Storage,
    pub(super) rng: StdRng,
    pub(super) process: Option<(SimMember, Process)>,
    /// Stopped, but not dead.
    pub(super) paused: bool,
    /// No member any more; it never comes back.
    pub(super) retired: bool,
    /// The log is flushed on one in this many ticks.
    pub(super) disk_pace: u32,
}

/// Bounds, vote and entries of a log.
pub(super) type Log = ((Option<LogId>, Option<LogId>), Option<Vote>, Vec<LogId>);

impl Host {
    /// Starts the member.
    pub(super) fn boot(&mut self) -> Result<(), StoreError> {
        let process = self.machine.boot()?;
        let entered = process.enter();
        let member = SimMember::start_as(self.identity, self.settings.clone(), &self.storage)?;
        drop(entered);
        self.process = Some((member, process));
        Ok(())
    }

    /// What the log holds, as a start would find it: bounds, vote and entries.
    pub(super) fn read_log(&self) -> Result<Log, WalError> {
        let (wal, _) = Wal::prepare(self.storage.wal_options())?;
        let entries = wal.read(0..u64::MAX, usize::MAX).unwrap_or_default();
        let ids = entries.iter().map(|entry| entry.log_id).collect();
        Ok((wal.bounds(), wal.vote(), ids))
    }

    /// Kills the process. With `power`, the page cache is lost too.
    pub(super) fn crash(&mut self, power: bool) {
        let silently = power && self.rng.random_bool(0.5);
        self.machine.net.gone(self.machine.id, silently);
        self.kill();
        self.storage.restart(power, &mut self.rng);
        self.paused = false;
        self.disk_pace = 1;
    }

    fn kill(&mut self) {
        self.storage.disk.kill();
        self.machine.enter();
        self.process = None;
    }

    /// Runs the process until it waits for time or for others.
    pub(super) fn tick(&mut self) {
        self.machine.enter();
        let Some((member, process)) = self.process.as_mut().filter(|_| !self.paused) else {
            return;
        };
        for _ in 0..2 {
            process.settle();
            if self.rng.random_ratio(1, self.disk_pace) {
                member.flush();
            }
            let _entered = process.enter();
            member.apply();
        }
    }

    /// Runs `work` in the process when it serves clients.
    pub(super) fn enter<T>(&self, work: impl FnOnce(&Served) -> T) -> Option<T> {
        self.machine.enter();
        let (member, process) = self.process.as_ref()?;
        let _entered = process.enter();
        Some(work(member.served.get()?))
    }

    /// Why the process cannot go on, if so.
    pub(super) fn failure(&self) -> Option<String> {
        self.process.as_ref()?.0.failure()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill();
    }
}
