//! Reads a container image's stack of unpacked layers as overlayfs would show it, without mounting it.
//!
//! Invariant: symbolic links resolve within the image, never on the host. Nobody may change the layers meanwhile.

use std::collections::{BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, SeekFrom, Timespec, Timestamps, seek};
use rustix::io::Errno;

use crate::supervisor::mounts::STANDARD_POINTS;
use crate::supervisor::user_namespace;

/// The most symbolic links that are followed in one path, as in containerd.
const LINKS_MAX: usize = 255;
/// The longest path that is resolved in an image, in bytes. It is Linux's `PATH_MAX`.
const PATH_BYTES_MAX: usize = 4096;
const WALK_STEPS_MAX: usize = 4096;
/// The most bytes that are read of an image's text file, such as `/etc/passwd`.
const TEXT_BYTES_MAX: u64 = 16 << 20;
/// The most memory, in bytes, for the paths that one copy or path lookup in an image keeps. A hundred thousand
/// directories of usual depth fit.
const COPY_BYTES_MAX: usize = 64 << 20;

/// The root file system of an image, given as the directories of its unpacked layers, lowest first.
#[derive(Clone, Copy)]
pub struct RootFs<'a>(pub &'a [PathBuf]);

/// One path in the merged view of an image's layers: a file, or the directories that are merged there, topmost first.
/// The list is empty if the path is absent.
#[derive(Default)]
struct Node(Vec<(PathBuf, Metadata)>);

/// The bytes of memory that a copy or path lookup in an image may still take.
#[derive(Clone, Copy)]
struct Budget(usize);

