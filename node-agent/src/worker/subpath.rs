//! Resolves the `subPath` of volume mounts so that no symbolic link inside the volume can lead out of it. The kernel
//! opens each path beneath the volume's root (`RESOLVE_BENEATH`). The opened file is then bind-mounted at a path that
//! the agent controls, and the runtime sees only that path.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{CWD, Gid, Mode, OFlags, ResolveFlags};

use crate::container::spec::user::ResolvedUser;
use crate::fs_calls;
use crate::host::mounts;

/// The number of directories that are created for all `subPath` mounts and mount points of one pod together.
///
/// Beyond this limit, a container that needs a further directory may not start, and its status says why.
///
/// The limit exists because their kernel memory is charged to the agent and not to the pod.
pub(super) const DIRECTORIES_MAX: usize = 4096;

/// Opens `sub` below `root`, creating missing directories, and bind-mounts it at `pin`. As upstream, the bind mount is
/// not recursive, so it does not include the mounts below `sub`. `user` is the container's user.
pub(super) fn pin(
    root: &Path,
    sub: &str,
    pin: &Path,
    user: Option<&ResolvedUser>,
    directories_left: &mut usize,
) -> io::Result<()> {
    let found = open_as_root_or(user, root, Path::new(sub), directories_left)?;
    let is_dir = rustix::fs::fstat(&found)
        .map(|stat| rustix::fs::FileType::from_raw_mode(stat.st_mode))?
        == rustix::fs::FileType::Directory;
    // A bind mount from an earlier attempt may exist at `pin`. The mount table is read only if a plain unmount is not
    // enough, because the mount is busy or has other mounts in or under it.
    let _ = umount2(pin, MntFlags::UMOUNT_NOFOLLOW);
    if mounts::is_mounted(pin) {
        mounts::unmount_tree(pin)?;
    }
    if let Some(parent) = pin.parent() {
        std::fs::create_dir_all(parent)?;
    }
    if is_dir {
        std::fs::create_dir_all(pin)?;
    } else {
        make_file(CWD, pin)?;
    }
    let source = format!("/proc/self/fd/{}", found.as_raw_fd());
    mount(
        Some(source.as_str()),
        pin,
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )?;
    Ok(())
}

/// Does [`open_beneath`], and repeats it as `user` if root is refused. An NFS server with `root_squash` treats root as
/// nobody, while the container's user often owns the share. The kubelet tries only as root.
fn open_as_root_or(
    user: Option<&ResolvedUser>,
    root: &Path,
    sub: &Path,
    directories_left: &mut usize,
) -> io::Result<OwnedFd> {
    let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    let volume = open_volume(root)?;
    let mut open = || open_in_volume(&volume, sub, directories_left);
    let opened = match (open(), user) {
        (Err(error), Some(user)) if is_refused(&error) => as_user(user, open),
        (opened, _) => opened,
    };
    opened.map_err(|error| {
        if !is_refused(&error) {
            return error;
        }
        let advice = "neither root nor the container's user may open or create it; \
                      on NFS, see the directory's owner and the export's root_squash";
        io::Error::new(error.kind(), format!("{error}: {advice}"))
    })
}

/// Runs `work` on a new thread that accesses files as `user`. The thread's real and effective IDs stay those of root, so
/// the user's processes can neither signal nor trace it.
fn as_user<T: Send>(
    user: &ResolvedUser,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let groups = Vec::from_iter(user.additional_gids.iter().copied().map(Gid::from_raw));
    let change_and_work = || {
        // All three calls change only this thread. The C library's `setgroups` would change all threads.
        rustix::thread::set_thread_groups(&groups)?;
        nix::unistd::setfsgid(user.gid.into());
        nix::unistd::setfsuid(user.uid.into());
        work()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, change_and_work)?;
        let panicked = |_| io::Error::other("the thread panicked");
        thread.join().map_err(panicked)?
    })
}

/// Creates an empty file as a mount point. An existing file is not opened, because it may be a mount of a volume's
/// file.
pub(super) fn make_file(parent: BorrowedFd<'_>, path: &Path) -> io::Result<()> {
    let kind = rustix::fs::FileType::RegularFile;
    let mode = Mode::from_raw_mode(0o644);
    match rustix::fs::mknodat(parent, path, kind, mode, 0) {
        Err(rustix::io::Errno::EXIST) => Ok(()),
        other => Ok(other?),
    }
}

/// Opens `sub` below `root` without leaving `root`, and creates missing directories. Fails if more directories are
/// missing than `directories_left` allows.
pub(super) fn open_beneath(
    root: &Path,
    sub: &Path,
    directories_left: &mut usize,
) -> io::Result<OwnedFd> {
    open_in_volume(&open_volume(root)?, sub, directories_left)
}

fn open_volume(root: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(root, flags, Mode::empty())?)
}

