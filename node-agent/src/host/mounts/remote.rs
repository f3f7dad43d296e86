//! Finds and unmounts the mounts whose files are with a server, such as NFS and FUSE. Nothing here waits for that
//! server.

use std::io;
use std::path::{Path, PathBuf};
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

    fn is_nfs(&self) -> bool {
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

/// Those of `paths` that lie on an NFS mount, each with the source of that mount, such as `nas:/media`. Symbolic links
/// are resolved only in `own_dir`, a directory of the agent, because resolving any other path may hang.
pub(crate) fn nfs_shares(paths: Vec<PathBuf>, own_dir: &Path) -> Vec<(PathBuf, String)> {
    let table = super::table().unwrap_or_default();
    let real_dir = own_dir.canonicalize().unwrap_or_else(|_| own_dir.into());
    let with_share = |path: PathBuf| {
        let below = path.strip_prefix(own_dir);
        let real = below.map_or_else(|_| path.clone(), |rest| real_dir.join(rest));
        Some((path, nfs_share_in(&table, &real)?))
    };
    paths.into_iter().filter_map(with_share).collect()
}

fn nfs_share_in(table: &[Mount], path: &Path) -> Option<String> {
    let around = table.iter().filter(|it| path.starts_with(&it.point));
    // `max_by_key` returns the last of equal elements, which is the topmost of stacked mounts.
    let innermost = around.max_by_key(|it| it.point.components().count())?;
    let source = || innermost.source.to_string_lossy().into_owned();
    innermost.is_nfs().then(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_belongs_to_the_share_of_its_innermost_mount() {
        let text = "27 1 254:0 / / rw - ext4 /dev/vda rw\n\
                    30 27 0:40 / /mnt/a rw shared:3 - autofs systemd-1 rw\n\
                    31 30 0:41 / /mnt/a rw shared:4 - nfs4 [2001:db8::1]:/a\\040b rw,vers=4.2\n\
                    32 31 0:42 / /mnt/a/tmp rw - tmpfs none rw\n";
        let table = Vec::from_iter(text.lines().filter_map(|it| Mount::parse(it.as_bytes())));
        let of = |path: &str| nfs_share_in(&table, Path::new(path));
        assert_eq!(of("/mnt/a/x").as_deref(), Some("[2001:db8::1]:/a b"));
        assert_eq!([of("/mnt/a/tmp/x"), of("/mnt/ab")], [None, None]);
    }
}
