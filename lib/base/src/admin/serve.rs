//! Serves the admin endpoints on a dedicated port, with or without TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::{AdminResponse, AdminServer};
use crate::limit::ClientLimit;
use crate::shutdown::Shutdown;
use crate::tasks::{TaskKind, spawn};
use crate::tls::TlsListener;

/// The maximum number of connections to the admin port from other hosts. Such clients need no credentials, so without a
/// limit they could exhaust the file descriptors.
///
/// Connections from this host are not limited. Any local user could use up such a limit and block the health checks,
/// which would get the process restarted.
const REMOTE_CONNECTIONS_MAX: usize = 1_024;
const REMOTE_CONNECTIONS_PER_CLIENT_MAX: usize = 64;
/// How long a connection to the admin port from another host may stay open. The limit frees the connection slots of
/// clients that have vanished.
const REMOTE_AGE_MAX: Duration = Duration::from_secs(600);
/// How long a connection that has reached `REMOTE_AGE_MAX` gets to finish its last response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent HTTP/2 streams on a connection to the admin port. Each stream can hold a response
/// that the client does not read, and a scraper or a probe needs only one stream.
const STREAMS_MAX: u32 = 2;
/// The maximum size of the head of an HTTP/1 request to the admin port, in bytes. The head may carry a scraper's token.
const HEAD_BYTES_MAX: usize = 32 << 10;

impl AdminServer {
    /// Binds `addr` and serves until `shutdown`. With `tls` the port speaks TLS. Returns the bound address.
    pub fn serve(
        &self,
        addr: SocketAddr,
        tls: Option<Arc<rustls::ServerConfig>>,
        shutdown: Shutdown,
    ) -> BoxFuture<'_, std::io::Result<SocketAddr>> {
        Box::pin(async move {
            let listener = crate::net::listen(addr)?;
            let local = listener.local_addr()?;
            let admin = self.clone();
            let limit = ClientLimit::new(REMOTE_CONNECTIONS_MAX, REMOTE_CONNECTIONS_PER_CLIENT_MAX);
            match tls {
                Some(config) => {
                    let mut listener = TlsListener::start(listener, config, shutdown)?;
                    spawn("admin", TaskKind::Background, async move {
                        while let Some((stream, peer)) = listener.next().await {
                            let remote = (!admin.is_local(stream.get_ref().0)).then_some(peer);
                            admin.clone().connection(stream, remote, &limit);
                        }
                    });
                }
                None => {
                    spawn(
                        "admin",
                        TaskKind::Background,
                        plain_loop(admin, listener, limit, shutdown),
                    );
                }
            }
            Ok(local)
        })
    }

    fn connection<S>(self, stream: S, remote: Option<SocketAddr>, limit: &ClientLimit)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let permit = remote.and_then(|peer| limit.try_acquire(peer.ip()));
        let is_local = remote.is_none();
        if !is_local && permit.is_none() {
            return;
        }
        spawn("admin-connection", TaskKind::Connection, async move {
            let service = service_fn(move |request: Request<hyper::body::Incoming>| {
                let admin = self.clone();
                let fit = crate::body::fit_to(&request);
                async move {
                    let pages = admin.public_pages.as_ref();
                    if let Some(page) = pages.and_then(|pages| pages(request.uri().path())) {
                        return Ok(fit(page));
                    }
                    if !is_local && !admin.is_public(request.uri().path()) {
                        let cause = "this is served only to the same host\n";
                        return Ok(fit(refusal(StatusCode::FORBIDDEN, cause)));
                    }
                    #[cfg(target_os = "linux")]
                    if let Some(profile) = super::profile(request.uri()) {
                        return Ok(fit(profile.await));
                    }
                    Ok::<_, Infallible>(fit(admin.answer_or_explain(&request)))
                }
            });
            let mut builder = auto::Builder::new(TokioExecutor::new());
            builder.http1().max_buf_size(HEAD_BYTES_MAX);
            builder.http2().max_concurrent_streams(STREAMS_MAX);
            let mut connection = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
            tokio::select! {
                biased;
                served = &mut connection => if let Err(error) = served {
                    tracing::debug!(%error, "admin connection ended");
                },
                () = tokio::time::sleep(REMOTE_AGE_MAX), if !is_local => {
                    connection.as_mut().graceful_shutdown();
                    let _ = tokio::time::timeout(CLOSE_TIMEOUT, connection).await;
                }
            }
            drop(permit);
        });
    }

    /// Whether clients on other hosts may request `path`. The admin port has no authentication, so `/debug` is local
    /// only: profiles cost CPU time, and the errors of control loops quote objects.
    fn is_public(&self, path: &str) -> bool {
        let is_private =
            path.starts_with("/debug") || self.has_private_metrics && path.starts_with("/metrics");
        !is_private && self.public_pages.is_none()
    }

    /// Whether the client is on this host. With public pages only a loopback address counts, because a proxy on this host
    /// may forward the requests of others to the host's own address.
    fn is_local(&self, stream: &TcpStream) -> bool {
        let (Ok(peer), Ok(local)) = (stream.peer_addr(), stream.local_addr()) else {
            return false;
        };
        match self.public_pages {
            Some(_) => peer.ip().to_canonical().is_loopback(),
            None => peer.ip() == local.ip(),
        }
    }

    fn answer_or_explain<B>(&self, request: &Request<B>) -> AdminResponse {
        let text = "not found; try /livez /readyz /healthz /metrics /version /debug/loops /debug/pprof/profile\n";
        self.respond(request)
            .unwrap_or_else(|| refusal(StatusCode::NOT_FOUND, text))
    }
}

