//! Makes a point-in-time copy of a local volume's file, for snapshots and clones. Every function here blocks.
//!
//! Invariant: no file system stays frozen by `fsfreeze` after a copy, even if the agent is killed.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::{Advice, SeekFrom, fadvise, ioctl_ficlone, seek};
use rustix::io::Errno;

use super::loop_device::LoopDevice;
use crate::host::mounts::ignore_absent;
use crate::volumes::csi::run;

const CHUNK_BYTES: usize = 1 << 20;
/// How many bytes a copy writes before it waits for the disk. Such a wait cannot be interrupted, so a single one at the
/// end of a large copy could keep the agent's process from exiting for minutes.
const UNSYNCED_BYTES_MAX: usize = 256 << 20;
/// The time for freezing the file system of a mounted local volume, to take a snapshot or a clone of it.
///
/// Beyond this limit, that attempt to copy the volume fails.
///
/// A freeze first writes all dirty pages, which can take minutes on a slow disk.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(300);
/// The shell script that freezes the file system at `$1`, and thaws it when its stdin closes. That also happens if the
/// agent dies. The script holds a lock on the freeze record `$2` for as long as it runs.
const FREEZE: &str = r#"trap '' HUP INT TERM PIPE; exec 3<"$2"; flock 3; fsfreeze --freeze "$1" || exit; echo frozen; read -r _; fsfreeze --unfreeze "$1""#;

/// A guard for a frozen file system. The file system is consistent on its device, and writes to it wait until the guard
/// is dropped.
pub(super) struct Freeze(Child, PathBuf);

impl Freeze {
    /// Freezes the file system at `mount_point` with a helper process that runs `script`. The file `record` names the
    /// mount point until the helper has ended, so that the file system can still be thawed if the helper is killed
    /// together with the agent.
    pub(super) fn of(
        mount_point: &str,
        record: &Path,
        script: &str,
        timeout: Duration,
    ) -> io::Result<Self> {
        let pending = || {
            io::Error::new(
                ErrorKind::TimedOut,
                "the source cannot be frozen, because a write to it does not end; restart its pod",
            )
        };
        if !thaw(record) {
            return Err(pending());
        }
        let (output, stdout) = UnixStream::pair()?;
        output.set_read_timeout(Some(timeout))?;
        let helper = fs::write(record, mount_point).and_then(|()| {
            Command::new("sh")
                .args(["-c", script, "freeze", mount_point])
                .arg(record)
                .stdin(Stdio::piped())
                .stdout(OwnedFd::from(stdout))
                .process_group(0)
                .spawn()
        });
        let helper = helper.inspect_err(|_| drop(fs::remove_file(record)))?;
        let freeze = Self(helper, record.to_owned());
        let mut line = String::new();
        if BufReader::new(output).read_line(&mut line).is_err() {
            // The freeze has not completed in time, and the kernel cannot cancel it. The helper process thaws the file
            // system once the freeze does complete. A separate thread waits for the helper, so that copies of other
            // volumes are not delayed.
            std::thread::Builder::new().spawn(move || drop(freeze))?;
            return Err(pending());
        }
        match line.trim() {
            "frozen" => Ok(freeze),
            _ => Err(io::Error::other(
                "cannot freeze the file system; another program may have frozen it",
            )),
        }
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        // `Child::wait` first closes the helper's stdin, which makes the helper thaw the file system.
        if self.0.wait().is_ok_and(|it| it.code().is_some()) {
            let _ = fs::remove_file(&self.1);
        } else {
            thaw(&self.1);
        }
    }
}

/// Thaws the file system that the freeze record `record` names, if that file exists. Returns false if the freeze's
/// helper process still runs, because the helper will thaw the file system itself.
pub(super) fn thaw(record: &Path) -> bool {
    if File::open(record).is_ok_and(|it| it.try_lock_shared().is_err()) {
        return false;
    }
    if let Ok(mount_point) = fs::read_to_string(record) {
        // An error is ignored, because the thaw fails if the helper or a reboot has already thawed the file system.
        let _ = run(
            Command::new("fsfreeze").args(["--unfreeze", &mount_point]),
            &[0],
        );
        let _ = fs::remove_file(record);
    }
    true
}

