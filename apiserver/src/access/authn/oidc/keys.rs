//! The signing keys of an OIDC issuer (RFC 7517), fetched through OpenID discovery when a token needs them.
//!
//! Invariant: only RSA and ECDSA signatures count, and only by a key of the matching type that the issuer publishes.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::signature::{self as algorithms, RsaPublicKeyComponents, UnparsedPublicKey};
use corten_base::tasks::{TaskKind, spawn};
use corten_json::Value;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use crate::outbound::{self, Client, Destination, Options, Trust};

/// The longest time for which a cached signing key is still accepted after the OIDC issuer has withdrawn it, provided
/// that the issuer can be reached.
const AGE_MAX: Duration = Duration::from_secs(600);
/// How often the OIDC issuer's keys are fetched again. One request waits for the fetch, while other requests keep using
/// the cached keys.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The minimum time between two fetches of an OIDC issuer's keys. It limits the fetches that tokens signed with unknown
/// keys can cause.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// The JOSE algorithms whose signatures can be verified.
pub(super) const ALGORITHMS: [&str; 9] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512",
];

/// The part of a token's JOSE header (RFC 7515) that selects its key.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
}

/// A public key. Numbers are in base64url: `n` and `e` for RSA, `x` and `y` for elliptic curves.
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

/// An OIDC issuer's JSON Web Key Set. The keys stay as JSON and are decoded one by one, so that one malformed key does
/// not make the other keys unusable.
#[derive(Deserialize)]
struct JwkSet {
    keys: Vec<Value>,
}

pub(super) struct KeySet {
    issuer: String,
    discovery_url: String,
    trust: Trust,
    keys: ArcSwap<Vec<Jwk>>,
    /// When the last attempt to fetch the OIDC issuer's keys ended, successfully or not. `None` before the first
    /// attempt.
    fetched: parking_lot::Mutex<Option<Instant>>,
    /// Held while the OIDC issuer's keys are being fetched, so that concurrent requests share one fetch.
    fetching: Arc<Mutex<()>>,
}

impl KeySet {
    pub(super) fn new(
        issuer: &str,
        discovery_url: String,
        trust: Trust,
    ) -> Result<Self, outbound::Error> {
        let set = Self {
            issuer: issuer.to_owned(),
            discovery_url,
            trust,
            keys: ArcSwap::default(),
            fetched: parking_lot::Mutex::default(),
            fetching: Arc::default(),
        };
        set.client(&set.discovery_url)?;
        Ok(set)
    }

    pub(super) async fn verify(
        self: &Arc<Self>,
        header: &Value,
        signed: &[u8],
        signature: &[u8],
    ) -> Result<(), String> {
        // RFC 7515 requires rejecting a token whose `crit` header lists an extension that the verifier does not
        // support. This verifier supports no extensions.
        if header.get("crit").is_some() {
            return Err("the token's header has critical extensions".to_owned());
        }
        let header = &Header::deserialize(header).map_err(|_| "the token's header is malformed")?;
        let is_valid = || {
            self.keys
                .load()
                .iter()
                .any(|key| verify(key, header, signed, signature).is_some())
        };
        let fetching = Arc::clone(&self.fetching);
        if !self.is_fresh(AGE_MAX) {
            self.refresh(fetching.lock_owned().await, AGE_MAX).await;
        } else if let Ok(fetching) = fetching.try_lock_owned() {
            self.refresh(fetching, REFRESH_INTERVAL).await;
        }
        if is_valid() {
            return Ok(());
        }
        self.refresh(
            Arc::clone(&self.fetching).lock_owned().await,
            FETCH_INTERVAL_MIN,
        )
        .await;
        if is_valid() {
            Ok(())
        } else if self.keys.load().is_empty() {
            Err("the issuer's keys are unavailable".to_owned())
        } else {
            Err("the signature matches none of the issuer's keys".to_owned())
        }
    }

    fn is_fresh(&self, age_max: Duration) -> bool {
        self.fetched.lock().is_some_and(|at| at.elapsed() < age_max)
    }

