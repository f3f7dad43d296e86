//! Routes to the pods of other hosts, reconciled from Node objects. Peers on the same network segment are routed
//! directly. Other peers are reached through VXLAN, with MAC addresses derived from the peer's IP address, so the hosts
//! need to exchange nothing.
//!
//! The tunnel's own address is the network address of this node's pod CIDR. Replies to this host's traffic then return
//! through the tunnel, and are not dropped by the underlay network.
//!
//! The VXLAN tunnel runs between the hosts' primary addresses and carries both IP families.
//!
//! While pod traffic is encrypted, [`Encryption`] chooses a path for each peer, which may be its own device.
//!
//! Invariant: no Node object attracts traffic for addresses outside the cluster's CIDR, or for another node's pods.

mod claims;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use corten_api::rules::MetaExt;
use corten_api::rules::ip::mac_of;
use corten_api::rules::ip::{Family, PerFamily, is_routable, pod_cidrs};
use corten_api::rules::wireguard::{ANNOTATION, ROTATE_ANNOTATION};
use corten_base::backoff::Backoff;
use corten_base::shutdown::Shutdown;
use corten_client::cache::{Cache, Change, Changes};
use corten_net::link::Vxlan;
use corten_net::monitor::Monitor;
use corten_net::route::NextHop;
use corten_net::{address, link, neighbor, route};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use self::claims::{Claim, Claims, within};
use super::encryption::{self, Encryption, Path};
use super::{netlink, repair, sysctl};
use crate::config::Overlay;

/// A pod CIDR of another node, with the addresses needed to route to it. A dual-stack node has two such peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer node's name.
    pub node: String,
    /// The peer node's address that is its end of the VXLAN tunnel.
    pub host: IpAddr,
    /// The peer node's address in the IP family of `pods`, used as the next hop of a direct route. `None` if the node
    /// has no address in that family.
    pub next_hop: Option<IpAddr>,
    /// The peer node's pod CIDR.
    pub pods: IpNet,
}

/// The UDP port of the VXLAN tunnel. It is the port that Flannel uses, so that firewalls need no new rules.
const VXLAN_PORT: u16 = 8472;
const VXLAN_ID: u32 = 1;
/// How often routes are reapplied, in case something else changed them or the tunnel's neighbors.
const RESYNC: Duration = Duration::from_secs(60);
/// How many rounds may run within one interval of [`Encryption`]. Each of its rounds reads all Nodes and all peers, and
/// any node can cause one by changing its own Node.
pub(super) const ROUNDS_PER_INTERVAL: u32 = 5;

/// Keeps this host's routes to other nodes' pods up to date as Nodes are added, removed or change their addresses.
#[derive(Clone)]
pub struct RouteReconciler {
    /// This node's name.
    pub node: String,
    /// This node's addresses.
    pub hosts: PerFamily<IpAddr>,
    /// Name of the VXLAN link.
    pub vxlan: String,
    /// MTU of pod interfaces, and so of the tunnel.
    pub mtu: u32,
    /// Whether other nodes' pods are reached by direct routes, through VXLAN, or by whichever fits each node.
    pub overlay: Overlay,
    /// The cluster's pod CIDR for each IP family. `None` if the CIDRs are not known.
    pub cluster_cidr: Option<PerFamily<IpNet>>,
    /// The cache of all Nodes in the cluster.
    pub nodes: Cache<Node>,
}

/// What the route reconciler has last applied to the kernel.
#[derive(Default)]
struct Applied {
    own: Vec<IpNet>,
    claims: Claims,
    /// The peers that are accepted for routing, keyed by pod CIDR. A peer's route may not be in the kernel yet.
    peers: BTreeMap<IpNet, Peer>,
    /// The number of entries in `peers` for each peer host address. A host's VXLAN forwarding entry is deleted when its
    /// count reaches zero.
    hosts: BTreeMap<IpAddr, usize>,
    /// The pod CIDRs of the peers whose route is not known to be in the kernel.
    unrouted: BTreeSet<IpNet>,
    /// The path that [`Encryption`] has chosen for each peer's pod CIDR. Empty if encryption is off.
    paths: BTreeMap<IpNet, Path>,
}