fn refusal(status: StatusCode, text: &'static str) -> AdminResponse {
    let mut response = Response::new(Full::new(Bytes::from_static(text.as_bytes())));
    *response.status_mut() = status;
    response
}

async fn plain_loop(
    admin: AdminServer,
    listener: TcpListener,
    limit: ClientLimit,
    shutdown: Shutdown,
) {
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => {
                    let remote = (!admin.is_local(&stream)).then_some(peer);
                    admin.clone().connection(stream, remote, &limit);
                }
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::ports::connect_from;

    #[tokio::test]
    async fn other_hosts_get_health_checks_and_nothing_private() {
        let admin = AdminServer::new("test").with_private_metrics(true);
        let address = admin
            .serve(([127, 0, 0, 1], 0).into(), None, Shutdown::new())
            .await
            .unwrap();
        for (client, path, code) in [
            (2, "/livez", 200),
            (2, "/debug/loops", 403),
            (2, "/metrics", 403),
            (1, "/debug/loops", 200),
            (1, "/metrics", 200),
        ] {
            let mut stream = connect_from(client, address).await;
            let mut response = String::new();
            stream
                .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
                .await
                .unwrap();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(
                response.starts_with(&format!("HTTP/1.0 {code}")),
                "{client} {path}: {response}"
            );
        }
    }

    #[tokio::test]
    async fn a_connection_has_few_streams() {
        let admin = AdminServer::new("test");
        let any = ([127, 0, 0, 1], 0).into();
        let address = admin.serve(any, None, Shutdown::new()).await.unwrap();
        let mut stream = connect_from(2, address).await;
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        stream.write_all(preface).await.unwrap();
        let mut header = [0_u8; 9];
        stream.read_exact(&mut header).await.unwrap();
        let mut settings = vec![0_u8; usize::from(header[2])];
        stream.read_exact(&mut settings).await.unwrap();
        // The server's first frame is SETTINGS, in which 3 is SETTINGS_MAX_CONCURRENT_STREAMS.
        let limit = settings.chunks(6).find(|it| it[1] == 3).unwrap();
        assert_eq!(limit[2..], STREAMS_MAX.to_be_bytes());
    }

    #[tokio::test]
    async fn idle_connections_of_one_client_leave_room_for_others() {
        let admin = AdminServer::new("test");
        let any = ([127, 0, 0, 1], 0).into();
        let address = admin.serve(any, None, Shutdown::new()).await.unwrap();
        let mut idle = Vec::new();
        for _ in 0..REMOTE_CONNECTIONS_PER_CLIENT_MAX {
            idle.push(connect_from(2, address).await);
        }
        for (client, is_served) in [(2, false), (3, true), (1, true)] {
            let mut stream = connect_from(client, address).await;
            let _ = stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await;
            assert_eq!(stream.read_u8().await.is_ok(), is_served, "{client}");
        }
    }
}
