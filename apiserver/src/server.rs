//! Accepts TLS and in-process connections, and passes their requests to the [`FilterChain`].
//!
//! HTTP/1.1 (with upgrades) and HTTP/2 share one port. Invariant: a network connection uses one slot and limited
//! memory, and has a deadline for its first request.

pub mod chain;
pub(crate) mod drain;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use corten_base::net::{Listener, Stream};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::{TlsListener, peer_identity};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use jiff::Timestamp;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_rustls::server::TlsStream;
use tokio_util::task::TaskTracker;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::access::authn::Peer;
use crate::access::user::User;
use crate::fairness::yielding::YieldingStream;
use crate::http::request::Body;
use crate::server::chain::FilterChain;
use drain::Drain;

/// Maximum number of concurrent connections. A node has two: its agent's and its proxy's.
const CONNECTIONS: usize = 50_000;
/// Streams of one HTTP/2 connection: as upstream, so that clients open a second one at the same point.
const STREAMS_PER_CONNECTION: u32 = 250;
/// Timeout for request headers, idle HTTP/1.1 connections and a connection's first request. It matches upstream and the
/// idle timeout of client pools; closing earlier would fail a client's next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Header size limit, generous for tokens and impersonation.
const HEADER_BYTES_MAX: u32 = 64 * 1024;
/// Send buffer per response. With thousands of lagging watchers, hyper's default of 400 KiB takes more memory than all
/// objects.
const SEND_BUFFER_BYTES: usize = 16 << 10;
/// HTTP/2 keepalive interval and timeout.
const PING_EVERY: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// Graceful shutdown period; remaining watches are then closed and resume on another server.
const DRAIN: Duration = Duration::from_secs(5);
/// Buffer size of an in-process connection.
const DUPLEX_BYTES: usize = 256 * 1024;

/// Serves requests on a socket until `delay` after shutdown, then drains. While `store_lost` is true, each connection
/// soon gets GOAWAY and its watches end.
pub async fn serve(
    chain: Arc<FilterChain>,
    listener: Listener,
    tls: Arc<rustls::ServerConfig>,
    shutdown: Shutdown,
    delay: Duration,
    store_lost: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let drain = Drain::new(shutdown, delay, store_lost);
    let mut connections = TlsListener::start(listener, tls, drain.closed.clone())?;
    spawn(
        "shutdown-delay",
        TaskKind::Critical,
        drain.clone().close_after_delay(),
    );
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    let shared = Connections {
        drain,
        ..Connections::new(&chain)
    };
    while let Some((stream, address)) = connections.next().await {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
            break;
        };
        let peer = peer_of(&stream, address, &chain);
        shared.connect(stream, peer, Some(slot));
    }
    // GOAWAY and `connection: close` first, so that clients move to another server; then the deadline.
    shared.drain().await;
    Ok(())
}

/// An in-process gRPC channel that acts as `user`. It closes on shutdown.
pub fn local_channel(chain: &Arc<FilterChain>, user: User, shutdown: &Shutdown) -> Channel {
    let local = Local::new(chain, user, shutdown);
    let connector = tower::service_fn(move |_: Uri| {
        let stream = local.connect();
        async move { Ok::<_, Infallible>(TokioIo::new(stream)) }
    });
    Endpoint::from_static("http://in-process").connect_with_connector_lazy(connector)
}

/// Opens connections within the process, all with one identity.
#[derive(Clone)]
pub struct Local {
    shared: Arc<Connections>,
    user: Arc<User>,
    shutdown: Shutdown,
}

impl Local {
    /// Connections that act as `user`.
    pub fn new(chain: &Arc<FilterChain>, user: User, shutdown: &Shutdown) -> Self {
        let shared = Arc::new(Connections {
            abort: shutdown.child(),
            ..Connections::new(chain)
        });
        Self {
            shared,
            user: Arc::new(user),
            shutdown: shutdown.clone(),
        }
    }

    /// The client's end of a new connection; HTTP/1.1 and HTTP/2 are both understood.
    pub fn connect(&self) -> DuplexStream {
        let (client, server) = tokio::io::duplex(DUPLEX_BYTES);
        let peer = Peer {
            user: Some(Arc::clone(&self.user)),
            ..Peer::default()
        };
        if !self.shutdown.is_triggered() {
            self.shared.connect(server, peer, None);
        }
        client
    }
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_headers(256);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIMEOUT);
    builder
}

fn peer_of(stream: &TlsStream<Stream>, address: SocketAddr, chain: &FilterChain) -> Peer {
    let nobody = Peer {
        address: Some(address),
        ..Peer::default()
    };
    let (_, session) = stream.get_ref();
    let certificates = session.peer_certificates().unwrap_or_default();
    let Some(leaf) = certificates.first() else {
        return nobody;
    };
    match peer_identity(leaf) {
        Ok(identity) => Peer {
            expires: Timestamp::from_second(identity.not_after).ok(),
            ..match &chain.extensions.front_proxies {
                Some(proxies) => proxies.peer(&identity, certificates, address),
                None => Peer::of_certificate(&identity, Some(address)),
            }
        },
        Err(error) => {
            tracing::debug!(%address, %error, "client certificate has no usable identity");
            nobody
        }
    }
}