/// The reconciler's routes, as [`Encryption`] reads and sets them.
struct Table<'a> {
    reconciler: &'a RouteReconciler,
    applied: &'a mut Applied,
}

impl encryption::Routes for Table<'_> {
    fn peers(&self) -> &BTreeMap<IpNet, Peer> {
        &self.applied.peers
    }

    fn path(&self, pods: &IpNet) -> Option<Path> {
        self.applied.paths.get(pods).copied()
    }

    fn set(&mut self, paths: BTreeMap<IpNet, Path>) {
        let applied = &mut *self.applied;
        let has_moved = |pods: &&IpNet| paths.get(pods) != applied.paths.get(pods);
        applied
            .unrouted
            .extend(applied.peers.keys().filter(has_moved));
        applied.paths = paths;
        self.reconciler.set_routes(applied);
    }
}

impl RouteReconciler {
    /// Keeps the routes to other nodes' pods up to date until `shutdown`. The routes stay in the kernel afterwards.
    pub async fn run(self, mut encryption: Encryption, shutdown: Shutdown) {
        self.nodes.wait_synced().await;
        let mut changes = self.nodes.subscribe();
        let mut applied = Applied::default();
        // The resync runs on a fixed interval. In a large cluster some Node changes all the time, and those changes
        // must not postpone the resync.
        let mut resync = tokio::time::interval_at(tokio::time::Instant::now() + RESYNC, RESYNC);
        resync.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let monitor = Monitor::open().ok();
        let mut checks = corten_base::ticks::every(repair::INTERVAL);
        let mut has_changed = false;
        let mut retries = Backoff::new(repair::INTERVAL, RESYNC);
        let mut changed = BTreeSet::new();
        loop {
            while let Some(change) = changes.try_next() {
                changed.extend(self.name_if_relevant(&change));
            }
            let reconciler = self.clone();
            let names = std::mem::take(&mut changed);
            let synced = netlink(move || {
                if has_changed && let Ok(present) = route::destinations() {
                    let missing = applied.peers.keys().filter(|it| !present.contains(it));
                    applied.unrouted.extend(missing);
                }
                reconciler.update(&mut applied, &names);
                let own = applied.own.clone();
                let mut table = Table {
                    reconciler: &reconciler,
                    applied: &mut applied,
                };
                encryption.round(&own, &mut table);
                Ok((applied, encryption))
            });
            let Ok(state) = synced.await else { return };
            (applied, encryption) = state;
            has_changed = false;
            let round = encryption.interval();
            let earliest = round.map(|due| tokio::time::Instant::now() + due / ROUNDS_PER_INTERVAL);
            let retry = retries.next_delay();
            let has_failed = !applied.unrouted.is_empty();
            if !has_failed {
                retries.reset();
            }
            let kernel_change = async {
                loop {
                    checks.tick().await;
                    if monitor.as_ref().is_none_or(Monitor::has_changed) {
                        return;
                    }
                }
            };
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                _ = resync.tick() => applied.unrouted.extend(applied.peers.keys()),
                () = kernel_change => has_changed = true,
                () = tokio::time::sleep(retry), if has_failed => {}
                () = tokio::time::sleep(round.unwrap_or_default()), if round.is_some() => {}
                name = self.next_relevant(&mut changes) => match name {
                    Some(name) => drop(changed.insert(name)),
                    None => return,
                },
            }
            if let Some(earliest) = earliest {
                tokio::time::sleep_until(earliest).await;
            }
        }
    }

    /// Waits for the next Node change that [is relevant](Self::name_if_relevant) to routing, and returns the Node's
    /// name. Returns `None` if the Node cache has stopped. Cancel-safe.
    async fn next_relevant(&self, changes: &mut Changes<Node>) -> Option<String> {
        loop {
            if let Some(name) = self.name_if_relevant(&changes.next().await?) {
                return Some(name);
            }
        }
    }

    /// The Node's name if `change` can affect routes: the Node was added or removed, or its addresses, pod CIDRs or
    /// WireGuard key changed.
    fn name_if_relevant(&self, change: &Change<Node>) -> Option<String> {
        let old = change.old();
        let new = change.object();
        let differs =
            |old: &Node, key| old.metadata.annotation(key) != new.metadata.annotation(key);
        old.is_none_or(|old| {
            self.claims_of(old) != self.claims_of(new)
                || differs(old, ANNOTATION)
                || differs(old, ROTATE_ANNOTATION)
        })
        .then(|| name(new).to_owned())
    }

    fn claims_of(&self, node: &Node) -> Vec<Claim> {
        let peers = peers(node, &self.node, Family::of(self.hosts.primary()));
        let claim = |cidr| Claim {
            cidr,
            is_own: name(node) == self.node,
            created: node.metadata.creation_timestamp.as_ref().map(|time| time.0),
            peer: peers.iter().find(|peer| peer.pods == cidr).cloned(),
        };
        pod_cidrs(node).into_iter().map(claim).collect()
    }

    /// Reads the Nodes in `names` from the cache again, updates the wanted peers in `applied`, and deletes the routes
    /// that are no longer wanted.
    fn update(&self, applied: &mut Applied, names: &BTreeSet<String>) {
        let mut cidrs = Vec::new();
        for name in names {
            let node = self.nodes.get("", name);
            let claims = node.map(|it| self.claims_of(&it)).unwrap_or_default();
            if *name == self.node {
                applied.own = claims.iter().map(|it| it.cidr).collect();
                applied.unrouted.extend(applied.peers.keys());
            }
            cidrs.extend(applied.claims.set(name, claims));
        }
        let ranges = cidrs.into_iter().map(|it| applied.claims.widest(it));
        for range in BTreeSet::from_iter(ranges) {
            let mut wanted = applied.claims.accepted(range, self.cluster_cidr);
            let before = applied.peers.range(within(range)).map(|(pods, _)| *pods);
            for pods in BTreeSet::from_iter(before.chain(wanted.keys().copied())) {
                if let Err(error) = self.set_peer(applied, pods, wanted.remove(&pods)) {
                    tracing::warn!(%pods, %error, "cannot delete the route to a node");
                }
            }
        }
    }

    /// Replaces or removes the peer for the pod CIDR `pods`, and deletes the kernel's entries that only the old peer
    /// needed.
    fn set_peer(
        &self,
        applied: &mut Applied,
        pods: IpNet,
        peer: Option<Peer>,
    ) -> corten_net::Result<()> {
        if applied.peers.get(&pods) == peer.as_ref() {
            return Ok(());
        }
        let old = applied.peers.remove(&pods);
        let mut result = Ok(());
        if let Some(peer) = peer {
            *applied.hosts.entry(peer.host).or_default() += 1;
            applied.peers.insert(pods, peer);
            applied.unrouted.insert(pods);
        } else {
            applied.unrouted.remove(&pods);
            result = route::delete(pods).and(neighbor::delete(&self.vxlan, pods.network()));
        }
        if let Some(Peer { host, .. }) = old {
            let count = applied.hosts.entry(host).or_insert(1);
            *count -= 1;
            if *count == 0 {
                applied.hosts.remove(&host);
                result = result.and(neighbor::delete_fdb(&self.vxlan, mac_of(host), host));
            }
        }
        result
    }

    fn set_routes(&self, applied: &mut Applied) {
        if applied.unrouted.is_empty() {
            return;
        }
        let local: Vec<IpNet> = match address::list() {
            Ok(all) => all.into_iter().map(|it| it.address).collect(),
            Err(error) => {
                return tracing::warn!(%error, "cannot set routes to other nodes; trying again");
            }
        };
        let mut vxlan_made = false;
        // A route that fails is kept for a retry and does not stop the loop, because one node's bad address must not
        // cut off the other nodes.
        applied.unrouted.retain(|pods| {
            let routed = match applied.paths.get(pods).unwrap_or(&Path::Plain) {
                Path::Plain => self.route(&applied.peers[pods], &local, &applied.own, &mut vxlan_made),
                Path::Tunnel => route::replace(*pods, NextHop::Link(encryption::DEVICE, None)),
                Path::Blocked => route::delete(*pods),
            };
            routed
                .inspect_err(|error| tracing::warn!(%pods, %error, "cannot set the route to a node; trying again"))
                .is_err()
        });
    }

    fn route(
        &self,
        peer: &Peer,
        local: &[IpNet],
        own: &[IpNet],
        vxlan_made: &mut bool,
    ) -> corten_net::Result<()> {
        if let Some((host, next_hop)) = self.hosts.of(Family::of(peer.pods)).zip(peer.next_hop)
            && is_direct(self.overlay, local, host, next_hop)
        {
            return route::replace(peer.pods, NextHop::Toward(next_hop));
        }
        if !*vxlan_made {
            self.ensure_vxlan(own)?;
            *vxlan_made = true;
        }
        let name = &self.vxlan;
        let mac = mac_of(peer.host);
        let gateway = peer.pods.network();
        neighbor::replace_fdb(name, mac, peer.host)?;
        neighbor::replace(name, gateway, mac)?;
        route::replace(peer.pods, NextHop::OnLink(gateway, name))
    }

    fn ensure_vxlan(&self, own: &[IpNet]) -> corten_net::Result<()> {
        let name = &self.vxlan;
        let local = self.hosts.primary();
        // The MAC address tells whether the tunnel was made for the host's present address.
        if link::mac(name)? != Some(mac_of(local)) {
            link::delete(name)?;
            let vxlan = Vxlan {
                id: VXLAN_ID,
                local,
                port: VXLAN_PORT,
                mac: mac_of(local),
            };
            link::add_vxlan(name, vxlan)?;
        }
        sysctl::ignore_router_advertisements(name);
        // Set the MTU explicitly: the default for a link without a parent would cause fragmentation.
        link::set_up(name, Some(self.mtu))?;
        // A Node that was deleted and has registered again may have another pod CIDR. The tunnel's address from the earlier
        // one would make the kernel refuse the route to the node that has that CIDR now.
        for assigned in address::list()? {
            let ip = assigned.address.addr();
            let is_stale = is_routable(ip) && own.iter().all(|cidr| cidr.network() != ip);
            if assigned.link == *name && is_stale && !own.is_empty() {
                address::delete(name, assigned.address)?;
            }
        }
        own.iter()
            .try_for_each(|cidr| address::replace(name, cidr.network().into()))
    }
}

