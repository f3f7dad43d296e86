//! What a rotation keeps in the API. Those who can write there lack the CA's key, and must not be able to bring in their own.
//!
//! Invariant: a record is believed only if its new CA has signed it, and the host trusts that CA or the one that certified it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use corten_api::rules::MetaExt;
use corten_base::jwt::Keys;
use corten_base::pki::signing_key_pair;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::cluster::certificates::{is_signed_by, split};
use crate::cluster::identities::CA;

/// The key of the ConfigMap with the signed record.
pub(crate) const KEY: &str = "rotation";
/// The annotation of a Node with its host's [`Report`].
pub(crate) const REPORT: &str = "corten.dev/rotation";

/// All hosts finish one phase before any begins the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// Hosts trust the new keys beside the old ones.
    Trust,
    /// Servers sign with the new keys, and use new certificates.
    Sign,
    /// Workers get new certificates, and pods new tokens.
    Renew,
    /// Hosts stop trusting the old keys, and close the connections that were opened with them.
    Retire,
}

/// A rotation, and the step that is due.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Rotation {
    pub(crate) id: String,
    pub(crate) phase: Phase,
    /// The hosts that are to carry out `phase` now.
    pub(crate) hosts: Vec<String>,
    /// The new CAs' certificates in PEM, by the names of their files.
    pub(crate) certificates: BTreeMap<String, String>,
    /// The new cluster CA as the old one has certified it, followed by the earlier such certificates.
    pub(crate) chain: String,
    /// The new keys, encrypted for each server.
    pub(crate) keys: BTreeMap<String, ByteString>,
    /// The workers that get no new certificate.
    pub(crate) revoked: BTreeSet<String>,
    /// Whether a host was removed after it could get the new keys, so that a second rotation must follow.
    pub(crate) is_exposed: bool,
}

/// What a host says of itself. Only a server's `exchange_key` can be verified; a false rest harms only that host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Report {
    /// Of the rotation.
    pub(crate) id: String,
    /// The last phase that it has finished.
    pub(crate) done: Option<Phase>,
    /// Why it has not finished the next one yet.
    pub(crate) error: Option<String>,
    /// A server's [`ExchangeKey`], signed with the CA's key.
    pub(crate) exchange_key: Option<Signed>,
    /// A server's own front-proxy CAs, in PEM.
    pub(crate) front_proxy_ca: String,
}

/// The X25519 public key for which a server wants the new keys encrypted.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExchangeKey {
    pub(crate) rotation: String,
    pub(crate) server: String,
    pub(crate) public: ByteString,
}

/// A JSON text, and a JWT that has its SHA-256.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Signed {
    text: String,
    signature: String,
}

impl Signed {
    pub(crate) fn new(value: &impl Serialize, key_pem: &str) -> Result<Self> {
        let text = serde_json::to_string(value)?;
        let signature = Keys::new(key_pem, &[])?.sign(&claims(&text));
        Ok(Self { text, signature })
    }

    /// Fails unless the key of one of these certificates has signed it.
    pub(crate) fn verify<T: DeserializeOwned>(&self, bundle: &str) -> Result<T> {
        // A key set needs a signing key, which a worker does not have. Nothing is ever signed with this one.
        let keys = Keys::new(&signing_key_pair()?.0, &[bundle.to_owned()])?;
        ensure!(
            keys.verify(&self.signature) == Some(claims(&self.text)),
            "its signature is wrong"
        );
        Ok(serde_json::from_str(&self.text)?)
    }
}

fn claims(text: &str) -> serde_json::Value {
    json!({"aud": REPORT, "sha256": format!("{:x}", Sha256::digest(text))})
}

impl Rotation {
    /// The record in the ConfigMap. `trusted` is this host's `ca.crt`.
    pub(crate) fn read(map: &ConfigMap, trusted: &str) -> Result<Self> {
        let signed = map
            .data
            .as_ref()
            .and_then(|it| it.get(KEY))
            .context("it has no record")?;
        let signed: Signed = serde_json::from_str(signed)?;
        let claimed: Self = serde_json::from_str(&signed.text)?;
        let ca = claimed.certificate(CA)?;
        // The cross-certificate's key must have signed, too. Anybody could copy it from a handshake.
        let vouched = match split(&claimed.chain).into_iter().next() {
            Some(cross) if is_signed_by(&cross, trusted) => cross,
            _ => split(trusted)
                .into_iter()
                .find(|it| split(ca) == [it.as_str()])
                .context("it is of a CA that this host does not know")?,
        };
        ensure!(
            is_ca(&vouched),
            "it is signed with a certificate that is no CA's"
        );
        signed.verify(&vouched)
    }

    /// The new certificate of the CA with this file name.
    pub(crate) fn certificate(&self, ca: &str) -> Result<&str> {
        let found = self.certificates.get(ca).map(String::as_str);
        found.with_context(|| format!("the rotation has no {ca}"))
    }

    /// Whether a host with this `ca.crt` trusts the new CA and no longer the old one. It may also have the operator's own.
    pub(crate) fn is_complete_for(&self, trusted: &str) -> bool {
        let is_trusted = |ca: &str| split(trusted).iter().any(|it| split(ca) == [it.as_str()]);
        self.certificate(CA).is_ok_and(is_trusted) && !is_signed_by(&self.chain, trusted)
    }

    /// Whether it replaces the CAs that `earlier` has brought in.
    pub(crate) fn succeeds(&self, earlier: &Self) -> bool {
        earlier
            .certificate(CA)
            .is_ok_and(|ca| is_signed_by(&self.chain, ca))
    }
}

/// The CA also signs the certificate of every node.
fn is_ca(pem: &str) -> bool {
    x509_parser::pem::parse_x509_pem(pem.as_bytes())
        .is_ok_and(|(_, pem)| pem.parse_x509().is_ok_and(|it| it.is_ca()))
}

impl Report {
    /// The node's report on this rotation; empty if there is none.
    pub(crate) fn of(node: &Node, id: &str) -> Self {
        let report = node
            .metadata
            .annotation(REPORT)
            .and_then(|it| serde_json::from_str::<Self>(it).ok());
        report.filter(|it| it.id == id).unwrap_or_default()
    }
}
