//! Handles to processes that are based on pidfds. The kernel reuses PIDs, so a PID that was read from a file or a list
//! may by now belong to any process.
//!
//! Invariant: a process's identity is verified after its pidfd is opened. If the PID is reused at any time, either the
//! check fails or the pidfd refers to the original process, which has ended.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// How many times the processes of a mount namespace are listed and killed, and the pause in which they can exit.
const KILL_ROUNDS: usize = 10;
const KILL_PAUSE: Duration = Duration::from_millis(10);

/// A process whose identity is verified. It may have ended since.
#[derive(Debug)]
pub struct Process {
    pid: i32,
    pidfd: OwnedFd,
}

/// The PIDs of all processes.
pub(crate) fn all_pids() -> impl Iterator<Item = i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|it| it.file_name().to_str()?.parse().ok())
}

impl Process {
    fn unverified(pid: i32) -> Option<Self> {
        let number = Pid::from_raw(pid.max(0))?;
        let pidfd = pidfd_open(number, PidfdFlags::empty()).ok()?;
        Some(Self { pid, pidfd })
    }

    /// Opens a child process that the caller has not waited for yet. It needs no verification, because its PID is not
    /// reused until it is reaped.
    pub fn child(pid: u32) -> Option<Self> {
        Self::unverified(pid.cast_signed())
    }

    /// Opens the process with this PID, if it has these [`start_ticks`]. The caller must make sure that `ticks` was
    /// recorded in this boot.
    pub fn started_at(pid: i32, ticks: u64) -> Option<Self> {
        Self::unverified(pid).filter(|_| start_ticks(pid) == Some(ticks))
    }

    /// The process with this PID, if it is in this process group. The group's leader must not have been reaped.
    pub fn in_group(pid: i32, group: i32) -> Option<Self> {
        let found = || nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(pid)));
        Self::unverified(pid).filter(|_| found().is_ok_and(|it| it.as_raw() == group))
    }

    /// Opens the processes in `pids`, and keeps those that `members` still lists afterwards. The second listing guards
    /// against reused PIDs.
    pub fn among(pids: &[i32], members: impl FnOnce() -> Vec<i32>) -> Vec<Self> {
        let opened = pids.iter().copied().filter_map(Self::unverified);
        let mut opened: Vec<Self> = opened.collect();
        let members = BTreeSet::from_iter(members());
        opened.retain(|it| members.contains(&it.pid));
        opened
    }

    /// The process's PID, which is valid only for as long as the process runs.
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Whether the process has not exited yet.
    pub fn is_running(&self) -> bool {
        let mut fds = [PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN)];
        // `EINTR` counts as running, because a poll is interrupted only if it has found no event.
        matches!(poll(&mut fds, PollTimeout::ZERO), Ok(0) | Err(Errno::EINTR))
    }

    /// Waits for the process to exit, without reaping it. Returns false if the process still runs after `timeout`.
    pub fn ends_within(&self, timeout: Duration) -> bool {
        let began = Instant::now();
        while let Some(left) = timeout.checked_sub(began.elapsed()) {
            let mut fds = [PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN)];
            if poll(
                &mut fds,
                PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX),
            ) == Ok(1)
            {
                return true;
            }
        }
        !self.is_running()
    }

    /// Sends a signal to the process. Does nothing if the process has exited.
    pub fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(&self.pidfd, signal);
    }

    /// Sends SIGKILL.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Kills all members of the process group that this process leads. Does nothing if the leader has exited.
    pub fn kill_group(&self) {
        let members = Vec::from_iter(all_pids().filter_map(|it| Self::in_group(it, self.pid)));
        if self.is_running() {
            members.iter().for_each(Self::kill);
        }
    }

    /// Opens an entry of the process's directory in `/proc`, such as `ns/pid`. Fails if the process has exited.
    pub fn open(&self, entry: &str) -> io::Result<File> {
        let file = crate::text::open(format!("/proc/{}/{entry}", self.pid))?;
        if self.is_running() {
            Ok(file)
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }
}

/// A container's mount namespace, by which its processes are found on a node without cgroups. Unlike a cgroup, it can
/// be left by a process that may create namespaces.
#[derive(Debug)]
pub struct MountNamespace(File);

impl MountNamespace {
    /// Opens the mount namespace of `process`. While it is open, no other namespace gets its inode number.
    pub fn of(process: &Process) -> io::Result<Self> {
        process.open("ns/mnt").map(Self)
    }

    /// Kills the process with this PID, if it is in the namespace.
    pub fn kill(&self, pid: i32) {
        if let Some(process) = Process::unverified(pid).filter(|_| self.has(pid)) {
            process.kill();
        }
    }

    /// Kills all processes in the namespace. Repeats that a few times, because they may fork meanwhile.
    pub fn kill_all(&self) {
        for _ in 0..KILL_ROUNDS {
            let members = Vec::from_iter(all_pids().filter(|pid| self.has(*pid)));
            if members.is_empty() {
                return;
            }
            members.into_iter().for_each(|pid| self.kill(pid));
            std::thread::sleep(KILL_PAUSE);
        }
    }

    fn has(&self, pid: i32) -> bool {
        let theirs = std::fs::metadata(format!("/proc/{pid}/ns/mnt"));
        matches!((self.0.metadata(), theirs), (Ok(own), Ok(theirs)) if own.ino() == theirs.ino())
    }
}

/// The start time of a process in clock ticks since boot, or None when it is gone.
pub fn start_ticks(pid: i32) -> Option<u64> {
    let stat = crate::text::read(format!("/proc/{pid}/stat")).ok()?;
    // The command name may hold spaces and parentheses: fields count from the last ')'.
    let fields = stat.get(stat.rfind(')')? + 1..)?;
    fields.split_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::Command;

    use super::*;

    #[test]
    fn a_pid_counts_only_with_the_identity_that_was_expected() {
        let mut command = Command::new("sleep");
        let mut child = command.arg("60").process_group(0).spawn().unwrap();
        let pid = child.id().cast_signed();
        let ticks = start_ticks(pid).unwrap();
        assert!(Process::started_at(pid, ticks + 1).is_none());
        assert!(Process::in_group(pid, pid + 1).is_none());
        assert!(Process::among(&[pid, 0, -1], || vec![0, -1]).is_empty());
        assert_eq!(Process::among(&[pid], || vec![pid]).len(), 1);

        let process = Process::started_at(pid, ticks).unwrap();
        assert!(process.open("ns/pid").is_ok());
        process.kill_group();
        assert_eq!(child.wait().unwrap().signal(), Some(9));
        assert!(!process.is_running() && process.open("ns/pid").is_err());
    }

    #[test]
    fn the_name_of_a_process_need_not_be_utf8() {
        let named = std::thread::spawn(|| {
            nix::sys::prctl::set_name(c"caf\xe9").unwrap();
            start_ticks(nix::unistd::gettid().as_raw())
        });
        assert!(named.join().unwrap().is_some());
    }
}
