//! Probes the disks that Corten writes to, by their free space and by a small synchronous write.
//!
//! Invariant: the probe leaves no file behind. A stray file in the store's directory would look like another cluster's
//! data.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use corten_why::host::{HostProblem, ProblemKind};
use futures::future::join_all;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::thread::{ANSWER_TIMEOUT, Isolated};
use crate::host::config::Installation;
use crate::host::layout::Layout;
use crate::host::probe;
use crate::host::units::Unit;

/// The free disk space that a host needs: room for a release, the store's 256 MiB reserve, and a first image.
pub(crate) const FREE_BYTES_MIN: u64 = 1 << 30;
/// The free space below which a disk counts as full. The store refuses writes there.
const FULL_BYTES: u64 = 256 << 20;
/// The time that a synchronous write of one block may take on a disk of a host.
///
/// Beyond this limit, in three writes in a row, `corten status` reports that the disk is slow.
const WRITE_TIME_MAX: Duration = Duration::from_millis(500);
const WRITES_MAX: usize = 3;
/// The name of the host daemon's gauge that is 0 for a disk whose probe hangs.
pub(crate) const ANSWERS_METRIC: &str = "corten_host_disk_answers";

/// What Corten uses a disk for. The first disk is always probed, and each other only if it is a separate file system.
const PURPOSES: [&str; 4] = ["data", "store", "node", "logs"];

/// The state of one file system.
#[derive(Debug)]
pub struct Disk {
    /// What Corten keeps on the disk: `data`, or on a disk of their own `store`, `node` or `logs`.
    pub purpose: &'static str,
    /// The directory that was probed.
    pub path: PathBuf,
    /// What the probe has found. `None` if it did not end in time.
    pub measured: Option<Measured>,
}

/// The result of one probe of a disk.
#[derive(Debug)]
pub struct Measured {
    /// The disk's size and free space. `None` if they cannot be read.
    pub space: Option<Space>,
    /// The time of the fastest write, or why writing failed.
    pub write: io::Result<Duration>,
}

/// The size of a file system, and the part of it that is free for unprivileged users.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    /// The size in bytes.
    pub total_bytes: u64,
    /// The free space in bytes.
    pub free_bytes: u64,
}

/// The probes of a host's disks, in the order of [`PURPOSES`].
#[derive(Default)]
pub(super) struct Disks {
    threads: [Isolated; PURPOSES.len()],
    /// The purposes of the disks that are known to hang, and are not touched.
    hung: Vec<&'static str>,
}

impl Disks {
    /// Creates probes that leave out the disks on which the host daemon's probes hang. A thread that waits for a block
    /// device cannot be killed, so a command with such a thread would not return to the shell.
    pub(super) async fn without_hung(installation: &Installation) -> Self {
        let metrics = probe::get(installation, Unit::Host, "/metrics").await;
        let metrics = metrics.unwrap_or_default();
        let hangs = |purpose: &&str| {
            let sample = format!("{ANSWERS_METRIC}{{disk=\"{purpose}\"}} 0");
            metrics.lines().any(|line| line == sample)
        };
        Self {
            hung: PURPOSES.into_iter().filter(hangs).collect(),
            ..Self::default()
        }
    }

    pub(super) async fn probe(&self, installation: &Installation) -> Vec<Disk> {
        let layout = &installation.layout;
        let probes = PURPOSES.into_iter().zip(&self.threads);
        let probes = probes.map(|(purpose, thread)| self.probe_one(layout, purpose, thread));
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Probes the disk for `purpose`. Returns `None` if that purpose has no disk of its own.
    async fn probe_one(
        &self,
        layout: &Layout,
        purpose: &'static str,
        thread: &Isolated,
    ) -> Option<Disk> {
        let data = layout.data_dir();
        let path = match purpose {
            "data" => data.clone(),
            "logs" => layout.root.join("var/log"),
            below_data => data.join(below_data),
        };
        let directory = path.clone();
        let probe = move || {
            let is_own = directory == data || is_separate(&directory, &data);
            is_own.then(|| measure(&directory))
        };
        let answer = if self.hung.contains(&purpose) {
            None
        } else {
            thread.run(probe).await
        };
        let measured = match answer {
            Some(measured) => Some(measured?),
            None => None,
        };
        Some(Disk {
            purpose,
            path,
            measured,
        })
    }
}

impl Disk {
    /// The disk's free space. `None` if it is not known.
    pub fn free_bytes(&self) -> Option<u64> {
        Some(self.measured.as_ref()?.space?.free_bytes)
    }

    /// What is wrong with the disk.
    pub fn problems(&self) -> Vec<HostProblem> {
        match &self.measured {
            Some(measured) => measured.problems(&self.path),
            None => vec![not_answering(&self.path)],
        }
    }
}

impl Measured {
    /// What is wrong with the disk of `path`, of which this is the measurement.
    pub(crate) fn problems(&self, path: &Path) -> Vec<HostProblem> {
        let problem = |(kind, state): (ProblemKind, String)| {
            HostProblem::new(kind, format!("the disk of {} {state}", path.display()))
        };
        let shortage = self.space.and_then(Space::shortage);
        let states = match &self.write {
            Ok(time) => {
                let slow = format!("is slow: a write takes {} ms", time.as_millis());
                let slow = (*time > WRITE_TIME_MAX).then_some((ProblemKind::DiskSlow, slow));
                Vec::from_iter(shortage.into_iter().chain(slow))
            }
            Err(error) => vec![match error.kind() {
                ErrorKind::ReadOnlyFilesystem => {
                    (ProblemKind::DiskReadOnly, "is read-only".to_owned())
                }
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                    let state = "is full: no block or no inode is left".to_owned();
                    (ProblemKind::DiskFull, state)
                }
                _ => (ProblemKind::DiskFailing, format!("fails: {error}")),
            }],
        };
        states.into_iter().map(problem).collect()
    }
}