/// When to send GOAWAY, so that requests in flight finish before the connection ends with its certificate. A client with
/// a renewed one then connects again, whereas after a 401 it would keep the connection.
fn goaway_before(expires: Option<Timestamp>) -> Option<Timestamp> {
    const NOTICE: Duration = Duration::from_secs(5);
    // A client that connects later than that has no other certificate.
    expires?
        .checked_sub(NOTICE)
        .ok()
        .filter(|due| *due > Timestamp::now())
}

/// Never returns for `None`.
async fn wait_until(time: Option<Timestamp>) {
    /// The wall clock can jump, and timers do not count a suspension.
    const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
    let Some(time) = time else {
        return std::future::pending().await;
    };
    while let Ok(left) = Duration::try_from(time.duration_since(Timestamp::now())) {
        tokio::time::sleep(left.min(CHECK_INTERVAL)).await;
    }
}

/// What every connection of one listener shares.
struct Connections {
    chain: Arc<FilterChain>,
    builder: Builder<TokioExecutor>,
    connections: TaskTracker,
    drain: Drain,
    /// Closes all connections immediately.
    abort: Shutdown,
}

impl Connections {
    fn new(chain: &Arc<FilterChain>) -> Self {
        Self {
            chain: Arc::clone(chain),
            builder: builder(),
            connections: TaskTracker::new(),
            drain: Drain::default(),
            abort: Shutdown::new(),
        }
    }

    /// Serves one connection in a task of its own. The slot is free again when the connection ends.
    fn connect<S>(&self, stream: S, peer: Peer, slot: Option<OwnedSemaphorePermit>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (expires, abort) = (peer.expires, self.abort.clone());
        let ends = async move {
            tokio::select! {
                biased;
                () = abort.wait() => {}
                () = wait_until(expires) => {}
            }
        };
        let (chain, peer) = (Arc::clone(&self.chain), Arc::new(peer));
        let used = Arc::new(AtomicBool::new(false));
        let first = Arc::clone(&used);
        let stop = Arc::new((self.drain.for_connection(), Shutdown::new()));
        let connection_stop = Arc::clone(&stop);
        let service = service_fn(move |request: Request<Incoming>| {
            first.store(true, Ordering::Relaxed);
            let (chain, peer) = (Arc::clone(&chain), Arc::clone(&peer));
            let stop = Arc::clone(&stop);
            async move {
                let ((drain, goaway), version) = (&*stop, request.version());
                let request = request.map(|body| body.map_err(Into::into).boxed_unsync());
                let response = Box::pin(chain.handle(&peer, request)).await;
                Ok::<Response<Body>, Infallible>(drain.prepare(response, version, goaway))
            }
        });
        let connection = self
            .builder
            .serve_connection_with_upgrades(TokioIo::new(YieldingStream::new(stream)), service)
            .into_owned();
        let mut connection = Box::pin(connection);
        let watched = self.connections.track_future(async move {
            let (drain, goaway) = &*connection_stop;
            tokio::select! {
                biased;
                () = drain.goaway_due() => {}
                () = wait_until(goaway_before(expires)) => {}
                closed = &mut connection => return closed,
            }
            // A request that has arrived meanwhile is read first, or its connection would be closed as idle.
            if let Poll::Ready(closed) = futures::poll!(&mut connection) {
                return closed;
            }
            connection.as_mut().graceful_shutdown();
            goaway.trigger();
            connection.await
        });
        // Connections within the process hold no slot and may wait as long as they like.
        let limited = slot.is_some();
        spawn("connection", TaskKind::Connection, async move {
            tokio::pin!(watched, ends);
            let ended = tokio::select! {
                biased;
                () = &mut ends => return,
                ended = &mut watched => Some(ended),
                () = tokio::time::sleep(IDLE_TIMEOUT), if limited => None,
            };
            let ended = match ended {
                Some(ended) => ended,
                None if !used.load(Ordering::Relaxed) => return,
                None => tokio::select! {
                    biased;
                    () = &mut ends => return,
                    ended = &mut watched => ended,
                },
            };
            if let Err(error) = ended {
                tracing::debug!(%error, "connection ended");
            }
            drop(slot);
        });
    }

    async fn drain(self) {
        let timeout = self.drain.timeout();
        self.connections.close();
        if tokio::time::timeout(timeout, self.connections.wait())
            .await
            .is_err()
        {
            tracing::info!("connections were still open after {timeout:?}, closing them");
            self.abort.trigger();
        }
    }
}
