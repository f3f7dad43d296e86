//! What a loss of power would take from folders: the names made, moved and removed since their folder was synced.
//!
//! All of it, which is the worst that a file system may do; a name that came from another folder stays with the sync of the one
//! that it came to. Invariant: what a removed name led to is kept until its removal is durable.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::fs::renameat;

pub(super) struct Names {
    /// Holds what removed names led to.
    grave: tempfile::TempDir,
    /// The same, open.
    directory: Arc<File>,
    next: AtomicU64,
    changes: Mutex<Vec<Change>>,
}

/// A change of one name that is not durable.
struct Change {
    name: Name,
    before: Before,
}

/// A name in a folder, which may have moved since.
struct Name {
    directory: Arc<File>,
    ino: u64,
    name: OsString,
}

/// What a name was before its change.
enum Before {
    Free,
    /// It led to what is held here now.
    Removed(Name),
    /// What it leads to had this name.
    Moved(Name),
}

impl Default for Names {
    fn default() -> Self {
        let grave = tempfile::tempdir().expect("temp dir");
        Self {
            directory: Arc::new(File::open(grave.path()).expect("opened")),
            grave,
            next: AtomicU64::default(),
            changes: Mutex::default(),
        }
    }
}

impl Names {
    /// Called after a name was made.
    pub(super) fn made(&self, path: &Path) -> io::Result<()> {
        let mut changes = self.changes.lock();
        let name = name(&changes, path)?;
        let before = Before::Free;
        changes.push(Change { name, before });
        Ok(())
    }

    /// Removes a name; a folder's only if it is empty.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        if path.symlink_metadata()?.is_dir() && path.read_dir()?.next().is_some() {
            return Err(io::Error::from_raw_os_error(libc::ENOTEMPTY));
        }
        let mut changes = self.changes.lock();
        let (name, held) = (name(&changes, path)?, self.held());
        relocate(&name, &held)?;
        let before = Before::Removed(held);
        changes.push(Change { name, before });
        Ok(())
    }

    /// Moves a file or folder, in the place of another if there is one.
    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut changes = self.changes.lock();
        if to.symlink_metadata().is_ok_and(|meta| meta.is_file()) {
            // A second name, so that nobody finds the first one free.
            let held = self.held();
            std::fs::hard_link(to, self.grave.path().join(&held.name))?;
            let (name, before) = (name(&changes, to)?, Before::Removed(held));
            changes.push(Change { name, before });
        }
        let before = Before::Moved(name(&changes, from)?);
        std::fs::rename(from, to)?;
        let name = name(&changes, to)?;
        changes.push(Change { name, before });
        Ok(())
    }

    /// The folder of this inode was synced.
    pub(super) fn synced(&self, ino: u64) {
        let mut changes = self.changes.lock();
        let mut directories = HashSet::from([ino]);
        // From the last to the first: what was in a folder that is gone went before it.
        for number in (0..changes.len()).rev() {
            if !directories.contains(&changes[number].name.ino) {
                continue;
            }
            if let Before::Removed(held) = changes.remove(number).before {
                directories.extend(self.forget(&held));
            }
        }
    }

    /// Everything that is not durable goes back.
    pub(super) fn lose(&self) {
        for Change { name, before } in self.changes.lock().drain(..).rev() {
            let undone = match before {
                Before::Free => relocate(&name, &self.held()),
                Before::Removed(held) => relocate(&held, &name),
                Before::Moved(from) => relocate(&name, &from),
            };
            match undone {
                // Its folder is gone for good, or it has moved on and stays there.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                undone => undone.expect("taken back"),
            }
        }
    }

    /// A free place for what a name led to.
    fn held(&self) -> Name {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Name {
            directory: Arc::clone(&self.directory),
            ino: 0,
            name: number.to_string().into(),
        }
    }

    /// Gives the inode of a folder that is gone for good.
    fn forget(&self, held: &Name) -> Option<u64> {
        let path = self.grave.path().join(&held.name);
        let meta = path.symlink_metadata().expect("what was removed");
        if meta.is_dir() {
            std::fs::remove_dir_all(path).expect("removed for good");
            return Some(meta.ino());
        }
        std::fs::remove_file(path).expect("removed for good");
        None
    }
}

/// A name by its folder, opened once for all changes.
fn name(changes: &[Change], path: &Path) -> io::Result<Name> {
    let (parent, name) = path.parent().zip(path.file_name()).expect("not the root");
    let ino = parent.metadata()?.ino();
    let mut known = changes.iter().map(|change| &change.name);
    let directory = match known.find(|name| name.ino == ino) {
        Some(name) => Arc::clone(&name.directory),
        None => Arc::new(File::open(parent)?),
    };
    let name = name.to_owned();
    Ok(Name {
        directory,
        ino,
        name,
    })
}

fn relocate(from: &Name, to: &Name) -> io::Result<()> {
    Ok(renameat(
        &from.directory,
        &from.name,
        &to.directory,
        &to.name,
    )?)
}
