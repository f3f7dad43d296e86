//! Lets the node agent's HTTPS server take connections from tunnels beside those from its port. Both kinds get the same
//! TLS handshake, authorization and limits.

use std::io;
use std::net::{IpAddr, SocketAddr};

use corten_base::net::{Accept, Io, Listener};
use tokio::sync::mpsc;

/// The number of connections from tunnels that may wait for the server to take them. Further ones wait in their tasks.
const BACKLOG: usize = 64;

type Arrival = (Box<dyn Io>, SocketAddr);

/// A handle through which connections from tunnels are passed to the node agent's server.
#[derive(Clone)]
pub struct Entrance(mpsc::Sender<Arrival>);

/// The server's port together with the connections that are passed to its [`Entrance`].
pub(super) struct Listeners {
    port: Listener,
    tunneled: mpsc::Receiver<Arrival>,
}

impl Entrance {
    /// Passes `connection`, which comes from the API server at `peer`, to the server. It is closed if the server has
    /// stopped.
    pub async fn admit(&self, connection: Box<dyn Io>, peer: IpAddr) {
        drop(self.0.send((connection, SocketAddr::new(peer, 0))).await);
    }
}

impl Listeners {
    pub(super) fn new(port: Listener) -> (Self, Entrance) {
        let (sender, tunneled) = mpsc::channel(BACKLOG);
        (Self { port, tunneled }, Entrance(sender))
    }
}

impl Accept for Listeners {
    type Stream = Box<dyn Io>;

    async fn accept(&mut self) -> io::Result<Arrival> {
        // Both arms are cancel-safe: a receive and an accept.
        tokio::select! {
            biased;
            Some(arrival) = self.tunneled.recv() => Ok(arrival),
            accepted = self.port.accept() => {
                let (stream, peer) = accepted?;
                Ok((Box::new(stream), peer))
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_addr()
    }
}
