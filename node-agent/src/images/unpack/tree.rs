//! Writes tar entries into one layer's directory. A later entry replaces an earlier one, unless both are directories.
//!
//! Invariant: no system call gets a path in which a parent directory is a symbolic link, and none follows a symbolic
//! link in the last component.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{lchown, symlink};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Advice, CWD, FileType, Mode, Timespec, XattrFlags, makedev, mknodat};
use rustix::io::Errno;
use tar_core::EntryType;

use super::entries::Entry;
use super::{Budget, Parent, Position, Unpacked};
use crate::container::rootfs::{self, RootFs, opaque_attribute};
use crate::supervisor::user_namespace;

/// The size from which an unpacked file's writeback to disk is started at once, so that the sync after unpacking has
/// little to wait for.
const WRITEBACK_BYTES_MIN: u64 = 256 << 10;

pub(super) struct Tree {
    root: PathBuf,
    position: Position,
    /// The parent directory of the previous tar entry: the path in the archive, and the path with symbolic links
    /// resolved. Cached because most entries are in the same directory as the previous entry.
    last_directory: Option<(PathBuf, PathBuf)>,
    /// The modification times of the unpacked directories. They are set after the last tar entry, because creating a
    /// file changes its directory's time.
    directory_times: Vec<(PathBuf, Timespec)>,
    /// The memory budget that `directory_times` is charged to.
    budget: Budget,
    unpacked: Unpacked,
}

impl Tree {
    pub(super) fn create(root: &Path, position: Position, budget: &Budget) -> io::Result<Self> {
        rootfs::make_directory(root)?;
        Ok(Self {
            root: root.to_owned(),
            position,
            last_directory: None,
            directory_times: Vec::new(),
            budget: budget.share(),
            unpacked: Unpacked {
                parents: BTreeMap::new(),
                budget: budget.share(),
                has_whiteouts: false,
            },
        })
    }

    pub(super) fn apply(&mut self, entry: &mut Entry<'_>) -> io::Result<()> {
        self.budget.check()?;
        let named = clean(&entry.header.path);
        let (Some(directory), Some(name)) = (named.parent(), named.file_name()) else {
            // A tar entry for the root directory is ignored. The root gets its owner and mode from the container's
            // writable layer.
            return Ok(());
        };
        let directory = self.directory(directory)?;
        if let Some(hidden) = name.as_bytes().strip_prefix(b".wh.") {
            return self.whiteout(&directory, hidden);
        }
        // A user namespace may not create devices. containerd skips them too, and `/dev` is hidden by a mount anyway.
        let is_device = matches!(entry.header.entry_type, EntryType::Char | EntryType::Block);
        if is_device && user_namespace::is_entered() {
            return Ok(());
        }
        let relative = directory.join(name);
        let path = self.root.join(&relative);
        match self.make(entry, &path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            Err(_) if entry.header.is_dir() && path.symlink_metadata()?.is_dir() => {
                self.unpacked
                    .parents
                    .entry(relative)
                    .and_modify(|it| it.has_entry = true);
            }
            Err(_) => {
                self.remove(&relative)?;
                self.make(entry, &path)?;
            }
            Ok(()) => {}
        }
        if entry.header.is_dir() {
            self.budget
                .spend(named.capacity() + size_of::<(PathBuf, Timespec)>())?;
            self.directory_times.push((named, entry.time()));
        }
        set_metadata(entry, &path)
    }

    pub(super) fn finish(self) -> io::Result<Unpacked> {
        for (named, time) in &self.directory_times {
            self.budget.check()?;
            // A later tar entry may have removed the directory.
            if let Ok(Some((path, _))) = self.files().find(named) {
                rootfs::set_time(&path, *time)?;
            }
        }
        Ok(self.unpacked)
    }

