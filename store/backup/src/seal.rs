//! The envelope of a backup file: a header, and optionally authenticated encryption of the rest.
//!
//! Invariant: no byte is returned before its chunk was authenticated at its position, and EOF is accepted only after
//! the chunk marked as last. This detects bit flips, reordered, missing and repeated chunks, and truncation between
//! chunks.
//!
//! ```text
//!   magic (8)  kind (1)  iterations (4)  salt (32)  check (16)  { chunk }*
//!   chunk = AES-256-GCM of up to 64 KiB, nonce = counter (11) last (1)
//! ```
//! Each file has its own key, derived with HKDF-SHA-256 from the secret and the salted header, so a nonce is never
//! reused under one key. `check` is derived the same way and distinguishes a wrong key from damage. In a backup for
//! a recipient, the salt is the public key that was made for this file.

use std::io::{self, Read, Write};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};
use aws_lc_rs::{hkdf, hmac};

use super::key::{Secret, SecretKind};

const MAGIC: &[u8; 8] = b"CORTENA1";
/// The bytes of plaintext in each encrypted chunk of a backup. Only the last chunk may have fewer.
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
const SALT_BYTES: usize = 32;
const CHECK_BYTES: usize = 16;
const HEADER_BYTES: usize = MAGIC.len() + 1 + 4 + SALT_BYTES + CHECK_BYTES;
/// HKDF `info` string, for domain separation.
const INFO: &[u8] = b"corten backup 1";

