//! Copies the file of a volume as it is at one moment, for snapshots and clones. Everything here blocks.
//!
//! Invariant: no file system stays frozen, also if the agent is killed.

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
/// A freeze first writes all dirty pages, which can take minutes on a slow disk.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(300);
/// It thaws when its stdin closes, which the end of the agent does too. It locks the record for as long as it runs.
const FREEZE: &str = r#"trap '' HUP INT TERM PIPE; exec 3<"$2"; flock 3; fsfreeze --freeze "$1" || exit; echo frozen; read -r _; fsfreeze --unfreeze "$1""#;

/// A frozen file system: it is consistent on its device, and writes wait until this is dropped.
pub(super) struct Freeze(Child, PathBuf);

impl Freeze {
    /// `record` names the mount point until the helper has ended, in case that is killed together with the agent.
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
        let (freeze, mut line) = (Self(helper, record.to_owned()), String::new());
        if BufReader::new(output).read_line(&mut line).is_err() {
            // The kernel cannot cancel a freeze. The helper thaws when it completes, and other copies need not wait for that.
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
        // This closes its stdin first.
        if self.0.wait().is_ok_and(|it| it.code().is_some()) {
            let _ = fs::remove_file(&self.1);
        } else {
            thaw(&self.1);
        }
    }
}

/// Thaws the file system that `record` names, if there is such a record. False if its helper still runs, which will do that.
pub(super) fn thaw(record: &Path) -> bool {
    if File::open(record).is_ok_and(|it| it.try_lock_shared().is_err()) {
        return false;
    }
    if let Ok(mount_point) = fs::read_to_string(record) {
        // It fails if the helper or a reboot has done it.
        let _ = run(
            Command::new("fsfreeze").args(["--unfreeze", &mount_point]),
            &[0],
        );
        let _ = fs::remove_file(record);
    }
    true
}

/// Writes the data of `source` into the empty `target`, leaving holes for the rest, for as long as it `is_wanted`.
/// `scratch` is a free name beside it, and `record` the freeze record of `source`.
pub(super) fn copy(
    source: &Path,
    is_block: bool,
    target: &File,
    [scratch, record]: [&Path; 2],
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let (file, device) = (File::open(source)?, LoopDevice::find(source)?);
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
    // XFS and Btrfs share the blocks at once. That clone is not kept: writes to the source would need space that it has not reserved.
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

/// The ranges that were written. Space that is only reserved counts as a hole.
fn extents(file: &File) -> io::Result<Vec<(u64, u64)>> {
    // ext4 takes reserved space for data while it is in the page cache.
    fadvise(file, 0, None, Advice::DontNeed)?;
    let (mut found, mut end) = (Vec::new(), 0);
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
            }
        }
    }
    Ok(fadvise(source, 0, None, Advice::DontNeed)?)
}