/// Does [`open_beneath`] below the open directory `base`.
fn open_in_volume(base: &OwnedFd, sub: &Path, directories_left: &mut usize) -> io::Result<OwnedFd> {
    if sub.has_root() || sub.iter().any(|it| it == "..") {
        return Err(io::Error::other(format!(
            "{} must not leave its volume",
            sub.display()
        )));
    }
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    let open = |path: &Path| {
        rustix::fs::openat2(
            base.as_fd(),
            path,
            OFlags::PATH | OFlags::CLOEXEC,
            Mode::empty(),
            resolve,
        )
    };
    // The search for missing directories begins at the full path, so that a path that exists takes one lookup. It stops
    // at `.` at the latest.
    let sub: PathBuf = Path::new(".").join(sub).components().collect();
    let missing: Vec<&Path> = sub
        .ancestors()
        .take_while(|it| matches!(open(it), Err(rustix::io::Errno::NOENT)))
        .take(*directories_left + 1)
        .collect();
    if missing.len() > *directories_left {
        return Err(io::Error::other(format!(
            "the pod's sub-paths and mount points need more than {DIRECTORIES_MAX} new directories"
        )));
    }
    for path in missing.into_iter().rev() {
        let parent = open(path.parent().unwrap_or(path))?;
        let name = path.file_name().unwrap_or_default();
        match rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755)) {
            Ok(()) => {
                *directories_left -= 1;
                // The new directory gets the mode of the volume's root, so that whoever may write to the volume may
                // also write to the new directory.
                let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let made = rustix::fs::openat(&parent, name, flags, Mode::empty())?;
                let mode = rustix::fs::fstat(base)?.st_mode;
                rustix::fs::chmod(
                    format!("/proc/self/fd/{}", made.as_raw_fd()),
                    Mode::from_raw_mode(mode),
                )?;
            }
            Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(open(&sub)?)
}

/// Unmounts all `subPath` bind mounts of the pod whose directory is `pod_dir`. Errors are ignored, because the removal
/// of the pod's directories reports a mount that is left.
pub(super) async fn unmount_all(pod_dir: &Path) {
    let directory = crate::paths::subpaths_dir(pod_dir);
    let root = directory.clone();
    let unmount = move || mounts::unmount_tree(&root);
    let _ = fs_calls::run("unmount the pod's sub-paths", &directory, unmount).await;
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn a_file_at_the_place_of_a_pin_keeps_its_content() {
        let file = tempfile::NamedTempFile::new().expect("temp file");
        std::fs::write(file.path(), "kept").expect("written");
        make_file(CWD, file.path()).expect("there already");
        assert_eq!(std::fs::read(file.path()).expect("read"), b"kept");
    }

    /// Regression test: directories that were created for a `subPath` used to get mode 755, so only root could write to
    /// them.
    #[test]
    fn a_sub_path_has_the_mode_of_its_volume_and_cannot_leave_it() {
        use std::os::unix::fs::{MetadataExt, symlink};
        let dir = tempfile::tempdir().expect("temp dir");
        rustix::fs::chmod(dir.path(), Mode::from_raw_mode(0o2770)).expect("mode");
        let made = File::from(open_beneath(dir.path(), Path::new("a/b"), &mut 2).expect("made"));
        assert_eq!(made.metadata().expect("stat").mode() & 0o7777, 0o2770);
        symlink("..", dir.path().join("up")).expect("link");
        assert!(open_beneath(dir.path(), Path::new("up"), &mut 2).is_err());
    }

    /// A thread whose file system user is nobody meets the same refusals as root on a share with `root_squash`.
    #[test]
    fn a_sub_path_that_root_may_not_enter_is_made_as_the_containers_user() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().expect("temp dir");
        std::os::unix::fs::chown(dir.path(), Some(1), Some(2000)).expect("tests run as root");
        rustix::fs::chmod(dir.path(), Mode::from_raw_mode(0o770)).expect("mode");
        let user = |uid, group| ResolvedUser {
            uid,
            gid: uid,
            additional_gids: vec![group],
            in_passwd: false,
        };
        let open = |container: ResolvedUser| {
            let open = || open_as_root_or(Some(&container), dir.path(), Path::new("a/b"), &mut 2);
            as_user(&user(65_534, 65_534), open)
        };
        let refused = open(user(1000, 1000)).expect_err("a stranger");
        assert!(refused.to_string().contains("root_squash"), "{refused}");
        let made = File::from(open(user(1000, 2000)).expect("a member of the group"));
        assert_eq!(made.metadata().expect("stat").uid(), 1000);
    }

    #[test]
    fn the_paths_of_a_pod_share_one_limit_of_new_directories() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut left = 3;
        let opened = ["a/b", "c/d", "./a/e/", "f", "a/b", ""]
            .map(|sub| open_beneath(dir.path(), Path::new(sub), &mut left).is_ok());
        assert_eq!(opened, [true, false, true, false, true, true]);
        assert_eq!(dir.path().read_dir().expect("listed").count(), 1);
    }
}
