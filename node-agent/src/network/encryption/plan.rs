//! Decides who owns a key, which path leads to each node's pods, and when a node goes on to its next phase. Does no I/O.
//!
//! Invariant: what a Node publishes changes only the traffic with that node. It can delay another node's
//! [`Phase::Enforcing`], but by no more than [`SWITCH_TIMEOUT`].

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use corten_api::rules::ip::{Family, is_routable, pod_cidrs};
use corten_api::rules::wireguard::{
    Announcement, Cause, PROBLEMS_MAX, Phase, Problem, State, announcement,
};
use corten_api::rules::{MetaExt, node};
use corten_net::wireguard::{Device, Key};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::{EncryptionConfig, key};
use crate::network::Peer;

/// How long a node that turns encryption on waits for the next other node to follow.
///
/// Beyond this limit, the node stops exchanging pod traffic with the nodes that have not followed.
pub(super) const SWITCH_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a node still accepts plain traffic after its last handshake of a switch. The other node needs a round to
/// notice that handshake.
pub(super) const SETTLE: Duration = Duration::from_secs(3);
/// The age of the last handshake at which a peer counts as unreachable. With keep-alives, WireGuard renews a session
/// after two to three minutes.
const SESSION_AGE_MAX: Duration = Duration::from_secs(240);
/// How long a problem with another node must last before it is reported. That is enough to try both of its addresses.
pub(super) const PROBLEM_GRACE: Duration = Duration::from_secs(30);
/// The number of nodes that the message of the condition names.
const NAMES_SHOWN: usize = 3;

/// How the pods of another node are reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::network) enum Path {
    /// By a direct route or through VXLAN, without encryption.
    Plain,
    /// Through the WireGuard device.
    Tunnel,
    /// Not at all.
    Blocked,
}

/// What the agent finds on its host when it starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found {
    pub(super) is_on: bool,
    /// Whether an earlier process has made a key, which its file or the guard shows.
    pub(super) has_key: bool,
    /// Whether an earlier process was turning encryption on or off, since the host's boot.
    pub(super) is_switching: bool,
    /// Whether the pod network has been set up since the host's boot.
    pub(super) has_pod_network: bool,
}

/// The phase in which the agent starts, and whether it drops unencrypted pod traffic at first.
pub(super) fn first_phase(found: Found) -> (Option<Phase>, bool) {
    let has_plain_traffic = found.is_switching || (found.has_pod_network && !found.has_key);
    match (found.is_on, has_plain_traffic) {
        (true, true) => (Some(Phase::Starting), false),
        (true, false) => (Some(Phase::Enforcing), true),
        (false, _) if found.has_key => (Some(Phase::Stopping), !found.is_switching),
        (false, _) => (None, false),
    }
}

/// Another node that has pods, as this node's device sees it.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) is_ready: bool,
    pub(super) is_server: bool,
    /// The node's pod CIDRs that are accepted for routing.
    pub(super) pods: Vec<IpNet>,
    /// Whether the node has a pod CIDR that is not accepted.
    pub(super) has_refused_pods: bool,
    /// The node's addresses that lie in a subnet of this host, without doubtful ones. Connections that the node's host
    /// made to pods over a direct route have one of them as their source.
    pub(super) neighbor_addresses: Vec<IpAddr>,
    /// How to exchange encrypted traffic with the node, or why that is not possible.
    pub(super) tunnel: Result<Tunnel, Cause>,
}

/// The WireGuard peer for a [`Member`].
#[derive(Clone, Debug)]
pub(super) struct Tunnel {
    pub(super) key: Key,
    pub(super) phase: Phase,
    /// Where the node may be reached, in the order in which to try.
    pub(super) endpoints: Vec<SocketAddr>,
    /// Whether there has been a handshake with the node lately.
    pub(super) is_live: bool,
}

/// What a node knows about itself when it looks at the others.
pub(super) struct View<'a> {
    pub(super) config: &'a EncryptionConfig,
    /// This node's addresses, each with the prefix length of its subnet.
    pub(super) subnets: &'a [IpNet],
    /// The pod CIDRs of other nodes that are accepted for routing.
    pub(super) routed: &'a BTreeMap<IpNet, Peer>,
    /// The state of this node's device. `None` if it has none that works.
    pub(super) device: Option<&'a Device>,
    pub(super) now: SystemTime,
}

