//! Chooses between a direct connection and a node's tunnel.
//!
//! The choice is made for each node, by a *probe*: a direct TLS handshake with the node's agent. Its success proves
//! that the node's address really leads to that node, and not to another machine with the same private address. Nodes
//! are probed only when a connection is wanted.
//!
//! Invariant: a failed probe counts only if the same handshake succeeds through the tunnel. So an agent that is down or
//! frozen, or whose certificate is not valid, does not take the direct route away from its pods.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use corten_base::tasks::{TaskKind, spawn};
use corten_tunnel::{OpenError, Payer, Purpose, Target};
use tokio::time::{sleep, timeout, timeout_at};

use super::tunnels::{Known, Route};
use super::{ADDRESS_TYPES, Connection, Dialer, Node, TunnelUse, direct};

/// How long a direct connection may take before the dialer doubts that the node is still reachable, and probes it.
const HEAD_START: Duration = Duration::from_millis(300);
/// How long after the start of a probe a connection still waits for its result. Together with `HEAD_START` it stays
/// below the 2 s that a scrape of metrics and the first attempt at a webhook have.
const PROBE_WAIT: Duration = Duration::from_millis(700);
/// The time limit for a probe's TCP handshake. It covers one lost packet, and does not depend on the node's load.
const PROBE_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for each of a probe's two steps: the direct TLS handshake, and the one through the tunnel.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The age from which a probe's result is checked again in the background.
const PROBE_AGE_MAX: Duration = Duration::from_secs(60);
/// The age up to which a probe's result is believed even though a direct connection has just failed. It limits the
/// probes that a pod with a closed port causes.
const PROBE_AGE_MIN: Duration = Duration::from_secs(1);
/// How long a connection waits for a tunnel to appear, and for the node's answer on it. This bridges a restart of the
/// node agent, and is below the 10 s after which callers give up without naming a cause.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(8);
/// For how long after the loss of a node's last tunnel, and after the start of this server, a tunnel is expected soon.
const RECONNECT_TIME: Duration = Duration::from_secs(30);

/// How sure the dialer must be of a node's route.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Certainty {
    /// Any earlier result will do. Only a node's first probe is awaited, briefly.
    LastKnown,
    /// A new probe is awaited briefly.
    Likely,
    /// A new probe is awaited to its end.
    Proven,
}

/// One wanted connection.
pub(super) struct Dial<'a> {
    pub(super) node: &'a Node,
    /// What the node is asked for if its tunnel is used.
    pub(super) target: Target,
    pub(super) purpose: Purpose,
    /// The tenant to which a stream through the tunnel is charged. `None` for the cluster's own connections.
    pub(super) payer: Option<&'a Payer>,
    /// The host and port of a direct connection. `None` if the Node has no address.
    pub(super) address: Option<(&'a str, u16)>,
}

impl Dial<'_> {
    /// Whether the address may be dialed directly although the node is known to need its tunnel.
    fn is_safe_to_dial(&self, tunnel_use: TunnelUse) -> bool {
        match &self.target {
            // TLS reveals a wrong host.
            Target::Agent => true,
            // The node's own address may be another machine's in the API server's network.
            Target::HostPort(_) => false,
            // The pod network may reach a node that the API server's host does not, as through WireGuard. But an API
            // server that always uses tunnels is outside of the pod network, where pod IPs mean something else.
            Target::Pod { address, .. } => {
                let host = self.node.host.as_deref().unwrap_or_default();
                tunnel_use == TunnelUse::Auto && host.parse() != Ok(address.ip())
            }
        }
    }
}

impl Dialer {
    /// Connects by the route that suits the node.
    pub(super) async fn connect(self: &Arc<Self>, dial: &Dial<'_>) -> io::Result<Connection> {
        if self.tunnel_use == TunnelUse::Never {
            return self.connect_directly(dial).await;
        }
        let mut route = self.route(dial.node, Certainty::LastKnown).await;
        if route.is_none() && !dial.is_safe_to_dial(self.tunnel_use) {
            route = self.route(dial.node, Certainty::Proven).await;
        }
        if route != Some(Route::Tunnel) {
            return self.race(dial, route).await;
        }
        if let Some(outcome) = self.open_stream(dial).await {
            return outcome;
        }
        if dial.is_safe_to_dial(self.tunnel_use) {
            return self.race(dial, route).await;
        }
        let mut outcome = None;
        if self.expects_tunnel(&self.tunnels.known(&dial.node.name)) {
            outcome = self.await_tunnel(dial, route).await;
        }
        outcome.unwrap_or_else(|| Err(self.no_tunnel(dial.node)))
    }

