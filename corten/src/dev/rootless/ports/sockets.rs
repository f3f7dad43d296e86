//! The connection between a rootless node and its launcher. The node asks for a socket in the host's network, and the
//! launcher creates it and passes it over. A socket stays in the network namespace in which it was created.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use corten_base::shutdown::Shutdown;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;

/// The size limit of a [`Request`] as JSON.
const REQUEST_BYTES_MAX: usize = 256;
/// The listen backlog of a published port. The standard library's 128 would drop a load test's burst of connections.
const BACKLOG: i32 = 4_096;

/// The kind of socket for a published port.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Transport {
    Tcp,
    Udp,
}

/// A socket that the node asks the launcher for.
#[derive(Serialize, Deserialize)]
enum Request {
    /// A socket that is bound to this address, and listens if it is for TCP.
    Bound(Transport, SocketAddr),
    /// An IPv4 TCP socket that is not connected yet.
    Unconnected,
}

/// The launcher's end of the connection. A thread answers the node's requests.
pub(crate) struct Server(Arc<OwnedFd>);

impl Server {
    /// Starts serving, and also returns the node's end of the connection.
    pub(crate) fn start() -> io::Result<(Self, OwnedFd)> {
        let kind = SocketType::SEQPACKET;
        let (own, other) = net::socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
        let own = Arc::new(own);
        let connection = Arc::clone(&own);
        std::thread::Builder::new().spawn(move || while answer(&connection).is_ok() {})?;
        Ok((Self(own), other))
    }

    /// Ends the connection, upon which the node stops.
    pub(crate) fn disconnect(&self) {
        // The only error is that the connection has ended already.
        let _ = net::shutdown(&self.0, net::Shutdown::Both);
    }
}

/// Answers one request with an error number, which is 0 if a socket comes with it. Fails when the connection has ended.
fn answer(connection: &OwnedFd) -> io::Result<()> {
    let mut request = [0; REQUEST_BYTES_MAX];
    let (length, _) = retry_on_intr(|| net::recv(connection, &mut request, RecvFlags::empty()))?;
    let socket = match serde_json::from_slice(&request[..length])? {
        Request::Bound(Transport::Tcp, address) => listen(address),
        Request::Bound(Transport::Udp, address) => UdpSocket::bind(address).map(OwnedFd::from),
        Request::Unconnected => TcpSocket::new_v4().and_then(|it| it.as_fd().try_clone_to_owned()),
    };
    let number = |error: &io::Error| Errno::from_io_error(error).unwrap_or(Errno::INVAL);
    let error = socket
        .as_ref()
        .map_or_else(|it| number(it).raw_os_error(), |_| 0);
    let passed = Vec::from_iter(socket.iter().map(AsFd::as_fd));
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&passed));
    let bytes = error.to_ne_bytes();
    let data = [IoSlice::new(&bytes)];
    retry_on_intr(|| net::sendmsg(connection, &data, &mut control, SendFlags::NOSIGNAL))?;
    Ok(())
}

fn listen(address: SocketAddr) -> io::Result<OwnedFd> {
    let listener = TcpListener::bind(address)?;
    net::listen(&listener, BACKLOG)?;
    Ok(listener.into())
}

/// The node's end of the connection to the launcher.
pub(crate) struct Launcher {
    connection: OwnedFd,
    /// Held from a request until its answer, so that each caller gets the socket that it has asked for.
    asking: Mutex<()>,
}

impl Launcher {
    /// Takes the connection from standard input, and puts `/dev/null` there, so that no child process inherits it.
    pub(crate) fn from_stdin() -> io::Result<Self> {
        let connection = io::stdin().as_fd().try_clone_to_owned()?;
        nix::unistd::dup2_stdin(std::fs::File::open("/dev/null")?)?;
        Ok(Self {
            connection,
            asking: Mutex::new(()),
        })
    }

    /// Starts a thread that triggers `shutdown` when the connection ends.
    pub(crate) fn trigger_at_disconnect(self: &Arc<Self>, shutdown: Shutdown) {
        let launcher = Arc::clone(self);
        std::thread::spawn(move || {
            let _ = retry_on_intr(|| {
                poll(
                    &mut [PollFd::new(&launcher.connection, PollFlags::RDHUP)],
                    None,
                )
            });
            tracing::info!("the launcher has disconnected, stopping");
            shutdown.trigger();
        });
    }

    /// Returns a socket that is bound to `address` on the host, and listens if it is for TCP. Blocks until the launcher
    /// answers.
    pub(crate) fn bind(&self, transport: Transport, address: SocketAddr) -> io::Result<OwnedFd> {
        self.ask(&Request::Bound(transport, address))
    }

    /// Returns a non-blocking socket that can connect to an IPv4 address of the host. Blocks until the launcher answers.
    pub(crate) fn tcp_socket(&self) -> io::Result<TcpSocket> {
        let socket = self.ask(&Request::Unconnected)?;
        Ok(TcpSocket::from_std_stream(socket.into()))
    }

    fn ask(&self, request: &Request) -> io::Result<OwnedFd> {
        let request = serde_json::to_vec(request)?;
        let _asking = self.asking.lock();
        retry_on_intr(|| net::send(&self.connection, &request, SendFlags::NOSIGNAL))?;
        let mut error = [0; size_of::<i32>()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        retry_on_intr(|| {
            let mut data = [IoSliceMut::new(&mut error)];
            net::recvmsg(
                &self.connection,
                &mut data,
                &mut control,
                RecvFlags::CMSG_CLOEXEC,
            )
        })?;
        let socket = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut passed) => passed.next(),
            _ => None,
        });
        socket.ok_or_else(|| match i32::from_ne_bytes(error) {
            0 => io::Error::other("the launcher has passed no socket"),
            number => io::Error::from_raw_os_error(number),
        })
    }
}
