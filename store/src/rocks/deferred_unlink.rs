//! Keeps the SST files of an open RocksDB database open, so that RocksDB's unlink does not free their space at once
//! (see `gradual_delete`).
//!
//! Invariant: a file's space is freed only after its last hard link is gone, including the links in checkpoints.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, SystemTime};

use crate::gradual_delete;

/// How often the database directory is scanned for new and deleted SST files. Files that come and go between two scans
/// are small.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// File extension of RocksDB's tables.
const TABLE: &str = "sst";

/// A guard that keeps the SST files of a database directory open until it is dropped, so that the space of deleted
/// files can be freed gradually.
pub(super) struct DeferredUnlink {
    /// Dropping this sender ends the thread that scans the directory. `None` if the thread could not start.
    _until: Option<Sender<()>>,
}

impl DeferredUnlink {
    /// Starts a thread that tracks the SST files in `dir`, from when `may_track` returns true. Until then, or if the
    /// thread cannot start, a deleted file is freed at once when its last user closes it.
    pub(super) fn begin(dir: &Path, may_track: impl Fn() -> bool + Send + 'static) -> Self {
        let (until, ended) = channel();
        let tables = Tables {
            dir: dir.to_owned(),
            seen: None,
            again: false,
            held: BTreeMap::new(),
            elsewhere: Vec::new(),
        };
        let thread = std::thread::Builder::new().name("corten-held".to_owned());
        match thread.spawn(move || run(tables, &ended, &may_track)) {
            Ok(_) => Self {
                _until: Some(until),
            },
            Err(error) => {
                tracing::warn!(%error, "gradual deletion is unavailable; deleted SST files are freed at once");
                Self { _until: None }
            }
        }
    }
}

fn run(mut tables: Tables, ended: &Receiver<()>, may_track: &dyn Fn() -> bool) {
    loop {
        if may_track() {
            tables.look();
        }
        if ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
            tables.end();
            return;
        }
    }
}

struct Tables {
    dir: PathBuf,
    /// The directory's modification time at the last scan.
    seen: Option<SystemTime>,
    /// Whether to scan once more although the directory's modification time is unchanged. The directory may have
    /// changed again within the same tick of the file system's clock.
    again: bool,
    held: BTreeMap<OsString, File>,
    /// The SST files that were unlinked from the database directory but still have a hard link elsewhere, such as in a
    /// checkpoint.
    elsewhere: Vec<File>,
}

impl Tables {
    fn look(&mut self) {
        self.elsewhere.retain_mut(|file| {
            let gone = gradual_delete::is_unlinked(file);
            if gone && let Ok(file) = file.try_clone() {
                gradual_delete::free(file);
            }
            !gone
        });
        let changed = std::fs::metadata(&self.dir).and_then(|meta| meta.modified());
        let Ok(changed) = changed else {
            return;
        };
        let same = self.seen == Some(changed);
        if same && !self.again {
            return;
        }
        self.again = !same;
        self.seen = Some(changed);
        self.compare();
    }

    fn compare(&mut self) {
        let Ok(items) = std::fs::read_dir(&self.dir) else {
            return;
        };
        let mut before = std::mem::take(&mut self.held);
        for name in items.flatten().map(|item| item.file_name()) {
            if Path::new(&name).extension().is_none_or(|it| it != TABLE) {
                continue;
            }
            // RocksDB never reuses a file name, so a file that is already open under this name is still the right file.
            let file = before.remove(&name);
            if let Some(file) = file.or_else(|| open(&self.dir.join(&name))) {
                self.held.insert(name, file);
            }
        }
        for file in before.into_values() {
            if gradual_delete::is_unlinked(&file) {
                gradual_delete::free(file)
            } else {
                self.elsewhere.push(file)
            }
        }
    }

    /// Hands all tracked SST files over to gradual deletion, which frees those that were unlinked and only closes the
    /// others. Called after the database was closed.
    fn end(self) {
        for file in self.held.into_values().chain(self.elsewhere) {
            gradual_delete::free(file);
        }
    }
}

/// Opens an SST file so that its deletion can be detected by its link count. `None` if the file cannot be opened, or if
/// its link count already reads as zero, as on file systems that do not report link counts.
fn open(path: &Path) -> Option<File> {
    let file = File::options().write(true).open(path).ok()?;
    (!gradual_delete::is_unlinked(&file)).then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gradual_delete::size;
    use crate::gradual_delete::tests::{made, wait_until_freed};

    fn tables(dir: &Path) -> Tables {
        Tables {
            dir: dir.to_owned(),
            seen: None,
            again: false,
            held: BTreeMap::new(),
            elsewhere: Vec::new(),
        }
    }

    #[test]
    fn an_sst_file_is_freed_gradually_after_its_last_unlink() {
        let dir = tempfile::tempdir().expect("temp dir");
        let copies = tempfile::tempdir().expect("temp dir");
        let one = dir.path().join("1.sst");
        let two = dir.path().join("2.sst");
        let first = made(&one);
        let second = made(&two);
        std::fs::write(dir.path().join("LOCK"), "").expect("written");
        let copy = copies.path().join("1.sst");
        std::fs::hard_link(&one, &copy).expect("linked");
        let mut tables = tables(dir.path());
        tables.look();
        assert_eq!(tables.held.len(), 2, "tables and nothing else");
        std::fs::remove_file(&one).expect("removed");
        std::fs::remove_file(&two).expect("removed");
        tables.look();
        assert!(tables.held.is_empty());
        wait_until_freed(&second);
        assert_eq!((tables.elsewhere.len(), size(&first)), (1, 5 << 20));
        std::fs::remove_file(&copy).expect("removed");
        tables.look();
        assert!(tables.elsewhere.is_empty());
        wait_until_freed(&first);
    }

    #[test]
    fn an_sst_file_created_within_one_mtime_tick_is_tracked() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut tables = tables(dir.path());
        tables.look();
        let changed = tables.seen.expect("looked");
        let _file = made(&dir.path().join("1.sst"));
        File::open(dir.path())
            .and_then(|dir| dir.set_modified(changed))
            .expect("set back");
        tables.look();
        assert_eq!(tables.held.len(), 1);
    }

    #[test]
    fn tables_of_a_database_that_is_only_closed_stay() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = made(&dir.path().join("1.sst"));
        let mut tables = tables(dir.path());
        tables.look();
        tables.end();
        let gone = dir.path().join("2.sst");
        let behind = made(&gone);
        gradual_delete::remove(&gone).expect("removed");
        wait_until_freed(&behind);
        assert_eq!(size(&file), 5 << 20);
    }
}
