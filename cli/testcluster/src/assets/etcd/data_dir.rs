//! The directory of `--data-dir`, which holds the store's content between a clean stop and the next start.
//!
//! Invariant: the store never starts empty in a directory that holds data. It loads that data, or fails.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use corten_base::file::{Durability, replace};
use corten_store_services::memory::{Memory, Settings};

/// The file in the data directory that holds the store's content.
const STATE_FILE: &str = "state.corten";
/// The directory in which the real etcd keeps its data.
const ETCD_DIRECTORY: &str = "member";

/// A data directory, which no other process can open while this value exists.
pub(super) struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if it is missing, and locks it.
    pub(super) fn open(path: PathBuf) -> Result<Self> {
        let shown = path.display();
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        let lock = created.and_then(|()| File::open(&path));
        let lock = lock.with_context(|| format!("cannot open the data directory {shown}"))?;
        // Other errors are ignored, because some network file systems cannot lock a directory.
        ensure!(
            !matches!(lock.try_lock(), Err(TryLockError::WouldBlock)),
            "another process uses the data directory {shown}"
        );
        ensure!(
            !path.join(ETCD_DIRECTORY).exists(),
            "{shown} holds the data of a real etcd, which a test cluster cannot read"
        );
        Ok(Self { path, _lock: lock })
    }

    /// Starts a store with the saved content, or an empty store if nothing was saved.
    pub(super) fn load(&self, settings: Settings) -> Result<Memory> {
        let file = self.path.join(STATE_FILE);
        let failed = || format!("cannot load {} (remove it to start empty)", file.display());
        match fs::read(&file) {
            Ok(saved) => Memory::load_with(&saved, settings).with_context(failed),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Memory::with(settings)),
            Err(error) => Err(error).with_context(failed),
        }
    }

    /// Replaces the saved content atomically, without fsync. Does nothing if the directory has been removed.
    pub(super) fn save(&self, store: &Memory) -> Result<()> {
        let file = self.path.join(STATE_FILE);
        match replace(&file, &store.save(), 0o600, Durability::Unsynced) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot write {}", file.display()))
            }
            _ => Ok(()),
        }
    }
}