impl RootFs<'_> {
    /// Resolves `path` within the image to a path relative to the image's root, without symbolic links and `..`. The
    /// file need not exist.
    pub fn resolve(self, path: &Path) -> io::Result<PathBuf> {
        Ok(self.walk(path)?.0)
    }

    /// Like `resolve`, but in a container's root, where the standard mounts such as `/proc` hide what the image has in
    /// their places.
    pub fn resolve_in_container(self, path: &Path) -> io::Result<PathBuf> {
        Ok(self.walk_without(path, &STANDARD_POINTS)?.0)
    }

    /// Finds where a file of the image is on the host, after following symbolic links. `None` if no layer has the file.
    /// For a file that a layer deletes, the result is the whiteout.
    pub fn find(self, path: &Path) -> io::Result<Option<(PathBuf, Metadata)>> {
        Ok(self.walk(path)?.1.0.into_iter().next())
    }

    /// Opens a regular file of the image. Other file types are refused, because opening a device could have side
    /// effects on the host.
    pub fn open(self, path: &Path) -> io::Result<File> {
        match self.find(path)? {
            Some((found, metadata)) if metadata.is_file() => File::open(found),
            Some(_) => Err(io::Error::other("not a regular file")),
            None => Err(Errno::NOENT.into()),
        }
    }

    /// Reads the first 16 MiB of a regular file of the image as text. Returns an empty string on any error.
    pub fn read_text(self, path: &str) -> String {
        let mut bytes = Vec::new();
        let read = self
            .open(path.as_ref())
            .and_then(|file| file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes));
        read.map(|_| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default()
    }

    /// Copies the image's directory tree at `path` to the new path `to`, with all metadata and hard links. If the image
    /// lacks `path`, `to` becomes an empty directory.
    pub fn copy(self, path: &Path, to: &Path) -> io::Result<()> {
        self.copy_within(path, to, Budget(COPY_BYTES_MAX))
    }

    fn copy_within(self, path: &Path, to: &Path, mut budget: Budget) -> io::Result<()> {
        let (_, top) = self.walk(path)?;
        match top.file() {
            None => return make_directory(to),
            Some((_, metadata)) if !metadata.is_dir() => return Err(Errno::NOTDIR.into()),
            Some(_) => fs::create_dir(to)?,
        }
        let mut pending = vec![(top, to.to_owned())];
        // `linked` has the first copy of each file with several hard links, by inode.
        let mut linked: HashMap<u64, PathBuf> = HashMap::new();
        while let Some((directory, copy)) = pending.pop() {
            for name in directory.names(budget)? {
                let node = directory.child(&name)?;
                let to = copy.join(name);
                let Some((from, metadata)) = node.file() else {
                    continue;
                };
                if metadata.is_dir() {
                    budget.spend(node.bytes() + to.capacity())?;
                    fs::create_dir(&to)?;
                    pending.push((node, to));
                } else if let Some(first) = linked.get(&metadata.ino()) {
                    fs::hard_link(first, &to)?;
                } else {
                    copy_content(from, metadata, &to)?;
                    copy_metadata(from, metadata, &to)?;
                    if metadata.nlink() > 1 {
                        budget.spend(size_of::<(u64, PathBuf)>() + to.capacity())?;
                        linked.insert(metadata.ino(), to);
                    }
                }
            }
            // Copy the directory's metadata last, because a new entry changes its directory's time and inherits its
            // default ACL.
            if let Some((from, metadata)) = directory.file() {
                copy_metadata(from, metadata, &copy)?;
            }
        }
        Ok(())
    }

    fn walk(self, path: &Path) -> io::Result<(PathBuf, Node)> {
        self.walk_without(path, &[])
    }

    /// Resolves `path` in the image's layers, and returns the resolved path with what is there. The names in `hidden`
    /// count as absent from the root directory.
    fn walk_without(self, path: &Path, hidden: &[&str]) -> io::Result<(PathBuf, Node)> {
        let roots = self
            .0
            .iter()
            .rev()
            .map(|it| Ok((it.clone(), it.metadata()?)));
        if path.as_os_str().len() > PATH_BYTES_MAX {
            return Err(Errno::NAMETOOLONG.into());
        }
        let mut budget = Budget(COPY_BYTES_MAX);
        let mut steps = 0..WALK_STEPS_MAX;
        let mut nodes = vec![Node(roots.collect::<io::Result<_>>()?)];
        let reversed =
            |path: &Path| -> Vec<PathBuf> { path.iter().rev().map(PathBuf::from).collect() };
        let mut resolved = PathBuf::new();
        let mut rest = reversed(path);
        let mut links = 0;
        while let Some(part) = rest.pop() {
            steps.next().ok_or(Errno::NAMETOOLONG)?;
            match part.components().next() {
                Some(Component::RootDir) => {
                    nodes.truncate(1);
                    resolved.clear();
                }
                Some(Component::ParentDir) if resolved.pop() => drop(nodes.pop()),
                Some(Component::Normal(name)) => {
                    let node = if nodes.len() == 1 && hidden.iter().any(|it| name == *it) {
                        Node::default()
                    } else {
                        nodes.last().expect("the root stays").child(name)?
                    };
                    match node.0.first().filter(|(_, metadata)| metadata.is_symlink()) {
                        Some(_) if links == LINKS_MAX => return Err(Errno::LOOP.into()),
                        Some((link, _)) => {
                            links += 1;
                            rest.extend(reversed(&link.read_link()?));
                        }
                        None => {
                            budget.spend(node.bytes())?;
                            nodes.push(node);
                            resolved.push(name);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok((resolved, nodes.pop().unwrap_or_default()))
    }
}

impl Node {
    /// The file or directory in the topmost layer that has this path. `None` if there is none, or it is a whiteout.
    fn file(&self) -> Option<&(PathBuf, Metadata)> {
        self.0
            .first()
            .filter(|(_, it)| !(it.file_type().is_char_device() && it.rdev() == 0))
    }

    fn child(&self, name: &OsStr) -> io::Result<Self> {
        if self.file().is_none() {
            return Ok(Self(self.0.clone()));
        }
        let mut found: Vec<(PathBuf, Metadata)> = Vec::new();
        for (directory, _) in &self.0 {
            let path = directory.join(name);
            let metadata = match path.symlink_metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other?,
            };
            if let Some((above, it)) = found.last()
                && (!it.is_dir()
                    || !metadata.is_dir()
                    || xattr::get(above, opaque_attribute())?.is_some())
            {
                break;
            }
            found.push((path, metadata));
        }
        Ok(Self(found))
    }

    /// The names of this directory's entries across all image layers, including whiteouts. Fails if the names need more
    /// memory than `budget`. The budget is passed by value and the caller's is not reduced, because the names are kept
    /// only briefly.
    fn names(&self, mut budget: Budget) -> io::Result<BTreeSet<OsString>> {
        let mut names = BTreeSet::new();
        for (directory, _) in &self.0 {
            for entry in directory.read_dir()? {
                let name = entry?.file_name();
                budget.spend(size_of::<OsString>() + name.len())?;
                names.insert(name);
            }
        }
        Ok(names)
    }

    /// The bytes of memory that this node's paths and metadata take.
    fn bytes(&self) -> usize {
        let paths: usize = self.0.iter().map(|(path, _)| path.capacity()).sum();
        paths + self.0.len() * size_of::<(PathBuf, Metadata)>()
    }
}

impl Budget {
    fn spend(&mut self, bytes: usize) -> io::Result<()> {
        let left = self.0.checked_sub(bytes);
        self.0 = left.ok_or_else(|| io::Error::other("it has too many files"))?;
        Ok(())
    }
}

fn copy_metadata(from: &Path, metadata: &Metadata, to: &Path) -> io::Result<()> {
    copy_access(metadata, to)?;
    copy_xattrs(from, to)?;
    copy_time(metadata, to)
}

fn copy_content(from: &Path, metadata: &Metadata, to: &Path) -> io::Result<()> {
    match FileType::from_raw_mode(metadata.mode()) {
        FileType::RegularFile => {
            copy_sparse(&File::open(from)?, &File::create_new(to)?, metadata.len())
        }
        FileType::Symlink => symlink(from.read_link()?, to),
        kind => Ok(rustix::fs::mknodat(
            CWD,
            to,
            kind,
            Mode::empty(),
            metadata.rdev(),
        )?),
    }
}

/// Copies a file's content and leaves its holes as holes, because a small layer can have a sparse file of any length.
fn copy_sparse(from: &File, mut to: &File, length: u64) -> io::Result<()> {
    let mut end = 0;
    loop {
        let start = match seek(from, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return to.set_len(length),
            other => other?,
        };
        end = seek(from, SeekFrom::Hole(start))?;
        seek(from, SeekFrom::Start(start)).and(seek(to, SeekFrom::Start(start)))?;
        io::copy(&mut from.take(end - start), &mut to)?;
    }
}

/// Makes a directory with mode 755, whatever the umask is.
pub fn make_directory(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    Ok(rustix::fs::chmod(path, Mode::from_raw_mode(0o755))?)
}

/// Gives `to` the owner, group and mode in `metadata`. `to` must have the same file type.
pub fn copy_access(metadata: &Metadata, to: &Path) -> io::Result<()> {
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    if metadata.is_symlink() {
        Ok(())
    } else {
        fs::set_permissions(to, metadata.permissions())
    }
}

/// The extended attribute that marks an overlayfs directory as opaque, so that it hides what lower layers have in it.
pub fn opaque_attribute() -> String {
    format!("{}opaque", user_namespace::overlay_attributes())
}

/// Whether an extended attribute of this name must not come from an image, because it could control overlayfs.
pub fn is_reserved_attribute(name: &[u8]) -> bool {
    name.starts_with(b"trusted.")
        || name.starts_with(user_namespace::overlay_attributes().as_bytes())
}

/// Copies the extended attributes of `from` that `to` lacks, except the reserved ones.
pub fn copy_xattrs(from: &Path, to: &Path) -> io::Result<()> {
    for name in xattr::list(from)?.filter(|it| !is_reserved_attribute(it.as_bytes())) {
        if let (Some(value), None) = (xattr::get(from, &name)?, xattr::get(to, &name)?) {
            xattr::set(to, &name, &value)?;
        }
    }
    Ok(())
}

/// Gives `to` the modification time in `metadata`.
pub fn copy_time(metadata: &Metadata, to: &Path) -> io::Result<()> {
    set_time(
        to,
        Timespec {
            tv_sec: metadata.mtime(),
            tv_nsec: metadata.mtime_nsec(),
        },
    )
}

/// Sets the times of access and modification, without following a symbolic link.
pub fn set_time(path: &Path, time: Timespec) -> io::Result<()> {
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(rustix::fs::utimensat(
        CWD,
        path,
        &times,
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_beginning_of_a_regular_file_in_the_image_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let layers = [dir.path().to_owned()];
        let file = dir.path().join("file");
        let read = || RootFs(&layers).read_text("file");
        File::create(&file)
            .unwrap()
            .set_len(TEXT_BYTES_MAX + 1)
            .unwrap();
        assert_eq!(read().len() as u64, TEXT_BYTES_MAX);
        fs::remove_file(&file).unwrap();
        let zero = rustix::fs::makedev(1, 5);
        rustix::fs::mknodat(CWD, &file, FileType::CharacterDevice, Mode::RUSR, zero).unwrap();
        assert_eq!(read(), "");
        fs::remove_file(&file).unwrap();
        symlink("/proc/version", &file).unwrap();
        assert_eq!(read(), "");
    }

    #[test]
    fn a_path_has_a_limited_number_of_components_also_through_links() {
        let dir = tempfile::tempdir().unwrap();
        let layers = [dir.path().to_owned()];
        symlink("a/../".repeat(500), dir.path().join("link")).unwrap();
        for (path, is_resolved) in [
            ("link/".repeat(4), true),
            ("link/".repeat(5), false),
            ("a/".repeat(2049), false),
        ] {
            assert_eq!(RootFs(&layers).resolve(path.as_ref()).is_ok(), is_resolved);
        }
    }

    #[test]
    fn a_copy_keeps_only_directories_and_hard_links_and_those_within_a_budget() {
        let dir = tempfile::tempdir().unwrap();
        let layers = [dir.path().join("layer")];
        let paths = |kind: &str| {
            let parent = layers[0].join(kind);
            fs::create_dir_all(&parent).unwrap();
            ["a", "b", "c", "d"].map(|name| parent.join(name))
        };
        for (file, link) in paths("linked").iter().zip(paths("links")) {
            fs::write(file, "").unwrap();
            fs::hard_link(file, link).unwrap();
        }
        for (file, directory) in paths("plain").iter().zip(paths("directories")) {
            fs::write(file, "").unwrap();
            fs::create_dir(directory).unwrap();
        }
        let names = Budget(4 * (size_of::<OsString>() + 1));
        for (kind, fits) in [("plain", true), ("linked", false), ("directories", false)] {
            let copied = RootFs(&layers).copy_within(kind.as_ref(), &dir.path().join(kind), names);
            assert_eq!(copied.is_ok(), fits, "{kind}: {copied:?}");
        }
    }

    #[test]
    fn a_container_does_not_see_the_image_below_a_standard_mount() {
        let dir = tempfile::tempdir().unwrap();
        let layers = [dir.path().to_owned()];
        fs::create_dir(dir.path().join("sys")).unwrap();
        symlink("/data", dir.path().join("sys/link")).unwrap();
        let files = RootFs(&layers);
        let path = Path::new("sys/link");
        assert_eq!(files.resolve(path).unwrap(), Path::new("data"));
        assert_eq!(files.resolve_in_container(path).unwrap(), path);
    }
}
