//! Runs a host's units (the daemon and the roles) as plain processes, for use in containers and with init systems other
//! than systemd.
//!
//! All state is in files of the run directory, so a daemon that was killed or re-executed adopts the roles that still run.
//! Invariant: a PID file also holds the process's start time, so a reused PID is never signalled.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use corten_base::shutdown::Shutdown;
use nix::sys::signal::Signal;

use super::{RESTART_DELAY, STOP_TIMEOUT, Unit, Units};
use crate::cluster::roles::Role;
use crate::host::health::units::record_exit;
use crate::host::layout::Layout;
use crate::host::{detach, remove_path, tick};

const POLL: Duration = Duration::from_millis(250);
/// The size of the log file of one role, on a host whose roles do not run under systemd.
///
/// Beyond this limit, the file is rotated, and only one older file is kept.
const LOG_BYTES_MAX: u64 = 32 << 20;

/// Starts and stops the units of a host without systemd, as plain processes that are tracked by PID files.
#[derive(Clone, Debug)]
pub struct Children {
    layout: Layout,
}

impl Children {
    /// Creates a handle that starts and stops the units of the host whose directories are in `layout`.
    pub fn new(layout: &Layout) -> Self {
        Self {
            layout: layout.clone(),
        }
    }

    /// The process ID of the unit while it runs.
    pub fn running(&self, unit: Unit) -> Option<i32> {
        let text = fs::read_to_string(self.file(unit, "pid")).ok()?;
        let (pid, started) = text.split_once(' ')?;
        let pid = pid.parse().ok()?;
        (start_time(pid)? == started && detach::is_alive(pid)).then_some(pid)
    }

    /// Keeps the daemon from starting the unit again, until `start`.
    pub fn mark_stopped(&self, unit: Unit) -> Result<()> {
        let _lock = self.lock(unit)?;
        Ok(fs::write(self.file(unit, "stopped"), "")?)
    }

    /// Writes the PID file of `unit` for the calling process, because its parent may have been killed before writing
    /// it. Fails if another process already runs as that unit.
    pub(super) fn register(&self, unit: Unit) -> Result<()> {
        let _lock = self.lock(unit)?;
        let own = nix::unistd::getpid().as_raw();
        match self.running(unit) {
            Some(pid) if pid != own => bail!("{} is running already (pid {pid})", unit.name()),
            Some(_) => Ok(()),
            None => self.record(unit, own),
        }
    }

    /// Keeps the roles running until `shutdown`, then stops them in reverse order.
    pub(crate) async fn supervise(&self, roles: &[Role], shutdown: &Shutdown) {
        let units: Vec<Unit> = roles.iter().copied().map(Unit::Role).collect();
        let mut started = BTreeMap::<Unit, Instant>::new();
        let mut unreaped = BTreeSet::new();
        loop {
            for &unit in &units {
                let is_due = started
                    .get(&unit)
                    .is_none_or(|at| at.elapsed() >= RESTART_DELAY);
                if is_due && self.running(unit).is_none() {
                    started.insert(unit, Instant::now());
                    if let Err(error) = self.spawn(unit) {
                        tracing::error!(unit = unit.name(), "cannot start: {error:#}");
                        record_exit(&self.layout, unit, &error);
                    }
                }
                unreaped.extend(self.running(unit));
            }
            // Reap the child processes that have exited, which `is_alive` does as a side effect. `unreaped` remembers
            // their PIDs, so a child is reaped even if another process has replaced its PID file.
            unreaped.retain(|pid| detach::is_alive(*pid));
            for &unit in units.iter().chain(&[Unit::Host]) {
                if let Err(error) = rotate(&self.layout.log_file(unit), LOG_BYTES_MAX) {
                    tracing::warn!(unit = unit.name(), %error, "cannot rotate the log");
                }
            }
            if !tick(POLL, shutdown).await {
                break;
            }
        }
        for &unit in units.iter().rev() {
            if let Err(error) = self.terminate(unit).await {
                tracing::error!(unit = unit.name(), "cannot stop: {error:#}");
            }
        }
    }

