//! Encryption at rest: AES-256-GCM with a random nonce, and the store key as associated data.
//!
//! Key rotation is not implemented; the prefix is versioned to allow it. Invariant: with a key configured, values under
//! an encrypted prefix are never stored in plaintext and cannot be decrypted under another store key.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::Engine;
use bytes::{Bytes, BytesMut};

/// Prefix of every encrypted value: provider and format version.
const SEAL: &[u8] = b"k8s:enc:corten:v1:";
/// Where values are encrypted: Secrets.
pub const ENCRYPTED_PREFIXES: [&str; 1] = ["/registry/secrets/"];

/// Why a value or a key file cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CryptError {
    #[error("the encryption key must be 32 bytes, written in base64")]
    Key,
    #[error("the value was encrypted with another key, or has been tampered with")]
    Authentication,
    #[error("the value is encrypted, but no encryption key is configured")]
    NoKey,
}

/// The encryption key.
pub struct Crypt {
    key: RandomizedNonceKey,
}

impl Crypt {
    /// From the text of the key file: 32 bytes in base64.
    pub fn from_base64(text: &str) -> Result<Self, CryptError> {
        let bytes = base64::engine::general_purpose::STANDARD
            .decode(text.trim())
            .map_err(|_| CryptError::Key)?;
        let key = RandomizedNonceKey::new(&AES_256_GCM, &bytes).map_err(|_| CryptError::Key)?;
        Ok(Self { key })
    }

    /// Encrypts the value if `key` is under an encrypted prefix.
    pub fn seal(&self, key: &str, value: &Bytes) -> Result<Bytes, CryptError> {
        if !ENCRYPTED_PREFIXES
            .iter()
            .any(|prefix| key.starts_with(prefix))
        {
            return Ok(value.clone());
        }
        let mut sealed = value.to_vec();
        let nonce = self
            .key
            .seal_in_place_append_tag(Aad::from(key.as_bytes()), &mut sealed)
            .map_err(|_| CryptError::Authentication)?;
        let mut out = BytesMut::with_capacity(SEAL.len() + NONCE_LEN + sealed.len());
        out.extend_from_slice(SEAL);
        out.extend_from_slice(nonce.as_ref());
        out.extend_from_slice(&sealed);
        Ok(out.freeze())
    }

    /// Decrypts a value. Plaintext passes through, so that encryption can be enabled later.
    pub fn open(&self, key: &str, value: Bytes) -> Result<Bytes, CryptError> {
        let Some(sealed) = value.strip_prefix(SEAL) else {
            return Ok(value);
        };
        let (nonce, sealed) = sealed
            .split_at_checked(NONCE_LEN)
            .ok_or(CryptError::Authentication)?;
        let nonce =
            Nonce::try_assume_unique_for_key(nonce).map_err(|_| CryptError::Authentication)?;
        let mut plain = sealed.to_vec();
        let length = self
            .key
            .open_in_place(nonce, Aad::from(key.as_bytes()), &mut plain)
            .map_err(|_| CryptError::Authentication)?
            .len();
        plain.truncate(length);
        Ok(plain.into())
    }

    /// Rejects an encrypted value when no key is configured.
    pub fn refuse_sealed(value: Bytes) -> Result<Bytes, CryptError> {
        if value.starts_with(SEAL) {
            return Err(CryptError::NoKey);
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crypt(byte: u8) -> Crypt {
        let text = base64::engine::general_purpose::STANDARD.encode([byte; 32]);
        Crypt::from_base64(&text).unwrap()
    }

    #[test]
    fn only_secrets_are_encrypted_and_they_round_trip() {
        let value = Bytes::from_static(b"{\"kind\":\"Secret\"}");
        let key = "/registry/secrets/a/b";
        let sealed = crypt(1).seal(key, &value).unwrap();
        assert!(sealed.starts_with(SEAL));
        assert_eq!(crypt(1).open(key, sealed.clone()).unwrap(), value);
        assert_eq!(crypt(1).seal("/registry/pods/a/b", &value).unwrap(), value);
        assert!(crypt(2).open(key, sealed.clone()).is_err(), "another key");
        assert!(
            crypt(1)
                .open("/registry/secrets/a/c", sealed.clone())
                .is_err(),
            "moved"
        );
        assert!(Crypt::refuse_sealed(sealed).is_err());
        assert!(Crypt::from_base64("c2hvcnQ=").is_err());
    }
}
