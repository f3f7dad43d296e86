//! The file operations that the WAL needs, behind traits so that the simulation can decide which bytes survive a crash.
//!
//! Invariant: file content is durable only up to the last `sync_data`, and a name only after `sync_dir` of its
//! directory.

pub(crate) mod space;

use std::fmt::Debug;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::FallocateFlags;

/// The file system operations that the store's write-ahead log needs. The simulation has its own implementation.
pub(crate) trait Disk: Debug + Send + Sync + 'static {
    /// Creates a directory and any missing parent directories.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Locks `path` exclusively until the returned guard is dropped.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Names of the files in a directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates or truncates a file.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Unlinks a file. Its space may be freed later.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes names created or removed in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// An open file.
pub(crate) trait DiskFile: Send + Sync {
    /// File size in bytes, including preallocated space.
    fn size(&self) -> io::Result<u64>;
    /// Fills `data` from `offset` on, or fails.
    fn read_exact_at(&self, data: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all of `data` at `offset`.
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the contents durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes the contents and the metadata durable.
    fn sync_all(&self) -> io::Result<()>;
    /// Preallocates `bytes` for the file, so that a sync writes less metadata. Succeeds even if the file system lacks
    /// support or space, and the file then grows as it is written. A nearly full disk must not keep a member from
    /// starting, or from logging the deletions that free space.
    fn reserve(&self, bytes: u64) -> io::Result<()>;
    /// Zeroes the bytes in `from..to` without releasing their disk space.
    fn wipe(&self, from: u64, to: u64) -> io::Result<()>;
    /// Cuts off the preallocated space from the offset `end` on, if the file is that long.
    fn shorten(&self, end: u64) -> io::Result<()>;
}

/// The implementation of `Disk` on the host's real file system.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HostDisk;

impl Disk for HostDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path)?;
        let operation = rustix::fs::FlockOperation::NonBlockingLockExclusive;
        rustix::fs::flock(&file, operation).map_err(|error| {
            let kind = io::Error::from(error).kind();
            io::Error::new(kind, "another process uses this log")
        })?;
        Ok(Box::new(file))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for item in std::fs::read_dir(dir)? {
            // Names that are not UTF-8 are skipped, since the store never creates such files.
            names.extend(item?.file_name().into_string());
        }
        Ok(names)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut options = File::options();
        let file = options.create(true).truncate(true).read(true).write(true);
        Ok(Box::new(HostFile(file.open(path)?)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = File::options().read(true).write(true).open(path)?;
        Ok(Box::new(HostFile(file)))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        File::open(path)?.read_to_end(&mut data)?;
        Ok(data)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        crate::gradual_delete::remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        sync_dir(dir)
    }
}

/// The implementation of `DiskFile` for a file on the host's real file system.
struct HostFile(File);

impl HostFile {
    fn write_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        let zeros = vec![0; 1 << 20];
        for offset in (from..to).step_by(zeros.len()) {
            let left = usize::try_from(to - offset).unwrap_or(usize::MAX);
            self.0
                .write_all_at(&zeros[..left.min(zeros.len())], offset)?;
        }
        Ok(())
    }
}

impl DiskFile for HostFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_exact_at(&self, data: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(data, offset)
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.0, FallocateFlags::empty(), 0, bytes) {
            Ok(()) => Ok(()),
            Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            Err(error @ rustix::io::Errno::NOSPC) => {
                tracing::warn!(%error, bytes, "no disk space to preallocate a WAL segment");
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn shorten(&self, end: u64) -> io::Result<()> {
        self.0.set_len(end.min(self.size()?))
    }

    fn wipe(&self, from: u64, to: u64) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        // The fast ways below release the blocks for a moment on some file systems. On a disk that is nearly full,
        // another program could take them, so there the zeros are written.
        let disk = rustix::fs::fstatvfs(&self.0);
        if disk.is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < 2 * (to - from)) {
            return self.write_zeros(from, to);
        }
        match rustix::fs::fallocate(&self.0, FallocateFlags::ZERO_RANGE, from, to - from) {
            // Without ZERO_RANGE support, truncate and preallocate again.
            Err(rustix::io::Errno::OPNOTSUPP) => {
                self.0.set_len(from)?;
                self.reserve(to)
            }
            wiped => Ok(wiped?),
        }
    }
}

/// Replaces a small file in `dir` atomically and durably.
pub(crate) fn write_atomically(dir: &Path, name: &str, data: &[u8]) -> io::Result<()> {
    let new = dir.join(format!("{name}.new"));
    let mut file = File::create(&new)?;
    io::Write::write_all(&mut file, data)?;
    file.sync_all()?;
    std::fs::rename(new, dir.join(name))?;
    sync_dir(dir)
}

/// Makes names created or renamed in `dir` survive a power cut.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
