//! The layers of a store backup file (the row format, zstd compression, and an optionally encrypted envelope), and the
//! detection of other formats.
//!
//! In a backup for a recipient, the compressed content begins with an attachment: its length in 4 bytes, and its bytes.
//!
//! Invariant: the reader from `open` reaches EOF only if every layer was complete.

use std::io::{self, BufReader, Read, Write};

use sha2::{Digest as _, Sha256};
use zstd::stream::read::Decoder;
use zstd::stream::write::Encoder;

use super::key::{Secret, SecretKind};
use super::seal::{ManifestKey, Opener, SealError, Sealer};

/// The zstd compression level of backups, which is zstd's default. The content is mostly protobuf and JSON, for which
/// higher levels cost more than they save.
const LEVEL: i32 = 3;
/// The base-2 logarithm of the largest zstd window that a backup may use: 8 MiB, which is enough for all levels up
/// to 19. The limit keeps a crafted file from making the decoder reserve gigabytes.
const WINDOW_LOG_MAX: u32 = 23;
/// Magic number of the uncompressed row format (`rows`).
const RAW_MAGIC: &[u8; 8] = b"CORTENB1";
/// Offset of the magic number in a bbolt file, the format of etcd snapshots.
const BBOLT_MAGIC_AT: usize = 16;
const BBOLT_MAGIC: u32 = 0xED0C_DAED;
/// How many bytes at the start of a backup file are read to detect its format.
const PEEK_BYTES: usize = 20;
/// The largest attachment of a backup, in bytes. An attachment is held in memory.
const ATTACHMENT_BYTES_MAX: u32 = 128 << 20;

/// Why a file cannot be opened as a backup.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The file's envelope cannot be opened, for example because the key is wrong.
    #[error("the backup cannot be opened")]
    Seal(#[from] SealError),
    /// The file is a snapshot in etcd's format, a bbolt database.
    #[error(
        "it is a snapshot in etcd's format (a bbolt file): it can be restored, and nothing else"
    )]
    Bbolt,
    /// Reading the file failed.
    #[error("cannot read the backup")]
    Io(#[from] io::Error),
}

/// The underlying writer of a finished backup, and its manifest key if it is encrypted.
pub(crate) struct Written<W> {
    pub(crate) to: W,
    pub(crate) key: Option<ManifestKey>,
}

/// A writer that compresses its input with zstd and wraps it in the backup envelope, encrypted if there is a secret.
pub(crate) struct Packer<W: Write>(Encoder<'static, Sealer<W>>);

impl<W: Write> Packer<W> {
    pub(crate) fn begin(to: W, secret: &Secret) -> io::Result<Self> {
        let mut encoder = Encoder::new(Sealer::begin(to, secret)?, LEVEL)?;
        encoder.include_checksum(true)?;
        Ok(Self(encoder))
    }

    /// Writes the attachment of a backup for a recipient. It must precede the rows.
    pub(crate) fn attach(&mut self, attachment: &[u8]) -> io::Result<()> {
        let length = u32::try_from(attachment.len()).ok();
        let length = length.filter(|length| *length <= ATTACHMENT_BYTES_MAX);
        let length = length.ok_or_else(|| io::Error::other("the attachment is too large"))?;
        self.write_all(&length.to_be_bytes())?;
        self.write_all(attachment)
    }

    pub(crate) fn finish(self) -> io::Result<Written<W>> {
        let (to, key) = self.0.finish()?.finish()?;
        Ok(Written { to, key })
    }
}

impl<W: Write> Write for Packer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Opens a file that `corten backup` wrote, or a file of plain rows that `etcdctl snapshot save` got from older
/// versions of the store. Returns a reader of the row format.
pub fn open<'a>(
    from: impl Read + Send + 'a,
    secret: &Secret,
) -> Result<Box<dyn Read + Send + 'a>, OpenError> {
    Ok(open_whole(from, secret)?.0)
}

/// A reader of a backup's rows, and the backup's attachment if it has one.
type Opened<'a> = (Box<dyn Read + Send + 'a>, Option<Vec<u8>>);

/// Like [`open`], but also returns the backup's attachment.
pub(crate) fn open_whole<'a>(
    mut from: impl Read + Send + 'a,
    secret: &Secret,
) -> Result<Opened<'a>, OpenError> {
    let mut head = Vec::with_capacity(PEEK_BYTES);
    (&mut from).take(PEEK_BYTES as u64).read_to_end(&mut head)?;
    let mark = head.get(BBOLT_MAGIC_AT..).unwrap_or_default();
    if mark == BBOLT_MAGIC.to_le_bytes() {
        return Err(OpenError::Bbolt);
    }
    let raw = head.starts_with(RAW_MAGIC);
    let whole = io::Cursor::new(head).chain(from);
    if raw {
        refuse_plain(secret)?;
        return Ok((Box::new(whole), None));
    }
    let unpacked = unpack(whole, secret)?;
    Ok((Box::new(unpacked.rows), unpacked.attachment))
}

/// Fails if `secret` is set. Call it for a file that is not encrypted, because a user who gives a secret expects
/// content that was authenticated with it.
pub fn refuse_plain(secret: &Secret) -> Result<(), OpenError> {
    match secret {
        Secret::None => Ok(()),
        _ => Err(crate::seal::SealError::NotEncrypted.into()),
    }
}