/// The members among `nodes`, sorted by name.
pub(super) fn members(nodes: &[Arc<Node>], view: &View<'_>) -> Vec<Member> {
    let mut routed = BTreeMap::<&str, Vec<&Peer>>::new();
    for peer in view.routed.values() {
        routed.entry(&peer.node).or_default().push(peer);
    }
    let mut keys = keys(nodes);
    let is_neighbor = |ip: &IpAddr| {
        let mut subnets = view.subnets.iter();
        subnets.any(|subnet| subnet.contains(ip) && subnet.addr() != *ip)
    };
    let mut members = Vec::new();
    for node in nodes {
        let name = node.metadata.name();
        let claimed = pod_cidrs(node).len();
        if name == view.config.node || claimed == 0 {
            continue;
        }
        let peers = routed.remove(name).unwrap_or_default();
        let next_hops = peers.iter().filter_map(|peer| peer.next_hop);
        let published = keys.remove(name).unwrap_or(Err(Cause::NoKey));
        let family = Family::of(view.config.hosts.primary());
        let has_address = addresses(node, "InternalIP", family).next().is_some();
        members.push(Member {
            name: name.to_owned(),
            is_ready: node::is_ready(node),
            is_server: node.metadata.label(node::CONTROL_PLANE).is_some(),
            pods: peers.iter().map(|peer| peer.pods).collect(),
            has_refused_pods: has_address && peers.len() < claimed,
            neighbor_addresses: next_hops.filter(is_neighbor).collect(),
            tunnel: published.and_then(|(key, published)| tunnel(node, key, &published, view)),
        });
    }
    members.retain(|member| member.has_refused_pods || !member.pods.is_empty());
    members.sort_by(|left, right| left.name.cmp(&right.name));
    drop_doubtful_addresses(&mut members, view.device.unwrap_or(&Device::default()));
    members
}

/// Removes the neighbor addresses that may be another machine's, because a node gets the replies to those that it keeps.
///
/// A node whose packets come from none of them keeps none. If several nodes report one address, it stays with the peer
/// that has it in `device`, or else nobody keeps it.
fn drop_doubtful_addresses(members: &mut [Member], device: &Device) {
    // A node's peer is found by its pod CIDR, which stays the same when the node replaces its key.
    let mut peers = BTreeMap::new();
    for peer in device.peers.values() {
        peers.extend(peer.allowed.iter().map(|network| (*network, peer)));
    }
    let peer_of = |member: &Member| peers.get(&member.pods.first()?.trunc()).copied();
    let mut claimants = BTreeMap::<IpAddr, usize>::new();
    for member in members.iter_mut() {
        let endpoint = peer_of(member).and_then(|peer| peer.endpoint);
        if endpoint.is_some_and(|endpoint| !member.neighbor_addresses.contains(&endpoint.ip())) {
            member.neighbor_addresses.clear();
        }
        for ip in &member.neighbor_addresses {
            *claimants.entry(*ip).or_default() += 1;
        }
    }
    for member in members {
        let peer = peer_of(member);
        let has_it = |ip: IpAddr| peer.is_some_and(|peer| peer.allowed.contains(&ip.into()));
        let addresses = &mut member.neighbor_addresses;
        addresses.retain(|ip| claimants[ip] == 1 || has_it(*ip));
    }
}

/// The key and the announcement of each node that publishes a key, by the node's name. Of several nodes with one key,
/// only the oldest one that proves it has it.
fn keys(nodes: &[Arc<Node>]) -> BTreeMap<&str, Result<(Key, Announcement), Cause>> {
    let mut claims = BTreeMap::<Key, Vec<(&Node, Announcement)>>::new();
    for node in nodes {
        if let Some(published) = announcement(node)
            && let Some(key) = key::parse(&published.public_key)
        {
            claims.entry(key).or_default().push((node, published));
        }
    }
    let mut found = BTreeMap::new();
    for (key, mut claimants) in claims {
        let is_disputed = claimants.len() > 1;
        claimants
            .sort_by_key(|(node, _)| (&node.metadata.creation_timestamp, node.metadata.name()));
        let mut is_taken = false;
        for (node, published) in claimants {
            let name = node.metadata.name();
            if !is_taken && (!is_disputed || key::is_proven(&key, name, &published.proof)) {
                is_taken = true;
                found.insert(name, Ok((key, published)));
            } else {
                found.insert(name, Err(Cause::ForeignKey));
            }
        }
    }
    found
}

