//! Accepting TLS connections with bounded handshakes, for every server of ours.
//!
//! Invariant: accepting never waits for a handshake, and a client that stalls its own delays no other, not even one with the
//! same address.

mod pending;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::net::{Accept, Io};
use crate::shutdown::Shutdown;
use crate::tasks::{TaskKind, spawn};
use pending::Pending;

/// The time that a client has for its handshake. It is kube-apiserver's (`ReadHeaderTimeout` in pkg/server/secure_serving.go):
/// a JVM with little CPU needs many seconds for its first one.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(32);
/// Connections that are in their handshake or wait for their server; beyond that the oldest are closed. One address may be
/// a load balancer's, through which many nodes reconnect at once.
const PENDING: usize = 8_192;
pub(super) const PENDING_PER_CLIENT: usize = 1_024;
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
        Self::start_with(listener, config, None, shutdown)
    }

    /// Like [`Self::start`], but other tasks run between any two steps of handshakes. It is for a thread whose tasks must be on time.
    pub fn start_yielding(
        listener: impl Accept<Stream = S>,
        config: Arc<rustls::ServerConfig>,
        shutdown: Shutdown,
    ) -> io::Result<Self> {
        Self::start_with(
            listener,
            config,
            Some(Arc::new(Semaphore::new(1))),
            shutdown,
        )
    }

    fn start_with(
        listener: impl Accept<Stream = S>,
        config: Arc<rustls::ServerConfig>,
        permits: Option<Arc<Semaphore>>,
        shutdown: Shutdown,
    ) -> io::Result<Self> {
        let local = listener.local_addr()?;
        let (sender, ready) = mpsc::channel(READY);
        spawn(
            "tls-listener",
            TaskKind::Critical,
            accept_loop(listener, config, permits, sender, shutdown),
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
    permits: Option<Arc<Semaphore>>,
    sender: mpsc::Sender<(TlsStream<L::Stream>, SocketAddr)>,
    shutdown: Shutdown,
) {
    let mut pending = Pending::new(PENDING, PENDING_PER_CLIENT);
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
        let entry = pending.insert(peer.ip());
        let address_permit = Arc::clone(&entry.address_permit);
        let (acceptor, sender, permits) = (acceptor.clone(), sender.clone(), permits.clone());
        spawn("tls-handshake", TaskKind::Connection, async move {
            let handshake = async {
                let accepting = pin!(acceptor.accept(stream));
                let accepting = throttled(&address_permit, permits.as_deref(), accepting);
                let timely = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting).await;
                match timely.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed))) {
                    // A closed queue means that the server has stopped.
                    Ok(stream) => drop(sender.send((stream, peer)).await),
                    Err(error) => tracing::debug!(%peer, %error, "TLS handshake failed"),
                }
            };
            // Either arm closes the connection or has handed it on, so the other can be cancelled.
            tokio::select! {
                biased;
                () = entry.evicted() => tracing::debug!(%peer, "too many connections are in their TLS handshake"),
                () = handshake => {}
            }
        });
    }
}

/// Awaits `work`. With `permits`, each poll takes one and first yields to the runtime. None is held while `work` waits.
async fn throttled<F: Future + Unpin>(
    address_permit: &Semaphore,
    permits: Option<&Semaphore>,
    mut work: F,
) -> F::Output {
    let Some(permits) = permits else {
        return work.await;
    };
    loop {
        // Only one handshake of each address is in the queue for `permits`, so the addresses alternate.
        let held = (address_permit.acquire().await, permits.acquire().await);
        tokio::task::yield_now().await;
        if let Poll::Ready(output) = futures::poll!(&mut work) {
            return output;
        }
        drop(held);
        // The poll above has registered this task's waker.
        futures::pending!();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::net::IpAddr;

    use super::*;

    #[tokio::test]
    async fn handshakes_yield_before_each_step_and_hold_no_permit_while_they_wait() {
        let (address_permit, permits, steps) = (Semaphore::new(1), Semaphore::new(1), Cell::new(0));
        let mut handshakes = [(); 2].map(|()| {
            let work = std::future::poll_fn(|_| {
                steps.set(steps.get() + 1);
                Poll::<()>::Pending
            });
            Box::pin(throttled(&address_permit, Some(&permits), work))
        });
        for (polled, expected) in [(0_usize, 0), (1, 0), (1, 0), (0, 1), (1, 1), (1, 2)] {
            assert!(futures::poll!(&mut handshakes[polled]).is_pending());
            assert_eq!(steps.get(), expected);
        }
    }

    #[tokio::test]
    async fn the_handshakes_of_different_addresses_alternate() {
        let (permits, order) = (&Semaphore::new(1), &RefCell::new(Vec::new()));
        let mut pending = Pending::new(PENDING, PENDING_PER_CLIENT);
        let entries =
            [1_u8, 1, 1, 2, 2].map(|it| (it, pending.insert(IpAddr::from([192, 0, 2, it]))));
        let mut handshakes = Vec::new();
        for (client, entry) in &entries {
            let work = futures::future::lazy(move |_| order.borrow_mut().push(*client));
            handshakes.push(throttled(&entry.address_permit, Some(permits), work));
        }
        futures::future::join_all(handshakes).await;
        assert_eq!(order.take(), [1, 2, 1, 2, 1]);
    }
}
