//! Opens the connections to a pod's ports that port forwarding needs.

use std::io;
use std::path::PathBuf;

use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_send_buffer_size};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::container::runtime::gvisor;
use crate::netns;
use crate::supervisor::record::ContainerDir;
use crate::traits::PodView;

/// The size of each of the kernel's two buffers for a forwarded connection, which the kernel doubles. Left to themselves,
/// they would grow to several MiB of the agent's memory, although the loopback interface needs little.
const SOCKET_BUFFER_BYTES: usize = 128 << 10;

/// The two directions of a connection to a pod's port.
type Halves = (
    Box<dyn AsyncRead + Send + Unpin>,
    Box<dyn AsyncWrite + Send + Unpin>,
);

/// The network stack in which the ports of a pod are open.
#[derive(Clone)]
pub(super) enum PodPorts {
    /// The host's kernel, in the network namespace at this path. `None` is the host's own namespace.
    Kernel(Option<PathBuf>),
    /// The gVisor sandbox that has this pause container.
    Gvisor(ContainerDir),
}

impl PodPorts {
    pub(super) fn of(pod: PodView) -> Self {
        match pod.gvisor {
            Some(pause) => Self::Gvisor(ContainerDir(pause)),
            None => Self::Kernel(pod.netns),
        }
    }

    /// Connects to a TCP port on the pod's loopback interface.
    pub(super) async fn connect(&self, port: u16) -> io::Result<Halves> {
        match self {
            Self::Kernel(namespace) => {
                let stream = netns::connect(namespace.as_deref(), port).await?;
                set_socket_send_buffer_size(&stream, SOCKET_BUFFER_BYTES)?;
                set_socket_recv_buffer_size(&stream, SOCKET_BUFFER_BYTES)?;
                let (read, write) = stream.into_split();
                Ok((Box::new(read), Box::new(write)))
            }
            Self::Gvisor(pause) => {
                let (read, write) = gvisor::connect(pause, port).await?.into_split();
                Ok((Box::new(read), Box::new(write)))
            }
        }
    }
}
