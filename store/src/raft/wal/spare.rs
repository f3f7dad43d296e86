//! The spare segment of the write-ahead log: a preallocated file that becomes the next segment by a rename. Its blocks
//! are never free, so a program that fills the disk cannot take them.
//!
//! Invariant: nothing is written to the file while it has the spare's name, so it holds only zeros.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use crate::disk::space::free_bytes;

/// The name of the spare segment in the log's directory. Without the ending `.wal`, recovery does not read it.
const NAME: &str = "spare";

/// The spare segment of one write-ahead log, which may be missing for the moment.
#[derive(Debug)]
pub(crate) struct Spare {
    dir: PathBuf,
    bytes: u64,
    /// Whether the file is complete. Only `refill` sets this and only `take` clears it, and each of them touches the
    /// file only while the other does not.
    is_ready: AtomicBool,
}

impl Spare {
    /// Returns the handle for a spare segment of `bytes` in the log's directory `dir`. It does no IO.
    pub(crate) fn new(dir: &Path, bytes: u64) -> Self {
        Self {
            dir: dir.to_owned(),
            bytes,
            is_ready: AtomicBool::new(false),
        }
    }

    /// The bytes that the spare segment holds ready. Zero while it is missing.
    pub(super) fn bytes(&self) -> u64 {
        if self.is_ready.load(Ordering::Acquire) {
            self.bytes
        } else {
            0
        }
    }

    /// Finds the spare segment on the disk, or allocates it if the disk has room for two. A file system without
    /// preallocation gets no spare. Only one thread may call this at a time.
    pub(super) fn refill(&self) -> io::Result<()> {
        if self.is_ready.load(Ordering::Acquire) {
            return Ok(());
        }
        let path = self.dir.join(NAME);
        let is_complete = std::fs::metadata(&path)
            .is_ok_and(|found| found.len() == self.bytes && found.blocks() * 512 >= self.bytes);
        if !is_complete {
            if free_bytes(&self.dir) < 2 * self.bytes {
                return Ok(());
            }
            let file = File::create(&path)?;
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, self.bytes) {
                Err(Errno::OPNOTSUPP) => return Ok(()),
                allocated => allocated?,
            }
            file.sync_all()?;
        }
        self.is_ready.store(true, Ordering::Release);
        Ok(())
    }

    /// Renames the spare segment to `segment`, and returns whether there was one. The caller must sync the directory
    /// before it writes to the segment.
    pub(super) fn take(&self, segment: &Path) -> bool {
        if !self.is_ready.load(Ordering::Acquire) {
            return false;
        }
        let renamed = std::fs::rename(self.dir.join(NAME), segment);
        self.is_ready.store(false, Ordering::Release);
        if let Err(error) = &renamed {
            tracing::warn!(%error, "cannot use the spare WAL segment");
        }
        renamed.is_ok()
    }
}
