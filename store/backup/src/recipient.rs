//! The key pair of backups that their host cannot decrypt: servers hold the public key, which is called the recipient,
//! and the operator keeps the private key elsewhere.
//!
//! Each backup file has its own X25519 key pair, whose public half is in the file's header. Invariant: the text of a
//! key has a checksum, so a mistyped recipient is refused before it encrypts backups that nobody can open.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::agreement::{self, UnparsedPublicKey, X25519};
use sha2::{Digest as _, Sha256};

const RECIPIENT_PREFIX: &str = "corten-recipient-";
const PRIVATE_PREFIX: &str = "CORTEN-BACKUP-KEY-";
const CHECKSUM_BYTES: usize = 4;

/// An X25519 key, private or public.
type KeyBytes = [u8; 32];

/// Why a text is not a key of backups.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The text is not a public key.
    #[error("it is not a whole recipient as `corten backup keygen` prints it; copy it again")]
    Recipient,
    /// The text is not a private key.
    #[error("it is not a whole private key as `corten backup keygen` writes it")]
    Private,
}

/// The public key to which backups are encrypted. Its text is `corten-recipient-` and 72 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipient(KeyBytes);

/// The private key that opens the backups of one [`Recipient`].
#[derive(Clone)]
pub struct PrivateKey(KeyBytes);

/// The secret of a single backup file, with which its host encrypts the file and reads it back. It is never stored.
#[derive(Clone)]
pub struct FileKey {
    /// The public half of the file's own key pair.
    pub(crate) public: KeyBytes,
    /// The input key material from which the file's keys are derived.
    pub(crate) material: KeyBytes,
}

impl Recipient {
    /// Makes the secret for one new backup file. `None` if the recipient is a point of low order, which no private key
    /// has.
    pub(crate) fn new_file_key(&self) -> Option<FileKey> {
        let ephemeral = PrivateKey::generate();
        Some(FileKey {
            public: ephemeral.recipient().0,
            material: ephemeral.agree(&self.0, self)?,
        })
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encode(RECIPIENT_PREFIX, &self.0))
    }
}

impl FromStr for Recipient {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let key = decode(RECIPIENT_PREFIX, text);
        key.map(Self).ok_or(KeyError::Recipient)
    }
}

impl PrivateKey {
    /// Makes a new random private key.
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// The public key that belongs to this private key.
    pub fn recipient(&self) -> Recipient {
        let public = self.parsed().compute_public_key();
        let public = public.expect("every X25519 private key has a public key");
        Recipient(public.as_ref().try_into().expect("it has 32 bytes"))
    }

    /// The text of a key file: a comment with the recipient, and a line with the private key.
    pub fn to_file_text(&self) -> String {
        format!(
            "# The private key of Corten's backups for {}\n{}\n",
            self.recipient(),
            encode(PRIVATE_PREFIX, &self.0)
        )
    }

    /// The input key material of the backup file whose header has the public key `file`.
    pub(crate) fn material(&self, file: &[u8]) -> Option<KeyBytes> {
        self.agree(file, &self.recipient())
    }

    /// Agrees on a secret with the holder of the public key `peer`, and binds that secret to `recipient`.
    fn agree(&self, peer: &[u8], recipient: &Recipient) -> Option<KeyBytes> {
        let bind = |shared: &[u8]| {
            let hash = Sha256::new().chain_update(shared).chain_update(recipient.0);
            Ok(KeyBytes::from(hash.finalize()))
        };
        let peer = UnparsedPublicKey::new(&X25519, peer);
        agreement::agree(&self.parsed(), peer, (), bind).ok()
    }

    fn parsed(&self) -> agreement::PrivateKey {
        agreement::PrivateKey::from_private_key(&X25519, &self.0)
            .expect("any 32 bytes are an X25519 private key")
    }
}

impl FromStr for PrivateKey {
    type Err = KeyError;

    /// Parses the text of a key file, whose comments may be missing.
    fn from_str(text: &str) -> Result<Self, KeyError> {
        let key = text.lines().find_map(|line| decode(PRIVATE_PREFIX, line));
        key.map(Self).ok_or(KeyError::Private)
    }
}

fn encode(prefix: &str, key: &KeyBytes) -> String {
    let checksum = Sha256::new().chain_update(prefix).chain_update(key);
    let checksum = hex::encode(&checksum.finalize()[..CHECKSUM_BYTES]);
    format!("{prefix}{}{checksum}", hex::encode(key))
}

fn decode(prefix: &str, text: &str) -> Option<KeyBytes> {
    let text = text.trim();
    let bytes = hex::decode(text.strip_prefix(prefix)?).ok()?;
    let key = *bytes.first_chunk()?;
    (encode(prefix, &key) == text).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(digits: &str) -> KeyBytes {
        hex::decode(digits).unwrap().try_into().unwrap()
    }

    /// The keys are Alice's and Bob's from RFC 7748, section 6.1.
    #[test]
    fn keys_agree_as_in_the_standard() {
        let alice = PrivateKey(bytes(
            "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a",
        ));
        let alice_public =
            bytes("8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a");
        let bob_public = bytes("de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f");
        let shared = bytes("4a5d9d5ba4ce2de1728e3bf480350f25e07e21c947d19e3376f09b3c1e161742");
        assert_eq!(alice.recipient().0, alice_public);
        let expected = KeyBytes::from(Sha256::digest([shared, alice_public].concat()));
        assert_eq!(alice.material(&bob_public), Some(expected));
    }

    #[test]
    fn a_mistyped_or_shortened_recipient_is_refused() {
        let key = PrivateKey::generate();
        let text = key.recipient().to_string();
        assert_eq!(text.parse::<Recipient>().unwrap(), key.recipient());
        for at in 0..text.len() {
            let mut typo = text.clone();
            typo.replace_range(at..=at, if &text[at..=at] == "0" { "1" } else { "0" });
            assert!(typo.parse::<Recipient>().is_err(), "{typo}");
            assert!(text[..at].parse::<Recipient>().is_err());
        }
    }

    #[test]
    fn the_two_keys_cannot_be_mistaken_for_each_other() {
        let key = PrivateKey::generate();
        let file = key.to_file_text();
        let read: PrivateKey = file.parse().unwrap();
        assert_eq!(read.recipient(), key.recipient());
        assert!(file.lines().all(|line| line.parse::<Recipient>().is_err()));
        assert!(key.recipient().to_string().parse::<PrivateKey>().is_err());
    }
}
