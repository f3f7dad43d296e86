//! Binds the store's client and peer sockets, and hands accepted connections to the server for their protocol.
//!
//! This module knows nothing about the services. Invariant: a slow TLS handshake holds up no other connection.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::tls::{ClientAuth, TlsListener};
use corten_base::trace;
use corten_store_services::client_port::{self, Router};
use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::{Connected, TcpIncoming};

use super::{Serving, StoreError};
use crate::config::{Listen, ServerFiles};

/// How often an idle peer connection gets an HTTP/2 ping, so that the streams of dead members are closed.
const KEEP_ALIVE: Duration = Duration::from_secs(30);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The HTTP/2 flow control window of one stream from a peer. The default of 64 KiB would throttle log replication.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// Whether a socket serves clients or other members, with the routes for their requests.
#[derive(Clone)]
pub(crate) enum Protocol {
    /// A client socket serves gRPC, and HTTP/1.1 or HTTP/2 for health, metrics and the JSON gateway.
    Clients(Router),
    /// A peer socket serves only gRPC.
    Members(Routes),
}

/// A bound socket.
pub(super) enum BoundSocket {
    Tcp {
        listener: TcpListener,
        tls: bool,
    },
    Unix {
        listener: UnixListener,
        path: PathBuf,
    },
}

pub(super) fn bind_all(all: &[Listen]) -> Result<Vec<BoundSocket>, StoreError> {
    all.iter().map(bind).collect()
}

fn bind(listen: &Listen) -> Result<BoundSocket, StoreError> {
    let bound = match listen {
        Listen::Tcp { tls, host, port } => bind_tcp(host, *port).map(|listener| BoundSocket::Tcp {
            listener,
            tls: *tls,
        }),
        Listen::Unix(path) => bind_unix(path).map(|listener| BoundSocket::Unix {
            listener,
            path: path.clone(),
        }),
    };
    bound.map_err(|source| StoreError::Listen {
        address: format!("{listen:?}"),
        source,
    })
}

fn bind_tcp(host: &str, port: u16) -> io::Result<TcpListener> {
    let mut result = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in std::net::ToSocketAddrs::to_socket_addrs(&(host, port))? {
        result = result.or_else(|_| corten_base::net::listen(address));
    }
    result
}

fn bind_unix(path: &std::path::Path) -> io::Result<UnixListener> {
    // Remove a socket file that a crash left behind, because `bind` fails if the file exists.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    // Only the socket's owner may connect. Clients of the Unix socket need no certificate, so the permissions are set
    // explicitly instead of being left to the umask.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

pub(super) fn client_tls(files: &ServerFiles) -> Result<Arc<rustls::ServerConfig>, StoreError> {
    let auth = if files.require_client {
        ClientAuth::Required
    } else {
        ClientAuth::None
    };
    Ok(corten_base::tls::server_config(&files.files, auth)?)
}

/// Serves clients on all sockets and on in-process connections.
pub(super) fn serve_clients(
    bound: Vec<BoundSocket>,
    in_process: mpsc::Receiver<DuplexStream>,
    tls: Option<Arc<rustls::ServerConfig>>,
    router: Router,
    stop: &Shutdown,
) -> Result<Serving, StoreError> {
    let wire = Protocol::Clients(router);
    let mut serving = Serving(Vec::new());
    let connections = ReceiverStream::new(in_process).map(Ok::<_, io::Error>);
    serving.spawn(
        "serve-in-process",
        serve(connections, wire.clone(), stop.clone()),
    );
    for bound in bound {
        serve_bound(&mut serving, bound, tls.clone(), &wire, stop)?;
    }
    Ok(serving)
}

/// Spawns the task that serves one bound socket until `stop`, and adds the task to `serving`.
pub(super) fn serve_bound(
    serving: &mut Serving,
    bound: BoundSocket,
    tls: Option<Arc<rustls::ServerConfig>>,
    wire: &Protocol,
    stop: &Shutdown,
) -> Result<(), StoreError> {
    let wire = wire.clone();
    let stop = stop.clone();
    match bound {
        BoundSocket::Tcp {
            listener,
            tls: false,
        } => {
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            serving.spawn("serve-tcp", serve(incoming, wire, stop));
        }
        BoundSocket::Tcp {
            listener,
            tls: true,
        } => {
            let config = tls.ok_or_else(|| io::Error::other("an https URL without TLS files"))?;
            let listener = match &wire {
                Protocol::Clients(_) => TlsListener::start(listener, config, stop.clone())?,
                // The peer listener lets other tasks run between the steps of TLS handshakes, because anybody can begin
                // a handshake and this thread also sends the Raft heartbeats.
                Protocol::Members(_) => {
                    TlsListener::start_yielding(listener, config, stop.clone())?
                }
            };
            serving.spawn("serve-tls", serve(tls_incoming(listener), wire, stop));
        }
        BoundSocket::Unix { listener, path } => {
            serving.spawn("serve-unix", async move {
                serve(UnixListenerStream::new(listener), wire, stop).await;
                // If removing the socket file fails, the next start removes it.
                let _ = std::fs::remove_file(path);
            });
        }
    }
    Ok(())
}

type TlsIncoming = Pin<
    Box<
        dyn Stream<Item = io::Result<tokio_rustls::server::TlsStream<tokio::net::TcpStream>>>
            + Send,
    >,
>;

fn tls_incoming(listener: TlsListener) -> TlsIncoming {
    Box::pin(futures::stream::unfold(
        listener,
        |mut listener| async move {
            let (stream, _) = listener.next().await?;
            Some((Ok(stream), listener))
        },
    ))
}

/// Accepts connections until `stop`.
pub(crate) async fn serve<I, IO>(incoming: I, wire: Protocol, stop: Shutdown)
where
    I: Stream<Item = io::Result<IO>> + Send + 'static,
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    match wire {
        Protocol::Clients(router) => client_port::serve(incoming, router, stop).await,
        Protocol::Members(routes) => serve_members(incoming, routes, stop).await,
    }
}

async fn serve_members<I, IO>(incoming: I, routes: Routes, stop: Shutdown)
where
    I: Stream<Item = io::Result<IO>> + Send + 'static,
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let server = Server::builder()
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .trace_fn(|request| {
            trace::request(
                "store",
                request.method().as_str(),
                request.uri().path(),
                request.headers(),
            )
        })
        .add_routes(routes);
    let wait = async move { stop.wait().await };
    if let Err(error) = server.serve_with_incoming_shutdown(incoming, wait).await {
        tracing::error!(%error, "listener failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_its_owner_can_connect_to_a_unix_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store.sock");
        let _listener = bind_unix(&path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