/// Copies the data of the volume file `source` into the empty `target`, leaving holes for the rest. Fails as soon as
/// `is_wanted` returns false. `scratch` is an unused path on the same file system for a temporary reflink clone, and
/// `record` is the path of the freeze record of `source`.
pub(super) fn copy(
    source: &Path,
    is_block: bool,
    target: &File,
    [scratch, record]: [&Path; 2],
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let file = File::open(source)?;
    let device = LoopDevice::find(source)?;
    let freeze = match &device {
        Some(device) if is_block => File::open(&device.path)?.sync_all().map(|()| None)?,
        Some(device) => {
            let points = run(
                Command::new("findmnt")
                    .args([
                        "--noheadings",
                        "--list",
                        "--first-only",
                        "--output=TARGET",
                        "--source",
                    ])
                    .arg(&device.path),
                &[0, 1],
            )?;
            Some(points)
                .filter(|it| !it.is_empty())
                .map(|it| Freeze::of(&it, record, FREEZE, FREEZE_TIMEOUT))
                .transpose()?
        }
        None => None,
    };
    ignore_absent(fs::remove_file(scratch))?;
    let clone = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(scratch)?;
    fs::remove_file(scratch)?;
    // On XFS and Btrfs a reflink clone shares the blocks at once, so the source can be thawed before the data is
    // copied. The clone itself is not kept, because writes to the source would then need space that the source has not
    // reserved.
    if ioctl_ficlone(&clone, &file).is_ok() {
        drop(freeze);
        return copy_data(&clone, target, is_wanted);
    }
    if device.is_some() && freeze.is_none() {
        let cause = "the volume is in use and cannot be frozen; stop its pod, or put the pool on XFS or Btrfs";
        return Err(io::Error::new(ErrorKind::ResourceBusy, cause));
    }
    copy_data(&file, target, is_wanted)
}

/// How many bytes [`copy`] writes at most.
pub(super) fn data_bytes(source: &Path) -> io::Result<u64> {
    Ok(extents(&File::open(source)?)?
        .iter()
        .map(|(start, end)| end - start)
        .sum())
}

/// The start and end offsets of the ranges of `file` that hold data. Space that is only reserved counts as a hole.
fn extents(file: &File) -> io::Result<Vec<(u64, u64)>> {
    // The file's cached pages are dropped first, because ext4 reports reserved but unwritten space as data while it is
    // in the page cache.
    fadvise(file, 0, None, Advice::DontNeed)?;
    let mut found = Vec::new();
    let mut end = 0;
    loop {
        let start = match seek(file, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return Ok(found),
            start => start?,
        };
        end = seek(file, SeekFrom::Hole(start))?;
        found.push((start, end));
    }
}

fn copy_data(source: &File, target: &File, is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut unsynced = 0;
    for (start, end) in extents(source)? {
        for offset in (start..end).step_by(CHUNK_BYTES) {
            if !is_wanted() {
                return Err(io::Error::other("the copy was cancelled"));
            }
            let chunk = &mut buffer
                [..usize::try_from(end - offset).map_or(CHUNK_BYTES, |it| it.min(CHUNK_BYTES))];
            source.read_exact_at(chunk, offset)?;
            if chunk.iter().any(|byte| *byte != 0) {
                target.write_all_at(chunk, offset)?;
                unsynced += chunk.len();
            }
            if unsynced >= UNSYNCED_BYTES_MAX {
                target.sync_data()?;
                unsynced = 0;
            }
        }
    }
    Ok(fadvise(source, 0, None, Advice::DontNeed)?)
}