    /// Connects directly, and turns to the node's tunnel if that is slow or fails. `route` is the node's last known one.
    async fn race(
        self: &Arc<Self>,
        dial: &Dial<'_>,
        route: Option<Route>,
    ) -> io::Result<Connection> {
        let mut directly = pin!(self.connect_directly(dial));
        let mut tunneled = pin!(self.await_tunnel(dial, route));
        let delayed = async {
            sleep(HEAD_START).await;
            (&mut tunneled).await
        };
        // Neither arm loses anything if it is cancelled, because both futures live outside of the `select!`.
        let error = tokio::select! {
            biased;
            outcome = &mut directly => match outcome {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            },
            outcome = delayed => return match outcome {
                Some(outcome) => outcome,
                None if route == Some(Route::Tunnel) => Err(self.no_tunnel(dial.node)),
                None => directly.await,
            },
        };
        let known = self.tunnels.known(&dial.node.name);
        // A refusal usually means that the pod's port is closed. Only a probe can show that a new firewall has sent it.
        if known.has_tunnel
            && route == Some(Route::Direct)
            && error.kind() == io::ErrorKind::ConnectionRefused
            && self.route(dial.node, Certainty::Likely).await != Some(Route::Tunnel)
        {
            return Err(error);
        }
        let is_expected = match route {
            Some(Route::Tunnel) => self.expects_tunnel(&known),
            Some(Route::Direct) => false,
            None => self.expects_tunnel(&known) && is_unreachable(&error),
        };
        if (known.has_tunnel || is_expected)
            && let Some(outcome) = tunneled.await
        {
            return outcome;
        }
        if route == Some(Route::Tunnel) || dial.target == Target::Agent {
            return Err(self.with_missing_tunnel(dial.node, error));
        }
        Err(error)
    }

    /// Whether a node without a tunnel will probably have one soon, because its agent or this server has just restarted.
    fn expects_tunnel(&self, known: &Known) -> bool {
        let since = known.loss.as_ref().map_or(self.started, |loss| loss.time);
        since.elapsed() < RECONNECT_TIME
    }

    /// Waits until the node has a tunnel, and connects through it. Returns `None` if no tunnel has appeared in time, or
    /// if the node turns out to be directly reachable.
    async fn await_tunnel(
        self: &Arc<Self>,
        dial: &Dial<'_>,
        route: Option<Route>,
    ) -> Option<io::Result<Connection>> {
        let held = self
            .tunnels
            .wait_until(&dial.node.name, |known| known.has_tunnel);
        timeout(TUNNEL_TIMEOUT, held).await.ok()?;
        let may_use_tunnel = match dial.purpose {
            _ if route == Some(Route::Tunnel) => true,
            // A NetworkPolicy may be what stops a user's direct connection, and a slow probe must not open a way around it.
            Purpose::Proxy => self.route(dial.node, Certainty::Proven).await == Some(Route::Tunnel),
            _ => self.route(dial.node, Certainty::Likely).await != Some(Route::Direct),
        };
        if !may_use_tunnel {
            return None;
        }
        self.open_stream(dial).await
    }

    async fn connect_directly(&self, dial: &Dial<'_>) -> io::Result<Connection> {
        let Some((host, port)) = dial.address else {
            let types = ADDRESS_TYPES.join(", ");
            let message = format!("node {} has no address of type {types}", dial.node.name);
            return Err(io::Error::other(message));
        };
        let outcome = direct(host, port).await;
        self.dials.count(Route::Direct, outcome.is_ok());
        outcome
    }

