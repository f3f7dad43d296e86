//! Replaces a file atomically, by writing a temporary file beside it and renaming that.
//!
//! Invariant: no existing file is written to and no symbolic link at the path is followed, so the directory may be
//! one that other users can write to.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Whether a written file must survive a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The file and its directory are synced.
    Synced,
    /// Nothing is synced, so the file survives only the end of the process.
    Unsynced,
}

/// Replaces the file at `path` with one that holds `bytes` and has the permissions `mode`. The directory must exist. No
/// temporary file is left after an error. The users that the ACL of the caller's old file names keep their access.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    let (temporary, mut file) = create_beside(path, mode)?;
    let mut write = || -> io::Result<()> {
        #[cfg(target_os = "linux")]
        crate::acl::inherit(&file, path)?;
        file.write_all(bytes)?;
        if durability == Durability::Synced {
            file.sync_all()?;
        }
        fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    if durability == Durability::Synced {
        // Without a sync of the directory, a power loss could undo the rename but keep a later write, such as the
        // record that this file was written.
        File::open(path.with_file_name("."))?.sync_all()?;
    }
    Ok(())
}

/// Checks that [`replace`] can create its temporary file beside `path`, by creating and removing one.
pub fn check_replaceable(path: &Path) -> io::Result<()> {
    let (temporary, _) = create_beside(path, 0o600)?;
    fs::remove_file(temporary)
}

fn create_beside(path: &Path, mode: u32) -> io::Result<(PathBuf, File)> {
    let temporary = path.with_added_extension(format!("new-{:08x}", rand::random::<u32>()));
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode);
    let file = options.open(&temporary)?;
    Ok((temporary, file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_replaced_and_its_target_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("target");
        let link = directory.path().join("link");
        fs::write(&target, "old").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        replace(&link, b"new", 0o600, Durability::Synced).unwrap();
        assert_eq!(fs::read(&link).unwrap(), b"new");
        assert_eq!(fs::read(&target).unwrap(), b"old");
    }

    #[test]
    fn a_failure_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a-directory");
        fs::create_dir(&path).unwrap();
        check_replaceable(&path).unwrap();
        replace(&path, b"new", 0o600, Durability::Unsynced).unwrap_err();
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }
}
