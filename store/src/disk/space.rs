//! Measures the free space of the store's disk, and recognizes the errors for which the disk is to blame.
//!
//! Invariant: nothing here needs free space to work.

use std::fmt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

/// A file system with fewer free inodes than this counts as full. One flush of RocksDB creates several files.
const INODES_MIN: u64 = 16;

/// A condition of the disk that keeps the store from writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// The file system has no free blocks or inodes.
    Full,
    /// The file system is mounted read-only, or the kernel has made it so after an error.
    ReadOnly,
    /// The device reports I/O errors.
    Failing,
}

impl DiskFault {
    /// The fault that an error's message names. The message is searched, because RocksDB and openraft pass on the
    /// operating system's errors only as text.
    pub(crate) fn named_in(error: &impl fmt::Display) -> Option<Self> {
        let message = error.to_string();
        let texts = [
            ("No space left on device", Self::Full),
            ("Read-only file system", Self::ReadOnly),
            ("Input/output error", Self::Failing),
        ];
        let mut texts = texts.into_iter();
        texts.find_map(|(text, fault)| message.contains(text).then_some(fault))
    }
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "full",
            Self::ReadOnly => "read-only",
            Self::Failing => "failing",
        })
    }
}

/// Whether `error` was caused by a full disk.
pub(crate) fn is_full(error: &impl fmt::Display) -> bool {
    DiskFault::named_in(error) == Some(DiskFault::Full)
}

/// The free bytes on the file system of `path`, or zero if it is out of inodes. Unlimited (`u64::MAX`) if they cannot
/// be read, in which case a failing write detects a full disk.
pub(crate) fn free_bytes(path: &Path) -> u64 {
    match rustix::fs::statvfs(path) {
        // File systems that make inodes on demand report a total of zero.
        Ok(disk) if disk.f_files > 0 && disk.f_ffree < INODES_MIN => 0,
        Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize),
        Err(error) => {
            tracing::debug!(%error, "cannot read the free disk space");
            u64::MAX
        }
    }
}

/// Whether the existing `file` is on a read-only file system. The file is opened for writing, because after an error
/// recent kernels refuse writes to ext4 without setting the mount's read-only flag.
pub(crate) fn is_read_only(file: &Path) -> bool {
    let opened = rustix::fs::open(file, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
    opened.err() == Some(Errno::ROFS)
}
