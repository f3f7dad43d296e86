//! Backup secrets: none, a 32-byte key file, a passphrase, or a private key. The encryption itself is in `seal`.
//!
//! Invariant: a secret is never printed.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use aws_lc_rs::pbkdf2;

use super::recipient::{FileKey, KeyError, PrivateKey};

/// Rounds of PBKDF2-HMAC-SHA-256 for new backups, as OWASP recommends it (2023 to 2026).
const ITERATIONS: u32 = 600_000;
/// The most PBKDF2 iterations that a backup's header may ask for, which take a few seconds. A higher number means
/// damage or a denial of service.
const ITERATIONS_MAX: u32 = 10_000_000;
/// Minimum passphrase length in bytes.
const PASSPHRASE_MIN: usize = 12;
/// The most bytes that are read from a key or passphrase file. Such files are small, and a device or a wrong path must
/// not be read to its end.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The secret that backups are encrypted and authenticated with.
#[derive(Clone)]
pub enum Secret {
    /// No secret. The backup is not encrypted, so anybody who has the file can read it.
    None,
    /// A key of 32 random bytes, from a key file.
    Key([u8; 32]),
    /// A passphrase, stretched with PBKDF2.
    Passphrase(Vec<u8>),
    /// The private key of a recipient. It only opens backups.
    PrivateKey(PrivateKey),
    /// The secret of a single backup for a recipient, while that backup is being taken.
    FileKey(FileKey),
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.kind().name())
    }
}

/// The kind of secret that a backup is encrypted with, as recorded in the file's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SecretKind {
    None,
    Key,
    Passphrase,
    Recipient,
}

impl SecretKind {
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Key => 1,
            Self::Passphrase => 2,
            Self::Recipient => 3,
        }
    }

    pub(crate) fn of(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::None),
            1 => Some(Self::Key),
            2 => Some(Self::Passphrase),
            3 => Some(Self::Recipient),
            _ => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "nothing",
            Self::Key => "key file",
            Self::Passphrase => "passphrase",
            Self::Recipient => "backup key",
        }
    }

    pub(crate) fn admits(self, iterations: u32) -> bool {
        match self {
            Self::None | Self::Key | Self::Recipient => iterations == 0,
            Self::Passphrase => (1..=ITERATIONS_MAX).contains(&iterations),
        }
    }
}

/// Why a secret cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file cannot be read.
    #[error("cannot read {0}")]
    Io(PathBuf, #[source] std::io::Error),
    /// The file holds no key.
    #[error(
        "{0} holds no key: a key file has 32 bytes, or 64 hexadecimal digits; make one with `head -c 32 /dev/urandom > FILE`"
    )]
    NoKey(PathBuf),
    /// The file holds no private key.
    #[error("{0} is not a backup key")]
    NoPrivateKey(PathBuf, #[source] KeyError),
    /// The passphrase is too short.
    #[error("a passphrase needs at least {PASSPHRASE_MIN} characters")]
    Short,
}

impl Secret {
    /// Reads a backup key from a file that has 32 bytes or 64 hexadecimal digits.
    pub fn key_file(path: &Path) -> Result<Self, SecretError> {
        let bytes = read(path)?;
        let key = match <[u8; 32]>::try_from(bytes.as_slice()) {
            Ok(key) => key,
            Err(_) => hex::decode(bytes.trim_ascii())
                .ok()
                .and_then(|bytes| bytes.try_into().ok())
                .ok_or_else(|| SecretError::NoKey(path.to_owned()))?,
        };
        Ok(Self::Key(key))
    }

    /// Reads a private key from a file that `corten backup keygen` wrote.
    pub fn private_key_file(path: &Path) -> Result<PrivateKey, SecretError> {
        let key = String::from_utf8_lossy(&read(path)?).parse();
        key.map_err(|error| SecretError::NoPrivateKey(path.to_owned(), error))
    }

    /// Reads a backup passphrase from the first line of a file.
    pub fn passphrase_file(path: &Path) -> Result<Self, SecretError> {
        let bytes = read(path)?;
        let line = bytes.split(|byte| *byte == b'\n').next();
        Self::passphrase(line.unwrap_or_default().trim_ascii_end().to_vec())
    }

    /// Uses `words` as a backup passphrase. Fails if it is shorter than `PASSPHRASE_MIN` bytes.
    pub fn passphrase(words: Vec<u8>) -> Result<Self, SecretError> {
        if words.len() < PASSPHRASE_MIN {
            return Err(SecretError::Short);
        }
        Ok(Self::Passphrase(words))
    }

    pub(crate) fn kind(&self) -> SecretKind {
        match self {
            Self::None => SecretKind::None,
            Self::Key(_) => SecretKind::Key,
            Self::Passphrase(_) => SecretKind::Passphrase,
            Self::PrivateKey(_) | Self::FileKey(_) => SecretKind::Recipient,
        }
    }

    /// The number of PBKDF2 iterations for a new backup file. Zero unless the secret is a passphrase.
    pub(crate) fn iterations(&self) -> u32 {
        match self {
            Self::None | Self::Key(_) | Self::PrivateKey(_) | Self::FileKey(_) => 0,
            Self::Passphrase(_) => ITERATIONS,
        }
    }

    /// Input key material for HKDF. `None` without a secret, or if `salt` and `iterations` do not suit the secret.
    pub(crate) fn material(&self, salt: &[u8], iterations: u32) -> Option<[u8; 32]> {
        match self {
            Self::None => None,
            Self::Key(key) => Some(*key),
            Self::PrivateKey(key) => key.material(salt),
            Self::FileKey(key) => Some(key.material),
            Self::Passphrase(words) => {
                let mut key = [0; 32];
                let rounds = NonZeroU32::new(iterations)?;
                pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, salt, words, &mut key);
                Some(key)
            }
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, SecretError> {
    use std::io::Read as _;
    let failed = |error| SecretError::Io(path.to_owned(), error);
    let file = std::fs::File::open(path).map_err(failed)?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_files_are_bytes_or_digits_and_nothing_else() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("key");
        let read = |content: &[u8]| {
            std::fs::write(&path, content).expect("written");
            Secret::key_file(&path)
        };
        assert!(matches!(read(&[7; 32]), Ok(Secret::Key(key)) if key == [7; 32]));
        let digits = format!("{}\n", "07".repeat(32));
        assert!(matches!(read(digits.as_bytes()), Ok(Secret::Key(key)) if key == [7; 32]));
        for bad in [&b""[..], &[7; 31], &[7; 33], &[b'0'; 63], &[b'g'; 64]] {
            let error = read(bad).expect_err("no key").to_string();
            assert!(error.contains("32 bytes"), "{error}");
        }
        std::fs::write(&path, "short\n").expect("written");
        assert!(Secret::passphrase_file(&path).is_err());
        std::fs::write(&path, "long enough for us\nnot this\n").expect("written");
        let Ok(Secret::Passphrase(words)) = Secret::passphrase_file(&path) else {
            panic!("a passphrase");
        };
        assert_eq!(words, b"long enough for us");
        assert_eq!(format!("{:?}", Secret::Passphrase(words)), "passphrase");
    }
}
