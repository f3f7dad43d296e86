//! The HTTPS endpoint from which other hosts download the releases that are staged on a server, and workers their part
//! of the cluster's configuration. It uses the API server's certificate, which is the only certificate of a server that
//! workers can verify.
//!
//! Invariant: only the hosts of the cluster are served. They take turns, and no host can use up another host's
//! connections.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::{ClientAuth, TlsListener, peer_identity, server_config};
use corten_client::Client;
use http::{Request, Response, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Node;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio_rustls::server::TlsStream;

use crate::cluster::identities::{APISERVER, SERVERS};
use crate::cluster::ports;
use crate::configuration;
use crate::host::context::Context;
use crate::host::layout::Layout;
use crate::host::release::transfer;
use crate::host::tick;
use crate::rollout::log_new_failure;

/// How many responses with parts of a release are sent at once. Each takes up to 4 MiB of memory.
const RESPONSES_MAX: usize = 8;
/// How many hosts may be connected and wait for their turn to download a release. Further hosts are turned away, and
/// try again.
const HOSTS_MAX: usize = 2048;
/// How many connections one host may have for downloading a release. A host's next connection can arrive before its
/// last one is closed.
const CONNECTIONS_PER_HOST: usize = 2;
/// How many API requests may run at once to check that a downloading host has a Node. They are few, because the
/// daemon's other tasks need the API too.
const LOOKUPS_MAX: usize = 8;
/// The timeout for checking that a downloading host has a Node, including the wait for one of the [`LOOKUPS_MAX`]
/// permits. While the API is down, each connection is delayed this long.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client may take to send the head of its HTTP request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a host may take to read one response with a part of a release. This requires about 1 Mbit/s.
const TURN_MAX: Duration = Duration::from_secs(30);
/// The time between two attempts to listen on the port for release downloads. At boot the host's address may not be
/// configured yet.
const LISTEN_RETRY: Duration = Duration::from_secs(10);

pub(super) async fn run(context: &Context) {
    let mut last_failure = String::new();
    loop {
        let result = listen(context).await;
        log_new_failure(&mut last_failure, result, "cannot serve releases");
        if !tick(LISTEN_RETRY, &context.shutdown).await {
            return;
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the clients are hosts, and not tenants"
)]
async fn listen(context: &Context) -> Result<()> {
    let installation = &context.installation;
    let files = installation.pki().tls(APISERVER);
    let mut tls = Arc::unwrap_or_clone(server_config(&files, ClientAuth::Required)?);
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let socket = TcpListener::bind((installation.host.ip, ports::RELEASES)).await?;
    let mut listener = TlsListener::start(socket, tls.into(), context.shutdown.clone())?;
    let turns = Arc::new(Semaphore::new(RESPONSES_MAX));
    let lookups = Arc::new(Semaphore::new(LOOKUPS_MAX));
    let mut shares: HashMap<String, Arc<Semaphore>> = HashMap::new();
    while let Some((stream, _)) = listener.next().await {
        shares.retain(|_, share| share.available_permits() < CONNECTIONS_PER_HOST);
        let Some(host) = host_name(&stream).filter(|_| shares.len() < HOSTS_MAX) else {
            continue;
        };
        let share = shares
            .entry(host.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(CONNECTIONS_PER_HOST)));
        let Ok(slot) = Arc::clone(share).try_acquire_owned() else {
            continue;
        };
        let responder = Responder {
            layout: installation.layout.clone(),
            client: context.client.clone(),
            host: host.clone(),
        };
        let respond = move |path, offset| Box::pin(responder.clone().respond(path, offset));
        let serving = Box::pin(serve(stream, host.clone(), respond, Arc::clone(&turns)));
        let client = context.client.clone();
        let lookups = Arc::clone(&lookups);
        spawn("release-connection", TaskKind::Connection, async move {
            let _slot = slot;
            // Serve a worker only if its Node exists. A node join token can be used to get certificates for any number
            // of node names that never register.
            if let Some(node) = host.strip_prefix("system:node:")
                && is_missing(&lookups, Box::pin(client.get_opt::<Node>("", node))).await
            {
                tracing::debug!(node, "refusing a release to a host without a Node");
                return;
            }
            serving.await;
        });
    }
    Ok(())
}

/// The user name in the client's certificate, if the client is a server or a node of the cluster. Otherwise `None`.
fn host_name(stream: &TlsStream<TcpStream>) -> Option<String> {
    let identity = peer_identity(stream.get_ref().1.peer_certificates()?.first()?).ok()?;
    let mut groups = identity.organizations.iter();
    let is_host = groups.any(|group| group == SERVERS || group == "system:nodes");
    is_host.then_some(identity.common_name)
}

/// Whether `lookup` finds that the Node does not exist. An error or a timeout gives `false`: releases are not secret,
/// so without an answer from the API the host is served.
async fn is_missing(
    lookups: &Semaphore,
    lookup: impl Future<Output = corten_client::Result<Option<Node>>>,
) -> bool {
    let queued = async {
        let _permit = lookups.acquire().await;
        lookup.await
    };
    matches!(
        tokio::time::timeout(LOOKUP_TIMEOUT, queued).await,
        Ok(Ok(None))
    )
}

/// Makes the responses for one host.
#[derive(Clone)]
struct Responder {
    layout: Layout,
    client: Client,
    /// The user name in the host's certificate.
    host: String,
}

impl Responder {
    /// The response to a request for `path`. `offset` is the first byte that is wanted of a release's file.
    async fn respond(self, path: String, offset: u64) -> Result<Response<Bytes>> {
        if let Some(revision) = path.strip_prefix(configuration::transfer::PATH) {
            return Ok(configuration::transfer::respond(&self.client, &self.host, revision).await);
        }
        super::blocking(move || {
            transfer::respond(&self.layout, &path, offset)
                .inspect_err(|error| tracing::warn!(path, "cannot send a release: {error:#}"))
        })
        .await
    }
}

/// Serves one request, by calling `respond` with its path and the offset of its range. The connection holds a permit of
/// `turns` only for the response, so an idle connection delays nobody.
async fn serve<S, F>(
    stream: S,
    host: String,
    respond: impl Fn(String, u64) -> F,
    turns: Arc<Semaphore>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Result<Response<Bytes>>>,
{
    let requested = Arc::new(Notify::new());
    let granted = Arc::new(Notify::new());
    let signals = (Arc::clone(&requested), Arc::clone(&granted));
    let service = service_fn(move |request: Request<Incoming>| {
        let (requested, granted) = signals.clone();
        let path = request.uri().path().to_owned();
        let range = request.headers().get(header::RANGE);
        let offset = range.and_then(|range| {
            let (first, _) = range
                .to_str()
                .ok()?
                .strip_prefix("bytes=")?
                .split_once('-')?;
            first.parse().ok()
        });
        let response = respond(path, offset.unwrap_or(0));
        async move {
            requested.notify_one();
            granted.notified().await;
            response.await.map(|response| response.map(Full::new))
        }
    });
    let mut builder = http1::Builder::new();
    let connection = builder
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    let deadline = async {
        if tokio::time::timeout(HEAD_TIMEOUT, requested.notified())
            .await
            .is_ok()
        {
            let _turn = turns.acquire().await;
            granted.notify_one();
            tokio::time::sleep(TURN_MAX).await;
            tracing::warn!(%host, "a host has not read its part of a release in time");
        }
    };
    // Serve the connection until it ends or its deadline passes. In both cases the connection is dropped, which
    // releases its permit. Connection errors are ignored, because the client reports them itself.
    tokio::select! {
        biased;
        _ = Box::pin(connection) => {}
        () = deadline => {}
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test has no tenants")]
mod tests {
    use std::future::ready;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_connection_holds_a_turn_only_from_its_request_to_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        let turns = Arc::new(Semaphore::new(1));
        // The pipe's buffer is large enough for the request, but not for the response.
        let (mut client, stream) = tokio::io::duplex(32);
        let respond = |path: String, offset| ready(transfer::respond(&layout, &path, offset));
        let mut serving = Box::pin(serve(stream, "w1".to_owned(), respond, Arc::clone(&turns)));
        assert!(futures::poll!(&mut serving).is_pending());
        assert_eq!(turns.available_permits(), 1);
        client
            .write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            .await
            .unwrap();
        let mut status = [0_u8; 12];
        tokio::select! {
            biased;
            () = &mut serving => panic!("the response was not read yet"),
            read = client.read_exact(&mut status) => assert!(read.is_ok()),
        }
        assert_eq!((&status, turns.available_permits()), (b"HTTP/1.1 404", 0));
        drop(client);
        serving.await;
        assert_eq!(turns.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_worker_is_refused_only_if_the_api_says_that_it_has_no_node() {
        let away = corten_client::Error::Unavailable(Box::default());
        let lookups = Semaphore::new(1);
        assert!(Box::pin(is_missing(&lookups, ready(Ok(None)))).await);
        assert!(!Box::pin(is_missing(&lookups, ready(Ok(Some(Node::default()))))).await);
        assert!(!Box::pin(is_missing(&lookups, ready(Err(away)))).await);
    }

    #[tokio::test]
    async fn the_lookup_timeout_includes_the_wait_for_a_permit() {
        let lookups = Semaphore::new(0);
        assert!(!Box::pin(is_missing(&lookups, ready(Ok(None)))).await);
    }
}
