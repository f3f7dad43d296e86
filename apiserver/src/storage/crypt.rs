//! Encryption at rest: AES-256-GCM with a key per value, derived from a root key or a KMS seed and a random salt.
//!
//! ```text
//! k8s:enc:corten:v2:<ID of the root key>:<salt><ciphertext>
//! k8s:enc:corten:kms:<the seed, wrapped by the KMS>:<salt><ciphertext>
//! k8s:enc:corten:v1:<nonce><ciphertext>          only read; encrypted with a root key itself
//! ```
//!
//! Invariant: with a key configured, Secrets are never stored in plaintext and cannot be decrypted under another store key.
//! The settings decide only what is written encrypted: each server reads any value whose key it has.

mod kms;
mod resources;
mod rewrite;
mod root_keys;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use bytes::Bytes;
use corten_api::level::ApiLevel;
use parking_lot::RwLock;

pub use kms::Kms;
pub use resources::Resources;
pub use rewrite::{Census, Part};
pub use root_keys::{KeyChange, RootKeys};

/// Prefix of every encrypted value.
const PREFIX: &str = "k8s:enc:corten:";
/// Prefix of the values that kube-apiserver has encrypted, with any of its providers.
const UPSTREAM_PREFIX: &str = "k8s:enc:";
/// The name that stands for the encryption key of a value that is not encrypted.
const PLAINTEXT: &str = "plaintext";
/// The key prefix of Secrets in the store. Their values are always encrypted if there is an encryption key.
const SECRETS: &str = "/registry/secrets/";
/// The key prefix of the history records of Secrets, which are encrypted like Secrets.
pub(super) const OLD_SECRETS: &str = "/history/secrets/";
/// The key prefix of the history records of all resources other than Secrets.
pub(super) const OLD_OBJECTS: &str = "/history/objects/";
/// The API level from which resources other than Secrets are encrypted. Below this level a cluster can go back to
/// release 0.1, whose key rotation would leave these resources encrypted with the old key.
const RESOURCES_SINCE: ApiLevel = ApiLevel::V37;

/// The 32 bytes of an encryption key from the key file, of a secret seed that a KMS protects, or of the random salt
/// with which a value's own key is derived from either.
type KeyBytes = [u8; 32];

/// Why a value cannot be encrypted or decrypted, or why an encryption key cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CryptError {
    #[error("an encryption key must be 32 bytes, written in base64")]
    Key,
    #[error("the value was encrypted with another key, or has been tampered with")]
    Authentication,
    #[error("the value is encrypted with a key that this server does not have")]
    NoKey,
    #[error(
        "the value is encrypted in a format of kube-apiserver or of a later release, which this release cannot decrypt"
    )]
    UnknownFormat,
    #[error("the KMS plugin is unavailable: {0}")]
    KmsUnavailable(String),
    #[error("the key file cannot be used: {0}")]
    KeyFile(String),
    #[error("the cluster's API level is not known")]
    NoLevel,
}

/// Encrypts and decrypts stored values with the configured keys. Writes use the KMS if there is one. Reads use the key
/// that a value's header names.
#[derive(Default)]
pub struct Crypt {
    pub root_keys: Option<RootKeys>,
    pub kms: Option<Kms>,
    resources: Resources,
    /// The cluster's API level. `None` until the watch cache has loaded it.
    level: RwLock<Option<ApiLevel>>,
}

