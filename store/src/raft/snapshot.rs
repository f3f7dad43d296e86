//! A snapshot on disk: a directory with the files of a RocksDB checkpoint.
//!
//! This module neither creates nor sends snapshots. Invariant: a directory is deleted when its last handle is dropped,
//! unless it was installed. So snapshots never pile up, and a restart clears what a crash left.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A shared handle on a snapshot's directory. The directory is deleted when the last clone is dropped, unless `keep`
/// was called.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotDir {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    installed: AtomicBool,
}

impl SnapshotDir {
    /// Takes ownership of the snapshot directory at `path`, which may not exist yet.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            inner: Arc::new(Inner {
                path,
                installed: AtomicBool::new(false),
            }),
        }
    }

    /// Returns a snapshot without a directory, for callers that need only a snapshot's metadata. Sending it fails.
    pub(crate) fn placeholder() -> Self {
        let snapshot = Self::new(PathBuf::new());
        snapshot.keep();
        snapshot
    }

    /// Returns a handle on an unused directory name under `parent`. No other process may use `parent`.
    pub(crate) fn fresh(parent: &Path) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        std::fs::create_dir_all(parent)?;
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        Ok(Self::new(
            parent.join(format!("{}-{number}", std::process::id())),
        ))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Keeps the directory on drop, because its ownership has moved.
    pub(crate) fn keep(&self) {
        self.inner.installed.store(true, Ordering::Relaxed);
    }

    /// The names and sizes in bytes of the snapshot's files, sorted by name.
    pub(crate) fn files(&self) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for item in std::fs::read_dir(self.path())? {
            let item = item?;
            let name = item.file_name().into_string().map_err(|name| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("file name {name:?} in a snapshot"),
                )
            })?;
            files.push((name, item.metadata()?.len()));
        }
        files.sort();
        Ok(files)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if self.installed.load(Ordering::Relaxed) {
            return;
        }
        if let Err(error) = std::fs::remove_dir_all(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %self.path.display(), "cannot delete a snapshot that is no longer needed");
        }
    }
}

/// Creates a directory for snapshots, or empties it of those that an earlier process left behind. An existing directory
/// is kept, because a full disk would have no room for a new one.
pub(crate) fn clear(parent: &Path) -> io::Result<()> {
    std::fs::create_dir_all(parent)?;
    for item in std::fs::read_dir(parent)? {
        let item = item?;
        if item.file_type()?.is_dir() {
            std::fs::remove_dir_all(item.path())?;
        } else {
            std::fs::remove_file(item.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_goes_with_its_last_holder_unless_kept() {
        let parent = tempfile::tempdir().expect("temp dir");
        let dropped = SnapshotDir::fresh(parent.path()).expect("name");
        std::fs::create_dir(dropped.path()).expect("create");
        std::fs::write(dropped.path().join("a"), b"x").expect("write");
        assert_eq!(dropped.files().expect("list"), vec![("a".to_owned(), 1)]);
        let path = dropped.path().to_owned();
        let second = dropped.clone();
        drop(dropped);
        assert!(path.exists());
        drop(second);
        assert!(!path.exists());

        let kept = SnapshotDir::fresh(parent.path()).expect("name");
        std::fs::create_dir(kept.path()).expect("create");
        let path = kept.path().to_owned();
        kept.keep();
        drop(kept);
        assert!(path.exists());
    }
}
