//! A temporary file for the Events and the large objects of the watch cache that nobody is reading. The kernel keeps its pages only while
//! it has memory to spare. `docs/decisions/0083-memory-follows-the-work.md` says why they are not read from the store.
//!
//! Invariant: the file has no name, and its key exists only in this process's memory, so no Secret can be read from the disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use parking_lot::Mutex;

/// Extents begin at multiples of this, so that each can give its blocks back to the file system.
const BLOCK_BYTES: u64 = 4096;
/// The bytes that fit into an extent of one block, beside its authentication tag.
pub(super) const BLOCK_CAPACITY: usize = BLOCK_BYTES as usize - MAX_TAG_LEN;
/// The offset from which a new file is begun. Offsets are never used twice, and ext4 ends a file at 16 TiB.
const FILE_BYTES_MAX: u64 = 1 << 40;
/// The free space of the file system below which objects stay in memory. The store may need that space.
const FREE_BYTES_MIN: u64 = 2 << 30;

/// The spill file of one API server.
#[derive(Debug)]
pub(super) struct SpillFile {
    directory: PathBuf,
    /// The file that is being filled, with the offset of its next extent. `None` until the first write.
    current: Mutex<Option<(Arc<Segment>, u64)>>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The bytes of all extents that are in use.
    bytes: AtomicU64,
    /// The offsets and lengths of the extents that were dropped, and whose blocks are yet to be given back.
    dropped: Mutex<Vec<(Arc<Segment>, u64, u64)>>,
}

/// One file with its key. It is closed, and so deleted, with its last extent.
#[derive(Debug)]
struct Segment {
    file: File,
    key: LessSafeKey,
}

/// The bytes of one large object in the spill file, or of several small ones.
#[derive(Debug)]
pub(super) struct Extent {
    segment: Arc<Segment>,
    offset: u64,
    length: usize,
    shared: Arc<Shared>,
}

impl SpillFile {
    /// Prepares a spill file in `directory`. Fails if the directory is on a tmpfs, whose files take memory themselves, or on
    /// a file system that cannot punch holes, where deleted objects would keep their disk space.
    pub(super) fn create(directory: &Path) -> io::Result<Self> {
        let segment = Segment::create(directory)?;
        system::require_disk(&segment.file)?;
        system::punch_hole(&segment.file, 0, BLOCK_BYTES)?;
        Ok(Self {
            directory: directory.to_owned(),
            current: Mutex::default(),
            shared: Arc::default(),
        })
    }

    /// The bytes of all objects in the file.
    pub(super) fn bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    /// Writes `parts` to one extent, without gaps. `None` if the disk is nearly full or fails, and the caller must then keep
    /// them. Blocks.
    pub(super) fn write(&self, parts: &[&[u8]]) -> Option<Extent> {
        let written = self.try_write(parts);
        written
            .inspect_err(|error| tracing::debug!(%error, "an object stays in memory"))
            .ok()
    }

    fn try_write(&self, parts: &[&[u8]]) -> io::Result<Extent> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let extent = self.allocate(length + AES_256_GCM.tag_len())?;
        let Segment { file, key } = &*extent.segment;
        if system::free_bytes(file)? < FREE_BYTES_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut sealed = Vec::with_capacity(extent.length);
        for part in parts {
            sealed.extend_from_slice(part);
        }
        key.seal_in_place_append_tag(extent.nonce(), Aad::empty(), &mut sealed)
            .map_err(io::Error::other)?;
        file.write_all_at(&sealed, extent.offset)?;
        Ok(extent)
    }

    fn allocate(&self, length: usize) -> io::Result<Extent> {
        let mut current = self.current.lock();
        let (segment, offset) = match current.take().filter(|it| it.1 < FILE_BYTES_MAX) {
            Some(current) => current,
            None => (Arc::new(Segment::create(&self.directory)?), 0),
        };
        let extent = Extent {
            segment: Arc::clone(&segment),
            offset,
            length,
            shared: Arc::clone(&self.shared),
        };
        *current = Some((segment, offset + extent.span()));
        self.shared
            .bytes
            .fetch_add(extent.span(), Ordering::Relaxed);
        Ok(extent)
    }

    /// Whether [`SpillFile::free_dropped`] has work.
    pub(super) fn has_dropped(&self) -> bool {
        !self.shared.dropped.lock().is_empty()
    }

    /// Gives the blocks of the dropped extents back to the file system. Blocks.
    pub(super) fn free_dropped(&self) {
        let dropped = std::mem::take(&mut *self.shared.dropped.lock());
        for (segment, offset, span) in dropped {
            if let Err(error) = system::punch_hole(&segment.file, offset, span) {
                tracing::debug!(%error, "cannot free blocks of the spill file");
            }
        }
    }
}

