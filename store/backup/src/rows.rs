//! The row format of store backups: a portable copy of the whole state as one stream, which `corten backup` requests
//! and then compresses. Other clients get etcd's snapshot format, and members exchange RocksDB checkpoints.
//!
//! Invariant: the stream holds every keyspace from one point in time, followed by a SHA-256 of all preceding bytes.
//!
//! ```text
//!   magic (8)  { keyspace (1) key length (4) value length (4) key value }*  0xff rows (8)  zeros  sha256 (32)
//! ```
//! Older versions also sent this format to `etcdctl snapshot save`; such files can still be restored.

use std::io::{self, BufReader, Read};

use bytes::Bytes;
use corten_store_core::backend::{self, Backend, BackendError, Batch, Keyspace};
use corten_store_core::check::REQUEST_BYTES_LIMIT;
use corten_store_core::{Facts, Inspector, Revision};
use sha2::{Digest as _, Sha256};

use super::chunks::{BLOCK, CHUNK_BYTES, ChunkWriter, HASH_LEN};

/// gRPC metadata key that selects the format of a snapshot. Without it the format is etcd's.
pub const FIELD: &str = "corten-snapshot";
/// The value of [`FIELD`] that selects the row format.
pub const ROWS: &str = "rows";

const MAGIC: &[u8; 8] = b"CORTENB1";
const END: u8 = 0xff;
/// The longest key or value that a row of a backup may have. No real row is longer, because escaping at most doubles a
/// key. Without a limit, a few compressed bytes could claim gigabytes.
const ROW_BYTES_MAX: usize = 2 * REQUEST_BYTES_LIMIT;
/// Rows per write batch during a restore.
const RESTORE_ROWS: usize = 4096;
/// Bytes per write batch during a restore.
const RESTORE_BYTES: usize = 4 << 20;

/// Why a backup in the row format cannot be read or restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The magic number is wrong.
    #[error("not a Corten backup")]
    Magic,
    /// The backup was cut short or changed.
    #[error("backup is damaged: {0}")]
    Damaged(&'static str),
    /// Reading the backup failed.
    #[error("cannot read the backup")]
    Io(#[from] io::Error),
    /// The rows could not be written to the database, or are not in a form that the store writes.
    #[error(transparent)]
    Backend(#[from] BackendError),
}

/// Streams a snapshot in chunks to `sink`, which returns `false` to stop. Blocks.
pub fn write(
    snapshot: &dyn backend::Read,
    mut sink: impl FnMut(Bytes) -> bool,
) -> Result<(), BackendError> {
    let mut out = ChunkWriter::new(&mut sink);
    out.put(MAGIC);
    let mut rows: u64 = 0;
    for (number, space) in (0_u8..).zip(Keyspace::ALL) {
        let mut cursor = snapshot.scan(space, &[], None)?;
        while let Some(key) = cursor.key() {
            let value = cursor.value();
            let mut head = [0; 9];
            head[0] = number;
            head[1..5].copy_from_slice(&length(key)?.to_be_bytes());
            head[5..].copy_from_slice(&length(value)?.to_be_bytes());
            out.put(&head);
            out.put(key);
            out.put(value);
            if !out.is_wanted() {
                return Ok(());
            }
            rows += 1;
            cursor.advance()?;
        }
    }
    out.put(&[END]);
    out.put(&rows.to_be_bytes());
    out.finish();
    Ok(())
}

fn length(row: &[u8]) -> Result<u32, BackendError> {
    u32::try_from(row.len()).map_err(|_| BackendError::corrupt("row longer than 4 GiB"))
}

/// Reads a backup in the row format, row by row. The hash is at the end, so the rows are verified only once `next_row`
/// has returned `None`.
pub struct Rows<R> {
    from: Hashing<R>,
    rows: u64,
    ended: bool,
}

/// One row of a backup: its keyspace, key and value.
pub type Row = (Keyspace, Bytes, Bytes);

impl<R: Read> Rows<R> {
    /// Reads and checks the magic number.
    pub fn begin(from: R) -> Result<Self, RestoreError> {
        let mut from = Hashing {
            inner: from,
            hash: Sha256::new(),
            len: 0,
        };
        let magic: [u8; MAGIC.len()] = match take(&mut from) {
            Ok(magic) => magic,
            Err(RestoreError::Io(error)) => return Err(RestoreError::Io(error)),
            Err(_) => return Err(RestoreError::Magic),
        };
        if magic != *MAGIC {
            return Err(RestoreError::Magic);
        }
        Ok(Self {
            from,
            rows: 0,
            ended: false,
        })
    }

    /// The next row; `None` once the hash matched and no data follows it.
    pub fn next_row(&mut self) -> Result<Option<Row>, RestoreError> {
        if self.ended {
            return Ok(None);
        }
        let [number] = take(&mut self.from)?;
        if number == END {
            self.finish()?;
            return Ok(None);
        }
        let space = Keyspace::ALL
            .get(usize::from(number))
            .ok_or(RestoreError::Damaged("unknown keyspace"))?;
        let key_len = u32::from_be_bytes(take(&mut self.from)?);
        let value_len = u32::from_be_bytes(take(&mut self.from)?);
        let key = take_row(&mut self.from, key_len)?;
        let value = take_row(&mut self.from, value_len)?;
        self.rows += 1;
        Ok(Some((*space, key, value)))
    }

    fn finish(&mut self) -> Result<(), RestoreError> {
        if u64::from_be_bytes(take(&mut self.from)?) != self.rows {
            return Err(RestoreError::Damaged("rows are missing"));
        }
        while !self.from.len.is_multiple_of(BLOCK as u64) {
            if take(&mut self.from)? != [0] {
                return Err(RestoreError::Damaged("its end is not filled with zeros"));
            }
        }
        let hash = std::mem::take(&mut self.from.hash).finalize();
        let wanted: [u8; HASH_LEN] = take(&mut self.from)?;
        if hash.as_slice() != wanted {
            return Err(RestoreError::Damaged("the hash differs"));
        }
        // Check that no data follows the hash. Reading to the end also makes the decompression and decryption layers
        // verify that their own streams end properly.
        if self.from.inner.read(&mut [0])? != 0 {
            return Err(RestoreError::Damaged("something follows its end"));
        }
        self.ended = true;
        Ok(())
    }
}

/// A reader that hashes and counts the bytes that are read through it.
struct Hashing<R> {
    inner: R,
    hash: Sha256,
    len: u64,
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.len += count as u64;
        Ok(count)
    }
}

/// Writes the rows of a backup into an empty backend, and returns their number. The backup is verified only at its end,
/// so the backend must be discarded after an error. Blocks.
pub fn restore(backend: &dyn Backend, copy: impl Read) -> Result<u64, RestoreError> {
    let mut rows = Rows::begin(BufReader::with_capacity(CHUNK_BYTES, copy))?;
    let mut batch = Batch::default();
    let mut bytes = 0;
    while let Some((space, key, value)) = rows.next_row()? {
        bytes += key.len() + value.len();
        batch.put(space, key, value);
        if bytes >= RESTORE_BYTES || batch.len() == RESTORE_ROWS {
            bytes = 0;
            backend.write(std::mem::take(&mut batch))?;
        }
    }
    backend.write(batch)?;
    Ok(rows.rows)
}

/// Reads a backup in the row format to its end and checks every row. With `hash_at`, a revision and a compacted
/// revision, also hashes the keys as a member's `HashKV` does. Blocks.
pub fn inspect(
    copy: impl Read,
    hash_at: Option<(Revision, Revision)>,
) -> Result<Facts, RestoreError> {
    inspect_with(copy, hash_at, &mut |_, _| {})
}

/// A function that is called with each key that exists in a backup, and with that key's latest value.
pub type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]);

