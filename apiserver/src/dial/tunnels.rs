//! Accepts the tunnels that node agents open to this API server, and keeps what is known about each such node.
//!
//! Invariant: a tunnel is filed under the node name in the client certificate of its connection, and is closed when
//! that certificate expires. Neither a token nor impersonation can open one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corten_api::status::{Reason, Status};
use corten_base::limit::ClientLimit;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_tunnel::{Opener, PROTOCOL, SERVER_HEADER, Server};
use futures::future::BoxFuture;
use http::header::{CONNECTION, UPGRADE};
use http::{Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::http::request::{Body, RequestInfo, empty};
use crate::http::verb::Verb;

/// The number of tunnels that one API server holds, for all nodes together.
///
/// Beyond this limit, a node's request for a tunnel gets 429, and the node tries again later.
const TUNNELS_MAX: usize = 20_000;
/// The number of tunnels from one node to one API server. A node has several while a tunnel is being replaced, or if
/// the API server has not yet noticed that an earlier one is dead.
///
/// Beyond this limit, the node's oldest tunnel is closed.
const NODE_TUNNELS_MAX: usize = 4;
/// The number of further tunnels that a node with [`NODE_TUNNELS_MAX`] open ones may be starting.
const NODE_STARTS_MAX: usize = 12;
/// For how long a node is remembered after its last tunnel has ended. It is then dialed like a node without tunnels.
const MEMORY: Duration = Duration::from_secs(600);
/// The time limit for starting a tunnel, and for the node's answer to a list of API servers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// How an API server reaches a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Direct,
    Tunnel,
}

/// The client certificate with which a node asks for a tunnel.
pub struct Credential {
    /// The name of the node that the certificate belongs to.
    pub node: String,
    /// A future that ends when the certificate expires.
    pub expiry: BoxFuture<'static, ()>,
}

/// The tunnels that nodes hold to this API server.
pub struct Tunnels {
    nodes: Mutex<Nodes>,
    /// Notified when a node gets a tunnel or its probe ends.
    changed: Notify,
    /// One permit for each tunnel that is open or starting, by its node.
    slots: ClientLimit<String>,
    next_number: AtomicU64,
    /// This API server's ID, and the signal that closes all tunnels. Set when the server starts.
    running: OnceLock<(String, Shutdown)>,
    /// The live API servers, which each node is told.
    servers: watch::Sender<Vec<Server>>,
}

struct Nodes {
    by_name: HashMap<String, Entry>,
    /// When the nodes that are no longer remembered were last removed.
    swept: Instant,
}

#[derive(Default)]
struct Entry {
    /// The node's tunnels, the oldest first.
    tunnels: Vec<Tunnel>,
    loss: Option<Loss>,
    route: Option<Route>,
    probed: Option<Instant>,
    /// When the running probe has started. `None` if none runs.
    probing_since: Option<Instant>,
}

struct Tunnel {
    number: u64,
    opener: Opener,
    close: Shutdown,
}

/// When and why a node's last tunnel has ended.
#[derive(Clone)]
pub(super) struct Loss {
    pub(super) time: Instant,
    pub(super) cause: String,
}

/// What is known about one node at one moment.
#[derive(Default)]
pub(super) struct Known {
    pub(super) has_tunnel: bool,
    /// `None` while the node has a tunnel, and if it has had none recently.
    pub(super) loss: Option<Loss>,
    /// The result of the last probe that had one.
    pub(super) route: Option<Route>,
    /// When the last probe has ended. `None` if that was before the node's agent last connected.
    pub(super) probed: Option<Instant>,
    pub(super) is_probing: bool,
}

impl Default for Tunnels {
    fn default() -> Self {
        Self {
            nodes: Mutex::new(Nodes {
                by_name: HashMap::new(),
                swept: Instant::now(),
            }),
            changed: Notify::new(),
            slots: ClientLimit::new(TUNNELS_MAX, NODE_TUNNELS_MAX + NODE_STARTS_MAX),
            next_number: AtomicU64::new(0),
            running: OnceLock::new(),
            servers: watch::Sender::default(),
        }
    }
}

