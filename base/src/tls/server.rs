//! Accepting TLS connections with bounded handshakes, for every server of ours.
//!
//! Invariant: accepting never waits for a handshake, so a client that stalls its own delays no other address.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::limit::ClientLimit;
use crate::net::{Accept, Io};
use crate::shutdown::Shutdown;
use crate::tasks::{TaskKind, spawn};

/// Slow handshakes are aborted so that they cannot exhaust the slots. The wait for a slot counts.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent handshakes; each costs a signature.
const HANDSHAKES: usize = 512;
const HANDSHAKES_PER_CLIENT: usize = 64;
/// Connections that are in their handshake or wait for it; more are closed. One address may be a load balancer's,
/// through which many nodes reconnect at once.
const PENDING: usize = 8_192;
const PENDING_PER_CLIENT: usize = 1_024;
/// Finished connections waiting for their server to take them.
const READY: usize = 64;

/// Finished TLS connections, as a bounded queue.
pub struct TlsListener<S = TcpStream> {
    ready: mpsc::Receiver<(TlsStream<S>, SocketAddr)>,
    local: SocketAddr,
}

impl<S: Io + 'static> TlsListener<S> {
    /// Starts accepting on `listener` until `shutdown`.
    pub fn start(
        listener: impl Accept<Stream = S>,
        config: Arc<rustls::ServerConfig>,
        shutdown: Shutdown,
    ) -> io::Result<Self> {
        let local = listener.local_addr()?;
        let (sender, ready) = mpsc::channel(READY);
        spawn(
            "tls-listener",
            TaskKind::Critical,
            accept_loop(listener, config, sender, shutdown),
        );
        Ok(Self { ready, local })
    }

    /// The next connection, or `None` when the listener has stopped. Cancel-safe.
    pub async fn next(&mut self) -> Option<(TlsStream<S>, SocketAddr)> {
        self.ready.recv().await
    }

    /// The address it is bound to.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

async fn accept_loop<L: Accept>(
    mut listener: L,
    config: Arc<rustls::ServerConfig>,
    sender: mpsc::Sender<(TlsStream<L::Stream>, SocketAddr)>,
    shutdown: Shutdown,
) {
    let pending = ClientLimit::new(PENDING, PENDING_PER_CLIENT);
    let slots = ClientLimit::new(HANDSHAKES, HANDSHAKES_PER_CLIENT);
    let acceptor = TlsAcceptor::from(config);
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.wait() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Most often out of file descriptors: wait for some to come back.
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Some(permit) = pending.try_acquire(peer.ip()) else {
            tracing::debug!(%peer, "too many connections wait for their TLS handshake");
            continue;
        };
        let (acceptor, sender, slots) = (acceptor.clone(), sender.clone(), slots.clone());
        spawn("tls-handshake", TaskKind::Connection, async move {
            let handshake = async {
                let slot = slots.acquire(peer.ip()).await;
                Ok((acceptor.accept(stream).await?, slot))
            };
            let timely = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await;
            match timely.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed))) {
                // A closed queue means that the server has stopped.
                Ok((stream, _slot)) => drop(sender.send((stream, peer)).await),
                Err(error) => tracing::debug!(%peer, %error, "TLS handshake failed"),
            }
            drop(permit);
        });
    }
}