/// Like [`inspect`], but also shows each key to `visit`.
pub(crate) fn inspect_with(
    copy: impl Read,
    hash_at: Option<(Revision, Revision)>,
    visit: Visitor<'_>,
) -> Result<Facts, RestoreError> {
    let mut rows = Rows::begin(BufReader::with_capacity(CHUNK_BYTES, copy))?;
    let mut inspector = Inspector::new(hash_at);
    while let Some((space, key, value)) = rows.next_row()? {
        if let Some((key, value)) = inspector.push(space, &key, &value)? {
            visit(&key, &value);
        }
    }
    Ok(inspector.finish()?)
}

fn take<const N: usize>(from: &mut impl Read) -> Result<[u8; N], RestoreError> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map_err(cut)?;
    Ok(bytes)
}

fn take_row(from: &mut impl Read, len: u32) -> Result<Bytes, RestoreError> {
    if len as usize > ROW_BYTES_MAX {
        return Err(RestoreError::Damaged("a row is longer than any can be"));
    }
    // The buffer grows as bytes arrive instead of being allocated for `len`, so that a forged length cannot cause a
    // large allocation.
    let mut bytes = Vec::new();
    let count = from.take(u64::from(len)).read_to_end(&mut bytes)?;
    if count as u64 == u64::from(len) {
        Ok(bytes.into())
    } else {
        Err(RestoreError::Damaged("a row is cut short"))
    }
}

fn cut(error: io::Error) -> RestoreError {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        RestoreError::Damaged("it is cut short")
    } else {
        RestoreError::Io(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_of_the_largest_request_can_be_read() {
        let read = |len: usize| take_row(&mut io::repeat(7), u32::try_from(len).unwrap());
        assert!(read(REQUEST_BYTES_LIMIT).is_ok());
        assert!(read(ROW_BYTES_MAX + 1).is_err());
    }
}
