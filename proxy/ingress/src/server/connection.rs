//! The client connections of the ingress: accepting, TLS, HTTP/1.1 or HTTP/2, timeouts and draining.
//!
//! One slow timer for each connection checks its timeouts, which is cheaper than timers for each request.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll};
use std::time::Duration;

use corten_api::observation::RouteFault;
use corten_api::rules::ingress::GATEWAY_PORT;
use corten_base::tasks::{TaskKind, spawn};
use corten_ingress_config::model::{Action, Frontend, Route};
use http::HeaderValue;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustix::net::sockopt;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, TryAcquireError};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::server::StartHandshake;

use super::access_log::Entry;
use super::backend::Stream;
use super::meter::{Frames, Holder, Meter, MeteredStream, OpenRequest};
use super::origin::is_within;
use super::rate_limit::Slot;
use super::target::{Escaping, Originals};
use super::{State, exchange, forward, loops, preamble, tls};

/// The size of the headers of one request or response that passes through the ingress.
///
/// Beyond this limit, the request gets 431 or its connection is closed. For a backend's response, the client gets 502.
///
/// The limit also bounds an HTTP/1.1 connection's buffers.
pub(super) const HEADER_BYTES_MAX: u32 = 64 << 10;
/// The number of concurrent requests on one HTTP/2 connection from a client to the ingress.
///
/// Beyond this limit, the client must wait or open another connection.
///
/// Streams that the client resets are limited separately, by the defaults of the h2 crate.
const STREAMS_MAX: u32 = 250;
/// The time limit for a client's TLS handshake, as in nginx. A client with little CPU needs many seconds for its first
/// handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a client of the ingress has to send the headers of one request.
///
/// Beyond this limit, the connection is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which a client's connection to the ingress may be idle between requests.
///
/// Beyond this limit, the connection is closed.
///
/// Common load balancers close theirs after 60 s, and should close first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// How often a connection checks its header, idle and stall timeouts. A timeout can fire this much late.
const TICK: Duration = Duration::from_secs(2);
/// A client that acknowledges or reads nothing for this long is disconnected.
const STALL_MILLISECONDS: u32 = 120_000;
/// The pause after a failed accept, for example for lack of descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// A listening socket of the ingress. It accepts connections until it is dropped, and its open connections then drain.
pub(super) struct Listener {
    pub(super) socket: Arc<TcpListener>,
    port: Arc<Port>,
    task: JoinHandle<()>,
}

pub(super) struct Port {
    pub(super) state: Arc<State>,
    number: u16,
    pub(super) is_draining: AtomicBool,
    tls: Option<ServerConfig>,
    http: auto::Builder<TokioExecutor>,
}

/// The state of one client connection. The connection counts as open for as long as a request or tunnel holds this
/// value.
pub(super) struct Client {
    pub(super) port: Arc<Port>,
    pub(super) frontend: Frontend,
    pub(super) port_header: HeaderValue,
    /// The client's IP address: the TCP peer, or the client that the peer's PROXY protocol header names.
    pub(super) address: IpAddr,
    pub(super) address_header: HeaderValue,
    pub(super) server_name: Option<String>,
    started: AtomicU64,
    finished: AtomicU64,
    /// The number of responses on this connection that wait for the client to accept their latest frame.
    blocked: AtomicU64,
    /// Whether any response on this connection has produced a frame since the connection last checked its timeouts.
    has_progress: AtomicBool,
    is_http2: AtomicBool,
    /// Whether the connection is new, or bytes have arrived since the last response. Either way the headers of a
    /// request are expected, and the header timeout applies.
    awaits_headers: AtomicBool,
    pub(super) meter: Arc<Meter>,
    _permit: OwnedSemaphorePermit,
}

/// The state of one request, kept until its response has been sent.
pub(super) struct InFlight {
    pub(super) client: Arc<Client>,
    pub(super) entry: Option<Box<Entry>>,
    pub(super) slot: Option<Slot>,
    /// The request's route, once it has been found.
    pub(super) route: Option<Arc<Route>>,
    /// The address of the pod that has answered.
    pub(super) endpoint: Option<SocketAddr>,
    /// Why the request has failed, if its response alone does not tell.
    pub(super) fault: Option<RouteFault>,
    /// The permit for the socket to this request's backend. `None` if the permit of the client's connection covers that
    /// socket.
    pub(super) permit: Option<Result<OwnedSemaphorePermit, TryAcquireError>>,
    is_blocked: bool,
    _open: OpenRequest,
}

/// Wraps a client's stream, and sets the client's `awaits_headers` whenever bytes arrive.
struct Observed<S>(S, Arc<Client>);

