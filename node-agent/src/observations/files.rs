//! Looks into directories that a container or an image has made: its layers and its volumes.
//!
//! Invariant: one request reads a bounded number of entries, and resolves no symbolic link outside a root.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use corten_base::tenants::FairPermit;
use rustix::fs::{Dir, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

/// The number of entries that are read of one directory.
const ENTRIES_MAX: usize = 32;
/// The number of directories that one search for files reads.
const DIRECTORIES_MAX: usize = 64;
/// The number of directories that one request reads in all layers and volumes of a pod together.
const READS_MAX: usize = 2048;

/// The work on one request for observations: its turn, and the number of directories that it has read.
pub(super) struct Search {
    _turn: FairPermit,
    reads: AtomicUsize,
}

/// The directories below a root that have files of their own.
pub(super) struct Found {
    /// Their paths from the root, the shallowest first. A directory below another of them is left out.
    pub(super) directories: Vec<String>,
    /// Whether all directories were read in full.
    pub(super) is_complete: bool,
}

impl Search {
    pub(super) fn new(turn: FairPermit) -> Self {
        Self {
            _turn: turn,
            reads: AtomicUsize::new(0),
        }
    }

    /// Searches `root` for regular files. A path for which `is_ignored` holds is neither counted nor entered.
    pub(super) fn with_files(&self, root: &Path, is_ignored: impl Fn(&str) -> bool) -> Found {
        let mut found = Found {
            directories: Vec::new(),
            is_complete: true,
        };
        let mut pending = VecDeque::from([String::new()]);
        for _ in 0..DIRECTORIES_MAX {
            let Some(directory) = pending.pop_front() else {
                return found;
            };
            let all = self.entries(root, &format!("{directory}/"));
            found.is_complete &= all.as_ref().is_ok_and(|it| it.len() < ENTRIES_MAX);
            let all = all.into_iter().flatten();
            let paths = all.map(|(name, kind)| (format!("{directory}/{name}"), kind));
            let counted = paths.filter(|(path, _)| !is_ignored(path));
            let (below, files): (Vec<_>, Vec<_>) =
                counted.partition(|(_, it)| *it == FileType::Directory);
            let has_files = files.iter().any(|(_, it)| *it != FileType::CharacterDevice);
            if has_files {
                found.directories.push(directory.clone());
            }
            // A file at the root says nothing about the directories beside it.
            if !has_files || directory.is_empty() {
                pending.extend(below.into_iter().map(|(path, _)| path));
            }
        }
        found.is_complete &= pending.is_empty();
        found
    }

    /// The first entries of the directory `path` below `root`, each with its type. In a layer, a character device is a
    /// whiteout. Fails once the request has used up its reads.
    pub(super) fn entries(
        &self,
        root: &Path,
        path: &str,
    ) -> rustix::io::Result<Vec<(String, FileType)>> {
        if self.reads.fetch_add(1, Ordering::Relaxed) >= READS_MAX {
            return Err(Errno::AGAIN);
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(root, flags, Mode::empty())?;
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
        let dir = rustix::fs::openat2(&root, path, flags, Mode::empty(), resolve)?;
        let all = Dir::new(dir)?.map_while(Result::ok).map(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            (name, entry.file_type())
        });
        let named = all.filter(|(name, _)| name != "." && name != "..");
        Ok(named.take(ENTRIES_MAX).collect())
    }
}

#[cfg(test)]
mod tests {
    use corten_base::tenants::{FairSemaphore, Tenant};

    use super::*;

    async fn search() -> Search {
        Search::new(
            FairSemaphore::new(1, 1)
                .acquire(&Tenant::of("shop"), 1)
                .await,
        )
    }

    #[tokio::test]
    async fn one_request_reads_a_bounded_number_of_directories() {
        let root = tempfile::tempdir().unwrap();
        let search = search().await;
        for _ in 0..READS_MAX {
            assert!(search.with_files(root.path(), |_| false).is_complete);
        }
        assert!(!search.with_files(root.path(), |_| false).is_complete);
    }

    #[tokio::test]
    async fn a_link_does_not_lead_out_of_the_root() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("link")).unwrap();
        assert_eq!(
            search().await.entries(root.path(), "/link"),
            Err(Errno::NOENT)
        );
    }

    #[tokio::test]
    async fn the_shallowest_directories_with_files_are_found() {
        let root = tempfile::tempdir().unwrap();
        for directory in ["var/lib/db/base", "tmp", "empty/too"] {
            std::fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        for file in ["var/lib/db/version", "var/lib/db/base/1", "tmp/lock"] {
            std::fs::write(root.path().join(file), "").unwrap();
        }
        let found = search()
            .await
            .with_files(root.path(), |path| path == "/tmp");
        assert_eq!(found.directories, ["/var/lib/db"]);
        let found = search()
            .await
            .with_files(&root.path().join("empty"), |_| false);
        assert!(found.directories.is_empty() && found.is_complete);
    }
}