    fn spawn(&self, unit: Unit) -> Result<()> {
        let _lock = self.lock(unit)?;
        if self.running(unit).is_some() || self.file(unit, "stopped").exists() {
            return Ok(());
        }
        let mut command = Command::new(self.layout.launcher(unit));
        command.args(["host", "--root"]).arg(&self.layout.root);
        command.args(unit.arguments()).current_dir("/");
        let pid = detach::spawn(command, &self.layout.log_file(unit))?;
        tracing::info!(unit = unit.name(), pid, "started");
        self.record(unit, pid)
    }

    async fn terminate(&self, unit: Unit) -> Result<()> {
        let Some(pid) = self.running(unit) else {
            return Ok(());
        };
        let signal = move |signal| {
            detach::signal(pid, signal)?;
            detach::wait_gone(pid, STOP_TIMEOUT)
        };
        tokio::task::spawn_blocking(move || {
            signal(Signal::SIGTERM).or_else(|_| signal(Signal::SIGKILL))
        })
        .await?
    }

    fn record(&self, unit: Unit, pid: i32) -> Result<()> {
        let text = format!("{pid} {}", start_time(pid).unwrap_or_default());
        fs::write(self.file(unit, "pid"), text).context("cannot write the PID file")
    }

    /// Serializes starts of one unit across processes.
    fn lock(&self, unit: Unit) -> Result<File> {
        let dir = self.layout.run_dir().join("units");
        crate::cluster::lock::acquire(&dir, &format!("{}.lock", unit.name()))
    }

    fn file(&self, unit: Unit, extension: &str) -> PathBuf {
        self.layout
            .run_dir()
            .join(format!("units/{}.{extension}", unit.name()))
    }
}

#[async_trait]
impl Units for Children {
    async fn start(&self, unit: Unit) -> Result<()> {
        remove_path(&self.file(unit, "stopped"))?;
        self.spawn(unit)
    }

    async fn stop(&self, unit: Unit) -> Result<()> {
        self.mark_stopped(unit)?;
        self.terminate(unit).await
    }

    async fn restart(&self, unit: Unit) -> Result<()> {
        if let (Unit::Host, Some(pid)) = (unit, self.running(unit)) {
            return detach::signal(pid, Signal::SIGHUP);
        }
        self.terminate(unit).await?;
        self.start(unit).await
    }

    async fn pid(&self, unit: Unit) -> Result<Option<i32>> {
        Ok(self.running(unit))
    }
}

/// Field 22 of `/proc/PID/stat`: clock ticks from boot to the start of the process. `execve` does not change it.
fn start_time(pid: i32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;
    after_name.split_whitespace().nth(19).map(str::to_owned)
}

/// Rotates `log` if it is larger than `bytes_max`. The log is copied and then truncated, because its writer keeps the
/// file open. It is truncated even if the copy fails on a full disk.
fn rotate(log: &Path, bytes_max: u64) -> std::io::Result<()> {
    if !fs::metadata(log).is_ok_and(|metadata| metadata.len() > bytes_max) {
        return Ok(());
    }
    let copied = fs::copy(log, log.with_extension("log.1"));
    File::create(log).and(copied).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_pid_is_not_taken_for_the_unit() {
        let dir = tempfile::tempdir().unwrap();
        let children = Children::new(&Layout {
            root: dir.path().to_owned(),
        });
        children.register(Unit::Host).unwrap();
        let own = nix::unistd::getpid().as_raw();
        assert_eq!(children.running(Unit::Host), Some(own));
        fs::write(children.file(Unit::Host, "pid"), format!("{own} 1")).unwrap();
        assert_eq!(children.running(Unit::Host), None);
    }

    #[test]
    fn a_log_is_rotated_beyond_its_limit() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("store.log");
        fs::write(&log, "12345").unwrap();
        rotate(&log, 5).unwrap();
        assert_eq!(fs::read(&log).unwrap(), b"12345");
        rotate(&log, 4).unwrap();
        assert_eq!(fs::read(&log).unwrap(), b"");
        assert_eq!(fs::read(dir.path().join("store.log.1")).unwrap(), b"12345");
    }
}
