//! Updates the files of a ConfigMap, Secret, downward API or projected volume atomically, so that a reader always sees
//! one complete version. A new version is written to a new directory, and then the `..data` link is replaced by one
//! rename. The layout is upstream's (`pkg/volume/util/atomic_writer.go`), because programs watch for it.
//!
//! Invariant: no link is followed and only regular files are opened, because a directory that is mounted into a
//! container, even read-only, may hold entries that the agent did not make.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::fs::{self, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{PermissionsExt, fchown, lchown, symlink};
use std::path::Path;

use rustix::fs::{Mode, OFlags, Stat, mkdirat, openat};
use rustix::io::Errno;
use sha2::{Digest, Sha256};

use crate::tree::{self, Bounds};

/// One file of a volume: its content, its mode bits, and its owner. An `owner` of `None` means root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct File {
    pub(super) content: Vec<u8>,
    pub(super) mode: u32,
    pub(super) owner: Option<u32>,
}

const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";
/// The maximum length of a file's path in a volume, as in Linux and upstream (`pkg/volume/util/atomic_writer.go`). It
/// also bounds the depth of the volume's directory tree.
const PATH_MAX: usize = 4096;

/// Atomically replaces the content of the volume at `dir` with exactly `files`, whose paths must be relative and clean.
/// Writes no new version if the content is unchanged.
pub(super) fn write(
    dir: &Path,
    files: &BTreeMap<String, File>,
    group: Option<u32>,
) -> io::Result<()> {
    if same(dir, files) {
        return links(dir, files); // a crash may have come between the swap and the links
    }
    let version = format!("..{}-{}", uuid::Uuid::new_v4(), paths_digest(files));
    // A partly written version of the volume is removed, because each retry would add another that no limit counts.
    write_version(dir, Path::new(&version), files, group)
        .inspect_err(|_| drop(tree::remove(&dir.join(&version))))?;
    links(dir, files)?;
    drop_old(dir, &version)
}

/// Writes `files` into the new directory `version` of a volume, and points the `..data` link at that directory.
fn write_version(
    dir: &Path,
    version: &Path,
    files: &BTreeMap<String, File>,
    group: Option<u32>,
) -> io::Result<()> {
    let fresh = dir.join(version);
    fs::create_dir(&fresh)?;
    fs::set_permissions(&fresh, Permissions::from_mode(0o755))?;
    for (path, file) in files {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let mut target = open(dir, &version.join(path), flags)?;
        target.write_all(&file.content)?;
        // With an `fsGroup`, the files must be readable by that group, whatever their mode says.
        let mode = if group.is_some() {
            file.mode | 0o440
        } else {
            file.mode
        };
        if file.owner.or(group).is_some() {
            crate::supervisor::user_namespace::check_ids(file.owner, group)?;
            fchown(&target, file.owner, group)?;
        }
        target.set_permissions(Permissions::from_mode(mode))?;
    }
    let swap = dir.join(DATA_NEW);
    let _ = tree::remove(&swap); // left by a crash
    symlink(version, &swap)?;
    fs::rename(&swap, dir.join(DATA))
}

/// Whether the volume at `dir` has a complete version of its files, which its `..data` link points to.
pub(super) fn is_written(dir: &Path) -> bool {
    dir.join(DATA).is_dir()
}

/// Reads a regular file from the version of a volume that `..data` points to. Returns `None` if the file is missing, is
/// not a regular file, or is longer than `bytes_max`.
pub(super) fn read(dir: &Path, path: &str, bytes_max: usize) -> Option<Vec<u8>> {
    let version = fs::read_link(dir.join(DATA)).ok()?;
    // The file is first opened only with `O_PATH`, to check that it is a regular file. Really opening a device or a
    // pipe would have side effects.
    let found = open(dir, &version.join(path), OFlags::PATH).ok()?;
    let meta = found.metadata().ok()?;
    if !meta.is_file() || meta.len() > bytes_max as u64 {
        return None;
    }
    // The file is opened without blocking. The pod may own the file and hold an `fcntl` lease on it, for which a
    // blocking open would wait.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let again = format!("/proc/self/fd/{}", found.as_raw_fd());
    let file = fs::File::from(rustix::fs::open(again, flags, Mode::empty()).ok()?);
    let mut content = Vec::new();
    file.take(meta.len()).read_to_end(&mut content).ok()?;
    Some(content)
}

