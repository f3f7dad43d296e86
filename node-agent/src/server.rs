//! The agent's HTTPS server on port 10250: logs, exec, attach and port-forward for the API server, on kubelet's paths. Only
//! the API server's certificate is let in; people are authorised there, not here. `scrapers` may also read metrics.
//!
//! ```text
//!  TLS (client certificate) ── route ──┬── logs          a stream of bytes
//!                                      ├── stats         what pods use
//!                                      ├── exec, attach  WebSocket v5/v4.channel.k8s.io, or SPDY/3.1 ── remote ── session
//!                                      └── portForward   SPDY/3.1, plain or through WebSocket ── the pod's namespace
//! ```

pub mod access;
mod cadvisor;
pub mod cri;
mod logs;
mod netns;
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
use corten_base::net::{Accept, Listener, Stream};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::{TlsListener, peer_identity};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio_rustls::server::TlsStream;

use self::scrapers::Peer;
pub use self::scrapers::Scrapers;
use access::PodAccess;

/// Connections of API servers and administrators. Each log that is followed may hold one.
const CONNECTIONS_MAX: usize = 4_096;
const CONNECTIONS_PER_CLIENT_MAX: usize = 1_024;
/// Unauthorized connections, which can only check health. A scraper's connection begins as one of these.
const UNAUTHORIZED_CONNECTIONS_MAX: usize = 512;
const UNAUTHORIZED_CONNECTIONS_PER_CLIENT_MAX: usize = 32;
/// HTTP/2 streams of such a connection, and of a scraper's. This bounds the requests that wait, and unread responses.
const UNAUTHORIZED_STREAMS_MAX: u32 = 8;
/// An unauthorized connection is closed after this time.
const UNAUTHORIZED_LIFETIME: Duration = Duration::from_secs(10);
/// A peer that has begun a request must have sent its head by then.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Authorized clients: the API server, or an administrator.
const ALLOWED_USER: &str = "kube-apiserver-kubelet-client";
const ALLOWED_GROUP: &str = "system:masters";

/// A bound server.
pub struct AgentServer {
    access: Arc<dyn PodAccess>,
    admin: AdminServer,
    scrapers: Option<Arc<Scrapers>>,
    listener: Listener,
    tls: Arc<rustls::ServerConfig>,
}

impl AgentServer {
    /// Binds `addr`. `tls` must verify client certificates (optional ones are refused per request).
    pub async fn bind(
        addr: SocketAddr,
        tls: Arc<rustls::ServerConfig>,
        access: Arc<dyn PodAccess>,
        admin: AdminServer,
    ) -> std::io::Result<Self> {
        Ok(Self {
            access,
            admin,
            scrapers: None,
            listener: Listener::bind(addr).await?,
            tls,
        })
    }

    /// Also serves metrics to the clients that `scrapers` authorizes.
    #[must_use]
    pub fn with_scrapers(mut self, scrapers: Scrapers) -> Self {
        self.scrapers = Some(Arc::new(scrapers));
        self
    }

    /// The bound address.
    pub fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `shutdown`; open streams close when the process exits.
    pub async fn run(self, shutdown: Shutdown) -> std::io::Result<()> {
        let mut listener = TlsListener::start(self.listener, self.tls, shutdown)?;
        let slots = ClientLimit::new(CONNECTIONS_MAX, CONNECTIONS_PER_CLIENT_MAX);
        // A separate limit, so that unauthorized clients cannot lock the API server out.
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
                // Others could fill the log this way.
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

async fn serve(stream: TlsStream<Stream>, router: route::Router) {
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
    // Pings free the slot of a scraper that vanished.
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
fn identity(stream: &TlsStream<Stream>) -> Option<(String, Vec<String>)> {
    let leaf = stream.get_ref().1.peer_certificates()?.first()?;
    let identity = peer_identity(leaf).ok()?;
    Some((identity.common_name, identity.organizations))
}

#[cfg(test)]
mod tests;
