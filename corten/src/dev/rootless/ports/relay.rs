//! Copies TCP connections and UDP datagrams between a socket on the host and an address in the node's network. To the
//! target, they come from the node itself, so Services and host ports treat them like any other local client.
//! TCP connections to the ports of `--loopback-port` are copied in the opposite direction.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::{Shutdown, spawn_until};
use corten_base::tasks::{TaskKind, isolated, spawn};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::sockets::{Launcher, Transport};

/// The most TCP connections or UDP clients of one published port. Each takes descriptors of the process that runs all
/// roles. Further connections wait in the listen backlog, and further clients' datagrams are dropped.
const CLIENTS_MAX: usize = 2_048;
/// How long a UDP client keeps its socket to the target after the last reply. It is conntrack's time for a UDP stream.
const UDP_IDLE: Duration = Duration::from_secs(120);
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// The pause after an error of the host's socket, such as too many open files.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// Starts relaying from the host's `socket` to `target`. At `stop`, the socket is closed.
pub(super) fn start(
    transport: Transport,
    socket: OwnedFd,
    target: SocketAddr,
    stop: &Shutdown,
) -> io::Result<()> {
    rustix::io::ioctl_fionbio(&socket, true)?;
    match transport {
        Transport::Tcp => {
            let listener = TcpListener::from_std(socket.into())?;
            let connect = move || TcpStream::connect(target);
            spawn_until("tcp-relay", stop, relay_tcp(listener, connect));
        }
        Transport::Udp => {
            let socket = Arc::new(UdpSocket::from_std(socket.into())?);
            spawn_until("udp-relay", stop, relay_udp(socket, target));
        }
    }
    Ok(())
}

/// Starts relaying from `port` of the node's loopback address to the same port of the host's, until `stop`.
///
/// `pasta` has an option for this, but with it, Debian 12's release stalls some downloads shortly before their end.
pub(super) fn start_to_host(launcher: Arc<Launcher>, port: u16, stop: &Shutdown) -> io::Result<()> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let connect = move || {
        let socket = isolated(true, || launcher.tcp_socket());
        async move { socket?.connect(address).await }
    };
    spawn_until("tcp-relay", stop, relay_tcp(listener, connect));
    Ok(())
}

/// Accepts connections, and copies between each and a new one from `connect`.
#[expect(
    clippy::disallowed_methods,
    reason = "the clients are programs of the cluster's own user"
)]
async fn relay_tcp<F>(listener: TcpListener, connect: impl Fn() -> F)
where
    F: Future<Output = io::Result<TcpStream>> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(CLIENTS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ERROR_PAUSE).await;
            continue;
        };
        let server = connect();
        spawn("relayed-connection", TaskKind::Connection, async move {
            let address = client.local_addr().ok();
            if let Err(error) = async { copy(client, server.await?).await }.await {
                tracing::debug!(?address, %error, "a relayed connection has failed");
            }
            drop(permit);
        });
    }
}

async fn copy(mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

/// One UDP client's socket to the target, and the task that passes replies back. The task ends on drop.
struct Flow {
    upstream: Arc<UdpSocket>,
    replies: JoinHandle<()>,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.replies.abort();
    }
}

async fn relay_udp(socket: Arc<UdpSocket>, target: SocketAddr) {
    let mut flows: HashMap<SocketAddr, Flow> = HashMap::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
            tokio::time::sleep(ERROR_PAUSE).await;
            continue;
        };
        if flows
            .get(&client)
            .is_none_or(|flow| flow.replies.is_finished())
        {
            flows.retain(|_, flow| !flow.replies.is_finished());
            if flows.len() < CLIENTS_MAX
                && let Ok(flow) = open_flow(Arc::clone(&socket), client, target).await
            {
                flows.insert(client, flow);
            }
        }
        if let Some(flow) = flows.get(&client) {
            // A datagram that cannot be sent is lost, as on any network.
            let _ = flow.upstream.send(&buffer[..length]).await;
        }
    }
}

async fn open_flow(
    socket: Arc<UdpSocket>,
    client: SocketAddr,
    target: SocketAddr,
) -> io::Result<Flow> {
    let upstream = Arc::new(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?);
    upstream.connect(target).await?;
    let source = Arc::clone(&upstream);
    let replies = spawn("relayed-replies", TaskKind::Connection, async move {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok(Ok(length)) = tokio::time::timeout(UDP_IDLE, source.recv(&mut buffer)).await {
            let _ = socket.send_to(&buffer[..length], client).await;
        }
    });
    Ok(Flow { upstream, replies })
}
