//! Routes to the pods of other hosts, reconciled from Node objects. Peers on the same segment are routed directly,
//! others through VXLAN with MAC addresses derived from the peer's IP, so nothing needs to be exchanged. The tunnel's
//! own address is the network address of our pod CIDR: replies to this host's traffic then return through the tunnel,
//! and are not dropped by the underlay.
//!
//! The tunnel runs between the hosts' primary addresses and carries both IP families.
//!
//! Invariant: no Node object attracts traffic for addresses outside the cluster's CIDR, or for another node's pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::MetaExt;
use corten_api::rules::ip::{Family, PerFamily, pod_cidrs};
use corten_base::backoff::Backoff;
use corten_base::shutdown::Shutdown;
use corten_client::cache::{Cache, Changes};
use corten_net::link::Vxlan;
use corten_net::monitor::Monitor;
use corten_net::route::NextHop;
use corten_net::{address, link, neighbor, route};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::links::mac;
use super::{netlink, repair, sysctl};
use crate::config::Overlay;

/// Another host, once for each of its pod CIDRs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its end of the tunnel.
    pub host: IpAddr,
    /// Its address in the family of `pods`: the next hop of a direct route.
    pub next_hop: Option<IpAddr>,
    /// Its pod CIDR.
    pub pods: IpNet,
}

/// VXLAN as flannel sets it up, so that firewalls need nothing new.
const VXLAN_PORT: u16 = 8472;
const VXLAN_ID: u32 = 1;
/// How often routes are reapplied, in case something else changed them or the tunnel's neighbors.
const RESYNC: Duration = Duration::from_secs(60);

/// Sets routes as nodes come, go and move.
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
    /// How peers are reached.
    pub overlay: Overlay,
    /// The addresses of all pods; `None` if they are not known.
    pub cluster_cidr: Option<PerFamily<IpNet>>,
    /// All nodes.
    pub nodes: Cache<Node>,
}

/// What was set last.
#[derive(Default)]
struct Applied {
    own: Vec<IpNet>,
    /// The peers that may have a route.
    peers: BTreeMap<IpNet, Peer>,
    /// Those whose route is known to be in the kernel.
    routed: BTreeSet<IpNet>,
    /// Kept so that each is logged once.
    refused: BTreeSet<(String, IpNet)>,
}

