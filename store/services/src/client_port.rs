//! Serves the client connections of a store member, in a cluster or in memory. The first bytes of a connection select
//! Corten's own HTTP/2 server, or hyper for HTTP/1.1.
//!
//! Invariant: after `stop` no connection is accepted, and no connection outlives the accepting task.

mod health;
pub mod plain;

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_http2 as http2;
use futures::{Stream, StreamExt as _};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::server::Connected;
use tower::Service as _;

use crate::services::fast_path::KvFastPath;

/// Routes client requests to the services of this member.
pub type Router = http2::Router<KvFastPath>;

/// A new client connection that sends nothing for this long is closed.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size in bytes of the buffer for the first read from a client connection. It usually holds the whole first
/// request.
const FIRST_BYTES: usize = 1024;
/// How many bytes of a response are buffered for a client before its stream has to wait.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// Closes the remaining connections when the accepting task is dropped.
struct CloseOnDrop(Shutdown);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.trigger();
    }
}

/// Builds the router of a client port. One connection may have `streams_max` concurrent streams.
pub fn router(routes: Routes, fast_path: KvFastPath, streams_max: u32) -> Router {
    Router {
        routes: routes.prepare(),
        fast_path,
        streams_max,
        send_buffer_bytes: SEND_BUFFER_BYTES,
        extensions: http::Extensions::new(),
    }
}

/// Accepts connections until `stop`, then waits for them to drain.
pub async fn serve<I, IO>(incoming: I, router: Router, stop: Shutdown)
where
    I: Stream<Item = io::Result<IO>> + Send + 'static,
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let connections = TaskTracker::new();
    let cut = CloseOnDrop(Shutdown::new());
    let mut incoming = std::pin::pin!(incoming);
    loop {
        let next = tokio::select! {
            biased;
            () = stop.wait() => break,
            next = incoming.next() => next,
        };
        let io = match next {
            Some(Ok(io)) => io,
            Some(Err(error)) => {
                // An accept error usually means that the process is out of file descriptors, so wait for some to be
                // released.
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
            None => break,
        };
        let router = router.clone();
        let stop = stop.clone();
        let end = cut.0.clone();
        let serving = async move {
            tokio::select! {
                biased;
                () = end.wait() => {}
                ended = serve_one(io, router, stop) => if let Err(error) = ended {
                    tracing::debug!(%error, "client connection failed");
                },
            }
        };
        let serving = connections.track_future(serving);
        spawn("client", TaskKind::Connection, serving);
    }
    connections.close();
    connections.wait().await;
}

async fn serve_one<IO>(mut io: IO, mut router: Router, stop: Shutdown) -> io::Result<()>
where
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    router.extensions.insert(io.connect_info());
    let mut first = BytesMut::with_capacity(FIRST_BYTES);
    let is_http2 = loop {
        let read = tokio::select! {
            biased;
            () = stop.wait() => return Ok(()),
            read = timeout(FIRST_BYTE_TIMEOUT, io.read_buf(&mut first)) => read??,
        };
        if read == 0 {
            return Ok(());
        }
        if let Some(is_http2) = http2::has_preface(&first) {
            break is_http2;
        }
    };
    if is_http2 {
        http2::serve(io, first, router, stop).await
    } else {
        serve_http1(io, first, router, stop).await
    }
}

async fn serve_http1<IO>(io: IO, first: BytesMut, router: Router, stop: Shutdown) -> io::Result<()>
where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (reading, writing) = tokio::io::split(io);
    let reading = io::Cursor::new(first.freeze()).chain(reading);
    let io = TokioIo::new(tokio::io::join(reading, writing));
    let service = hyper::service::service_fn(move |mut request: http::Request<_>| {
        request.extensions_mut().extend(router.extensions.clone());
        // A web page can send HTTP/1.1 to a loopback port, so only HTTP/2 reaches a gRPC service, as in etcd.
        let service = request.uri().path().split('/').nth(1);
        let is_of_grpc = service.is_some_and(|name| name.contains('.'));
        let mut routes = router.routes.clone();
        async move {
            if is_of_grpc {
                return Ok(plain::not_found());
            }
            routes.call(request).await
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .serve_connection(io, service);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = stop.wait() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    ended.map_err(io::Error::other)
}