/// Why the envelope of a backup file cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The magic number is wrong.
    #[error("not a backup of `corten backup`")]
    Magic,
    /// The kind of secret is unknown to this version.
    #[error("sealed in a way that this version does not know (kind {0})")]
    Kind(u8),
    /// The backup is encrypted, but no secret of the right kind was given.
    #[error("the backup is encrypted with a {0}, which was not given")]
    NeedsKey(&'static str),
    /// A secret was given, but the backup is not encrypted.
    #[error("it is not encrypted, though a key was given: it may have been replaced")]
    NotEncrypted,
    /// The key is wrong.
    #[error("wrong {0}: it was sealed with another one")]
    WrongKey(&'static str),
    /// The header has an invalid PBKDF2 iteration count.
    #[error("damaged: its header asks for {0} rounds of key derivation")]
    Rounds(u32),
    /// Reading the backup file failed.
    #[error("cannot read it")]
    Io(#[from] io::Error),
}

/// The header of a backup file: the kind of secret and the parameters for deriving keys from it.
#[derive(Debug, Clone)]
pub(crate) struct Header {
    kind: SecretKind,
    iterations: u32,
    salt: [u8; SALT_BYTES],
}

/// The keys that are derived from the secret for one backup file, and the value that shows whether the secret is right.
struct Keys {
    check: [u8; CHECK_BYTES],
    chunks: LessSafeKey,
    manifest: hmac::Key,
}

impl Header {
    fn new(secret: &Secret) -> io::Result<Self> {
        let mut salt = [0; SALT_BYTES];
        match secret {
            Secret::FileKey(key) => salt = key.public,
            Secret::PrivateKey(_) => {
                return Err(io::Error::other("a backup key only opens backups"));
            }
            Secret::None | Secret::Key(_) | Secret::Passphrase(_) => {
                aws_lc_rs::rand::fill(&mut salt).map_err(|_| io::Error::other("no randomness"))?;
            }
        }
        Ok(Self {
            kind: secret.kind(),
            iterations: secret.iterations(),
            salt,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.push(self.kind.number());
        bytes.extend_from_slice(&self.iterations.to_be_bytes());
        bytes.extend_from_slice(&self.salt);
        bytes
    }

    fn keys(&self, secret: &Secret) -> Option<Keys> {
        let material = secret.material(&self.salt, self.iterations)?;
        // The file's header is used as the HKDF salt, so a modified header yields wrong keys and the file cannot be
        // decrypted.
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, &self.encode()).extract(&material);
        let expand = |what: &[u8]| {
            let mut out = [0; 32];
            extracted
                .expand(&[INFO, what], hkdf::HKDF_SHA256)
                .and_then(|key| key.fill(&mut out))
                .expect("32 bytes are what HKDF-SHA-256 gives at once");
            out
        };
        let mut check = [0; CHECK_BYTES];
        check.copy_from_slice(&expand(b"check")[..CHECK_BYTES]);
        let chunks = UnboundKey::new(&AES_256_GCM, &expand(b"chunks"));
        Some(Keys {
            check,
            chunks: LessSafeKey::new(chunks.expect("32 bytes are a key of AES-256")),
            manifest: hmac::Key::new(hmac::HMAC_SHA256, &expand(b"manifest")),
        })
    }
}

fn nonce(counter: u64, last: bool) -> Nonce {
    let mut bytes = [0; 12];
    bytes[3..11].copy_from_slice(&counter.to_be_bytes());
    bytes[11] = u8::from(last);
    Nonce::assume_unique_for_key(bytes)
}

/// An encrypting writer. Its output cannot be opened unless `finish` was called.
pub(crate) struct Sealer<W> {
    to: W,
    keys: Option<Keys>,
    chunk: Vec<u8>,
    counter: u64,
}

impl<W: Write> Sealer<W> {
    pub(crate) fn begin(mut to: W, secret: &Secret) -> io::Result<Self> {
        let header = Header::new(secret)?;
        let keys = header.keys(secret);
        to.write_all(&header.encode())?;
        let check = keys
            .as_ref()
            .map_or([0; CHECK_BYTES], |keys: &Keys| keys.check);
        to.write_all(&check)?;
        Ok(Self {
            to,
            keys,
            chunk: Vec::with_capacity(CHUNK_BYTES + TAG_BYTES),
            counter: 0,
        })
    }

    fn seal(&mut self, last: bool) -> io::Result<()> {
        let Some(keys) = &self.keys else {
            return Ok(());
        };
        let nonce = nonce(self.counter, last);
        let tag: Tag = keys
            .chunks
            .seal_in_place_separate_tag(nonce, Aad::empty(), &mut self.chunk)
            .map_err(|_| io::Error::other("a chunk cannot be sealed"))?;
        self.to.write_all(&self.chunk)?;
        self.to.write_all(tag.as_ref())?;
        self.chunk.clear();
        self.counter += 1;
        Ok(())
    }

    /// Writes the last chunk. Returns the underlying writer and, if encrypted, the manifest key.
    pub(crate) fn finish(mut self) -> io::Result<(W, Option<ManifestKey>)> {
        self.seal(true)?;
        self.to.flush()?;
        Ok((self.to, self.keys.map(|keys| ManifestKey(keys.manifest))))
    }
}

impl<W: Write> Write for Sealer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.keys.is_none() {
            return self.to.write(bytes);
        }
        // Seal a full chunk only when more data follows, because the last chunk must be marked.
        if self.chunk.len() == CHUNK_BYTES {
            self.seal(false)?;
        }
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Authenticates the manifest of an encrypted backup.
pub(crate) struct ManifestKey(hmac::Key);

impl ManifestKey {
    pub(crate) fn sign(&self, manifest: &[u8]) -> String {
        hex::encode(hmac::sign(&self.0, manifest))
    }

    pub(crate) fn verify(&self, manifest: &[u8], code: &str) -> bool {
        hex::decode(code).is_ok_and(|code| hmac::verify(&self.0, manifest, &code).is_ok())
    }
}

/// A reader that decrypts and authenticates a backup file that a `Sealer` wrote.
pub(crate) struct Opener<R> {
    from: R,
    keys: Option<Keys>,
    /// The current decrypted chunk. `given` is how many of its bytes have been read.
    chunk: Vec<u8>,
    given: usize,
    /// The next encrypted chunk. It is read ahead in order to know whether the current chunk is the last.
    ahead: Vec<u8>,
    counter: u64,
    ended: bool,
    /// Whether reading a chunk has failed. `chunk` may then hold bytes that are not authentic, so all further reads
    /// fail.
    has_failed: bool,
}

impl<R> std::fmt::Debug for Opener<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Opener").finish_non_exhaustive()
    }
}

impl<R: Read> Opener<R> {
    pub(crate) fn begin(mut from: R, secret: &Secret) -> Result<Self, SealError> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        (&mut from)
            .take(HEADER_BYTES as u64)
            .read_to_end(&mut bytes)?;
        if bytes.len() < HEADER_BYTES || !bytes.starts_with(MAGIC) {
            return Err(SealError::Magic);
        }
        let kind = bytes[8];
        let rest = &bytes[9..];
        let kind = SecretKind::of(kind).ok_or(SealError::Kind(kind))?;
        let iterations = u32::from_be_bytes(rest[..4].try_into().expect("four bytes"));
        let salt = rest[4..4 + SALT_BYTES].try_into().expect("as long as that");
        let header = Header {
            kind,
            iterations,
            salt,
        };
        if kind == SecretKind::None && secret.kind() != SecretKind::None {
            return Err(SealError::NotEncrypted);
        }
        if kind != secret.kind() {
            return Err(SealError::NeedsKey(kind.name()));
        }
        if !kind.admits(iterations) {
            return Err(SealError::Rounds(iterations));
        }
        let keys = header.keys(secret);
        // A header from which no keys follow must not turn an encrypted backup into one that is read as plaintext.
        let fits = |keys: &Keys| keys.check == rest[4 + SALT_BYTES..];
        if kind != SecretKind::None && !keys.as_ref().is_some_and(fits) {
            return Err(SealError::WrongKey(kind.name()));
        }
        Ok(Self {
            from,
            keys,
            chunk: Vec::new(),
            given: 0,
            ahead: Vec::new(),
            counter: 0,
            ended: false,
            has_failed: false,
        })
    }

    /// The key that authenticates the backup's manifest. `None` if the backup is not encrypted.
    pub(crate) fn manifest_key(&self) -> Option<ManifestKey> {
        self.keys
            .as_ref()
            .map(|keys| ManifestKey(keys.manifest.clone()))
    }

    fn fill_ahead(&mut self) -> io::Result<()> {
        let wanted = CHUNK_BYTES + TAG_BYTES - self.ahead.len();
        (&mut self.from)
            .take(wanted as u64)
            .read_to_end(&mut self.ahead)?;
        Ok(())
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let damaged = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        if self.counter == 0 {
            self.fill_ahead()?;
        }
        std::mem::swap(&mut self.chunk, &mut self.ahead);
        self.ahead.clear();
        self.given = 0;
        self.fill_ahead()?;
        let last = self.ahead.is_empty();
        let keys = self.keys.as_ref().expect("chunks are of sealed files");
        let len = keys
            .chunks
            .open_in_place(nonce(self.counter, last), Aad::empty(), &mut self.chunk)
            .map_err(|_| {
                damaged(if last {
                    "the file is damaged or cut short"
                } else {
                    "the file is damaged"
                })
            })?
            .len();
        self.chunk.truncate(len);
        // An empty chunk is valid only as the first chunk, in a file that has no content.
        if len == 0 && self.counter > 0 {
            return Err(damaged("the file is damaged: an empty chunk"));
        }
        self.counter += 1;
        self.ended = last;
        Ok(())
    }
}

impl<R: Read> Read for Opener<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.keys.is_none() {
            return self.from.read(buffer);
        }
        if self.has_failed {
            return Err(io::Error::other("an earlier read of the file has failed"));
        }
        if self.given == self.chunk.len() && !self.ended {
            self.next_chunk().inspect_err(|_| self.has_failed = true)?;
        }
        let count = buffer.len().min(self.chunk.len() - self.given);
        buffer[..count].copy_from_slice(&self.chunk[self.given..self.given + count]);
        self.given += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests;
