//! The client of a KMS v2 plugin, for encryption at rest. The plugin wraps (encrypts) one seed for each server start
//! and key ID. Once that seed is unwrapped, no read or write waits for the plugin.
//!
//! A server writes with its own seed only until it has read a value with another seed of the same key ID. The other
//! servers have unwrapped that seed already, so they can read its writes while the KMS is down.
//!
//! Invariant: a seed encrypts nothing until the plugin has shown that it can unwrap it again.

use std::collections::HashMap;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use corten_proto::plugins::kms::key_management_service_client::KeyManagementServiceClient;
use corten_proto::plugins::kms::{DecryptRequest, EncryptRequest, StatusRequest};
use parking_lot::RwLock;
use prost::Message;
use tonic::transport::{Channel, Endpoint};

use super::{CryptError, KeyBytes};

/// The time for one call to the KMS plugin.
///
/// Beyond this limit, the call fails, and so does a request that needs its result.
///
/// This is upstream's default (`k8s.io/apiserver/pkg/apis/apiserver/v1/defaults.go`).
const TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum size of a wrapped seed in bytes, which every encrypted value carries. Upstream allows 1 KiB each for key
/// ID and ciphertext, and 32 KiB of annotations
/// (`k8s.io/apiserver/pkg/storage/value/encrypt/envelope/kmsv2/envelope.go`).
const WRAPPED_BYTES_MAX: usize = 48 << 10;

/// The client of a KMS plugin, with a cache of seeds. A seed is a secret from which the keys of stored values are
/// derived. It is stored only in wrapped form, which means encrypted by the plugin, as a `DecryptRequest` in base64.
pub struct Kms {
    client: KeyManagementServiceClient<Channel>,
    /// The wrapped form of this server's own seed for the KMS's current key. Empty until the KMS plugin has answered.
    current: RwLock<String>,
    /// For each key ID, the wrapped form of the first seed that a stored value had and that was not this server's own.
    shared: RwLock<HashMap<String, String>>,
    /// The unwrapped seeds, keyed by their wrapped form. The map grows by one entry for each API server start or change
    /// of the KMS key.
    seeds: RwLock<HashMap<String, KeyBytes>>,
}

impl Kms {
    /// Creates a client for the KMS plugin at an `endpoint` of the form `unix:///path`. The client connects at its
    /// first call.
    pub fn new(endpoint: &str) -> Result<Self, String> {
        if !endpoint.starts_with("unix:///") {
            return Err("it must start with unix:///".to_owned());
        }
        let endpoint =
            Endpoint::from_shared(endpoint.to_owned()).map_err(|error| error.to_string())?;
        let client = KeyManagementServiceClient::new(endpoint.timeout(TIMEOUT).connect_lazy());
        Ok(Self {
            client,
            current: RwLock::default(),
            shared: RwLock::default(),
            seeds: RwLock::default(),
        })
    }

    /// Checks the KMS plugin's health. If the plugin's key ID has changed, generates a new seed, the secret from which
    /// the encryption keys of new values are derived.
    pub async fn refresh(&self) -> Result<(), CryptError> {
        let id = self.status().await?;
        if key_id(&self.current.read()) == id {
            return Ok(());
        }
        let seed = rand::random::<KeyBytes>();
        let request = EncryptRequest {
            plaintext: seed.to_vec().into(),
            uid: uuid::Uuid::new_v4().to_string(),
        };
        let response = self
            .client
            .clone()
            .encrypt(request)
            .await
            .map_err(|status| unavailable(status.message()))?
            .into_inner();
        let request = DecryptRequest {
            ciphertext: response.ciphertext,
            key_id: response.key_id,
            annotations: response.annotations,
            uid: String::new(),
        };
        let wrapped = BASE64_STANDARD.encode(request.encode_to_vec());
        if request.key_id != id || wrapped.len() > WRAPPED_BYTES_MAX {
            return Err(unavailable(
                "its response is too large, or has another key ID than its status",
            ));
        }
        self.unwrap_seed(&wrapped).await?;
        if self.seed(&wrapped) != Some(seed) {
            return Err(unavailable("it cannot decrypt what it has encrypted"));
        }
        *self.current.write() = wrapped;
        Ok(())
    }

    /// Whether values can be encrypted yet. That needs a seed, the secret from which their keys are derived, and there
    /// is none until the KMS plugin has answered.
    pub fn is_ready(&self) -> bool {
        !self.current.read().is_empty()
    }

    /// The seed that encrypts new values, after its wrapped form.
    pub(super) fn current(&self) -> Result<(String, KeyBytes), CryptError> {
        let own = self.current.read().clone();
        let shared = self.shared.read().get(&key_id(&own)).cloned();
        let wrapped = shared.unwrap_or(own);
        let seed = self
            .seed(&wrapped)
            .ok_or_else(|| unavailable("it has not answered yet"))?;
        Ok((wrapped, seed))
    }

    pub(super) fn seed(&self, wrapped: &str) -> Option<KeyBytes> {
        self.seeds.read().get(wrapped).copied()
    }

    /// Makes the seed of a stored value known, and remembers it for new values if it is the first of its key ID.
    pub(super) async fn learn_seed(&self, wrapped: &str) -> Result<(), CryptError> {
        if self.seed(wrapped).is_some() {
            return Ok(());
        }
        self.unwrap_seed(wrapped).await?;
        let id = key_id(wrapped);
        // A malformed seed has no key ID, and was not unwrapped.
        if !id.is_empty() {
            let mut shared = self.shared.write();
            shared.entry(id).or_insert_with(|| wrapped.to_owned());
        }
        Ok(())
    }

    /// Has the KMS plugin decrypt a wrapped seed and caches the result, unless the seed is known already. Any failure
    /// of the plugin is an error, because skipping the value would make a Secret look deleted during an outage.
    async fn unwrap_seed(&self, wrapped: &str) -> Result<(), CryptError> {
        if self.seed(wrapped).is_some() {
            return Ok(());
        }
        let Some(mut request) = decode(wrapped) else {
            return Ok(());
        };
        request.uid = uuid::Uuid::new_v4().to_string();
        let response = self.client.clone().decrypt(request).await;
        let response = response.map_err(|status| {
            unavailable(&format!("key {}: {}", key_id(wrapped), status.message()))
        })?;
        let seed = KeyBytes::try_from(&response.get_ref().plaintext[..]);
        let seed = seed.map_err(|_| unavailable("it returned a seed of the wrong length"))?;
        self.seeds.write().insert(wrapped.to_owned(), seed);
        Ok(())
    }

    /// Asks the KMS plugin for its status, and returns its current key ID. Fails if the plugin is not healthy.
    async fn status(&self) -> Result<String, CryptError> {
        let response = self.client.clone().status(StatusRequest {}).await;
        let status = response
            .map_err(|status| unavailable(status.message()))?
            .into_inner();
        match (status.version.as_str(), status.healthz.as_str()) {
            ("v2" | "v2beta1", "ok") if !status.key_id.is_empty() => Ok(status.key_id),
            _ => Err(unavailable(&format!("{status:?}"))),
        }
    }
}

/// The ID of the KMS key that wrapped a seed; empty if the text is malformed.
pub(super) fn key_id(wrapped: &str) -> String {
    decode(wrapped).unwrap_or_default().key_id
}

fn decode(wrapped: &str) -> Option<DecryptRequest> {
    DecryptRequest::decode(BASE64_STANDARD.decode(wrapped).ok()?.as_slice()).ok()
}

fn unavailable(reason: &str) -> CryptError {
    CryptError::KmsUnavailable(reason.to_owned())
}
