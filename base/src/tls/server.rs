//! Accepting TLS connections with bounded handshakes, for every server of ours.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::net::{Accept, Io};
use crate::shutdown::Shutdown;
use crate::tasks::{TaskKind, spawn};

/// Slow handshakes are aborted so that they cannot exhaust the slots.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent handshakes; each costs a signature.
const HANDSHAKES: usize = 256;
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
    let slots = Arc::new(Semaphore::new(HANDSHAKES));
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
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
            return;
        };
        let (acceptor, sender) = (acceptor.clone(), sender.clone());
        spawn("tls-handshake", TaskKind::Connection, async move {
            match handshake(&acceptor, stream).await {
                // A closed queue means that the server has stopped.
                Ok(stream) => drop(sender.send((stream, peer)).await),
                Err(error) => tracing::debug!(%peer, %error, "TLS handshake failed"),
            }
            drop(slot);
        });
    }
}

/// One handshake with its deadline.
async fn handshake<S: Io>(acceptor: &TlsAcceptor, stream: S) -> io::Result<TlsStream<S>> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream))
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "handshake took too long"))?
}
