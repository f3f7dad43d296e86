//! Serves the admin endpoints on a dedicated port, with or without TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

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
use crate::shutdown::Shutdown;
use crate::tasks::{TaskKind, spawn};
use crate::tls::TlsListener;

impl AdminServer {
    /// Binds `addr` and serves until `shutdown`. With `tls` the port speaks TLS. Returns the bound address.
    pub fn serve(
        &self,
        addr: SocketAddr,
        tls: Option<Arc<rustls::ServerConfig>>,
        shutdown: Shutdown,
    ) -> BoxFuture<'_, std::io::Result<SocketAddr>> {
        Box::pin(async move {
            let listener = TcpListener::bind(addr).await?;
            let local = listener.local_addr()?;
            let admin = self.clone();
            match tls {
                Some(config) => {
                    let mut listener = TlsListener::start(listener, config, shutdown)?;
                    spawn("admin", TaskKind::Background, async move {
                        while let Some((stream, _)) = listener.next().await {
                            let is_local = is_local(stream.get_ref().0);
                            admin.clone().connection(stream, is_local);
                        }
                    });
                }
                None => {
                    spawn(
                        "admin",
                        TaskKind::Background,
                        plain_loop(admin, listener, shutdown),
                    );
                }
            }
            Ok(local)
        })
    }

    fn connection<S>(self, stream: S, is_local: bool)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        spawn("admin-connection", TaskKind::Connection, async move {
            let service = service_fn(move |request: Request<hyper::body::Incoming>| {
                let admin = self.clone();
                async move {
                    Ok::<_, Infallible>(match super::profile(request.uri()).filter(|_| is_local) {
                        Some(profile) => profile.await,
                        None => admin.answer_or_explain(&request),
                    })
                }
            });
            let served = auto::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), service)
                .await;
            if let Err(error) = served {
                tracing::debug!(%error, "admin connection ended");
            }
        });
    }

    fn answer_or_explain<B>(&self, request: &Request<B>) -> AdminResponse {
        self.respond(request).unwrap_or_else(|| {
            let mut missing = Response::new(Full::new(Bytes::from_static(
                b"not found; try /livez /readyz /healthz /metrics /version /debug/loops /debug/pprof/profile\n",
            )));
            *missing.status_mut() = StatusCode::NOT_FOUND;
            missing
        })
    }
}

/// Whether the client is on this host. The port has no authentication, so only such a client gets a profile.
fn is_local(stream: &TcpStream) -> bool {
    matches!((stream.peer_addr(), stream.local_addr()), (Ok(peer), Ok(local)) if peer.ip() == local.ip())
}

async fn plain_loop(admin: AdminServer, listener: TcpListener, shutdown: Shutdown) {
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let is_local = is_local(&stream);
                    admin.clone().connection(stream, is_local);
                }
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
            },
        }
    }
}