impl Space {
    /// The kind of the disk's lack of space, with the end of a sentence about the disk. The thresholds are lower for a
    /// small disk, such as one for logs alone, which would otherwise never have enough space.
    fn shortage(self) -> Option<(ProblemKind, String)> {
        let (kind, state) = if self.free_bytes < FULL_BYTES.min(self.total_bytes / 4) {
            (ProblemKind::DiskFull, "full")
        } else if self.free_bytes < FREE_BYTES_MIN.min(self.total_bytes / 2) {
            (ProblemKind::DiskAlmostFull, "almost full")
        } else {
            return None;
        };
        let free = self.free_bytes >> 20;
        Some((kind, format!("is {state}: {free} MiB are free")))
    }
}

/// The problem of a disk whose probe has not ended in time.
pub(super) fn not_answering(path: &Path) -> HostProblem {
    let seconds = ANSWER_TIMEOUT.as_secs();
    let path = path.display();
    let message = format!("the disk of {path} has not answered for {seconds} s");
    HostProblem::new(ProblemKind::DiskNotAnswering, message)
}

/// Measures the disk of `directory`, or of its nearest ancestor that exists. Blocks for as long as the disk takes.
pub(crate) fn measure(directory: &Path) -> Measured {
    let is_missing = |path: &&Path| matches!(path.try_exists(), Ok(false));
    let existing = directory.ancestors().find(|path| !is_missing(path));
    let directory = existing.unwrap_or(directory);
    let space = rustix::fs::statvfs(directory).ok().map(|disk| Space {
        total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
    });
    Measured {
        space,
        write: fastest_write(directory),
    }
}

/// Whether `directory` exists on another file system than `data`, or in a mount with other flags. A directory
/// that cannot be examined counts as separate, so that its probe reports the error.
fn is_separate(directory: &Path, data: &Path) -> bool {
    let flags = |path: &Path| {
        rustix::fs::statvfs(path)
            .ok()
            .map(|disk| disk.f_flag.bits())
    };
    match (directory.metadata(), data.metadata()) {
        (Err(error), _) if error.kind() == ErrorKind::NotFound => false,
        (Ok(own), Ok(other)) => own.dev() != other.dev() || flags(directory) != flags(data),
        (Err(_), Err(_)) => false,
        _ => true,
    }
}

/// Writes and syncs a block until one write is fast, and returns the shortest time. One slow write says little, because
/// it may have waited for another program's data.
fn fastest_write(directory: &Path) -> io::Result<Duration> {
    let begin = Instant::now();
    let mut fastest = Duration::MAX;
    for _ in 0..WRITES_MAX {
        let started = Instant::now();
        let mut file = unnamed_file(directory)?;
        file.write_all(&[1; 4096])?;
        file.sync_data()?;
        fastest = fastest.min(started.elapsed());
        // A very slow disk gets no further write, because it would then count as one that does not answer.
        if fastest <= WRITE_TIME_MAX || begin.elapsed() > ANSWER_TIMEOUT / 3 {
            break;
        }
    }
    Ok(fastest)
}

/// Creates a file without a name in `directory`.
fn unnamed_file(directory: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::open(directory, flags, Mode::WUSR) {
        // Some file systems, such as NFS, have no `O_TMPFILE`.
        Err(Errno::OPNOTSUPP) => {
            let path = directory.join(format!(".probe-{:016x}", rand::random::<u64>()));
            let file = File::create_new(&path)?;
            std::fs::remove_file(&path)?;
            Ok(file)
        }
        opened => Ok(opened?.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_judged_by_its_write_and_its_free_space() {
        use ProblemKind::{DiskAlmostFull, DiskFailing, DiskFull, DiskReadOnly, DiskSlow};
        let cases = [
            (10_000, 1_024, Ok(500), &[][..]),
            (10_000, 1_023, Ok(1), &[DiskAlmostFull]),
            (2_048, 255, Ok(501), &[DiskFull, DiskSlow]),
            (128, 100, Ok(1), &[]),
            (128, 10, Ok(1), &[DiskFull]),
            // A disk without free inodes has free blocks.
            (10_000, 5_000, Err(Errno::NOSPC), &[DiskFull]),
            (10_000, 5_000, Err(Errno::DQUOT), &[DiskFull]),
            (10_000, 5_000, Err(Errno::ROFS), &[DiskReadOnly]),
            (10_000, 5_000, Err(Errno::IO), &[DiskFailing]),
        ];
        for (total_mib, free_mib, write_ms, expected) in cases {
            let measured = Measured {
                space: Some(Space {
                    total_bytes: total_mib << 20,
                    free_bytes: free_mib << 20,
                }),
                write: write_ms.map(Duration::from_millis).map_err(Into::into),
            };
            let problems = measured.problems(Path::new("/var"));
            let kinds = Vec::from_iter(problems.iter().map(|problem| problem.kind));
            assert_eq!(kinds, expected, "{measured:?}");
        }
    }

    #[test]
    fn a_probe_leaves_no_file_or_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert!(measure(&dir.path().join("missing")).write.is_ok());
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