/// Opens `path` below `dir` without following any link. With `CREATE` it makes the missing directories too.
fn open(dir: &Path, path: &Path, flags: OFlags) -> io::Result<fs::File> {
    if path.as_os_str().len() > PATH_MAX || path.has_root() || path.iter().any(|it| it == "..") {
        return Err(io::Error::other("a path is too long or leaves the volume"));
    }
    let always = OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut names = path.iter();
    let last = names.next_back().unwrap_or_default();
    let mut parent = OwnedFd::from(fs::File::open(dir)?);
    for name in names {
        if flags.contains(OFlags::CREATE) {
            match mkdirat(&parent, name, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let directory = OFlags::PATH | OFlags::DIRECTORY | always;
        parent = openat(&parent, name, directory, Mode::empty())?;
    }
    Ok(openat(&parent, last, flags | always, Mode::RUSR)?.into())
}

/// A digest of the paths of `files`. It is the suffix of the name of the directory that holds one version of a volume's
/// files, and so records which files the agent wrote there. Listing the directory would not show that, because mount
/// points may be added to it later.
fn paths_digest(files: &BTreeMap<String, File>) -> String {
    let mut digest = Sha256::new();
    for path in files.keys() {
        digest.update(path);
        digest.update(b"\0");
    }
    hex::encode(&digest.finalize()[..8])
}

/// Whether the current version of the volume at `dir` was written with exactly these `files`, and still has their
/// content.
fn same(dir: &Path, files: &BTreeMap<String, File>) -> bool {
    let Ok(version) = fs::read_link(dir.join(DATA)) else {
        return false;
    };
    let mut bounds = Bounds::MEASURING;
    let has_all = files.iter().all(|(path, file)| {
        read(dir, path, file.content.len()).is_some_and(|content| content == file.content)
    });
    // The version directories that release 0.1 wrote have no digest in their name, so their files are counted instead.
    has_all
        && (version.to_string_lossy().ends_with(&paths_digest(files))
            || tree::walk(&dir.join(version), &mut bounds, &mut FilesLeft(files.len())).is_ok())
}

/// A visitor that fails a directory walk when it finds more than the given number of entries that are not directories.
struct FilesLeft(usize);

impl tree::Visitor for FilesLeft {
    fn entry(&mut self, _: BorrowedFd<'_>, _: &CStr, stat: &Stat) -> io::Result<bool> {
        if !tree::is_directory(stat) {
            self.0 = self.0.checked_sub(1).ok_or(io::ErrorKind::InvalidData)?;
        }
        Ok(true)
    }
}

/// Creates the user-visible names in a volume, as symbolic links through `..data` for each top-level entry of `files`.
/// A link belongs to the owner of the file that it leads to, or of the last file in the directory that it leads to.
/// Removes the links of entries that are gone.
fn links(dir: &Path, files: &BTreeMap<String, File>) -> io::Result<()> {
    let tops: BTreeMap<&str, Option<u32>> = files
        .iter()
        .filter_map(|(path, file)| Some((path.split('/').next()?, file.owner)))
        .collect();
    for (top, owner) in &tops {
        let link = dir.join(top);
        // A mount point may have taken the link's name. Such an entry is left alone, as upstream does
        // (`pkg/volume/util/atomic_writer.go`).
        if link.symlink_metadata().is_err() {
            symlink(Path::new(DATA).join(top), &link)?;
            if owner.is_some() {
                lchown(&link, *owner, None)?;
            }
        }
    }
    for entry in fs::read_dir(dir)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let ours = fs::read_link(entry.path()).is_ok_and(|target| target.starts_with(DATA));
        if ours && !name.starts_with("..") && !tops.contains_key(name.as_str()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn drop_old(dir: &Path, current: &str) -> io::Result<()> {
    for entry in fs::read_dir(dir)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("..") && name != current && name != DATA && entry.file_type()?.is_dir()
        {
            tree::remove(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Writes a version of the volume at `dir` that has a single file.
    pub(crate) fn write_one(dir: &Path, path: &str, content: &str) {
        let file = File {
            content: content.into(),
            mode: 0o644,
            owner: None,
        };
        write(dir, &BTreeMap::from([(path.to_owned(), file)]), None).unwrap();
    }

    #[test]
    fn a_read_does_not_wait_for_a_lease() {
        use std::process::{Command, Stdio};
        let dir = tempfile::tempdir().unwrap();
        write_one(dir.path(), "key", "a");
        let script = "import fcntl, signal, sys; signal.signal(signal.SIGIO, signal.SIG_IGN); f = open('key'); \
            fcntl.fcntl(f, fcntl.F_SETLEASE, fcntl.F_WRLCK); print(flush=True); sys.stdin.read()";
        let mut holder = Command::new("python3")
            .args(["-c", script])
            .current_dir(&dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        holder.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        assert_eq!(read(dir.path(), "key", 1), None);
        assert!(crate::supervisor::text::read(dir.path().join("key")).is_err());
        holder.wait().unwrap();
        assert_eq!(read(dir.path(), "key", 1), Some(b"a".into()));
    }

    #[test]
    fn a_version_is_replaced_only_when_its_own_files_differ() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let version = || {
            write_one(dir, "a/key", "");
            dir.join(fs::read_link(dir.join(DATA)).unwrap())
        };
        let first = version();
        fs::create_dir(first.join("empty")).unwrap();
        fs::write(first.join("a/mount-point"), "").unwrap();
        assert_eq!(version(), first);
        fs::remove_file(first.join("a/key")).unwrap();
        nix::unistd::mkfifo(&first.join("a/key"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let second = version();
        assert_ne!(second, first);
        write(dir, &BTreeMap::new(), None).unwrap();
        assert!(!second.exists());
    }

    #[test]
    fn an_unchanged_version_of_an_earlier_release_stays() {
        let dir = tempfile::tempdir().unwrap();
        let old = dir.path().join("..old");
        fs::create_dir(&old).unwrap();
        fs::write(old.join("key"), "text").unwrap();
        symlink("..old", dir.path().join(DATA)).unwrap();
        write_one(dir.path(), "key", "text");
        assert!(old.exists());
    }

    #[test]
    fn files_are_neither_read_nor_written_through_links() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        write_one(dir, "a/key", "text");
        let version = fs::read_link(dir.join(DATA)).unwrap();
        symlink("a", dir.join(DATA).join("b")).unwrap();
        symlink("key", dir.join(DATA).join("a/link")).unwrap();
        assert_eq!(read(dir, "./a/key", 4).unwrap(), b"text");
        for (path, bytes_max) in [("a/key", 3), ("b/key", 4), ("a/link", 4)] {
            assert!(read(dir, path, bytes_max).is_none(), "{path}");
        }
        assert!(open(dir, &version.join("b/new"), OFlags::CREATE).is_err());
    }

    #[test]
    fn a_name_that_is_taken_does_not_stop_updates() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["key", DATA_NEW] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        write_one(dir.path(), "key", "text");
        assert_eq!(read(dir.path(), "key", 4).unwrap(), b"text");
    }
}
