//! TLS towards clients. Each handshake takes its certificate from the current table, by SNI.

use std::sync::Arc;

use corten_base::process::Failure;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use super::State;
use crate::model::{Certificate, name_matches};

/// The name in the self-signed certificate for hosts that have no other.
const FALLBACK_NAME: &str = "ingress.corten.invalid";

pub(super) struct KeyPair {
    key: Arc<CertifiedKey>,
    names: Vec<String>,
}

struct Resolver {
    state: Arc<State>,
    port: u16,
    fallback: Arc<CertifiedKey>,
}

pub(super) fn acceptor(state: &Arc<State>, port: u16) -> Result<TlsAcceptor, Failure> {
    let made = rcgen::generate_simple_self_signed([FALLBACK_NAME.to_owned()])?;
    let fallback = certified_key(&made.cert.pem(), &made.signing_key.serialize_pem())?;
    let resolver = Resolver {
        state: Arc::clone(state),
        port,
        fallback,
    };
    let mut config = ServerConfig::builder()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    Ok(Arc::new(config).into())
}

impl KeyPair {
    pub(super) fn load(pem: &Certificate) -> Result<Self, Failure> {
        Ok(Self {
            key: certified_key(&pem.chain, &pem.key)?,
            names: pem.names.clone(),
        })
    }

    pub(super) fn covers(&self, host: &str) -> bool {
        self.names.iter().any(|name| name_matches(name, host))
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.state.table.load();
        let pair = table.certificate(self.port, hello.server_name().unwrap_or_default());
        Some(Arc::clone(pair.map_or(&self.fallback, |pair| &pair.key)))
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Resolver({})", self.port)
    }
}

fn certified_key(chain: &str, key: &str) -> Result<Arc<CertifiedKey>, Failure> {
    Ok(Arc::new(corten_base::tls::certified_key(
        chain.as_bytes(),
        key.as_bytes(),
    )?))
}