impl Segment {
    fn create(directory: &Path) -> io::Result<Self> {
        let mut secret = [0; 32];
        aws_lc_rs::rand::fill(&mut secret).map_err(io::Error::other)?;
        let key = UnboundKey::new(&AES_256_GCM, &secret).map_err(io::Error::other)?;
        Ok(Self {
            file: system::unnamed_file(directory)?,
            key: LessSafeKey::new(key),
        })
    }
}

impl Extent {
    /// The bytes that were written. If the disk has lost them, the process ends, because the cache cannot leave an object
    /// out. It loads everything from the store when it starts again.
    pub(super) fn read(&self) -> Vec<u8> {
        self.try_read().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the spill file of the watch cache; check the disk of `spill_dir`");
            std::process::abort()
        })
    }

    fn try_read(&self) -> io::Result<Vec<u8>> {
        let Segment { file, key } = &*self.segment;
        let mut bytes = vec![0; self.length];
        file.read_exact_at(&mut bytes, self.offset)?;
        let opened = key.open_in_place(self.nonce(), Aad::empty(), &mut bytes);
        let length = opened.map_err(io::Error::other)?.len();
        bytes.truncate(length);
        Ok(bytes)
    }

    /// The offset is a safe nonce, because each file has its own key, and no offset of a file is written twice.
    fn nonce(&self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.offset.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    /// The bytes that the extent takes on the disk.
    fn span(&self) -> u64 {
        (self.length as u64).next_multiple_of(BLOCK_BYTES)
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        self.shared.bytes.fetch_sub(self.span(), Ordering::Relaxed);
        let dropped = (Arc::clone(&self.segment), self.offset, self.span());
        self.shared.dropped.lock().push(dropped);
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::fs::File;
    use std::io;
    use std::path::Path;

    use rustix::fs::{self, FallocateFlags, Mode, OFlags};

    /// The `f_type` of a tmpfs, from the kernel's `include/uapi/linux/magic.h`.
    const TMPFS_MAGIC: fs::FsWord = 0x0102_1994;

    pub(super) fn unnamed_file(directory: &Path) -> io::Result<File> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        Ok(fs::open(directory, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    pub(super) fn require_disk(file: &File) -> io::Result<()> {
        match fs::fstatfs(file)?.f_type {
            TMPFS_MAGIC => Err(io::Error::other("the directory is on a tmpfs")),
            _ => Ok(()),
        }
    }

    pub(super) fn free_bytes(file: &File) -> io::Result<u64> {
        let stats = fs::fstatvfs(file)?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    pub(super) fn punch_hole(file: &File, offset: u64, length: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fs::fallocate(file, flags, offset, length)?)
    }
}

/// Only test clusters run on other systems, and they keep all objects in memory.
#[cfg(not(target_os = "linux"))]
mod system {
    use std::fs::File;
    use std::io::{ErrorKind, Result};
    use std::path::Path;

    pub(super) fn unnamed_file(_directory: &Path) -> Result<File> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(super) fn require_disk(_file: &File) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(super) fn free_bytes(_file: &File) -> Result<u64> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(super) fn punch_hole(_file: &File, _offset: u64, _length: u64) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    const TEXT: &[u8] = b"the password of the database";

    fn spill_file() -> SpillFile {
        SpillFile::create(Path::new("/var/tmp")).expect("/var/tmp is on a disk")
    }

    #[test]
    fn the_disk_holds_neither_a_name_nor_plain_text() {
        let extent = spill_file().write(&[&TEXT.repeat(1000)]).expect("written");
        assert_eq!(extent.read(), TEXT.repeat(1000));
        let file = &extent.segment.file;
        let mut raw = vec![0; extent.length];
        file.read_exact_at(&mut raw, 0).expect("read");
        assert!(!raw.windows(TEXT.len()).any(|window| window == TEXT));
        assert_eq!(file.metadata().expect("metadata").nlink(), 0);
    }

    #[test]
    fn a_dropped_extent_gives_its_blocks_back_and_leaves_its_neighbours_intact() {
        let spill = spill_file();
        let write = |byte| spill.write(&[&[byte; 100_000]]).expect("written");
        let [first, second, third] = [1, 2, 3].map(write);
        let blocks = || first.segment.file.metadata().expect("metadata").blocks();
        let before = blocks();
        drop(second);
        assert!(spill.has_dropped());
        spill.free_dropped();
        assert!(blocks() <= before - 100_000 / 512);
        assert_eq!(spill.bytes(), 2 * first.span());
        assert_eq!(first.read(), [1; 100_000]);
        assert_eq!(third.read(), [3; 100_000]);
    }

    #[test]
    fn damage_is_an_error_and_never_other_bytes() {
        let extent = spill_file().write(&[TEXT]).expect("written");
        let file = &extent.segment.file;
        file.write_all_at(&[0; 8], 3).expect("overwritten");
        assert!(extent.try_read().is_err());
    }

    #[test]
    fn a_directory_in_memory_is_refused() {
        assert!(SpillFile::create(Path::new("/dev/shm")).is_err());
    }
}