fn tunnel(
    node: &Node,
    key: Key,
    published: &Announcement,
    view: &View<'_>,
) -> Result<Tunnel, Cause> {
    let device = view.device.ok_or(Cause::NoKey)?;
    if device.public_key == Some(key) {
        return Err(Cause::ForeignKey);
    }
    let family = Family::of(view.config.hosts.primary());
    // An endpoint in the pod network would send the device's packets into the device again.
    let is_usable =
        |ip: &IpAddr| is_routable(*ip) && !view.config.pods.iter().any(|pods| pods.contains(ip));
    let first = |kind| addresses(node, kind, family).find(is_usable);
    let ips = ["InternalIP", "ExternalIP"].into_iter().filter_map(first);
    let mut endpoints: Vec<SocketAddr> = ips.map(|ip| (ip, published.port).into()).collect();
    endpoints.dedup();
    let last_handshake = device.peers.get(&key).and_then(|peer| peer.last_handshake);
    let age = last_handshake.map(|time| view.now.duration_since(time).unwrap_or_default());
    Ok(Tunnel {
        key,
        phase: published.phase,
        endpoints,
        is_live: age.is_some_and(|age| age < SESSION_AGE_MAX),
    })
}

/// The addresses of `node` that are of the type `kind` and in `family`.
fn addresses(node: &Node, kind: &'static str, family: Family) -> impl Iterator<Item = IpAddr> {
    let statuses = node.status.iter();
    let all = statuses.flat_map(|status| status.addresses.iter().flatten());
    all.filter(move |address| address.type_ == kind)
        .filter_map(|address| address.address.parse::<IpAddr>().ok())
        .map(|ip| ip.to_canonical())
        .filter(move |ip| Family::of(*ip) == family)
}

/// The path to the pods of `member`. `is_on` is this node's setting, and `is_guarded` says whether it drops plain traffic.
///
/// Two nodes that both accept plain traffic change to the tunnel only once it is known to work.
pub(super) fn path(is_on: bool, is_guarded: bool, member: &Member) -> Path {
    match &member.tunnel {
        Err(_) if is_guarded => Path::Blocked,
        Err(_) => Path::Plain,
        Ok(tunnel) if is_guarded || tunnel.phase == Phase::Enforcing => Path::Tunnel,
        Ok(tunnel) if tunnel.is_live && (is_on || tunnel.phase == Phase::Starting) => Path::Tunnel,
        Ok(_) => Path::Plain,
    }
}

/// The Ready members with which a node in [`Phase::Starting`] still exchanges plain traffic.
fn awaited(members: &[Member]) -> impl Iterator<Item = &Member> {
    let is_plain =
        |member: &Member| !member.pods.is_empty() && path(true, false, member) == Path::Plain;
    let members = members.iter();
    members.filter(move |member| member.is_ready && is_plain(member))
}

/// Tells when [`Phase::Starting`] is over.
pub(super) struct Progress {
    /// The lowest number of awaited nodes so far. Only a new low counts as progress, so that a node cannot prolong the
    /// phase by publishing and withdrawing its key.
    fewest: usize,
    /// When `fewest` was reached.
    since: Instant,
}

impl Progress {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            fewest: usize::MAX,
            since: now,
        }
    }

    /// Whether the node may now drop unencrypted pod traffic.
    pub(super) fn is_over(&mut self, members: &[Member], now: Instant) -> bool {
        let count = awaited(members).count();
        if count < self.fewest {
            self.fewest = count;
            self.since = now;
        }
        let limit = if count == 0 { SETTLE } else { SWITCH_TIMEOUT };
        now.duration_since(self.since) >= limit
    }
}

