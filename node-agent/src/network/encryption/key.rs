//! The node's private WireGuard key, and the proof by which other nodes tell who owns a public key.
//!
//! Every node can read the public keys of all others, and can publish one of them as its own. A WireGuard key cannot
//! sign. So the node derives it from an Ed25519 key, which is the same point of the curve in other coordinates
//! (RFC 7748, section 4.1), and signs its name with that.
//!
//! Invariant: the private key is only in the key file and in the kernel.

use std::io;
use std::path::Path;

use aws_lc_rs::agreement::{self, X25519};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use base64::prelude::{BASE64_STANDARD, Engine};
use corten_net::wireguard::Key;
use num_bigint::BigUint;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha512};

/// The node's WireGuard key pair.
pub(super) struct PrivateKey {
    pub(super) private: Key,
    pub(super) public: Key,
    /// The Ed25519 public key and its signature of the node's name, in base64.
    pub(super) proof: String,
}

/// The content of the key file.
#[derive(Serialize, Deserialize)]
struct Saved {
    /// The node for which the key was made. A host whose disk was copied from another node makes its own key.
    node: String,
    /// The seed of the Ed25519 key, in base64.
    seed: String,
}

impl PrivateKey {
    /// Reads the key of `node` from `file`. Makes a new one if the file is absent, damaged or another node's.
    pub(super) fn load_or_create(file: &Path, node: &str) -> io::Result<Self> {
        let bytes = match std::fs::read(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Self::create(file, node);
            }
            read => read?,
        };
        let saved = serde_json::from_slice::<Saved>(&bytes).ok();
        let own = saved.filter(|saved| saved.node == node);
        if let Some(seed) = own.and_then(|saved| parse(&saved.seed)) {
            return Self::from_seed(&seed, node);
        }
        tracing::warn!(file = %file.display(), "replacing a WireGuard key that is damaged or another node's");
        Self::create(file, node)
    }

    /// Makes a new key for `node`, and saves it in `file` in place of any earlier one.
    pub(super) fn create(file: &Path, node: &str) -> io::Result<Self> {
        let mut seed = Key::default();
        aws_lc_rs::rand::fill(&mut seed).map_err(io::Error::other)?;
        let saved = Saved {
            node: node.to_owned(),
            seed: BASE64_STANDARD.encode(seed),
        };
        let text = serde_json::to_string(&saved)?;
        corten_base::pki::write_private(file, &text).map_err(io::Error::other)?;
        Self::from_seed(&seed, node)
    }

    pub(super) fn from_seed(seed: &Key, node: &str) -> io::Result<Self> {
        let signer = Ed25519KeyPair::from_seed_unchecked(seed).map_err(io::Error::other)?;
        let signature = signer.sign(statement(node).as_bytes());
        // Ed25519 takes its secret scalar from this half of the hash (RFC 8032, section 5.1.5). X25519 sets and clears
        // the same bits of its private key as Ed25519 does.
        let mut private = Key::default();
        private.copy_from_slice(&Sha512::digest(seed)[..size_of::<Key>()]);
        let pair = agreement::PrivateKey::from_private_key(&X25519, &private);
        let public = pair.map_err(io::Error::other)?.compute_public_key();
        let public = public.map_err(io::Error::other)?;
        Ok(Self {
            private,
            public: public.as_ref().try_into().map_err(io::Error::other)?,
            proof: BASE64_STANDARD
                .encode([signer.public_key().as_ref(), signature.as_ref()].concat()),
        })
    }

    /// The public key in base64, as `wg show` prints it.
    pub(super) fn public_text(&self) -> String {
        BASE64_STANDARD.encode(self.public)
    }
}

/// Reads a key from its base64 text.
pub(super) fn parse(text: &str) -> Option<Key> {
    BASE64_STANDARD.decode(text).ok()?.try_into().ok()
}

/// Whether `proof` shows that `node` has the private key of `public`.
pub(super) fn is_proven(public: &Key, node: &str, proof: &str) -> bool {
    let bytes = BASE64_STANDARD.decode(proof).unwrap_or_default();
    let Some((signer, signature)) = bytes.split_first_chunk() else {
        return false;
    };
    let verifier = UnparsedPublicKey::new(&ED25519, signer);
    let verified = verifier.verify(statement(node).as_bytes(), signature);
    verified.is_ok() && is_same_point(public, signer)
}

fn statement(node: &str) -> String {
    format!("corten: the WireGuard key of the node {node}")
}

/// Whether an X25519 and an Ed25519 public key are the same point. The first is the coordinate u, and the second the
/// coordinate y with a sign bit. RFC 7748 has u = (1 + y) / (1 - y), which is u = 1 + y + u * y.
fn is_same_point(x25519: &Key, ed25519: &Key) -> bool {
    let prime = (BigUint::from(1_u8) << 255_u32) - 19_u8;
    let u = BigUint::from_bytes_le(x25519);
    let mut y = BigUint::from_bytes_le(ed25519);
    y.set_bit(255, false);
    (&u * &y + &y + 1_u8) % prime == u
}
