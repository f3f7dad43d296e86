//! The deadline of a fenced pod: a file that the agent rewrites after each Lease renewal, and the thread that kills the
//! container when it passes. Invariant: a missing or unreadable file, or one from another boot, has expired.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::time::ClockId;

use crate::cgroup::Cgroups;
use crate::record::{boot_id, write_atomic};

/// Sleep does not count a suspend, so the clock is read at this interval.
const POLL: Duration = Duration::from_millis(200);

/// Time since boot. It cannot be set, and includes suspends.
pub fn now() -> Duration {
    let time = ClockId::CLOCK_BOOTTIME.now();
    time.expect("Linux has CLOCK_BOOTTIME").into()
}

/// Sets the deadline, on the clock of [`now`].
pub fn write(file: &Path, deadline: Duration) -> io::Result<()> {
    write_atomic(
        file,
        format!("{} {}", boot_id(), deadline.as_millis()).as_bytes(),
    )
}

/// The deadline, on the clock of [`now`].
pub fn read(file: &Path) -> Duration {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let millis = text
        .strip_prefix(&boot_id())
        .and_then(|rest| rest.trim().parse().ok());
    Duration::from_millis(millis.unwrap_or(0))
}

/// Enforces the deadline until the process exits; fails if it has passed already. It takes a thread, because the main
/// loop blocks when the log's disk hangs.
pub(crate) fn enforce(file: PathBuf, cgroups: Cgroups, cgroup: String) -> io::Result<()> {
    let mut deadline = read(&file);
    if now() >= deadline {
        return Err(io::Error::other("the pod's fencing deadline has passed"));
    }
    let watchdog = move || {
        while now() < deadline {
            std::thread::sleep(POLL);
            if now() >= deadline {
                deadline = read(&file);
            }
        }
        // On cgroup v1 a process can fork between being listed and being killed.
        loop {
            cgroups.kill_all(&cgroup);
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    std::thread::Builder::new()
        .spawn::<_, ()>(watchdog)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deadline_of_this_boot_counts() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("deadline");
        assert_eq!(read(&file), Duration::ZERO);
        write(&file, Duration::from_secs(9)).unwrap();
        assert_eq!(read(&file), Duration::from_secs(9));
        std::fs::write(&file, "another-boot 9000").unwrap();
        assert_eq!(read(&file), Duration::ZERO);
    }
}
