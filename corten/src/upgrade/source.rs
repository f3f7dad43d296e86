//! A server's port for staged releases. It serves with the API server's certificate, the only one of a server that workers can verify.
//!
//! Invariant: only the hosts of the cluster are served, each in its turn, and none can take the share of another.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::{ClientAuth, TlsListener, peer_identity, server_config};
use http::{Request, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::server::TlsStream;

use crate::cluster::identities::{APISERVER, SERVERS};
use crate::cluster::ports;
use crate::host::context::Context;
use crate::host::layout::Layout;
use crate::host::release::transfer;
use crate::host::tick;

/// Each response takes up to 4 MiB of memory.
const RESPONSES_MAX: usize = 8;
/// Hosts that may wait for their turn. Others are turned away, and try again.
const HOSTS_MAX: usize = 2048;
/// A host's next connection can arrive before its last one is closed.
const CONNECTIONS_PER_HOST: usize = 2;
/// For one request and its response: a host must take about 1 Mbit/s.
const TURN_MAX: Duration = Duration::from_secs(30);
/// At boot the host's address may not be configured yet.
const LISTEN_RETRY: Duration = Duration::from_secs(10);

pub(super) async fn run(context: &Context) {
    let mut last_failure = String::new();
    loop {
        let result = listen(context).await;
        super::log_new_failure(&mut last_failure, result, "cannot serve releases");
        if !tick(LISTEN_RETRY, &context.shutdown).await {
            return;
        }
    }
}

async fn listen(context: &Context) -> Result<()> {
    let installation = &context.installation;
    let files = installation.pki().tls(APISERVER);
    let mut tls = Arc::unwrap_or_clone(server_config(&files, ClientAuth::Required)?);
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let socket = TcpListener::bind((installation.host.ip, ports::RELEASES)).await?;
    let mut listener = TlsListener::start(socket, tls.into(), context.shutdown.clone())?;
    let turns = Arc::new(Semaphore::new(RESPONSES_MAX));
    let mut shares: HashMap<String, Arc<Semaphore>> = HashMap::new();
    while let Some((stream, _)) = listener.next().await {
        shares.retain(|_, share| share.available_permits() < CONNECTIONS_PER_HOST);
        let Some(host) = host_name(&stream).filter(|_| shares.len() < HOSTS_MAX) else {
            continue;
        };
        let share = shares
            .entry(host)
            .or_insert_with(|| Arc::new(Semaphore::new(CONNECTIONS_PER_HOST)));
        let Ok(slot) = Arc::clone(share).try_acquire_owned() else {
            continue;
        };
        let serving = Box::pin(serve(stream, installation.layout.clone()));
        let turns = Arc::clone(&turns);
        spawn("release-connection", TaskKind::Connection, async move {
            let _held = (slot, turns.acquire().await);
            let _ = tokio::time::timeout(TURN_MAX, serving).await;
        });
    }
    Ok(())
}

/// The client's user name, if it is a host's daemon.
fn host_name(stream: &TlsStream<TcpStream>) -> Option<String> {
    let identity = peer_identity(stream.get_ref().1.peer_certificates()?.first()?).ok()?;
    let mut groups = identity.organizations.iter();
    let is_host = groups.any(|group| group == SERVERS || group == "system:nodes");
    is_host.then_some(identity.common_name)
}

async fn serve(stream: TlsStream<TcpStream>, layout: Layout) {
    let service = service_fn(move |request: Request<Incoming>| {
        let (layout, path) = (layout.clone(), request.uri().path().to_owned());
        let range = request.headers().get(header::RANGE);
        let offset = range.and_then(|range| {
            let (first, _) = range
                .to_str()
                .ok()?
                .strip_prefix("bytes=")?
                .split_once('-')?;
            first.parse().ok()
        });
        super::blocking(move || {
            transfer::respond(&layout, &path, offset.unwrap_or(0))
                .inspect_err(|error| tracing::warn!(path, "cannot send a release: {error:#}"))
                .map(|response| response.map(Full::new))
        })
    });
    let mut builder = http1::Builder::new();
    let connection = builder
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    // The client reports connection errors itself.
    let _ = connection.await;
}