/// The phase of a node that has encryption off and accepts plain traffic. `None` once it no longer needs its device.
pub(super) fn phase_of_stop(members: &[Member]) -> Option<Phase> {
    let mut with_pods = members.iter().filter(|member| !member.pods.is_empty());
    let is_tunneled = |member| path(false, false, member) == Path::Tunnel;
    let may_send = |member: &Member| {
        let tunnel = member.tunnel.as_ref();
        tunnel.is_ok_and(|tunnel| tunnel.phase != Phase::Idle)
    };
    if with_pods.clone().any(is_tunneled) {
        Some(Phase::Stopping)
    } else {
        with_pods.any(may_send).then_some(Phase::Idle)
    }
}

/// The problems with other nodes, each with the time at which it was first seen.
#[derive(Default)]
pub(super) struct Problems(BTreeMap<Problem, Instant>);

impl Problems {
    /// The problems with `members` that have lasted for [`PROBLEM_GRACE`]. A node that is not Ready has none, because
    /// its own condition already says why it cannot be reached.
    pub(super) fn lasting(
        &mut self,
        phase: Phase,
        members: &[Member],
        now: Instant,
    ) -> Vec<Problem> {
        let cause = |member: &Member| match &member.tunnel {
            _ if member.has_refused_pods => Some(Cause::PodCidrRefused),
            Ok(tunnel) => (!tunnel.is_live).then_some(Cause::NoHandshake),
            Err(Cause::NoKey) if phase != Phase::Enforcing => None,
            Err(cause) => Some(*cause),
        };
        let mut current = BTreeMap::new();
        for member in members.iter().filter(|member| member.is_ready) {
            if let Some(cause) = cause(member) {
                let node = member.name.clone();
                let problem = Problem { node, cause };
                let since = self.0.get(&problem).copied().unwrap_or(now);
                current.insert(problem, since);
            }
        }
        self.0 = current;
        let has_lasted = |(_, since): &(_, &Instant)| now.duration_since(**since) >= PROBLEM_GRACE;
        let lasting = self.0.iter().filter(has_lasted).take(PROBLEMS_MAX);
        lasting.map(|(problem, _)| problem.clone()).collect()
    }
}

/// The reason and the message of the Node's condition, for a node whose device works.
pub(super) fn condition(phase: Phase, members: &[Member], problems: &[Problem]) -> (State, String) {
    match phase {
        Phase::Enforcing => {
            let mut message = "pod traffic to and from other nodes is encrypted".to_owned();
            for problem in problems.iter().take(NAMES_SHOWN) {
                message.push_str(&format!("; {problem}"));
            }
            (State::Encrypted, message)
        }
        Phase::Starting => unanswered_server(members).map_or_else(
            || (State::Starting, waiting_message(members)),
            |message| (State::Connecting, message),
        ),
        Phase::Stopping | Phase::Idle => (
            State::Stopping,
            "encryption is off, and the device stays until it is off on all nodes".to_owned(),
        ),
    }
}

/// Says which server does not answer, if there are Ready servers with a key and none of them has completed a handshake.
/// Workers do not count, so that none of them can make a change of the configuration fail on another host.
fn unanswered_server(members: &[Member]) -> Option<String> {
    let servers = members
        .iter()
        .filter(|member| member.is_server && member.is_ready && !member.pods.is_empty());
    let mut tunnels =
        servers.filter_map(|member| Some((&member.name, member.tunnel.as_ref().ok()?)));
    if tunnels.clone().any(|(_, tunnel)| tunnel.is_live) {
        return None;
    }
    let (name, tunnel) = tunnels.next()?;
    let endpoints: Vec<String> = tunnel.endpoints.iter().map(ToString::to_string).collect();
    Some(format!(
        "no WireGuard handshake with {name} at {}: let UDP reach that port",
        endpoints.join(" or ")
    ))
}

fn waiting_message(members: &[Member]) -> String {
    let names: Vec<&str> = awaited(members)
        .map(|member| member.name.as_str())
        .collect();
    let shown = names[..names.len().min(NAMES_SHOWN)].join(", ");
    match names.len() {
        0 => "unencrypted pod traffic is still accepted".to_owned(),
        1..=NAMES_SHOWN => format!("pod traffic with {shown} is not yet encrypted"),
        _ => format!("pod traffic with {shown} and others is not yet encrypted"),
    }
}