impl Entry {
    fn is_forgotten(&self) -> bool {
        let loss = self.loss.as_ref();
        loss.is_some_and(|loss| loss.time.elapsed() > MEMORY)
    }
}

impl Tunnels {
    /// Whether `info` is a node's request for a tunnel.
    pub fn is_request(info: &RequestInfo) -> bool {
        info.subresource == corten_tunnel::SUBRESOURCE
            && info.resource == "nodes"
            && info.api_group.is_empty()
            && info.verb == Verb::Create
            && info.parts.len() == 3
    }

    /// Begins to accept tunnels as the API server `id`. They are closed when `stop` is triggered.
    pub fn start(&self, id: &str, stop: &Shutdown) {
        self.running.get_or_init(|| (id.to_owned(), stop.clone()));
    }

    /// Tells all nodes which API servers are alive, if that has changed.
    pub fn set_servers(&self, servers: Vec<Server>) {
        self.servers.send_if_modified(|known| {
            let has_changed = *known != servers;
            *known = servers;
            has_changed
        });
    }

    /// Answers an authorized request for a tunnel of the node `info.name`. `credential` is `None` unless the request
    /// has come with a node's client certificate.
    pub fn accept(
        self: &Arc<Self>,
        info: &RequestInfo,
        credential: Option<Credential>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let Some(credential) = credential.filter(|credential| credential.node == info.name) else {
            let why = "a tunnel can be opened only with the client certificate of its node";
            return Err(Status::forbidden(None, "", why));
        };
        let upgrade = request.headers().get(UPGRADE);
        if upgrade.is_none_or(|protocol| protocol != PROTOCOL) {
            let message = format!("a tunnel needs an HTTP/1.1 upgrade to {PROTOCOL}");
            return Err(Status::bad_request(message));
        }
        let running = self.running.get();
        let (id, stop) = running.ok_or_else(|| Status::service_unavailable("not started yet"))?;
        if corten_tunnel::is_held(request.uri().query().unwrap_or_default(), id) {
            let message = "the node has a tunnel to this API server already";
            return Err(Status::with_code(409, Reason::AlreadyExists, message));
        }
        let slot = self.slots.try_acquire(credential.node.clone());
        let slot =
            slot.ok_or_else(|| Status::too_many_requests("too many tunnels are open", 10))?;
        let response = Response::builder()
            .status(StatusCode::SWITCHING_PROTOCOLS)
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, PROTOCOL)
            .header(SERVER_HEADER, id)
            .body(empty())
            .map_err(Status::internal)?;
        let upgrade = hyper::upgrade::on(&mut request);
        let serving = Arc::clone(self).serve(credential, upgrade, stop.child());
        spawn("node-tunnel", TaskKind::Connection, async move {
            serving.await;
            drop(slot);
        });
        Ok(response)
    }

    /// Runs one tunnel until it ends or `close` is triggered.
    async fn serve(self: Arc<Self>, credential: Credential, upgrade: OnUpgrade, close: Shutdown) {
        let Credential { node, expiry } = credential;
        let starting = async {
            let connection = upgrade.await.map_err(|error| error.to_string())?;
            Opener::start(Box::new(TokioIo::new(connection))).await
        };
        let Ok(Ok((opener, running))) = timeout(ANSWER_TIMEOUT, Box::pin(starting)).await else {
            return tracing::debug!(node, "a tunnel was accepted but did not start");
        };
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let tunnel = Tunnel {
            number,
            opener: opener.clone(),
            close: close.clone(),
        };
        self.insert(&node, tunnel);
        let mut running = Box::pin(running);
        // No arm needs to be cancel-safe, because the tunnel ends with the first of them.
        let cause = tokio::select! {
            biased;
            () = close.wait() => "the API server has closed it".to_owned(),
            () = expiry => "the node's certificate has expired".to_owned(),
            cause = &mut running => cause,
            () = announce(&opener, self.servers.subscribe()) => "the node does not answer".to_owned(),
        };
        tracing::debug!(node, cause, "a tunnel has ended");
        opener.explain_close(&cause);
        self.remove(&node, number, cause);
    }

    fn insert(&self, node: &str, tunnel: Tunnel) {
        let mut nodes = self.nodes.lock();
        if nodes.swept.elapsed() > MEMORY {
            nodes.swept = Instant::now();
            nodes.by_name.retain(|_, entry| !entry.is_forgotten());
        }
        let entry = nodes.by_name.entry(node.to_owned()).or_default();
        // The node may have moved to another network while it was away, so it is probed again.
        if entry.loss.take().is_some() {
            entry.probed = None;
        }
        entry.tunnels.push(tunnel);
        if entry.tunnels.len() > NODE_TUNNELS_MAX {
            entry.tunnels.remove(0).close.trigger();
        }
        drop(nodes);
        self.changed.notify_waiters();
    }

    fn remove(&self, node: &str, number: u64, cause: String) {
        if let Some(entry) = self.nodes.lock().by_name.get_mut(node) {
            entry.tunnels.retain(|tunnel| tunnel.number != number);
            if entry.tunnels.is_empty() {
                let time = Instant::now();
                entry.loss = Some(Loss { time, cause });
            }
        }
    }

    /// The tunnels of `node`, the newest first.
    pub(super) fn openers(&self, node: &str) -> Vec<Opener> {
        let nodes = self.nodes.lock();
        let entry = nodes.by_name.get(node);
        let tunnels = entry.into_iter().flat_map(|entry| &entry.tunnels);
        tunnels.rev().map(|tunnel| tunnel.opener.clone()).collect()
    }

    pub(super) fn known(&self, node: &str) -> Known {
        let nodes = self.nodes.lock();
        let entry = nodes.by_name.get(node);
        let entry = entry.filter(|entry| !entry.is_forgotten());
        entry.map_or_else(Known::default, |entry| Known {
            has_tunnel: !entry.tunnels.is_empty(),
            loss: entry.loss.clone(),
            route: entry.route,
            probed: entry.probed,
            is_probing: entry.probing_since.is_some(),
        })
    }

    /// Waits until what is known about `node` meets `condition`, and returns it. Cancel-safe.
    pub(super) async fn wait_until(&self, node: &str, condition: fn(&Known) -> bool) -> Known {
        loop {
            let changed = self.changed.notified();
            let known = self.known(node);
            if condition(&known) {
                return known;
            }
            changed.await;
        }
    }

    /// Returns when the running probe of `node` has started, and whether the caller must run it because none did.
    /// Returns `None` if the node is not known.
    pub(super) fn begin_probe(&self, node: &str) -> Option<(Instant, bool)> {
        let mut nodes = self.nodes.lock();
        let since = &mut nodes.by_name.get_mut(node)?.probing_since;
        let is_new = since.is_none();
        Some((*since.get_or_insert_with(Instant::now), is_new))
    }

    /// Records the result of a probe of `node`. Without a result, the earlier one stays.
    pub(super) fn end_probe(&self, node: &str, route: Option<Route>) {
        if let Some(entry) = self.nodes.lock().by_name.get_mut(node) {
            entry.probing_since = None;
            entry.probed = Some(Instant::now());
            entry.route = route.or(entry.route);
        }
        self.changed.notify_waiters();
    }

    /// The number of nodes that have a tunnel, and the number of streams on all tunnels.
    pub(super) fn counts(&self) -> (usize, usize) {
        let nodes = self.nodes.lock();
        let entries = nodes.by_name.values();
        let held = entries.filter(|entry| !entry.tunnels.is_empty());
        let tunnels = held.clone().flat_map(|entry| &entry.tunnels);
        let streams = tunnels.map(|tunnel| tunnel.opener.streams()).sum();
        (held.count(), streams)
    }
}

/// Tells a node the live API servers, now and after each change. Returns if the node does not answer.
async fn announce(opener: &Opener, mut servers: watch::Receiver<Vec<Server>>) {
    loop {
        let list = servers.borrow_and_update().clone();
        // An error means that the tunnel takes no new streams. Its node then learns the list through its newer tunnel.
        if timeout(ANSWER_TIMEOUT, opener.announce(&list))
            .await
            .is_err()
        {
            return;
        }
        if servers.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