/// An opened backup file.
pub(crate) struct Unpacked<R: Read> {
    /// A reader of the decrypted and decompressed rows.
    pub(crate) rows: Content<R>,
    /// The attachment, which only a backup for a recipient has.
    pub(crate) attachment: Option<Vec<u8>>,
    /// The key for the manifest, if the file is encrypted.
    pub(crate) key: Option<ManifestKey>,
}

/// Opens a backup file that a `Packer` wrote.
pub(crate) fn unpack<R: Read>(from: R, secret: &Secret) -> Result<Unpacked<R>, OpenError> {
    let opener = Opener::begin(from, secret)?;
    let key = opener.manifest_key();
    let mut decoder = Decoder::new(opener)?.single_frame();
    decoder.window_log_max(WINDOW_LOG_MAX)?;
    let mut rows = Content(Some(decoder));
    let has_attachment = secret.kind() == SecretKind::Recipient;
    let attachment = has_attachment.then(|| read_attachment(&mut rows));
    Ok(Unpacked {
        attachment: attachment.transpose()?,
        rows,
        key,
    })
}

fn read_attachment(content: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    content.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length);
    let mut attachment = Vec::new();
    let limit = length.min(ATTACHMENT_BYTES_MAX).into();
    if content.take(limit).read_to_end(&mut attachment)? != length as usize {
        let what = "the backup's attachment is cut short or too large";
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    Ok(attachment)
}

/// A reader of the decrypted and decompressed content of a backup file.
pub(crate) struct Content<R: Read>(Option<Decoder<'static, BufReader<Opener<R>>>>);

impl<R: Read> Read for Content<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(decoder) = &mut self.0 else {
            return Ok(0);
        };
        let count = decoder.read(buffer)?;
        if count == 0
            && !buffer.is_empty()
            && let Some(decoder) = self.0.take()
            && decoder.finish().read(&mut [0])? != 0
        {
            let what = "something follows the end of the backup";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(count)
    }
}

/// A reader or writer that counts and hashes the bytes passing through.
pub(crate) struct Counted<T> {
    pub(crate) inner: T,
    pub(crate) bytes: u64,
    hash: Sha256,
}

impl<T> Counted<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self {
            inner,
            bytes: 0,
            hash: Sha256::new(),
        }
    }

    /// SHA-256 of the bytes so far, in hexadecimal.
    pub(crate) fn sha256(&self) -> String {
        hex::encode(self.hash.clone().finalize())
    }
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.bytes += count as u64;
        Ok(count)
    }
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.hash.update(&bytes[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// For tests, builds a backup file that has `content` compressed and wrapped in the envelope.
pub fn pack_for_tests(secret: &Secret, content: &[u8]) -> Vec<u8> {
    let mut packer = Packer::begin(Vec::new(), secret).expect("begun");
    packer.write_all(content).expect("written");
    packer.finish().expect("finished").to
}

/// For tests, wraps arbitrary `bytes` in the backup envelope without compressing them.
pub fn seal_for_tests(secret: &Secret, bytes: &[u8]) -> Vec<u8> {
    let mut sealer = Sealer::begin(Vec::new(), secret).expect("begun");
    sealer.write_all(bytes).expect("written");
    sealer.finish().expect("finished").0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipient::PrivateKey;

    fn packed_for(key: &PrivateKey) -> Vec<u8> {
        let secret = Secret::FileKey(key.recipient().new_file_key().unwrap());
        let mut packer = Packer::begin(Vec::new(), &secret).unwrap();
        packer.attach(b"keys").unwrap();
        packer.write_all(b"rows").unwrap();
        packer.finish().unwrap().to
    }

    fn read(file: &[u8], secret: &Secret) -> Result<(String, Option<Vec<u8>>), OpenError> {
        let (rows, attachment) = open_whole(file, secret)?;
        Ok((io::read_to_string(rows)?, attachment))
    }

    #[test]
    fn a_backup_for_a_recipient_opens_only_whole_and_with_its_private_key() {
        let key = PrivateKey::generate();
        let file = packed_for(&key);
        let right = Secret::PrivateKey(key);
        let content = ("rows".to_owned(), Some(b"keys".to_vec()));
        assert_eq!(read(&file, &right).unwrap(), content);
        for wrong in [Secret::None, Secret::PrivateKey(PrivateKey::generate())] {
            assert!(matches!(read(&file, &wrong), Err(OpenError::Seal(_))));
        }
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(read(&changed, &right).is_err(), "{at}");
            assert!(read(&file[..at], &right).is_err(), "{at}");
        }
    }

    #[test]
    fn a_header_without_a_valid_public_key_does_not_admit_plaintext() {
        let mut file = pack_for_tests(&Secret::None, b"\0\0\0\0rows");
        file[8] = SecretKind::Recipient.number();
        file[13..45].fill(0);
        let secret = Secret::PrivateKey(PrivateKey::generate());
        assert!(matches!(read(&file, &secret), Err(OpenError::Seal(_))));
    }
}
