//! Test helpers that find and corrupt the files of a store member.

use std::path::{Path, PathBuf};

/// A member's files with the given extension, largest first.
pub(crate) fn files(dir: &Path, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut directories = vec![dir.to_owned()];
    while let Some(directory) = directories.pop() {
        for item in std::fs::read_dir(directory).expect("a folder") {
            let path = item.expect("an item").path();
            if path.is_dir() {
                directories.push(path);
            } else if path.to_str().is_some_and(|path| path.ends_with(ending)) {
                found.push(path);
            }
        }
    }
    found.sort_by_cached_key(|path| std::cmp::Reverse(size(path)));
    found
}

/// Corrupts `count` bytes of a file from the offset `from`.
fn flip(path: &Path, from: usize, count: usize) {
    let mut data = std::fs::read(path).expect("read");
    data[from..from + count]
        .iter_mut()
        .for_each(|byte| *byte ^= 0x55);
    std::fs::write(path, data).expect("written");
}

/// Corrupts 16 bytes in the middle of the records of the last WAL segment under the data directory `dir`.
pub(super) fn damage_log(dir: &Path) {
    // The first segment of a new cluster ends after a few records, when the format of the log changes.
    let log = files(&dir.join("wal"), ".wal")
        .into_iter()
        .max()
        .expect("a log");
    let data = std::fs::read(&log).expect("read");
    let end = data.iter().rposition(|byte| *byte != 0).expect("not empty");
    flip(&log, end / 2, 16);
}

/// The table files that RocksDB has recorded in its MANIFEST. RocksDB deletes the file of an unfinished flush at its
/// next start, so damage to such a file would go unnoticed.
pub(super) fn tables(dir: &Path) -> Vec<PathBuf> {
    let modified = |path: &PathBuf| std::fs::metadata(path).and_then(|it| it.modified()).ok();
    let mut found = files(&dir.join("state"), "");
    let is_manifest = |path: &&PathBuf| path.to_string_lossy().contains("/MANIFEST-");
    let recorded = found.iter().filter(is_manifest).filter_map(modified).max();
    found.retain(|path| {
        path.extension().is_some_and(|it| it == "sst")
            && size(path) > 500
            && modified(path) <= recorded
    });
    found
}

/// The size of a file in bytes. Zero for a file that a running member has just deleted.
fn size(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |it| it.len())
}

/// Corrupts every table file under the data directory `dir`, so that RocksDB fails to open.
pub(super) fn damage_tables(dir: &Path) {
    let tables = tables(dir);
    assert!(!tables.is_empty(), "nothing was flushed yet");
    for table in tables {
        // Corrupt the footer, which is the first part of a table file that RocksDB reads.
        flip(
            &table,
            usize::try_from(size(&table)).expect("small") - 40,
            40,
        );
    }
}

pub(super) fn damage_one_block(dir: &Path) {
    flip(&tables(dir)[0], 3_000, 16);
}