fn name(node: &Node) -> &str {
    node.metadata.name()
}

/// One peer for each pod CIDR of `node`, or none if the node's name is `own`. `underlay` is the IP family of the VXLAN
/// tunnel's endpoints.
fn peers(node: &Node, own: &str, underlay: Family) -> Vec<Peer> {
    if name(node) == own {
        return Vec::new();
    }
    let addresses = corten_api::rules::node::host_addresses(node);
    let address = |family| (addresses.iter().copied()).find(|ip| Family::of(*ip) == family);
    let peer = |pods| {
        Some(Peer {
            node: name(node).to_owned(),
            host: address(underlay)?,
            next_hop: address(Family::of(pods)),
            pods,
        })
    };
    pod_cidrs(node).into_iter().filter_map(peer).collect()
}

/// Whether the route from this host's address `own` to the address `peer` is direct and not through VXLAN. `local` has
/// the addresses of this host, each with the prefix length of its subnet.
fn is_direct(overlay: Overlay, local: &[IpNet], own: IpAddr, peer: IpAddr) -> bool {
    match overlay {
        Overlay::Direct => true,
        Overlay::Vxlan => false,
        Overlay::Auto => local
            .iter()
            .any(|net| net.addr() == own && net.contains(&peer)),
    }
}

#[cfg(test)]
mod tests;
