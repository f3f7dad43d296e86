//! Finds another machine that holds this host's identity: at the host's address, or in the cluster's record of
//! generations.
//!
//! Invariant: a host saves a generation in `host.toml` before it publishes it. So a published generation that is newer
//! than the saved one comes from another disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_api::rules::MetaExt;
use corten_client::options::Patch;
use corten_client::{Client, ClientConfig};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Secret};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use super::machine::has_address;
use crate::cluster::identities::NODE_SERVING;
use crate::cluster::{ports, url};
use crate::host::config::Installation;
use crate::host::seed::NAMESPACE;

/// An annotation that a worker sets on its Node. It rises each time that the worker's identity goes to another machine
/// or address. A machine that has the identity with a lower value stops its roles and pods.
const GENERATION: &str = "corten.dev/host-generation";
/// The Secret with the generation of each server. It is not on their Nodes, because many add-ons may write Nodes, and
/// must not be able to stop the control plane.
const SERVERS_SECRET: &str = "corten-server-generations";
/// How long a unit waits at its start for signs of another machine. Without an answer it starts.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Orders the disks that have had one identity. The disk with the highest generation holds the identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation {
    /// When a machine took the identity, by joining or with `corten host take-over`, in Unix time. A counter would
    /// begin again when the cluster's record is lost, as with a deleted Node.
    taken_at: i64,
    /// How often that machine has changed its address since. A copy with the original's hardware IDs looks like the
    /// original at a new address, and this count keeps the two from running together.
    moves: u32,
}

impl Generation {
    /// The generation of a machine that takes the identity from the holder of `self`. It is higher even if a clock is
    /// wrong.
    pub(crate) fn after_takeover(self, now: Timestamp) -> Self {
        Self {
            taken_at: now.as_second().max(self.taken_at.saturating_add(1)),
            moves: 0,
        }
    }

    pub(super) fn after_move(self) -> Self {
        Self {
            moves: self.moves.saturating_add(1),
            ..self
        }
    }
}

/// Looks for another machine with this host's identity, and says what showed it.
pub(super) async fn find(installation: &Installation) -> Option<String> {
    let in_cluster = async {
        installation.host.generation?;
        let published = timeout(ASK_TIMEOUT, published_by_others(installation)).await;
        newer_than_saved(installation, published.ok()?.ok()?)
    };
    let (at_address, in_cluster) = futures::join!(at_own_address(installation), in_cluster);
    at_address.or(in_cluster)
}

/// Says so if `published` is newer than the generation in `host.toml`. The file is read again, because this host's
/// daemon may have saved and published a generation since the caller read it.
pub(crate) fn newer_than_saved(
    installation: &Installation,
    published: Generation,
) -> Option<String> {
    let saved = super::reload(installation).ok()?.host.generation?;
    (published > saved).then(|| "it has taken over since this disk was last in use".to_owned())
}

/// Says so if this machine lacks the host's address, and another machine answers there as this host.
pub(crate) async fn at_own_address(installation: &Installation) -> Option<String> {
    let ip = installation.host.ip;
    if has_address(ip) {
        return None;
    }
    let (has_key, has_member) = futures::join!(
        timeout(ASK_TIMEOUT, serves_with_own_key(installation)),
        timeout(ASK_TIMEOUT, runs_own_member(installation)),
    );
    let answers = matches!(has_key, Ok(Ok(()))) || matches!(has_member, Ok(Ok(())));
    // The address may have come up on this machine meanwhile, and then the answer was its own.
    (answers && !has_address(ip)).then(|| format!("it was running at {ip}"))
}

/// The generation that the cluster has for this host's name. It is the lowest one if the cluster has none.
pub(crate) async fn published(installation: &Installation, client: &Client) -> Result<Generation> {
    let name = &installation.host.name;
    let json = if installation.is_server() {
        let secret = client.get_opt::<Secret>(NAMESPACE, SERVERS_SECRET).await?;
        secret.and_then(|secret| Some(secret.data?.remove(name)?.0))
    } else {
        let node = client.get_opt::<Node>("", name).await?;
        node.and_then(|node| Some(node.metadata.annotation(GENERATION)?.as_bytes().to_vec()))
    };
    Ok(serde_json::from_slice(&json.unwrap_or_default()).unwrap_or_default())
}

/// Records `generation` in the cluster as the one that holds this host's name.
pub(crate) async fn publish(
    installation: &Installation,
    client: &Client,
    generation: Generation,
) -> Result<()> {
    let name = installation.host.name.as_str();
    let text = json!(generation).to_string();
    if !installation.is_server() {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {GENERATION: text}}}));
        client.patch::<Node>("", name, &patch).await?;
        return Ok(());
    }
    let object = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": SERVERS_SECRET, "namespace": NAMESPACE},
        "data": {name: BASE64_STANDARD.encode(text)},
    });
    // Each server applies as a field manager of its own, so that it leaves the other servers' keys alone.
    let client = client
        .clone()
        .with_field_manager(&format!("corten-host-{name}"));
    let patch = Patch::Apply {
        object,
        force: true,
    };
    client
        .patch::<Secret>(NAMESPACE, SERVERS_SECRET, &patch)
        .await?;
    Ok(())
}

/// A client for each API server that this host knows, except its own. Asking all at once finds one that is up, and
/// fails quickly if none is.
pub(crate) fn other_api_servers(installation: &Installation) -> Vec<Client> {
    let config = installation.client_config();
    let seen = std::fs::read_to_string(installation.layout.servers_file()).unwrap_or_default();
    let mut servers: BTreeSet<String> = seen.split_whitespace().map(str::to_owned).collect();
    servers.extend(installation.servers());
    servers.remove(&url(installation.host.ip, ports::API));
    let connect = |server| {
        Client::connect(&ClientConfig {
            servers: vec![server],
            servers_file: None,
            ..config.clone()
        })
    };
    servers.into_iter().flat_map(connect).collect()
}

async fn published_by_others(installation: &Installation) -> Result<Generation> {
    let clients = other_api_servers(installation);
    ensure!(!clients.is_empty(), "there is no other API server");
    let attempts = clients.iter();
    let attempts = attempts.map(|client| Box::pin(published(installation, client)));
    Ok(futures::future::select_ok(attempts).await?.0)
}

/// Succeeds if the store member that runs at the host's address has the host's name.
async fn runs_own_member(installation: &Installation) -> Result<()> {
    ensure!(installation.is_server(), "a worker has no member");
    let store = installation.store();
    let id = store.id_at(installation.host.ip).await?;
    let members = store.members_serializable().await?;
    let member = members.iter().find(|member| member.id == id);
    let member = member.context("the member was removed")?;
    ensure!(
        member.name == installation.host.name,
        "it is another member"
    );
    Ok(())
}

/// Succeeds if the daemon at the host's address proves in a TLS handshake that it has this host's private key. A name
/// in a certificate would not do, because a worker has no CA to verify it with.
async fn serves_with_own_key(installation: &Installation) -> Result<()> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = OwnCertificate {
        certificate: CertificateDer::from_pem_file(installation.pki().tls(NODE_SERVING).cert)?,
        algorithms: provider.signature_verification_algorithms,
    };
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    let ip = installation.host.ip;
    let stream = tokio::net::TcpStream::connect((ip, ports::METRICS)).await?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    Box::pin(connector.connect(ServerName::from(ip), stream)).await?;
    Ok(())
}

/// Accepts only a TLS server that has the key of one given certificate.
#[derive(Debug)]
struct OwnCertificate {
    certificate: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for OwnCertificate {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if end_entity.as_ref() != self.certificate.as_ref() {
            return Err(rustls::CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
