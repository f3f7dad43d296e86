//! Unmounts the mounts whose files are with a server, such as NFS and FUSE. Nothing here waits for that server.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::Mount;

/// How long an unmount may take to write out cached data and to say goodbye to the server. After that, the mount is
/// gone from the mount table all the same, and the kernel goes on trying to write.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);

impl Mount {
    /// Whether calls on this mount may wait for a server.
    pub(super) fn is_remote(&self) -> bool {
        let family = self.fs_type.split('.').next().unwrap_or_default();
        self.is_nfs() || ["9p", "ceph", "cifs", "fuse", "smb3"].contains(&family)
    }

    pub(super) fn is_nfs(&self) -> bool {
        matches!(self.fs_type.as_str(), "nfs" | "nfs4")
    }
}

/// Unmounts the remote mount at `point` lazily, with everything below it. Returns `false` if the caller should try that
/// itself, because the program `umount` is missing or has failed.
///
/// A child process makes the call. Whoever removes the last mount of a file system also shuts that file system down,
/// which takes minutes with a dead NFS server, and cannot be interrupted while data is unwritten. The unmount is never
/// forced, because that would fail the writes of other pods on the same share.
pub(super) fn unmount(point: &Path) -> bool {
    let mut command = Command::new("umount");
    // The flags mean: be lazy, run no helper such as `umount.nfs`, do not resolve the path, and write no mtab. BusyBox
    // knows only their short forms.
    command.args(["-l", "-i", "-c", "-n"]).arg(point);
    match corten_base::command::output_within(&mut command, "", UNMOUNT_TIMEOUT) {
        Ok(output) => output.status.success(),
        Err(error) => error.kind() == io::ErrorKind::TimedOut,
    }
}
