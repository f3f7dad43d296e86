//! A node's request for a tunnel: TCP, TLS with the node's certificate, and an HTTP/1.1 upgrade.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::net;
use corten_base::tls::{TlsFiles, client_config};
use http::header::{CONNECTION, HOST, UPGRADE, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use rand::seq::SliceRandom;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::protocol::{Address, HELD_PARAMETER, PROTOCOL, SERVER_HEADER, SUBRESOURCE, Transport};

/// The time limit for the whole request, from the lookup of the name to the upgrade.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The time limit for the TCP handshake with one address. It covers one lost packet on a slow link.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection that an API server has accepted as a tunnel.
pub(crate) struct Upgraded {
    pub(crate) connection: Box<dyn Transport>,
    /// The ID of the API server.
    pub(crate) server: String,
    /// The IP address that was dialed.
    pub(crate) peer: IpAddr,
    /// The contents of the certificate file with which the node has authenticated.
    pub(crate) certificate: Vec<u8>,
}

/// Why a request for a tunnel has given none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("it leads only to API servers that have a tunnel already")]
    Duplicate,
    /// The API server is of a release without tunnels, or is configured to accept none.
    #[error("the API server accepts no tunnels")]
    Unsupported,
    #[error("{0}")]
    Error(String),
}

fn failed(error: impl ToString) -> Failure {
    Failure::Error(error.to_string())
}

/// Asks the API server at `address` for a tunnel of `node`, unless the server's ID is among `held`.
pub(crate) async fn request(
    address: &Address,
    node: &str,
    files: TlsFiles,
    held: &[String],
) -> Result<Upgraded, Failure> {
    let requesting = Box::pin(request_without_limit(address, node, files, held));
    let outcome = tokio::time::timeout(TIMEOUT, requesting).await;
    outcome.unwrap_or_else(|_| Err(failed("no answer in time")))
}

async fn request_without_limit(
    address: &Address,
    node: &str,
    files: TlsFiles,
    held: &[String],
) -> Result<Upgraded, Failure> {
    let (stream, peer) = connect(address).await.map_err(failed)?;
    let loaded = corten_base::tasks::blocking(move || load(&files)).await;
    let (connector, certificate) = loaded.map_err(failed)??;
    let name = ServerName::try_from(address.host.clone()).map_err(failed)?;
    let stream = connector.connect(name, stream).await.map_err(failed)?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(failed)?;

    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(held.iter().map(|id| (HELD_PARAMETER, id)))
        .finish();
    let request = Request::post(format!("/api/v1/nodes/{node}/{SUBRESOURCE}?{query}"))
        .header(HOST, address.to_string())
        .header(USER_AGENT, "corten-node-agent")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, PROTOCOL)
        .body(Empty::<Bytes>::new())
        .map_err(failed)?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(with_cause)?;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => {}
            StatusCode::CONFLICT => return Err(Failure::Duplicate),
            // The node authorizer of release 0.2 does not know the subresource, and forbids it.
            StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => return Err(Failure::Unsupported),
            status => return Err(failed(format!("the API server answered {status}"))),
        }
        let server = response.headers().get(SERVER_HEADER);
        let server = server.and_then(|id| String::from_utf8(id.as_bytes().to_vec()).ok());
        let server = server.ok_or_else(|| failed("the API server has not named itself"))?;
        let upgraded = hyper::upgrade::on(response).await.map_err(with_cause)?;
        Ok((server, upgraded))
    };
    let driving = async { connection.with_upgrades().await.map_err(with_cause) };
    let ((server, upgraded), ()) = futures::try_join!(exchange, driving)?;
    Ok(Upgraded {
        connection: Box::new(TokioIo::new(upgraded)),
        server,
        peer,
        certificate,
    })
}

/// Connects to one of the IP addresses of `address`. They are tried in random order, because a name may stand for all
/// API servers.
async fn connect(address: &Address) -> io::Result<(net::Stream, IpAddr)> {
    let found = tokio::net::lookup_host((address.host.as_str(), address.port)).await?;
    let mut found: Vec<SocketAddr> = found.collect();
    found.shuffle(&mut rand::rng());
    let mut failure = io::Error::other("the name has no address");
    for candidate in found {
        let host = candidate.ip().to_string();
        match tokio::time::timeout(CONNECT_TIMEOUT, net::connect(&host, address.port)).await {
            Ok(Ok(stream)) => return Ok((stream, candidate.ip())),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = io::Error::other("no answer in time"),
        }
    }
    Err(failure)
}

/// Reads the node's credentials. The certificate's text is read first, so a renewal in between makes the tunnel look
/// outdated rather than current.
fn load(files: &TlsFiles) -> Result<(TlsConnector, Vec<u8>), Failure> {
    let certificate = std::fs::read(&files.cert).unwrap_or_default();
    let mut config = rustls::ClientConfig::clone(&*client_config(files).map_err(failed)?);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok((TlsConnector::from(Arc::new(config)), certificate))
}

fn with_cause(error: hyper::Error) -> Failure {
    match std::error::Error::source(&error) {
        Some(cause) => failed(cause),
        None => failed(error),
    }
}