impl Listener {
    pub(super) fn start(
        state: &Arc<State>,
        number: u16,
        tls: bool,
        socket: std::net::TcpListener,
    ) -> io::Result<Self> {
        // The socket options are set on the listening socket, because each accepted socket inherits them.
        set_options(&socket)?;
        sockopt::set_tcp_user_timeout(&socket, STALL_MILLISECONDS)?;
        socket.set_nonblocking(true)?;
        let socket = Arc::new(TcpListener::from_std(socket)?);
        let mut http = auto::Builder::new(TokioExecutor::new());
        http.http1()
            .max_buf_size(HEADER_BYTES_MAX as usize)
            .header_read_timeout(None);
        http.http2()
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEADER_BYTES_MAX)
            .max_send_buf_size(HEADER_BYTES_MAX as usize);
        let port = Arc::new(Port {
            state: Arc::clone(state),
            number,

            is_draining: AtomicBool::new(false),
            tls: tls
                .then(tls::fallback)
                .transpose()
                .map_err(io::Error::other)?,
            http,
        });
        let task = spawn(
            "accept",
            TaskKind::Critical,
            accept(Arc::clone(&socket), Arc::clone(&port)),
        );
        Ok(Self { socket, port, task })
    }

    pub(super) fn has_tls(&self) -> bool {
        self.port.tls.is_some()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
        self.port.is_draining.store(true, Relaxed);
    }
}

impl InFlight {
    fn begin(client: &Arc<Client>, version: http::Version) -> Self {
        let earlier = client.started.fetch_add(1, Relaxed);
        let is_http2 = version == http::Version::HTTP_2;
        client.is_http2.store(is_http2, Relaxed);
        let permit = (is_http2 && earlier > client.finished.load(Relaxed))
            .then(|| Arc::clone(&client.port.state.streams).try_acquire_owned());
        Self {
            client: Arc::clone(client),
            entry: None,
            slot: None,
            route: None,
            endpoint: None,
            fault: None,
            permit,
            is_blocked: false,
            _open: client.meter.open_request(),
        }
    }

    /// Records whether the response now waits for the client (`true`) or for the backend (`false`).
    pub(super) fn set_blocked(&mut self, is_blocked: bool) {
        if is_blocked {
            self.client.has_progress.store(true, Relaxed);
        }
        match (
            std::mem::replace(&mut self.is_blocked, is_blocked),
            is_blocked,
        ) {
            (false, true) => self.client.blocked.fetch_add(1, Relaxed),
            (true, false) => self.client.blocked.fetch_sub(1, Relaxed),
            _ => 0,
        };
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.set_blocked(false);
        self.client.awaits_headers.store(false, Relaxed);
        self.client.finished.fetch_add(1, Relaxed);
    }
}

/// Turns on `TCP_NODELAY` and TCP keepalive. Keepalive detects peers that have vanished, because tunnels and streaming
/// responses have no idle timeout.
pub(super) fn set_options(socket: &impl AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(socket, true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, Duration::from_secs(60))?;
    Ok(sockopt::set_tcp_keepintvl(socket, Duration::from_secs(10))?)
}

async fn accept(socket: Arc<TcpListener>, port: Arc<Port>) {
    loop {
        let Ok((stream, peer)) = socket.accept().await else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&port.state.permits).acquire_owned().await else {
            return;
        };
        // The future is boxed, because otherwise each wrapper in `spawn` would hold a copy of it.
        let connection = Box::pin(start(
            Arc::clone(&port),
            stream,
            peer.ip().to_canonical(),
            permit,
        ));
        spawn("client", TaskKind::Connection, connection);
    }
}

async fn start(
    port: Arc<Port>,
    mut stream: TcpStream,
    mut address: IpAddr,
    permit: OwnedSemaphorePermit,
) -> Option<()> {
    let frontend = if port.number == GATEWAY_PORT {
        let to = preamble::original_destination(&stream, address)?;
        let both = [false, true].map(|tls| Frontend {
            address: Some(to.ip()),
            port: to.port(),
            tls,
        });
        both.into_iter()
            .find(|it| port.state.table.load().serves(*it))?
    } else {
        Frontend {
            address: None,
            port: port.number,
            tls: port.tls.is_some(),
        }
    };
    if is_within(
        &port.state.table.load().settings.proxy_protocol_from,
        address,
    ) {
        address = timeout(HEADER_TIMEOUT, preamble::proxy_header(&mut stream, address))
            .await
            .ok()??;
    }
    let mut client = Client {
        meter: port.state.meters.add(Holder::client(address)),
        port,
        frontend,
        port_header: frontend.port.into(),
        address,
        address_header: address.to_string().try_into().ok()?,
        server_name: None,
        started: AtomicU64::new(0),
        finished: AtomicU64::new(0),
        blocked: AtomicU64::new(0),
        has_progress: AtomicBool::new(false),
        is_http2: AtomicBool::new(false),
        awaits_headers: AtomicBool::new(true),
        _permit: permit,
    };
    if !frontend.tls {
        serve(stream, client).await;
        return Some(());
    }
    match Box::pin(timeout(HANDSHAKE_TIMEOUT, handshake(stream, &mut client)))
        .await
        .ok()??
    {
        (stream, None) => serve(stream, client).await,
        (stream, Some(tunnel)) => {
            let stream = MeteredStream::new(stream, Frames::NotHttp2, Arc::clone(&client.meter));
            Box::pin(tunnel.run(Box::new(stream), &client)).await;
        }
    }
    Some(())
}

