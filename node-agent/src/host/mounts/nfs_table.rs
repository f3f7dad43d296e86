//! Finds the NFS share on which a path lies, from the mount table alone. Nothing here waits for a server.
//!
//! Every pod with a volume asks twice a minute, and the table grows with the number of pods. So all pods share one copy
//! of the table's NFS mounts, which is read again only after the kernel has reported a change.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{Mount, TABLE};

/// The copy that all pods share. The mounts belong to the process, so this does too.
static SHARED: Mutex<Option<NfsTable>> = Mutex::new(None);

/// The `paths` that lie on an NFS mount, each with the source of that mount, such as `nas:/media`. Symbolic links
/// are resolved only in `own_dir`, a directory of the agent, because resolving any other path may hang.
pub(crate) fn shares(paths: Vec<PathBuf>, own_dir: &Path) -> Vec<(PathBuf, String)> {
    let real_dir = own_dir.canonicalize().unwrap_or_else(|_| own_dir.into());
    let mut shared = SHARED.lock();
    if shared.as_ref().is_none_or(NfsTable::is_outdated) {
        *shared = NfsTable::read().ok();
    }
    let mounts = shared.as_ref().map_or(&[][..], |table| &table.mounts);
    let with_share = |path: PathBuf| {
        let below = path.strip_prefix(own_dir);
        let real = below.map_or_else(|_| path.clone(), |rest| real_dir.join(rest));
        Some((path, share_in(mounts, &real)?))
    };
    paths.into_iter().filter_map(with_share).collect()
}

/// The part of the mount table that concerns NFS, as it was at one moment.
struct NfsTable {
    /// The open mount table, on which the kernel reports changes.
    file: File,
    /// The NFS mounts, and the mounts that hide one of them or a part of it.
    mounts: Vec<Mount>,
}

impl NfsTable {
    fn read() -> io::Result<Self> {
        // The file is opened first, so that no change can fall between the reading and the watching.
        let file = File::open(TABLE)?;
        let mounts = on_nfs(super::table()?);
        Ok(Self { file, mounts })
    }

    /// Whether anything was mounted or unmounted since the table was read. The kernel reports each change only once.
    fn is_outdated(&self) -> bool {
        let mut files = [PollFd::new(&self.file, PollFlags::PRI)];
        poll(&mut files, Some(&Timespec::default())) != Ok(0)
    }
}

/// The mounts of `table` that are at or below the point of an NFS mount.
fn on_nfs(mut table: Vec<Mount>) -> Vec<Mount> {
    let nfs = table.iter().filter(|mount| mount.is_nfs());
    let points: BTreeSet<PathBuf> = nfs.map(|mount| mount.point.clone()).collect();
    table.retain(|mount| mount.point.ancestors().any(|it| points.contains(it)));
    table.shrink_to_fit();
    table
}

fn share_in(table: &[Mount], path: &Path) -> Option<String> {
    let around = table.iter().filter(|it| path.starts_with(&it.point));
    // `max_by_key` returns the last of equal elements, which is the topmost of stacked mounts.
    let innermost = around.max_by_key(|it| it.point.components().count())?;
    let source = || innermost.source.to_string_lossy().into_owned();
    innermost.is_nfs().then(source)
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};
    use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change, unmount};

    use super::*;

    #[test]
    fn a_path_belongs_to_the_share_of_its_innermost_mount() {
        let text = "27 1 254:0 / / rw - ext4 /dev/vda rw\n\
                    30 27 0:40 / /mnt/a rw shared:3 - autofs systemd-1 rw\n\
                    31 30 0:41 / /mnt/a rw shared:4 - nfs4 [2001:db8::1]:/a\\040b rw,vers=4.2\n\
                    32 31 0:42 / /mnt/a/tmp rw - tmpfs none rw\n";
        let mounts = text.lines().filter_map(|it| Mount::parse(it.as_bytes()));
        let table = on_nfs(mounts.collect());
        let of = |path: &str| share_in(&table, Path::new(path));
        assert_eq!(of("/mnt/a/x").as_deref(), Some("[2001:db8::1]:/a b"));
        assert_eq!([of("/mnt/a/tmp/x"), of("/mnt/ab")], [None, None]);
    }

    #[test]
    fn the_mount_table_is_read_again_only_after_a_change() {
        // The mounts of other tests must not reach this thread.
        unshare(CloneFlags::CLONE_NEWNS).expect("tests run as root");
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        mount_change("/", private).expect("private");
        let dir = tempfile::tempdir().expect("temp dir");
        // Another test can still take a mount from this namespace, by removing its directory. So this tries repeatedly.
        let mut tables = (0..100).map(|_| NfsTable::read().expect("read"));
        let first = tables
            .find(|it| !it.is_outdated())
            .expect("a current table");
        mount_bind(dir.path(), dir.path()).expect("mounted");
        assert!(first.is_outdated());
        let second = NfsTable::read().expect("read");
        unmount(dir.path(), UnmountFlags::empty()).expect("unmounted");
        assert!(second.is_outdated());
    }
}
