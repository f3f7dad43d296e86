//! TLS settings of outbound connections: which servers are trusted, and the client certificate.
//!
//! Invariant: a CA bundle replaces the system's roots, and an unusable one is an error, never a fallback to them.

use std::sync::{Arc, LazyLock};

use base64::Engine;
use corten_base::tls::{self, TlsFiles};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, ServerName, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use serde_json::Value;
use x509_parser::certificate::{BasicExtension, X509Certificate};
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use super::Error;
use super::extensions::{Originals, Unmasking};

/// Read at first use; most clusters never need them.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// The certificates that the server's must chain to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Trust {
    /// The host's root certificates.
    #[default]
    System,
    /// These certificates, in PEM.
    Bundle(Vec<u8>),
    /// No verification, as `insecureSkipTLSVerify` asks.
    Any,
}

/// A client certificate.
#[derive(Clone)]
pub enum Identity {
    /// The chain, leaf first, and its key.
    Pem { cert: Vec<u8>, key: Vec<u8> },
    /// Reloaded when the files change. Their CA must be readable, but plays no part in [`Trust`].
    Files(TlsFiles),
}

impl Trust {
    /// Reads a `caBundle` field (base64 of PEM). An absent or blank one means the system's roots.
    pub fn of_ca_bundle(field: &Value) -> Result<Self, Error> {
        let pem = base64::engine::general_purpose::STANDARD
            .decode(field.as_str().unwrap_or_default())
            .map_err(|error| Error::Config(format!("invalid caBundle: {error}")))?;
        Ok(match pem.trim_ascii().is_empty() {
            true => Self::System,
            false => Self::Bundle(pem),
        })
    }
}

pub(super) fn config(trust: &Trust, identity: Option<&Identity>) -> Result<ClientConfig, String> {
    tls::install_provider();
    let verifying = |bundle| {
        let builder = ClientConfig::builder();
        let algorithms = builder.crypto_provider().signature_verification_algorithms;
        let verifier = Arc::new(Verifier { bundle, algorithms });
        builder
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth()
    };
    let mut config = match trust {
        Trust::System => verifying(None),
        Trust::Bundle(pem) => {
            let mut bundle = certificates(pem);
            bundle.retain(|der| parse_x509_certificate(der).is_ok());
            if bundle.is_empty() {
                return Err(
                    "unable to load root certificates: unable to parse bytes as PEM block"
                        .to_owned(),
                );
            }
            verifying(Some(bundle))
        }
        Trust::Any => {
            Arc::unwrap_or_clone(tls::unverified_client_config().map_err(|e| e.to_string())?)
        }
    };
    match identity {
        None => {}
        Some(Identity::Files(files)) => {
            let reloading = tls::client_config(files).map_err(|error| error.to_string())?;
            config.client_auth_cert_resolver = Arc::clone(&reloading.client_auth_cert_resolver);
            // A resumed session would keep presenting the certificate from before a renewal.
            config.resumption = rustls::client::Resumption::disabled();
        }
        Some(Identity::Pem { cert, key }) => {
            let key = PrivateKeyDer::from_pem_slice(key)
                .map_err(|_| "the client key is not a private key in PEM")?;
            let pair = CertifiedKey::from_der(certificates(cert), key, config.crypto_provider())
                .map_err(|error| format!("invalid client certificate: {error}"))?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
        }
    }
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// The certificates of a PEM text. Like Go, it skips blocks that are damaged.
fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    const BEGIN: &str = "-----BEGIN ";
    let read = |rest| CertificateDer::from_pem_slice(format!("{BEGIN}{rest}").as_bytes()).ok();
    String::from_utf8_lossy(pem)
        .split(BEGIN)
        .skip(1)
        .filter_map(read)
        .collect()
}

/// Whether a certificate is valid now, and its extended key usage allows servers.
fn is_for_servers(certificate: &X509Certificate<'_>) -> bool {
    let allows = |usage: Option<BasicExtension<&ExtendedKeyUsage<'_>>>| {
        usage.is_none_or(|it| it.value.any || it.value.server_auth)
    };
    certificate.validity().is_valid() && certificate.extended_key_usage().is_ok_and(allows)
}

/// Whether a certificate may sign those of servers. WebPKI checks nothing of a root, and no intermediate's key usage.
fn is_authority(der: &[u8]) -> bool {
    parse_x509_certificate(der).is_ok_and(|(_, certificate)| {
        let usage = certificate.key_usage();
        (certificate.version() == X509Version::V1 || certificate.is_ca())
            && usage.is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()))
            && is_for_servers(&certificate)
    })
}

fn roots_of(bundle: &[CertificateDer<'_>]) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let authorities = bundle.iter().filter(|der| is_authority(der));
    roots.add_parsable_certificates(authorities.map(|root| Originals::default().mask(root, false)));
    Arc::new(roots)
}

/// Verifies like Go, where WebPKI alone refuses certificates that webhooks use, or trusts too much.
#[derive(Debug)]
struct Verifier {
    /// `None` for the system's roots. A server's certificate is also trusted if it is itself in the bundle.
    bundle: Option<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let pinned = self
            .bundle
            .iter()
            .flatten()
            .any(|known| known[..] == leaf[..])
            && parse_x509_certificate(leaf).is_ok_and(|(_, parsed)| is_for_servers(&parsed));
        let mut originals = Originals::default();
        let leaf = originals.mask(leaf, true);
        let leaf = ParsedCertificate::try_from(&leaf)?;
        if !pinned {
            let roots = self
                .bundle
                .as_deref()
                .map_or_else(|| Arc::clone(&SYSTEM_ROOTS), roots_of);
            let chain = chain.iter().filter(|der| is_authority(der));
            let chain: Vec<_> = chain.map(|der| originals.mask(der, false)).collect();
            let originals = &originals;
            let all = self.algorithms.all.iter();
            let all: Vec<_> = all
                .map(|&algorithm| Unmasking {
                    algorithm,
                    originals,
                })
                .collect();
            let all: Vec<&dyn SignatureVerificationAlgorithm> =
                all.iter().map(|it| it as _).collect();
            verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &chain, now, &all)?;
        }
        verify_server_name(&leaf, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let leaf = Originals::default().mask(leaf, true);
        crypto::verify_tls12_signature(message, &leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let leaf = Originals::default().mask(leaf, true);
        crypto::verify_tls13_signature(message, &leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;
