//! Walks directory trees that a container or an image made. Their depth has no bound, so the walk uses neither the call
//! stack nor whole paths, and a bounded number of descriptors. It follows no symbolic link. Blocking.
//!
//! Invariant: a walk ends, however the tree changes meanwhile. It never enters a mount below its root, whose files
//! belong to somebody else and whose file system may hang. [`remove`] does not enter a mount at its root either. The
//! node agent and `corten` delete trees only through this module, which `xtask tidy` checks.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

/// How many levels of directories a tree walk keeps open. A deeper directory is closed while its child is walked, and
/// is reopened through the child's `..`.
const LEVELS_OPEN: usize = 32;
/// The flags with which a walk opens a directory.
const DIRECTORY_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// The limits on depth and number of entries that one or more directory walks share. They count entries and not time,
/// so that a busy disk cannot make a pod exceed them.
pub(crate) struct Bounds {
    pub(crate) depth: usize,
    pub(crate) entries_left: u64,
}

impl Bounds {
    /// The limits for the repeated measuring of a pod's disk usage. No path within `PATH_MAX` has more levels than this
    /// depth.
    pub(crate) const MEASURING: Self = Self {
        depth: 2048,
        entries_left: 10_000_000,
    };
    /// The limits for walks that change a tree, such as its removal, and are of little use unless they are complete.
    /// The depth is unlimited, because a tree that is too deep to measure must still be removed.
    pub(crate) const CHANGING: Self = Self {
        depth: usize::MAX,
        entries_left: 100_000_000,
    };

    /// Counts a directory entry that is `depth` levels below the root, and fails if a limit is reached. After one
    /// failure, all further entries fail.
    pub(crate) fn count(&mut self, depth: usize) -> io::Result<()> {
        self.entries_left = self.entries_left.saturating_sub(1);
        if depth > self.depth {
            self.entries_left = 0;
        }
        if self.are_reached() {
            return Err(io::Error::other(
                "the directory tree has too many files or is nested too deeply",
            ));
        }
        Ok(())
    }

    pub(crate) fn are_reached(&self) -> bool {
        self.entries_left == 0
    }
}

/// The callbacks of a directory [`walk`]. An error from a callback ends the walk.
pub(crate) trait Visitor {
    /// Called for each entry of `parent`. Returns whether to descend, if the entry is a directory.
    fn entry(&mut self, parent: BorrowedFd<'_>, name: &CStr, stat: &Stat) -> io::Result<bool>;

    /// Called instead of [`Self::entry`] for a directory that is a mount point.
    fn mount_point(&mut self, _parent: BorrowedFd<'_>, _name: &CStr) -> io::Result<()> {
        Ok(())
    }

    /// Called for a directory after everything in it has been visited.
    fn leave(&mut self, _parent: BorrowedFd<'_>, _name: &CStr) -> io::Result<()> {
        Ok(())
    }
}

/// A directory on the path from the root of a tree walk to the directory that is being visited.
struct Level {
    name: CString,
    stat: Stat,
    open: Option<OwnedFd>,
    /// The subdirectories that are still to be walked.
    pending: Vec<CString>,
}

impl Level {
    /// Visits the entries of the directory `open`, which are at `depth`.
    fn enter(
        open: OwnedFd,
        name: CString,
        depth: usize,
        bounds: &mut Bounds,
        visitor: &mut dyn Visitor,
    ) -> io::Result<Self> {
        let mut pending = Vec::new();
        for entry in Dir::read_from(&open)? {
            let entry = entry?;
            let child = entry.file_name();
            if child == c"." || child == c".." {
                continue;
            }
            bounds.count(depth)?;
            if matches!(entry.file_type(), FileType::Directory | FileType::Unknown)
                && is_mount_point(open.as_fd(), child)
            {
                visitor.mount_point(open.as_fd(), child)?;
                continue;
            }
            let stat = match rustix::fs::statat(&open, child, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => continue,
                other => other?,
            };
            if visitor.entry(open.as_fd(), child, &stat)? && is_directory(&stat) {
                pending.push(child.to_owned());
            }
        }
        Ok(Self {
            name,
            stat: rustix::fs::fstat(&open)?,
            open: Some(open),
            pending,
        })
    }

