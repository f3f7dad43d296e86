//! TCP between Corten's own processes: the kernel's, or a simulated network that a thread has installed.
//!
//! Everything above the byte stream (TLS, HTTP/2, keep-alive, failover) is the same on the real and the simulated
//! network. Invariant: a thread that has not called [`simulate`] uses only the kernel's TCP.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;

/// The environment variable that [`has_reserved_ports`] looks for.
pub const RESERVED_PORTS_VARIABLE: &str = "CORTEN_RESERVED_PORTS";
/// How many connections the kernel queues until they are accepted. It is Linux's default for `net.core.somaxconn`.
const BACKLOG: u32 = 4096;

thread_local! {
    static SIMULATED: RefCell<Option<Arc<dyn Network>>> = const { RefCell::new(None) };
}

/// A byte stream in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Io for T {}

/// The connections to a simulated port, each with its peer's address.
pub type Incoming = mpsc::Receiver<(Stream, SocketAddr)>;

/// A simulated network, as one host sees it.
pub trait Network {
    /// Opens a connection.
    fn connect(&self, host: &str, port: u16) -> BoxFuture<'static, io::Result<Stream>>;
    /// Listens on a port until the receiver is dropped.
    fn listen(&self, port: u16) -> Incoming;
}

/// The name of this host, as its operating system reports it.
pub fn host_name() -> String {
    #[cfg(unix)]
    let name = rustix::system::uname().nodename().to_string_lossy().into();
    #[cfg(not(unix))]
    let name = std::env::var("COMPUTERNAME").unwrap_or_default();
    name
}

/// Makes this thread use the simulated `network` in place of the kernel's TCP, until the next call.
pub fn simulate(network: Arc<dyn Network>) {
    SIMULATED.set(Some(network));
}

/// Whether this thread runs a simulation.
pub(crate) fn is_simulated() -> bool {
    SIMULATED.with_borrow(Option::is_some)
}

/// Connects to a host by name or address. Sets `TCP_NODELAY`, since all of Corten's protocols frame their own writes.
pub async fn connect(host: &str, port: u16) -> io::Result<Stream> {
    let simulated = SIMULATED.with_borrow(|network| Some(network.as_ref()?.connect(host, port)));
    if let Some(connecting) = simulated {
        return connecting.await;
    }
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    Ok(Stream::Tcp(stream))
}

/// A listener from which a server accepts connections.
pub trait Accept: Send + 'static {
    /// The type of an accepted connection.
    type Stream: Io + 'static;

    /// Accepts the next connection, with `TCP_NODELAY` set, and returns it with the peer's address. Cancel-safe.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// The bound address.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

impl Accept for TcpListener {
    type Stream = TcpStream;

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, peer) = Self::accept(self).await?;
        // Ignore an error from setting `TCP_NODELAY`. It fails only if the peer has reset the connection, and the first
        // read reports that.
        let _ = stream.set_nodelay(true);
        Ok((stream, peer))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Self::local_addr(self)
    }
}

/// A listening TCP port, real or simulated.
pub enum Listener {
    /// A real TCP listener.
    Tcp(TcpListener),
    /// A listener on the simulated network, with the address that it was asked to bind.
    Simulated(Incoming, SocketAddr),
}

impl Listener {
    /// Listens on `address`, on the simulated network if this thread has one.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        match SIMULATED.with_borrow(|network| Some(network.as_ref()?.listen(address.port()))) {
            Some(incoming) => Ok(Self::Simulated(incoming, address)),
            None => listen(address).map(Self::Tcp),
        }
    }
}

/// Whether this process is a role of an installed host, whose ports the host daemon may have reserved for it. It must then
/// bind them with `SO_REUSEPORT`. Other processes do not, so that a second one fails instead of sharing a port.
pub fn has_reserved_ports() -> bool {
    std::env::var_os(RESERVED_PORTS_VARIABLE).is_some()
}

/// Listens on the kernel's TCP port at `address`. Call it inside a Tokio runtime.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // On Windows, `SO_REUSEADDR` would let another process take the port.
    #[cfg(unix)]
    {
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(has_reserved_ports())?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Accept for Listener {
    type Stream = Stream;

    async fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, peer) = Accept::accept(listener).await?;
                Ok((Stream::Tcp(stream), peer))
            }
            Self::Simulated(incoming, _) => {
                let closed = || io::ErrorKind::NotConnected.into();
                incoming.recv().await.ok_or_else(closed)
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Simulated(_, address) => Ok(*address),
        }
    }
}

/// One end of a TCP connection, real or simulated.
pub enum Stream {
    /// A real TCP connection.
    Tcp(TcpStream),
    /// A connection on the simulated network.
    Simulated(Box<dyn Io>),
}

impl Stream {
    fn io(self: Pin<&mut Self>) -> Pin<&mut dyn Io> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream),
            Self::Simulated(stream) => Pin::new(&mut **stream),
        }
    }
}

impl tonic::transport::server::Connected for Stream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.io().poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        matches!(self, Self::Tcp(_))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_shutdown(context)
    }
}
