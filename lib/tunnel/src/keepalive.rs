//! Keeps a tunnel open through NAT, and notices when it is dead. Both ends of a tunnel run this code.
//!
//! Any received byte counts as a sign of life, because on a slow link the answer to a ping waits behind other data.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use h2::{Ping, PingPong};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep_until, timeout};

/// How long a tunnel may be silent before a ping is sent. It is below the shortest idle timeouts of NAT gateways and
/// load balancers, which are 30 s.
const IDLE: Duration = Duration::from_secs(10);
/// How long a tunnel may stay silent after a ping before it counts as dead.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How often a ping is sent on a busy tunnel, and how long its answer may take. This finds a peer that keeps sending
/// but reads nothing, for which data would pile up.
const BUSY: Duration = Duration::from_secs(120);

/// When bytes last arrived on a connection.
#[derive(Clone)]
pub(crate) struct LastRead(Arc<Mutex<Instant>>);

/// A connection that records when bytes last arrived on it.
pub(crate) struct Watched<S> {
    connection: S,
    last_read: LastRead,
}

impl LastRead {
    fn get(&self) -> Instant {
        *self.0.lock()
    }
}

/// Starts to record when bytes arrive on `connection`.
pub(crate) fn watch<S>(connection: S) -> (Watched<S>, LastRead) {
    let last_read = LastRead(Arc::new(Mutex::new(Instant::now())));
    let watched = Watched {
        connection,
        last_read: last_read.clone(),
    };
    (watched, last_read)
}

/// Pings the peer as needed. Returns only when the tunnel is dead, with the reason.
pub(crate) async fn until_dead(mut pings: PingPong, last_read: LastRead) -> String {
    loop {
        let latest = Instant::now() + BUSY;
        let due = || (last_read.get() + IDLE).min(latest);
        while Instant::now() < due() {
            sleep_until(due()).await;
        }
        let sent = Instant::now();
        let mut pong = std::pin::pin!(pings.ping(Ping::opaque()));
        loop {
            match timeout(SILENCE_MAX, &mut pong).await {
                Ok(Ok(_)) => break,
                // The connection has failed, and its own future reports why.
                Ok(Err(_)) => return std::future::pending().await,
                Err(_) if last_read.get().elapsed() >= SILENCE_MAX => {
                    let seconds = last_read.get().elapsed().as_secs();
                    return format!("nothing has arrived for {seconds} s");
                }
                Err(_) if sent.elapsed() >= BUSY => {
                    return format!("a ping got no answer for {} s", BUSY.as_secs());
                }
                Err(_) => {}
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.connection).poll_read(context, buffer);
        if read.is_ready() {
            *self.last_read.0.lock() = Instant::now();
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}