/// Reads the SNI of a client's ClientHello and completes the TLS handshake, unless the route passes TLS through to a
/// backend. Returns the stream, and the tunnel if a TLSRoute takes the connection. Without a tunnel, the stream carries
/// HTTP.
async fn handshake(
    mut stream: TcpStream,
    client: &mut Client,
) -> Option<(Box<dyn Stream>, Option<exchange::Tunnel>)> {
    let (hello, read) = preamble::client_hello(&mut stream).await?;
    client.server_name = hello
        .client_hello()
        .server_name()
        .map(|it| it.trim_end_matches('.').to_owned());
    let name = client.server_name.as_deref().unwrap_or_default();
    let table = client.port.state.table.load_full();
    let mut config = client.port.tls.clone()?;
    let mut tunnel = None;
    if let Some(route) = table.tunnel(client.frontend, name)
        && let Action::Tunnel {
            targets,
            terminates_tls,
        } = &route.action
    {
        let backend = Arc::clone(table.backends.get(&forward::pick(targets)?.backend)?);
        let new = tunnel.insert(exchange::Tunnel {
            backend,
            source: route.source.clone(),
            read: Vec::new(),
            hop: loops::TlsHop::after(&read)?,
        });
        if !terminates_tls {
            new.read = read;
            return Some((Box::new(stream), tunnel));
        }
        config.alpn_protocols.clear();
    }
    if let Some(pair) = table.certificate(client.frontend, name) {
        config.cert_resolver = pair.key.clone();
    }
    drop(table);
    let stream = StartHandshake::from_parts(hello, stream)
        .into_stream(Arc::new(config))
        .await
        .ok()?;
    Some((Box::new(stream), tunnel))
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, client: Client) {
    let client = Arc::new(client);
    let originals = Arc::<Originals>::default();
    let service = service_fn(|mut request: http::Request<_>| {
        originals.attach(&mut request);
        let in_flight = InFlight::begin(&client, request.version());
        let is_http2 = request.version() == http::Version::HTTP_2;
        forward::respond(
            in_flight,
            request.map(|body| client.meter.body(body, is_http2)),
        )
    });
    let stream = MeteredStream::new(stream, Frames::OF_CLIENT, Arc::clone(&client.meter));
    let stream = Observed(stream, Arc::clone(&client));
    let stream = TokioIo::new(Escaping::new(stream, Arc::clone(&originals)));
    let mut connection = pin!(
        client
            .port
            .http
            .serve_connection_with_upgrades(stream, service)
    );
    let mut tick = pin!(sleep(TICK));
    let mut seen = 0;
    let mut idle = Duration::ZERO;
    let mut reading = Duration::ZERO;
    let mut stalled = Duration::ZERO;
    let mut is_closing = false;
    loop {
        tokio::select! {
            biased;
            // Both futures are pinned outside the loop, so the select is cancel-safe. An error of the connection is
            // ignored, because it concerns only the client.
            () = &mut tick => tick.as_mut().reset(Instant::now() + TICK),
            _ = &mut connection => return,
        }
        let is_http2 = client.is_http2.load(Relaxed);
        let is_idle = std::mem::replace(&mut seen, client.finished.load(Relaxed))
            == client.started.load(Relaxed);
        let is_reading = is_idle && !is_http2 && client.awaits_headers.load(Relaxed);
        idle = if is_idle { idle + TICK } else { Duration::ZERO };
        reading = if is_reading {
            reading + TICK
        } else {
            Duration::ZERO
        };
        // A client that withholds HTTP/2 window updates is detected here, because `TCP_USER_TIMEOUT` does not notice
        // such a client.
        let is_stalled = is_http2
            && !client.has_progress.swap(false, Relaxed)
            && client.blocked.load(Relaxed) > 0;
        stalled = if is_stalled {
            stalled + TICK
        } else {
            Duration::ZERO
        };
        if stalled.as_millis() >= STALL_MILLISECONDS.into()
            || reading >= HEADER_TIMEOUT
            || idle >= IDLE_TIMEOUT + HEADER_TIMEOUT
        {
            return;
        }
        // A busy HTTP/1.1 connection is not closed for draining, because that would race with its next request. Its
        // response gets `Connection: close` instead.
        let drains = client.port.is_draining.load(Relaxed) && (is_http2 || is_idle);
        if (drains || idle >= IDLE_TIMEOUT) && !is_reading && !is_closing {
            is_closing = true;
            connection.as_mut().graceful_shutdown();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.0).poll_read(cx, buffer);
        if result.is_ready() {
            self.1.awaits_headers.store(true, Relaxed);
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
