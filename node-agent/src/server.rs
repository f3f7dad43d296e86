//! The node agent's HTTPS server on port 10250. It serves logs, exec, attach and port-forward to the API server, on the
//! kubelet's URL paths. Access requires the client certificate of the API server or of an administrator. Users are
//! authorized by the API server, not here. The clients that `scrapers` authorizes may also read metrics.
//!
//! ```text
//!  TLS (client certificate) ── route ──┬── logs          a stream of bytes
//!                                      ├── stats         what pods use
//!                                      ├── observations  what `corten why` wants to know
//!                                      ├── exec, attach  WebSocket v5/v4.channel.k8s.io, or SPDY/3.1 ── remote ── session
//!                                      └── portForward   SPDY/3.1, plain or through WebSocket ── the pod's namespace
//! ```

pub mod access;
mod allowance;
mod cadvisor;
pub mod cri;
mod entrance;
mod logs;
mod observations;
pub mod pod_resources;
mod port_forward;
mod query;
mod remote;
mod route;
mod scrapers;
mod spdy;
mod stats;
mod upgrade;
mod websocket;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corten_base::admin::AdminServer;
use corten_base::limit::ClientLimit;
use corten_base::net::{Accept, Io, Listener};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tenants::Shares;
use corten_base::tls::{TlsListener, peer_identity};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio_rustls::server::TlsStream;

pub use self::entrance::Entrance;
use self::entrance::Listeners;
use self::scrapers::Peer;
pub use self::scrapers::Scrapers;
use access::PodAccess;

/// The maximum number of connections from API servers and administrators to the node agent. Each log that is being
/// followed may hold a connection.
const CONNECTIONS_MAX: usize = 4_096;
const CONNECTIONS_PER_CLIENT_MAX: usize = 1_024;
/// The maximum number of connections to the node agent that have no client certificate of an API server or
/// administrator. A metrics scraper's connection counts as such an unauthorized connection at first.
const UNAUTHORIZED_CONNECTIONS_MAX: usize = 512;
const UNAUTHORIZED_CONNECTIONS_PER_CLIENT_MAX: usize = 32;
/// The maximum number of concurrent HTTP/2 streams on an unauthorized connection or on a metrics scraper's connection.
/// This bounds the waiting requests and the unread responses.
const UNAUTHORIZED_STREAMS_MAX: u32 = 8;
/// An unauthorized connection is closed after this time.
const UNAUTHORIZED_LIFETIME: Duration = Duration::from_secs(10);
/// How long a client may take to send the headers of a request. Also the interval of HTTP/2 keep-alive pings.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The user name in the API server's client certificate, which grants full access to the node agent's server.
/// Administrators get access through `ALLOWED_GROUP`.
const ALLOWED_USER: &str = "kube-apiserver-kubelet-client";
const ALLOWED_GROUP: &str = "system:masters";

/// The node agent's HTTPS server, bound to its address.
pub struct AgentServer {
    access: Arc<dyn PodAccess>,
    admin: AdminServer,
    scrapers: Option<Arc<Scrapers>>,
    listener: Listeners,
    entrance: Entrance,
    tls: Arc<rustls::ServerConfig>,
    /// The memory for exec, attach and port-forward sessions, in bytes.
    session_memory: Shares,
}

impl AgentServer {
    /// Binds the server to `addr`. `tls` must verify client certificates. It may make them optional, because a client
    /// without one is refused at each request that needs authorization.
    pub async fn bind(
        addr: SocketAddr,
        tls: Arc<rustls::ServerConfig>,
        access: Arc<dyn PodAccess>,
        admin: AdminServer,
    ) -> std::io::Result<Self> {
        let (listener, entrance) = Listeners::new(Listener::bind(addr).await?);
        Ok(Self {
            access,
            admin,
            scrapers: None,
            listener,
            entrance,
            tls,
            session_memory: allowance::memory_of_node(),
        })
    }

    /// Also serves metrics to the clients that `scrapers` authorizes.
    #[must_use]
    pub fn with_scrapers(mut self, scrapers: Scrapers) -> Self {
        self.scrapers = Some(Arc::new(scrapers));
        self
    }

    /// A handle for passing connections from tunnels to this server.
    pub fn entrance(&self) -> Entrance {
        self.entrance.clone()
    }

    /// The pods that this server gives access to.
    pub fn pods(&self) -> Arc<dyn PodAccess> {
        Arc::clone(&self.access)
    }

    /// The bound address.
    pub fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `shutdown`; open streams close when the process exits.
    pub async fn run(self, shutdown: Shutdown) -> std::io::Result<()> {
        let mut listener = TlsListener::start(self.listener, self.tls, shutdown)?;
        let slots = ClientLimit::new(CONNECTIONS_MAX, CONNECTIONS_PER_CLIENT_MAX);
        // Unauthorized connections have a separate limit, so that they cannot lock the API server out.
        let unauthorized = ClientLimit::new(
            UNAUTHORIZED_CONNECTIONS_MAX,
            UNAUTHORIZED_CONNECTIONS_PER_CLIENT_MAX,
        );
        while let Some((stream, peer)) = listener.next().await {
            let certificate = identity(&stream);
            let allowed = certificate.as_ref().is_some_and(|(user, groups)| {
                user == ALLOWED_USER || groups.iter().any(|group| group == ALLOWED_GROUP)
            });
            let pool = if allowed { &slots } else { &unauthorized };
            let Some(slot) = pool.try_acquire(peer.ip()) else {
                // Only the refusal of an authorized client is logged, because unauthorized clients could fill the log.
                if allowed {
                    tracing::warn!(%peer, "too many connections; refusing one");
                }
                continue;
            };
            let client = Arc::new(Peer {
                address: peer.ip(),
                certificate,
                slot: OnceLock::new(),
            });
            let router = route::Router {
                access: Arc::clone(&self.access),
                admin: self.admin.clone(),
                allowed,
                scrapers: self.scrapers.clone(),
                peer: Arc::clone(&client),
                session_memory: self.session_memory.clone(),
            };
            spawn("agent-connection", TaskKind::Connection, async move {
                let mut serving = Box::pin(serve(stream, router));
                if allowed {
                    return serving.await;
                }
                let ended = tokio::time::timeout(UNAUTHORIZED_LIFETIME, &mut serving).await;
                drop(slot);
                if ended.is_err() && client.slot.get().is_some() {
                    serving.await;
                }
            });
        }
        Ok(())
    }
}

async fn serve(stream: TlsStream<Box<dyn Io>>, router: route::Router) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    if !router.allowed {
        builder
            .http2()
            .max_concurrent_streams(UNAUTHORIZED_STREAMS_MAX);
    }
    let service = service_fn(move |request| {
        let router = router.clone();
        let fit = corten_base::body::fit_to(&request);
        async move { Ok::<_, Infallible>(fit(router.answer(request).await)) }
    });
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT);
    // HTTP/2 pings detect a metrics scraper that has vanished, which frees its connection slot.
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(HEAD_TIMEOUT);
    let served = builder
        .serve_connection_with_upgrades(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "connection ended");
    }
}

/// User and groups of the client certificate.
fn identity(stream: &TlsStream<Box<dyn Io>>) -> Option<(String, Vec<String>)> {
    let leaf = stream.get_ref().1.peer_certificates()?.first()?;
    let identity = peer_identity(leaf).ok()?;
    Some((identity.common_name, identity.organizations))
}

#[cfg(test)]
mod tests;