/// How a stored value is encrypted.
#[derive(Clone, Copy)]
enum Provider<'a> {
    Plaintext,
    V1,
    RootKey(&'a str),
    Kms(&'a str),
    Unknown,
}

impl Crypt {
    /// Creates the encryption layer for Secrets and `resources`. With neither root keys nor a KMS, nothing is
    /// encrypted.
    pub fn new(root_keys: Option<RootKeys>, kms: Option<Kms>, resources: Resources) -> Self {
        Self {
            root_keys,
            kms,
            resources,
            level: RwLock::default(),
        }
    }

    /// Creates the encryption layer from the text of a key file, with root keys in base64. There is no file to write
    /// to, so the keys cannot be rotated.
    pub fn from_base64(text: &str) -> Result<Self, CryptError> {
        Ok(Self {
            root_keys: Some(RootKeys::parse(text, None)?),
            ..Self::default()
        })
    }

    pub(super) fn observe_level(&self, level: Option<ApiLevel>) {
        *self.level.write() = level;
        if self.is_waiting() {
            tracing::warn!("encryption_resources applies only once the upgrade is finalized");
        }
    }

    /// Whether resources other than Secrets are configured for encryption, but stay in plaintext because the cluster's
    /// API level is too low or unknown.
    fn is_waiting(&self) -> bool {
        !self.resources.names().is_empty() && *self.level.read() < Some(RESOURCES_SINCE)
    }

    /// Whether the value of the store key `key` is to be encrypted. Fails if that depends on the API level and the
    /// level is unknown, because neither answer is safe then.
    fn selects(&self, key: &str) -> Result<bool, CryptError> {
        if key.starts_with(SECRETS) || key.starts_with(OLD_SECRETS) {
            return Ok(true);
        }
        Ok(self.resources.has_key(key)
            && self.level.read().ok_or(CryptError::NoLevel)? >= RESOURCES_SINCE)
    }

    /// Encrypts the value if `key` belongs to a Secret or to another resource that is configured for encryption.
    /// Otherwise, or without an encryption key, returns the value unchanged.
    pub(super) fn seal(&self, key: &str, value: &Bytes) -> Result<Bytes, CryptError> {
        let is_selected = self.selects(key)?;
        let (provider, (name, secret)) = match (&self.kms, &self.root_keys) {
            (Some(kms), _) if is_selected => ("kms", kms.current()?),
            (None, Some(keys)) if is_selected => ("v2", keys.primary()),
            _ => return Ok(value.clone()),
        };
        let salt = rand::random::<KeyBytes>();
        let mut data = value.to_vec();
        // A fixed nonce is safe here. Each value is encrypted with its own key, derived with a random salt, so no key
        // and nonce are ever used together twice.
        derive(&secret, &salt)
            .seal_in_place_append_tag(Nonce::from(&[0; NONCE_LEN]), Aad::from(key), &mut data)
            .map_err(|_| CryptError::Authentication)?;
        Ok([
            format!("{PREFIX}{provider}:{name}:").as_bytes(),
            &salt,
            &data,
        ]
        .concat()
        .into())
    }

    /// Makes the encryption key of a stored value available: has the KMS unwrap the value's seed, if the seed is new.
    /// Must precede [`Crypt::open`]. Fails if the encryption key is missing, because skipping the value would make the
    /// object look deleted.
    pub(super) async fn prepare(&self, value: &[u8]) -> Result<(), CryptError> {
        match (&self.kms, split(value).0) {
            (Some(kms), Provider::Kms(wrapped)) => Box::pin(kms.learn_seed(wrapped)).await,
            (None, Provider::Kms(_)) => Err(CryptError::NoKey),
            (_, Provider::RootKey(id))
                if !self.root_keys.as_ref().is_some_and(|keys| keys.has(id)) =>
            {
                Err(CryptError::NoKey)
            }
            _ => Ok(()),
        }
    }

    /// Decrypts a value. Plaintext passes through, so that encryption can be enabled later.
    pub(super) fn open(&self, key: &str, value: Bytes) -> Result<Bytes, CryptError> {
        let (provider, data) = split(&value);
        let secret = match provider {
            Provider::Plaintext => return Ok(value),
            Provider::V1 => return self.open_v1(key, data),
            Provider::RootKey(id) => self.root_key(id),
            Provider::Kms(wrapped) => self.kms.as_ref().and_then(|kms| kms.seed(wrapped)),
            Provider::Unknown => return Err(CryptError::UnknownFormat),
        };
        let (salt, data) = data.split_first_chunk().ok_or(CryptError::Authentication)?;
        let cipher = derive(&secret.ok_or(CryptError::NoKey)?, salt);
        decrypt(&cipher, &[0; NONCE_LEN], key, data).ok_or(CryptError::Authentication)
    }

    fn root_key(&self, id: &str) -> Option<KeyBytes> {
        self.root_keys.as_ref()?.find(id)
    }

    fn open_v1(&self, key: &str, data: &[u8]) -> Result<Bytes, CryptError> {
        let roots = self.root_keys.as_ref().ok_or(CryptError::NoKey)?.all();
        let plain = roots.iter().find_map(|(_, root)| {
            let (nonce, data) = data.split_first_chunk()?;
            decrypt(
                &LessSafeKey::new(UnboundKey::new(&AES_256_GCM, root).ok()?),
                nonce,
                key,
                data,
            )
        });
        plain.ok_or(CryptError::Authentication)
    }
}

impl Provider<'_> {
    /// The name of the encryption key, as shown to operators.
    fn key_name(self) -> String {
        match self {
            Self::Plaintext => PLAINTEXT.to_owned(),
            Self::V1 => "v1".to_owned(),
            Self::RootKey(id) => id.to_owned(),
            Self::Kms(wrapped) => format!("kms:{}", kms::key_id(wrapped)),
            Self::Unknown => "unknown".to_owned(),
        }
    }
}

/// The name of the encryption key without which the API server cannot read the object at the store key `key`: a root
/// key's ID, or `kms:` and the KMS's key ID. `None` if the value is not an encrypted object, or does not name its key.
pub fn needed_key(key: &[u8], value: &[u8]) -> Option<String> {
    let provider = split(value).0;
    let names_key = matches!(provider, Provider::RootKey(_) | Provider::Kms(_));
    (names_key && key.starts_with(super::ROOT.as_bytes())).then(|| provider.key_name())
}

