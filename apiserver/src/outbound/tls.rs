//! TLS settings of outbound connections: which servers are trusted, and the client certificate.
//!
//! Invariant: a CA bundle replaces the system's roots, and an unusable one is an error, never a fallback to them.

use std::sync::{Arc, LazyLock};

use base64::Engine;
use corten_base::tls::{self, TlsFiles};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use serde_json::Value;

use super::Error;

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
    let mut config = match trust {
        Trust::System => ClientConfig::builder()
            .with_root_certificates(Arc::clone(&SYSTEM_ROOTS))
            .with_no_client_auth(),
        Trust::Bundle(pem) => ClientConfig::builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(BundleVerifier::new(pem)?))
            .with_no_client_auth(),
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

fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    let sections = CertificateDer::pem_slice_iter(pem);
    sections.map_while(Result::ok).collect()
}

/// Verifies like Go: a server's certificate is also trusted if it is itself in the bundle. WebPKI alone refuses the
/// self-signed certificates of `openssl req -x509`, which many webhooks use.
#[derive(Debug)]
struct BundleVerifier {
    bundle: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl BundleVerifier {
    fn new(pem: &[u8]) -> Result<Self, String> {
        let bundle = certificates(pem);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(bundle.iter().cloned());
        let webpki = WebPkiServerVerifier::builder(Arc::new(roots))
            .build()
            .map_err(|_| "unable to load root certificates: unable to parse bytes as PEM block")?;
        Ok(Self { bundle, webpki })
    }
}

impl ServerCertVerifier for BundleVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let pinned = self.bundle.iter().any(|known| known[..] == leaf[..])
            && x509_parser::parse_x509_certificate(leaf)
                .is_ok_and(|(_, parsed)| parsed.validity().is_valid());
        if !pinned {
            return self.webpki.verify_server_cert(leaf, chain, name, ocsp, now);
        }
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
