//! Resolves the `subPath` of volume mounts so that no symbolic link inside the volume can lead out of it. The kernel
//! opens each path beneath the volume's root (`RESOLVE_BENEATH`). The opened file is then bind-mounted at a path that
//! the agent controls, and the runtime sees only that path.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

use crate::fs_calls;
use crate::host::mounts;

/// The number of directories that are created for all `subPath` mounts and mount points of one pod together.
///
/// Beyond this limit, a container that needs a further directory may not start, and its status says why.
///
/// The limit exists because their kernel memory is charged to the agent and not to the pod.
pub(super) const DIRECTORIES_MAX: usize = 4096;

/// Opens `sub` below `root`, creating missing directories, and bind-mounts it at `pin`. As upstream, the bind mount is
/// not recursive, so it does not include the mounts below `sub`.
pub(super) fn pin(
    root: &Path,
    sub: &str,
    pin: &Path,
    directories_left: &mut usize,
) -> io::Result<()> {
    let found = open_beneath(root, Path::new(sub), directories_left)?;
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
    if sub.has_root() || sub.iter().any(|it| it == "..") {
        return Err(io::Error::other(format!(
            "{} must not leave its volume",
            sub.display()
        )));
    }
    let base = rustix::fs::openat(
        CWD,
        root,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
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
                let mode = rustix::fs::fstat(&base)?.st_mode;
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