    /// Opens this level's directory again through the `..` entry of its subdirectory `child`. Returns `None` if that
    /// fails, or if `child` has been moved to another directory.
    fn reopen(&self, child: &Self) -> Option<OwnedFd> {
        let open = open_directory(child.open.as_ref()?.as_fd(), c"..").ok()?;
        let found = rustix::fs::fstat(&open).ok()?;
        ((found.st_dev, found.st_ino) == (self.stat.st_dev, self.stat.st_ino)).then_some(open)
    }
}

/// Opens the directory `name` in `parent`. Fails with `EXDEV` if it is a mount point.
fn open_directory(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<OwnedFd> {
    Ok(open_in_mount(parent, name, DIRECTORY_FLAGS)?)
}

/// Whether the entry `name` of `parent` is a mount point. Unlike `stat`, this does not ask the mounted file system.
fn is_mount_point(parent: BorrowedFd<'_>, name: &CStr) -> bool {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    matches!(open_in_mount(parent, name, flags), Err(Errno::XDEV))
}

/// Opens the entry `name` of `parent`. Fails with `EXDEV` if that leads into another mount.
fn open_in_mount(parent: BorrowedFd<'_>, name: &CStr, flags: OFlags) -> Result<OwnedFd, Errno> {
    match rustix::fs::openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        Err(Errno::NOSYS) => open_and_compare_mounts(parent, name, flags),
        opened => opened,
    }
}

/// Does [`open_in_mount`] on kernels without `openat2` (before 5.6). Device numbers would not do, because a bind mount
/// has the number of its source.
fn open_and_compare_mounts(
    parent: BorrowedFd<'_>,
    name: &CStr,
    flags: OFlags,
) -> Result<OwnedFd, Errno> {
    let mount_id = |file: BorrowedFd<'_>| {
        let facts = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()));
        let facts = facts.map_err(|_| Errno::NOSYS)?;
        let line = facts.lines().find(|line| line.starts_with("mnt_id:"));
        line.map(str::to_owned).ok_or(Errno::NOSYS)
    };
    let opened = rustix::fs::openat(parent, name, flags, Mode::empty())?;
    if mount_id(opened.as_fd())? != mount_id(parent)? {
        return Err(Errno::XDEV);
    }
    Ok(opened)
}

pub(crate) fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

/// Visits all that is below the directory `root`, depth first. What is moved or deleted meanwhile may be left out.
pub(crate) fn walk(root: &Path, bounds: &mut Bounds, visitor: &mut dyn Visitor) -> io::Result<()> {
    let name = CString::new(root.as_os_str().as_encoded_bytes())?;
    let top = rustix::fs::openat(CWD, &name, DIRECTORY_FLAGS, Mode::empty())?;
    walk_open(top, name, bounds, visitor)
}

/// Does [`walk`] below the open directory `top`, which is called `name`.
fn walk_open(
    top: OwnedFd,
    name: CString,
    bounds: &mut Bounds,
    visitor: &mut dyn Visitor,
) -> io::Result<()> {
    let mut levels = vec![Level::enter(top, name, 1, bounds, visitor)?];
    while let Some(mut level) = levels.pop() {
        if let (Some(open), Some(name)) = (&level.open, level.pending.pop()) {
            let entered = open_directory(open.as_fd(), &name)
                .and_then(|child| Level::enter(child, name, levels.len() + 2, bounds, visitor));
            let child = match entered {
                Err(error) if is_gone(&error) => None,
                other => Some(other?),
            };
            if child.is_some() && levels.len() >= LEVELS_OPEN {
                level.open = None;
            }
            levels.push(level);
            levels.extend(child);
        } else if let Some(parent) = levels.last_mut() {
            if parent.open.is_none() {
                parent.open = parent.reopen(&level);
            }
            if let Some(open) = &parent.open {
                visitor.leave(open.as_fd(), &level.name)?;
            }
        }
    }
    Ok(())
}

/// Whether a directory was deleted or replaced after it was listed.
fn is_gone(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
    )
}

/// Removes a directory tree of any depth, or a single file or link.
///
/// # Errors
/// `NotFound` if there is nothing at `root`. Otherwise the removal stops with the error of the first entry that cannot
/// be removed. A mount point at or below `root` gives `ResourceBusy`, and its files stay.
pub fn remove(root: &Path) -> io::Result<()> {
    let name = root.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let name = CString::new(name.as_encoded_bytes())?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = rustix::fs::open(root.with_file_name("."), flags, Mode::empty())?;
    let top = match open_in_mount(parent.as_fd(), &name, DIRECTORY_FLAGS) {
        Err(Errno::XDEV) => return Removal.mount_point(parent.as_fd(), &name),
        Err(Errno::NOTDIR | Errno::LOOP) => return std::fs::remove_file(root),
        opened => opened?,
    };
    let mut bounds = Bounds::CHANGING;
    walk_open(top, name, &mut bounds, &mut Removal)?;
    std::fs::remove_dir(root)
}

/// Removes everything in the directory `root`, **even if `root` is a mount point**. It is only for Corten's own
/// directories at which an operator may have mounted a disk, never for a path that has to do with a pod.
///
/// # Errors
/// As for [`remove`]. A mount point below `root` is not entered.
pub fn empty_own_disk(root: &Path) -> io::Result<()> {
    let mut bounds = Bounds::CHANGING;
    walk(root, &mut bounds, &mut Removal)
}