impl RouteReconciler {
    /// Runs until `shutdown`. Routes stay.
    pub async fn run(self, shutdown: Shutdown) {
        self.nodes.wait_synced().await;
        let mut changes = self.nodes.subscribe();
        let mut applied = Applied::default();
        // In a large cluster some Node changes all the time, which must not put this off.
        let mut resync = tokio::time::interval_at(tokio::time::Instant::now() + RESYNC, RESYNC);
        resync.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (monitor, mut checks, mut has_changed) = (
            Monitor::open().ok(),
            corten_base::ticks::every(repair::INTERVAL),
            false,
        );
        let mut retries = Backoff::new(repair::INTERVAL, RESYNC);
        loop {
            let reconciler = self.clone();
            let synced = netlink(move || {
                if has_changed && let Ok(present) = route::destinations() {
                    applied.routed.retain(|it| present.contains(it));
                }
                reconciler.sync(&mut applied);
                Ok(applied)
            });
            let Ok(now) = synced.await else { return };
            (applied, has_changed) = (now, false);
            let retry = retries.next_delay();
            let has_failed = applied.routed.len() < applied.peers.len();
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
                _ = resync.tick() => applied.routed.clear(),
                () = kernel_change => has_changed = true,
                () = tokio::time::sleep(retry), if has_failed => {}
                is_watching = self.next_relevant(&mut changes) => if !is_watching { return },
            }
            while changes.try_next().is_some() {}
        }
    }

    /// Waits until a Node comes, goes, moves or gets a pod CIDR; false if the cache has stopped. Cancel-safe.
    async fn next_relevant(&self, changes: &mut Changes<Node>) -> bool {
        let inputs = |node: &Node| {
            (
                pod_cidrs(node),
                peers(node, &self.node, Family::of(self.hosts.primary())),
            )
        };
        while let Some(change) = changes.next().await {
            if change
                .old()
                .is_none_or(|old| inputs(old) != inputs(change.object()))
            {
                return true;
            }
        }
        false
    }

    fn sync(&self, applied: &mut Applied) {
        let nodes = self.nodes.list();
        let refused = refused_cidrs(&nodes, &self.node, self.cluster_cidr);
        for (node, pods) in refused.difference(&applied.refused) {
            tracing::warn!(node, %pods, "not routing a pod CIDR that is outside the cluster's or overlaps another node's");
        }
        let mut wanted = BTreeMap::new();
        for node in &nodes {
            let mut peers = peers(node, &self.node, Family::of(self.hosts.primary()));
            peers.retain(|peer| !refused.contains(&(name(node).to_owned(), peer.pods)));
            wanted.extend(peers.into_iter().map(|peer| (peer.pods, peer)));
        }
        let own = nodes.iter().find(|node| name(node) == self.node);
        let own = own.map(|node| pod_cidrs(node)).unwrap_or_default();
        for (pods, peer) in &applied.peers {
            if !wanted.contains_key(pods)
                && let Err(error) = self.forget(peer, &wanted)
            {
                tracing::warn!(%pods, %error, "cannot delete the route to a node");
            }
        }
        let is_same =
            |pods: &IpNet| applied.own == own && applied.peers.get(pods) == wanted.get(pods);
        let routed = applied.routed.iter().copied().filter(is_same).collect();
        *applied = Applied {
            own,
            peers: wanted,
            routed,
            refused,
        };
        if applied.routed.len() == applied.peers.len() {
            return;
        }
        let local: Vec<IpNet> = match address::list() {
            Ok(all) => all.into_iter().map(|it| it.address).collect(),
            Err(error) => {
                return tracing::warn!(%error, "cannot set routes to other nodes; trying again");
            }
        };
        let mut vxlan_made = false;
        for (pods, peer) in &applied.peers {
            if applied.routed.contains(pods) {
                continue;
            }
            match self.route(peer, &local, &applied.own, &mut vxlan_made) {
                Ok(()) => drop(applied.routed.insert(*pods)),
                // One node's bad address must not cut off the others.
                Err(error) => {
                    tracing::warn!(%pods, %error, "cannot set the route to a node; trying again")
                }
            }
        }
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
            return route::replace(peer.pods, NextHop::Gateway(next_hop));
        }
        if !*vxlan_made {
            self.ensure_vxlan(own)?;
            *vxlan_made = true;
        }
        let (name, mac, gateway) = (&self.vxlan, mac(peer.host), peer.pods.network());
        neighbor::replace_fdb(name, mac, peer.host)?;
        neighbor::replace(name, gateway, mac)?;
        route::replace(peer.pods, NextHop::OnLink(gateway, name))
    }

    /// Removes a peer's route and tunnel entries.
    fn forget(&self, peer: &Peer, remaining: &BTreeMap<IpNet, Peer>) -> corten_net::Result<()> {
        let (name, is_last) = (
            &self.vxlan,
            remaining.values().all(|other| other.host != peer.host),
        );
        let mut result = route::delete(peer.pods).and(neighbor::delete(name, peer.pods.network()));
        if is_last {
            result = result.and(neighbor::delete_fdb(name, mac(peer.host), peer.host));
        }
        result
    }

    fn ensure_vxlan(&self, own: &[IpNet]) -> corten_net::Result<()> {
        let (name, local) = (&self.vxlan, self.hosts.primary());
        // The MAC address tells whether the tunnel was made for the host's present address.
        if link::mac(name)? != Some(mac(local)) {
            link::delete(name)?;
            let vxlan = Vxlan {
                id: VXLAN_ID,
                local,
                port: VXLAN_PORT,
                mac: mac(local),
            };
            link::add_vxlan(name, vxlan)?;
        }
        sysctl::ignore_router_advertisements(name);
        // Set the MTU explicitly: the default for a link without a parent would cause fragmentation.
        link::set_up(name, Some(self.mtu))?;
        own.iter()
            .try_for_each(|cidr| address::replace(name, cidr.network().into()))
    }
}

fn name(node: &Node) -> &str {
    node.metadata.name()
}

/// The pod CIDRs that get no route, each with its node. Of two that overlap, this node's counts, or else the older node's.
fn refused_cidrs(
    nodes: &[Arc<Node>],
    own: &str,
    cluster: Option<PerFamily<IpNet>>,
) -> BTreeSet<(String, IpNet)> {
    let mut claims: Vec<(&Node, IpNet)> = Vec::new();
    for node in nodes {
        claims.extend(pod_cidrs(node).into_iter().map(|cidr| (&**node, cidr)));
    }
    claims.sort_by_key(|&(node, cidr)| {
        let created = node.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (
            name(node) != own,
            created,
            std::cmp::Reverse(cidr.prefix_len()),
            name(node),
        )
    });
    // The first address of each accepted range, and its last.
    let mut taken: BTreeMap<IpAddr, IpAddr> = BTreeMap::new();
    let mut refused = BTreeSet::new();
    for (node, cidr) in claims {
        let is_inside = cluster.is_none_or(|all| all.iter().any(|it| it.contains(&cidr)));
        let before = taken.range(..=cidr.broadcast()).next_back();
        if is_inside && before.is_none_or(|(_, last)| *last < cidr.network()) {
            taken.insert(cidr.network(), cidr.broadcast());
        } else {
            refused.insert((name(node).to_owned(), cidr));
        }
    }
    refused
}

/// A node's pod CIDRs as peers. `underlay` is the family of the tunnel's ends.
fn peers(node: &Node, own: &str, underlay: Family) -> Vec<Peer> {
    if name(node) == own {
        return Vec::new();
    }
    let address = |family| {
        let addresses = node.status.as_ref()?.addresses.iter().flatten();
        let internal = addresses.filter(|address| address.type_ == "InternalIP");
        internal
            .filter_map(|it| it.address.parse::<IpAddr>().ok())
            .find(|ip| Family::of(*ip) == family)
    };
    let peer = |pods| {
        Some(Peer {
            host: address(underlay)?,
            next_hop: address(Family::of(pods)),
            pods,
        })
    };
    pod_cidrs(node).into_iter().filter_map(peer).collect()
}

/// `local` has the addresses of this host, each with the prefix length of its subnet.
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