    async fn refresh(self: &Arc<Self>, fetching: OwnedMutexGuard<()>, age_max: Duration) {
        if self.is_fresh(age_max) {
            return;
        }
        // The keys are fetched in a separate task, so that the fetch is not cancelled if the requesting client
        // disconnects.
        let set = Arc::clone(self);
        let task = spawn("oidc-keys", TaskKind::Background, async move {
            match set.fetch().await {
                Ok(keys) => set.keys.store(Arc::new(keys)),
                Err(error) => {
                    tracing::warn!(error, set.issuer, "cannot fetch the OIDC issuer's keys")
                }
            }
            *set.fetched.lock() = Some(Instant::now());
            drop(fetching);
        });
        drop(task.await);
    }

    async fn fetch(&self) -> Result<Vec<Jwk>, String> {
        let Discovery { issuer, jwks_uri } = self.get(&self.discovery_url).await?;
        if issuer != self.issuer {
            return Err(format!(
                "its discovery document names the issuer {issuer:?}"
            ));
        }
        let JwkSet { keys } = self.get(&jwks_uri).await?;
        Ok(keys
            .iter()
            .filter_map(|key| Jwk::deserialize(key).ok())
            .collect())
    }

    async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, String> {
        let body = async { self.client(url)?.get(TIMEOUT, DOCUMENT_BYTES_MAX).await }.await;
        serde_json::from_slice(&body.map_err(|error| error.to_string())?)
            .map_err(|error| format!("{url}: {error}"))
    }

    fn client(&self, url: &str) -> Result<Client, outbound::Error> {
        Client::new(
            Destination::url(url)?,
            Options {
                trust: self.trust.clone(),
                ..Options::default()
            },
        )
    }
}

fn verify(key: &Jwk, header: &Header, signed: &[u8], signature: &[u8]) -> Option<()> {
    let applies = (header.kid.is_none() || key.kid == header.kid)
        && key
            .alg
            .as_ref()
            .is_none_or(|algorithm| *algorithm == header.alg)
        && key.usage.as_ref().is_none_or(|usage| usage == "sig");
    if !applies {
        return None;
    }
    let part = |number: &Option<String>| super::decode(number.as_deref()?);
    let rsa = |parameters| {
        // Leading zero bytes are removed, because some issuers write the RSA modulus with a sign byte.
        let n: Vec<u8> = part(&key.n)?
            .into_iter()
            .skip_while(|byte| *byte == 0)
            .collect();
        RsaPublicKeyComponents {
            n,
            e: part(&key.e)?,
        }
        .verify(parameters, signed, signature)
        .ok()
    };
    let ecdsa = |algorithm: &'static algorithms::EcdsaVerificationAlgorithm| {
        // The public key is encoded as an uncompressed elliptic curve point (SEC 1): the byte 4, then x, then y.
        let point = [vec![4], part(&key.x)?, part(&key.y)?].concat();
        UnparsedPublicKey::new(algorithm, point)
            .verify(signed, signature)
            .ok()
    };
    match (key.kty.as_str(), header.alg.as_str()) {
        ("RSA", "RS256") => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA256),
        ("RSA", "RS384") => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA384),
        ("RSA", "RS512") => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA512),
        ("RSA", "PS256") => rsa(&algorithms::RSA_PSS_2048_8192_SHA256),
        ("RSA", "PS384") => rsa(&algorithms::RSA_PSS_2048_8192_SHA384),
        ("RSA", "PS512") => rsa(&algorithms::RSA_PSS_2048_8192_SHA512),
        ("EC", "ES256") => ecdsa(&algorithms::ECDSA_P256_SHA256_FIXED),
        ("EC", "ES384") => ecdsa(&algorithms::ECDSA_P384_SHA384_FIXED),
        ("EC", "ES512") => ecdsa(&algorithms::ECDSA_P521_SHA512_FIXED),
        _ => None,
    }
}
