//! The client's connections to the API servers. A connection is made on first use and again when it breaks, trying one
//! server after the other. Each new connection reads the current certificates, so rotation needs no restart. Invariant:
//! a dead server costs at most `CONNECT_TIMEOUT` before the next server is tried.

mod link;
pub(crate) mod live;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corten_base::net::{self, Stream};
use corten_base::tls::TlsFiles;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};

pub(crate) use link::{Connected, Link};

use crate::config::ClientConfig;
use crate::error::{Error, Result};

/// Timeout for the TCP and TLS handshakes with one server: enough for intercontinental latency, yet quick to fail over.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between HTTP/2 keep-alive pings. A server that vanished without a FIN is noticed after this time plus
/// `KEEP_ALIVE_TIMEOUT`.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// HTTP/2 flow-control window of one watch, in bytes. The connection's window is eight times as large.
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// The host and port of one API server, from a validated URL.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Server {
    host: String,
    port: u16,
}

impl Server {
    fn parse(text: &str) -> Result<Self> {
        let invalid = |why: &str| Error::Config(format!("server {text:?}: {why}"));
        let uri: http::Uri = text.parse().map_err(|_| invalid("not a URL"))?;
        if uri.scheme_str() != Some("https") {
            return Err(invalid("must start with https://"));
        }
        let host = uri.host().ok_or_else(|| invalid("has no host"))?;
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        Ok(Self {
            host,
            port: uri.port_u16().unwrap_or(6443),
        })
    }
}

#[derive(Debug)]
struct Connector {
    servers: Vec<Server>,
    servers_file: Option<PathBuf>,
    next: AtomicUsize,
    /// The server of the latest connection.
    last: Mutex<Option<Server>>,
    tls: Arc<rustls::ClientConfig>,
}

impl Connector {
    /// Creates a connector to the same API servers, whose connections do not change the order in which this connector
    /// tries the servers.
    fn separate(&self) -> Self {
        Self {
            servers: self.servers.clone(),
            servers_file: self.servers_file.clone(),
            next: AtomicUsize::new(self.next.load(Ordering::Relaxed)),
            last: Mutex::default(),
            tls: Arc::clone(&self.tls),
        }
    }

    /// Connects to an API server, trying each server once in round-robin order. The server of the previous connection,
    /// which broke or was given up, is tried last.
    async fn connect(&self) -> io::Result<live::Connection<TlsStream<Stream>>> {
        let start = self.next.fetch_add(1, Ordering::Relaxed);
        let mut failures = Vec::new();
        let file = self.servers_file.as_deref();
        let mut candidates = live::candidates(file, &self.servers, start).await;
        let last = self.last.lock().clone();
        candidates.sort_by_key(|server| Some(server) == last.as_ref());
        for server in &candidates {
            match tokio::time::timeout(CONNECT_TIMEOUT, self.connect_one(server)).await {
                Ok(Ok(stream)) => {
                    *self.last.lock() = Some(server.clone());
                    return Ok(live::Connection::new(stream, file, server));
                }
                Ok(Err(error)) => {
                    failures.push(format!("{}:{}: {error}", server.host, server.port))
                }
                Err(_) => failures.push(format!("{}:{}: timed out", server.host, server.port)),
            }
        }
        Err(io::Error::other(failures.join("; ")))
    }

    async fn connect_one(&self, server: &Server) -> io::Result<TlsStream<Stream>> {
        let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
        let stream = net::connect(&server.host, server.port).await?;
        TlsConnector::from(Arc::clone(&self.tls))
            .connect(name, stream)
            .await
    }
}

/// The host and port of each API server that `config` knows at this moment: those in its file of live servers, and the
/// configured ones. Invalid URLs are left out.
pub async fn addresses(config: &ClientConfig) -> Vec<(String, u16)> {
    let configured = config.servers.iter().map(|text| Server::parse(text));
    let configured: Vec<Server> = configured.flatten().collect();
    let all = live::candidates(config.servers_file.as_deref(), &configured, 0).await;
    all.into_iter()
        .map(|server| (server.host, server.port))
        .collect()
}

/// Checks the configuration and loads its certificates.
fn connector(config: &ClientConfig) -> Result<Arc<Connector>> {
    let servers = config
        .servers
        .iter()
        .map(|text| Server::parse(text))
        .collect::<Result<Vec<_>>>()?;
    if servers.is_empty() {
        return Err(Error::Config("no server given".to_owned()));
    }
    let (Some(ca), Some(cert), Some(key)) = (&config.ca, &config.cert, &config.key) else {
        return Err(Error::Config("ca, cert and key are all needed".to_owned()));
    };
    let files = TlsFiles {
        ca: ca.clone(),
        cert: cert.clone(),
        key: key.clone(),
    };
    let tls = corten_base::tls::client_config(&files)
        .map_err(|error| Error::Config(error.to_string()))?;
    let mut tls = rustls::ClientConfig::clone(&tls);
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(Connector {
        next: AtomicUsize::new(rand::random::<u16>().into()),
        last: Mutex::default(),
        servers,
        servers_file: config.servers_file.clone(),
        tls: Arc::new(tls),
    }))
}

/// A channel that connects at the first call and again whenever the connection broke.
fn channel(connector: Arc<Connector>) -> Channel {
    // The URI only names the authority of requests: the connector picks the server and speaks TLS itself.
    let endpoint = Endpoint::from_static("http://corten-apiserver")
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let service = tower::service_fn(move |_: http::Uri| {
        let connector = Arc::clone(&connector);
        async move { connector.connect().await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector_lazy(service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_checked_once() {
        let cases = [
            ("https://10.0.0.1:7443", Some(("10.0.0.1", 7443))),
            ("https://api.example.org", Some(("api.example.org", 6443))),
            ("https://[::1]:6443", Some(("::1", 6443))),
            ("http://10.0.0.1", None),
            ("10.0.0.1:6443", None),
            ("", None),
        ];
        for (text, expected) in cases {
            let parsed = Server::parse(text).ok();
            let expected = expected.map(|(host, port)| Server {
                host: host.to_owned(),
                port,
            });
            assert_eq!(parsed, expected, "{text}");
        }
    }
}