/// Whether a stored value is encrypted. Fails if no key would let this release decrypt it.
pub(super) fn is_encrypted(value: &[u8]) -> Result<bool, CryptError> {
    match split(value).0 {
        Provider::Plaintext => Ok(false),
        Provider::V1 | Provider::RootKey(_) | Provider::Kms(_) => Ok(true),
        Provider::Unknown => Err(CryptError::UnknownFormat),
    }
}

/// Splits a stored value into the encryption provider that its header names, and the data after the header.
fn split(value: &[u8]) -> (Provider<'_>, &[u8]) {
    let Some(rest) = value.strip_prefix(PREFIX.as_bytes()) else {
        return if value.starts_with(UPSTREAM_PREFIX.as_bytes()) {
            (Provider::Unknown, value)
        } else {
            (Provider::Plaintext, value)
        };
    };
    if let Some(data) = rest.strip_prefix(b"v1:") {
        return (Provider::V1, data);
    }
    let mut fields = rest.splitn(3, |byte| *byte == b':');
    match (
        fields.next(),
        fields.next().map(str::from_utf8),
        fields.next(),
    ) {
        (Some(b"v2"), Some(Ok(id)), Some(data)) => (Provider::RootKey(id), data),
        (Some(b"kms"), Some(Ok(wrapped)), Some(data)) => (Provider::Kms(wrapped), data),
        _ => (Provider::Unknown, rest),
    }
}

fn derive(secret: &KeyBytes, salt: &KeyBytes) -> LessSafeKey {
    let extracted = Salt::new(HKDF_SHA256, salt).extract(secret);
    let info = [PREFIX.as_bytes()];
    let key = extracted
        .expand(&info, &AES_256_GCM)
        .expect("HKDF can produce 32 bytes");
    LessSafeKey::new(key.into())
}

fn decrypt(cipher: &LessSafeKey, nonce: &[u8; NONCE_LEN], key: &str, data: &[u8]) -> Option<Bytes> {
    let mut data = data.to_vec();
    let length = cipher
        .open_in_place(Nonce::from(nonce), Aad::from(key), &mut data)
        .ok()?
        .len();
    data.truncate(length);
    Some(data.into())
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine};

    use super::*;

    const KEY: &str = "/registry/secrets/a/b";
    const VALUE: &[u8] = b"{\"kind\":\"Secret\"}";

    fn crypt(keys: &[u8]) -> Crypt {
        let lines: Vec<_> = keys
            .iter()
            .map(|byte| BASE64_STANDARD.encode([*byte; 32]))
            .collect();
        Crypt::from_base64(&lines.join("\n")).unwrap()
    }

    #[test]
    fn only_secrets_are_encrypted_and_open_only_whole_in_place_and_with_their_key() {
        let seal = |key| crypt(&[1]).seal(key, &VALUE.into()).unwrap();
        assert_eq!(seal("/registry/pods/a/b"), VALUE);
        let sealed = seal(KEY);
        assert_ne!(sealed, seal(KEY));
        assert_eq!(crypt(&[2, 1]).open(KEY, sealed.clone()).unwrap(), VALUE);
        assert!(crypt(&[2]).open(KEY, sealed.clone()).is_err());
        assert!(Crypt::default().open(KEY, sealed.clone()).is_err());
        assert!(
            crypt(&[1])
                .open("/registry/secrets/a/c", sealed.clone())
                .is_err()
        );
        for length in PREFIX.len()..sealed.len() {
            assert!(crypt(&[1]).open(KEY, sealed.slice(..length)).is_err());
        }
        assert!(Crypt::from_base64("c2hvcnQ=").is_err() && Crypt::from_base64("").is_err());
    }

    #[test]
    fn a_selected_resource_is_not_written_before_the_level_is_known() {
        let resources = Resources::parse(&["configmaps".to_owned()]).unwrap();
        let crypt = Crypt::new(crypt(&[1]).root_keys, None, resources);
        assert!(
            crypt
                .seal("/registry/configmaps/a/b", &VALUE.into())
                .is_err()
        );
        assert!(crypt.seal(KEY, &VALUE.into()).is_ok());
    }

    #[tokio::test]
    async fn a_missing_key_fails_the_read_instead_of_hiding_the_secret() {
        let sealed = crypt(&[1]).seal(KEY, &VALUE.into()).unwrap();
        assert!(crypt(&[2]).prepare(&sealed).await.is_err());
        assert!(crypt(&[2, 1]).prepare(&sealed).await.is_ok());
    }

    #[test]
    fn values_of_the_first_format_stay_readable() {
        let cipher = aws_lc_rs::aead::RandomizedNonceKey::new(&AES_256_GCM, &[1; 32]).unwrap();
        let mut data = VALUE.to_vec();
        let nonce = cipher
            .seal_in_place_append_tag(Aad::from(KEY), &mut data)
            .unwrap();
        let stored = [&b"k8s:enc:corten:v1:"[..], nonce.as_ref(), &data].concat();
        assert_eq!(crypt(&[2, 1]).open(KEY, stored.into()).unwrap(), VALUE);
    }
}
