//! Mutual TLS with a node agent. It runs end to end, also through a tunnel.
//!
//! Invariant: the agent's certificate chains to the configured CA, is valid for the node's name or the dialed address,
//! and does not belong to another node.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_base::tls::{TlsError, TlsFiles, client_config, peer_identity};
use corten_tunnel::{Payer, Purpose, Target};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::route::Dial;
use super::{Connection, Dialer, Node};

/// The timeout for connecting to a node agent or a proxy backend. It limits how long a client waits for a dead host.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn connector(files: &TlsFiles) -> Result<TlsConnector, TlsError> {
    let mut config = (*client_config(files)?).clone();
    // Only HTTP/1.1 is offered, because HTTP/2 has no connection upgrades.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

impl Dialer {
    /// Opens a TLS connection to the agent of `node`, within [`CONNECT_TIMEOUT`]. If the caller has already resolved
    /// and checked the node's host name, it passes the IP address as `resolved`, and only that address is dialed.
    pub async fn agent(
        self: &Arc<Self>,
        node: &Node,
        resolved: Option<IpAddr>,
        payer: Option<&Payer>,
    ) -> io::Result<TlsStream<Connection>> {
        let host = resolved.map(|ip| ip.to_string()).or(node.host.clone());
        let dial = Dial {
            node,
            target: Target::Agent,
            purpose: Purpose::Agent,
            payer,
            address: host.as_deref().map(|host| (host, node.port)),
        };
        let connecting = Box::pin(self.handshake(node, || self.connect(&dial)));
        let outcome = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        outcome.unwrap_or_else(|_| {
            let late = io::Error::new(io::ErrorKind::TimedOut, "no answer in time");
            Err(self.with_missing_tunnel(node, late))
        })
    }

    /// Speaks TLS with the agent of `node` over a connection from `connect`. The agent's certificate may be valid for
    /// the node's name or for its address. The name is tried first, because it identifies the node more precisely.
    pub(super) async fn handshake<F>(
        &self,
        node: &Node,
        connect: impl Fn() -> F,
    ) -> io::Result<TlsStream<Connection>>
    where
        F: Future<Output = io::Result<Connection>>,
    {
        let Some(connector) = &self.agent_tls else {
            return Err(io::Error::other(
                "this server has no certificate to reach node agents with",
            ));
        };
        let names = [node.name.clone(), node.host.clone().unwrap_or_default()];
        let mut last = io::Error::other("neither the node's name nor its address can be verified");
        for server_name in names.map(ServerName::try_from).into_iter().flatten() {
            match connector.connect(server_name, connect().await?).await {
                Ok(stream) => {
                    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                    let holder = chain.first().and_then(|leaf| peer_identity(leaf).ok());
                    check_holder(&node.name, &holder.unwrap_or_default().common_name)?;
                    return Ok(stream);
                }
                Err(error) => last = error,
            }
        }
        if let Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) =
            last.get_ref().and_then(|cause| cause.downcast_ref())
        {
            return Err(io::Error::other(format!(
                "{last}; a kubelet needs serverTLSBootstrap: true"
            )));
        }
        Err(last)
    }
}

/// Fails if the common name of a node agent's certificate is that of a node other than `node`. A node can get a
/// certificate for any address that it reports, but only under its own common name.
fn check_holder(node: &str, common_name: &str) -> io::Result<()> {
    match common_name.strip_prefix("system:node:") {
        Some(other) if other != node => Err(io::Error::other(format!(
            "the certificate is that of the node {other}"
        ))),
        _ => Ok(()),
    }
}