    fn files(&self) -> RootFs<'_> {
        RootFs(std::slice::from_ref(&self.root))
    }

    /// Resolves the symbolic links in a tar entry's parent directory within this layer, and creates the missing
    /// directories. Returns the path relative to the layer's root.
    fn directory(&mut self, named: &Path) -> io::Result<PathBuf> {
        if let Some((_, resolved)) = self.last_directory.as_ref().filter(|it| it.0 == named) {
            return Ok(resolved.clone());
        }
        let mut relative = PathBuf::new();
        for name in &self.files().resolve(named)? {
            let is_nested = self
                .unpacked
                .parents
                .get(&relative)
                .is_some_and(|it| !it.has_entry);
            relative.push(name);
            match rootfs::make_directory(&self.root.join(&relative)) {
                Ok(()) => {
                    let bytes = relative.as_os_str().len() + size_of::<(PathBuf, Parent)>();
                    self.unpacked.budget.spend(bytes)?;
                    self.unpacked.parents.insert(
                        relative.clone(),
                        Parent {
                            has_entry: false,
                            is_nested,
                        },
                    );
                }
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        self.last_directory = Some((named.to_owned(), relative.clone()));
        Ok(relative)
    }

    /// Creates the file, directory, link or special file of a tar entry at `path`. If the path exists, fails with
    /// `AlreadyExists` before reading any of the entry's content.
    fn make(&self, entry: &mut Entry<'_>, path: &Path) -> io::Result<()> {
        let header = &entry.header;
        let target = header.link_target.as_deref().unwrap_or_default();
        let device = makedev(header.dev_major.unwrap_or(0), header.dev_minor.unwrap_or(0));
        let node = |kind| Ok(mknodat(CWD, path, kind, Mode::empty(), device)?);
        match header.entry_type {
            EntryType::Regular => {
                let file = File::create_new(path)?;
                if entry.write_to(&file)? >= WRITEBACK_BYTES_MIN {
                    // The file was just written, so its pages are dirty. For dirty pages, `POSIX_FADV_DONTNEED` starts
                    // the writeback to disk and leaves them in the page cache.
                    let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
                }
                Ok(())
            }
            EntryType::Directory => fs::create_dir(path),
            EntryType::Symlink => symlink(OsStr::from_bytes(target), path),
            EntryType::Link => {
                let target = clean(target);
                let (directory, name) = target
                    .parent()
                    .zip(target.file_name())
                    .ok_or(Errno::ISDIR)?;
                fs::hard_link(
                    self.root.join(self.files().resolve(directory)?).join(name),
                    path,
                )
            }
            EntryType::Char => node(FileType::CharacterDevice),
            EntryType::Block => node(FileType::BlockDevice),
            EntryType::Fifo => node(FileType::Fifo),
            other => Err(io::Error::other(format!("unknown entry type {other:?}"))),
        }
    }

    fn parents_below(&self, top: &Path) -> Vec<PathBuf> {
        let following = self
            .unpacked
            .parents
            .range(top.to_owned()..)
            .map(|(path, _)| path);
        following
            .take_while(|it| it.starts_with(top))
            .cloned()
            .collect()
    }

    fn remove(&mut self, relative: &Path) -> io::Result<()> {
        self.last_directory = None;
        for path in self.parents_below(relative) {
            self.unpacked.parents.remove(&path);
        }
        let path = self.root.join(relative);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::IsADirectory => crate::tree::remove(&path),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    /// Applies a whiteout entry in `directory`. `hidden` is the entry's name without the `.wh.` prefix. `.wh..wh..opq`
    /// hides what lower layers have in the directory, and `.wh.NAME` hides NAME.
    fn whiteout(&mut self, directory: &Path, hidden: &[u8]) -> io::Result<()> {
        self.unpacked.has_whiteouts = true;
        let relative = directory.join(OsStr::from_bytes(hidden));
        let path = self.root.join(&relative);
        match (hidden, self.position) {
            (b"" | b"." | b"..", _) => Err(io::Error::other("a whiteout must name a file")),
            // For an opaque whiteout in the lowest layer, containerd removes everything that the archive has not named
            // so far. That includes the parent directories that were created implicitly.
            (b".wh..opq", Position::Lowest) => {
                let mut unnamed = self.parents_below(directory);
                unnamed.retain(|it| it != directory && !self.unpacked.parents[it].has_entry);
                unnamed.iter().try_for_each(|it| self.remove(it))
            }
            (b".wh..opq", Position::Upper) => {
                xattr::set(self.root.join(directory), opaque_attribute(), b"y")
            }
            (_, Position::Lowest) => self.remove(&relative),
            // The OCI image specification says that a whiteout hides only files of lower layers, never files of its own
            // layer.
            (_, Position::Upper) => match path.symlink_metadata() {
                Ok(metadata) if metadata.is_dir() => xattr::set(path, opaque_attribute(), b"y"),
                Ok(_) => Ok(()),
                Err(_) => Ok(mknodat(
                    CWD,
                    path,
                    FileType::CharacterDevice,
                    Mode::empty(),
                    0,
                )?),
            },
        }
    }
}

/// Sets a tar entry's owner, extended attributes, mode and modification time on `path`. The owner is set first, because
/// changing it clears file capabilities and the set-user-ID bit.
fn set_metadata(entry: &Entry<'_>, path: &Path) -> io::Result<()> {
    let header = &entry.header;
    // Like the `chown` system call, the casts keep the low 32 bits of the IDs. Archives from macOS have -2 as the ID of
    // `nobody`.
    let uid = header.uid as u32;
    let gid = header.gid as u32;
    user_namespace::check_ids(Some(uid), [gid])?;
    lchown(path, Some(uid), Some(gid))?;
    for (name, value) in header
        .xattrs
        .iter()
        .filter(|(name, _)| !rootfs::is_reserved_attribute(name))
    {
        match rustix::fs::lsetxattr(path, &name[..], value, XattrFlags::empty()) {
            // Linux does not support the `com.apple.` attribute namespace, and allows `user.` attributes only on
            // regular files and directories. Both errors are ignored.
            Ok(()) | Err(Errno::NOTSUP) => {}
            Err(Errno::PERM) if name.starts_with(b"user.") => {}
            // Labels of security modules, such as `security.ima`, can be set only in the host's user namespace.
            Err(Errno::PERM | Errno::ACCESS)
                if name.starts_with(b"security.") && user_namespace::is_entered() => {}
            Err(error) => {
                return Err(io::Error::other(format!(
                    "attribute {}: {error}",
                    name.escape_ascii()
                )));
            }
        }
    }
    if !(header.is_symlink() || header.is_hard_link() && path.symlink_metadata()?.is_symlink()) {
        rustix::fs::chmod(path, Mode::from_raw_mode(header.mode & 0o7777))?;
    }
    rootfs::set_time(path, entry.time())
}

/// Normalizes a tar entry's path to a relative path without `.` and `..`. A `..` at the root stays at the root.
fn clean(path: &[u8]) -> PathBuf {
    let mut cleaned = PathBuf::new();
    for component in Path::new(OsStr::from_bytes(path)).components() {
        match component {
            Component::Normal(name) => cleaned.push(name),
            Component::ParentDir => drop(cleaned.pop()),
            _ => {}
        }
    }
    cleaned
}