struct Removal;

impl Visitor for Removal {
    fn entry(&mut self, parent: BorrowedFd<'_>, name: &CStr, stat: &Stat) -> io::Result<bool> {
        if !is_directory(stat) {
            unlink(parent, name, AtFlags::empty())?;
        }
        Ok(true)
    }

    fn mount_point(&mut self, parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
        // The walk keeps no paths, so the kernel is asked for the path of the open directory.
        let parent = std::fs::read_link(format!("/proc/self/fd/{}", parent.as_raw_fd()));
        let point = parent.unwrap_or_default().join(&*name.to_string_lossy());
        let message = format!("{} is still a mount point; unmount it", point.display());
        Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
    }

    fn leave(&mut self, parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
        unlink(parent, name, AtFlags::REMOVEDIR)
    }
}

fn unlink(parent: BorrowedFd<'_>, name: &CStr, flags: AtFlags) -> io::Result<()> {
    match rustix::fs::unlinkat(parent, name, flags) {
        Err(Errno::NOENT) => Ok(()),
        other => Ok(other?),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Makes `depth` levels below `root`. Each has a file, an empty directory and the next level.
    pub(crate) fn nest(root: &Path, depth: usize) {
        let mut level = OwnedFd::from(std::fs::File::open(root).unwrap());
        for _ in 0..depth {
            for name in ["empty", "the-next-level-of-the-tree"] {
                rustix::fs::mkdirat(&level, name, Mode::RWXU).unwrap();
            }
            rustix::fs::openat(&level, "file", OFlags::CREATE, Mode::RUSR).unwrap();
            level = open_directory(level.as_fd(), c"the-next-level-of-the-tree").unwrap();
        }
    }

    #[test]
    fn a_tree_with_more_levels_than_stay_open_is_removed_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        std::fs::create_dir(&root).unwrap();
        nest(&root, LEVELS_OPEN * 3);
        nest(outside.path(), 1);
        let links = [root.join("link"), dir.path().join("link")];
        for link in &links {
            std::os::unix::fs::symlink(outside.path(), link).unwrap();
        }
        remove(&root).unwrap();
        remove(&links[1]).unwrap();
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
        assert_eq!(outside.path().read_dir().unwrap().count(), 3);
        assert_eq!(remove(&root).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn no_removal_enters_a_mount_even_at_its_root_or_on_an_old_kernel() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for path in ["share", "pod/volume"] {
            std::fs::create_dir_all(at(path)).unwrap();
        }
        std::fs::write(at("share/kept"), "").unwrap();
        rustix::mount::mount_bind(at("share"), at("pod/volume")).expect("tests run as root");
        let removed = [
            remove(&at("pod/volume")),
            remove(&at("pod/volume/")),
            remove(&at("pod")),
            empty_own_disk(&at("pod")),
        ];
        let old_kernel = [("pod", c"volume"), ("", c"share")].map(|(parent, name)| {
            let parent = std::fs::File::open(at(parent)).unwrap();
            open_and_compare_mounts(parent.as_fd(), name, DIRECTORY_FLAGS).map(drop)
        });
        nix::mount::umount(&at("pod/volume")).unwrap();
        for result in removed {
            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        }
        assert_eq!(old_kernel, [Err(Errno::XDEV), Ok(())]);
        assert!(at("share/kept").exists());
    }

    /// A visitor that moves the directory `from` to `to` as soon as the walk is inside it, and records the directories
    /// that the walk leaves.
    struct Mover<'a> {
        from: &'a Path,
        to: &'a Path,
        seen: Vec<CString>,
    }

    impl Visitor for Mover<'_> {
        fn entry(&mut self, _: BorrowedFd<'_>, name: &CStr, _: &Stat) -> io::Result<bool> {
            if name == c"mark" {
                std::fs::rename(self.from, self.to)?;
            }
            Ok(true)
        }

        fn leave(&mut self, _: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
            self.seen.push(name.to_owned());
            Ok(())
        }
    }

    #[test]
    fn a_walk_does_not_follow_a_directory_that_is_moved_out_of_the_tree() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        let from = root.join("a/".repeat(LEVELS_OPEN + 2)).join("moved");
        std::fs::create_dir_all(from.join("mark")).unwrap();
        let to = &dir.path().join("moved");
        let seen = Vec::new();
        let from = &from;
        let mut mover = Mover { from, to, seen };
        let mut bounds = Bounds::MEASURING;
        walk(&root, &mut bounds, &mut mover).unwrap();
        assert!(!mover.seen.contains(&c"moved".to_owned()));
        assert_eq!(mover.seen.len(), LEVELS_OPEN + 1);
    }
}