    /// Connects through the newest of the node's tunnels that takes streams. Returns `None` if there is none.
    async fn open_stream(&self, dial: &Dial<'_>) -> Option<io::Result<Connection>> {
        for opener in self.tunnels.openers(&dial.node.name) {
            let opening = opener.open(&dial.target, dial.purpose, dial.payer);
            let outcome: io::Result<Connection> = match timeout(TUNNEL_TIMEOUT, opening).await {
                Ok(Ok(stream)) => Ok(Box::new(stream)),
                Ok(Err(OpenError::Closed(_))) => continue,
                Ok(Err(error)) => Err(io::Error::other(error)),
                Err(_) => Err(io::Error::other("the node's tunnel does not answer")),
            };
            self.dials.count(Route::Tunnel, outcome.is_ok());
            return Some(outcome);
        }
        None
    }

    /// The route to `node`, or `None` if it is not known. Starts a probe if the last result is too old for `certainty`.
    async fn route(self: &Arc<Self>, node: &Node, certainty: Certainty) -> Option<Route> {
        let (age_max, wait_max) = match certainty {
            Certainty::LastKnown => (PROBE_AGE_MAX, PROBE_WAIT),
            Certainty::Likely => (PROBE_AGE_MIN, PROBE_WAIT),
            Certainty::Proven => (PROBE_AGE_MIN, TUNNEL_TIMEOUT),
        };
        if self.tunnel_use == TunnelUse::Always {
            return Some(Route::Tunnel);
        }
        let known = self.tunnels.known(&node.name);
        if !known.has_tunnel && known.loss.is_none() {
            return None;
        }
        if known.probed.is_some_and(|at| at.elapsed() < age_max) {
            return known.route;
        }
        let (started, is_new) = self.tunnels.begin_probe(&node.name)?;
        if is_new {
            let probing = Arc::clone(self).probe(node.clone());
            spawn("node-probe", TaskKind::Connection, probing);
        }
        if !known.has_tunnel || (known.route.is_some() && certainty == Certainty::LastKnown) {
            return known.route;
        }
        let finished = self
            .tunnels
            .wait_until(&node.name, |known| !known.is_probing);
        timeout_at(started + wait_max, finished).await.ok()?.route
    }

    async fn probe(self: Arc<Self>, node: Node) {
        let host = node.host.as_deref().unwrap_or_default();
        let connect = || async { timeout(PROBE_CONNECT_TIMEOUT, direct(host, node.port)).await? };
        let handshake = self.handshake(&node, connect);
        let route = if matches!(timeout(PROBE_TIMEOUT, handshake).await, Ok(Ok(_))) {
            Some(Route::Direct)
        } else {
            self.answers_in_tunnel(&node).await.then_some(Route::Tunnel)
        };
        self.tunnels.end_probe(&node.name, route);
    }

    async fn answers_in_tunnel(&self, node: &Node) -> bool {
        let Some(opener) = self.tunnels.openers(&node.name).into_iter().next() else {
            return false;
        };
        let connect = || async {
            let stream = opener.open(&Target::Agent, Purpose::Agent, None).await;
            Ok(Box::new(stream.map_err(io::Error::other)?) as Connection)
        };
        let handshake = self.handshake(node, connect);
        matches!(timeout(PROBE_TIMEOUT, handshake).await, Ok(Ok(_)))
    }

    /// The error for a node that needs its tunnel and has none.
    fn no_tunnel(&self, node: &Node) -> io::Error {
        let absence = format!("the node {} has no tunnel to this API server", node.name);
        io::Error::other(match self.tunnels.known(&node.name).loss {
            Some(loss) => {
                let seconds = loss.time.elapsed().as_secs();
                format!("{absence} (it ended {seconds} s ago: {})", loss.cause)
            }
            None => absence,
        })
    }

    /// Adds to the `error` of a direct connection that no tunnel could take its place, if that is so.
    pub(super) fn with_missing_tunnel(&self, node: &Node, error: io::Error) -> io::Error {
        if self.tunnel_use == TunnelUse::Never || self.tunnels.known(&node.name).has_tunnel {
            return error;
        }
        let message = format!("{error}, and {}", self.no_tunnel(node));
        io::Error::new(error.kind(), message)
    }
}

/// Whether `error` says that the network has no way to the address.
fn is_unreachable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable
    )
}
