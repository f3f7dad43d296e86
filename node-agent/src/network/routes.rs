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

use corten_api::rules::ip::{Family, PerFamily, pod_cidrs};
use corten_base::command::{CommandError, run};
use corten_base::shutdown::Shutdown;
use corten_client::cache::Cache;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use super::links::{self, mac};
use super::sysctl;

/// How pods of other hosts are reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Overlay {
    /// Directly where the peer is on a segment of ours, by VXLAN elsewhere.
    #[default]
    Auto,
    /// By VXLAN always.
    Vxlan,
    /// Always directly: the underlay routes pod CIDRs.
    Direct,
}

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
/// How often routes are reapplied, in case something else removed them.
const RESYNC: Duration = Duration::from_secs(60);

/// Sets routes as nodes come, go and move.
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
        loop {
            if let Err(error) = self.sync(&mut applied).await {
                tracing::warn!(%error, "cannot set routes to other nodes; trying again");
            }
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                _ = resync.tick() => applied.routed.clear(),
                change = changes.next() => if change.is_none() { return },
            }
            while changes.try_next().is_some() {}
        }
    }

    async fn sync(&self, applied: &mut Applied) -> Result<(), CommandError> {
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
            if !wanted.contains_key(pods) {
                self.forget(peer, &wanted).await;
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
            return Ok(());
        }
        let local = segments(&run("ip", &["-o", "address", "show"], "").await?);
        let mut vxlan_made = false;
        for (pods, peer) in &applied.peers {
            if applied.routed.contains(pods) {
                continue;
            }
            match self
                .route(peer, &local, &applied.own, &mut vxlan_made)
                .await
            {
                Ok(()) => drop(applied.routed.insert(*pods)),
                // One node's bad address must not cut off the others.
                Err(error) => {
                    tracing::warn!(%pods, %error, "cannot set the route to a node; trying again")
                }
            }
        }
        Ok(())
    }

    async fn route(
        &self,
        peer: &Peer,
        local: &[(IpAddr, IpNet)],
        own: &[IpNet],
        vxlan_made: &mut bool,
    ) -> Result<(), CommandError> {
        if let Some((host, next_hop)) = self.hosts.of(Family::of(peer.pods)).zip(peer.next_hop)
            && is_direct(self.overlay, local, host, next_hop)
        {
            let line = format!("route replace {} via {next_hop}\n", peer.pods);
            return run("ip", &["-batch", "-"], &line).await.map(drop);
        }
        if !*vxlan_made {
            self.ensure_vxlan(own).await?;
            *vxlan_made = true;
        }
        self.tunnel(peer).await
    }

    /// Removes a peer's route and tunnel entries. They may already be gone with their link.
    async fn forget(&self, peer: &Peer, remaining: &BTreeMap<IpNet, Peer>) {
        let (name, mac, host) = (&self.vxlan, mac(peer.host), peer.host.to_string());
        let gateway = peer.pods.network().to_string();
        let _ = run("ip", &["route", "delete", &peer.pods.to_string()], "").await;
        let _ = run("ip", &["neighbour", "delete", &gateway, "dev", name], "").await;
        if remaining.values().all(|other| other.host != peer.host) {
            let entry = [
                "fdb",
                "delete",
                &mac,
                "dev",
                name,
                "dst",
                &host,
                "self",
                "permanent",
            ];
            let _ = run("bridge", &entry, "").await;
        }
    }

    async fn ensure_vxlan(&self, own: &[IpNet]) -> Result<(), CommandError> {
        let name = &self.vxlan;
        if !links::exists(name).await {
            let make = format!(
                "link add {name} address {} type vxlan id {VXLAN_ID} local {} dstport {VXLAN_PORT} nolearning\n",
                mac(self.hosts.primary()),
                self.hosts.primary()
            );
            run("ip", &["-batch", "-"], &make).await?;
        }
        sysctl::ignore_router_advertisements(name);
        // Set the MTU explicitly: the default for a link without a parent would cause fragmentation.
        let mut batch = format!("link set dev {name} mtu {} up\n", self.mtu);
        batch.extend(
            own.iter()
                .map(|cidr| links::add_address(cidr.network().into(), name)),
        );
        run("ip", &["-batch", "-"], &batch).await.map(drop)
    }

    async fn tunnel(&self, peer: &Peer) -> Result<(), CommandError> {
        let (name, mac, gateway) = (&self.vxlan, mac(peer.host), peer.pods.network());
        let host = peer.host.to_string();
        run(
            "bridge",
            &[
                "fdb",
                "replace",
                &mac,
                "dev",
                name,
                "dst",
                &host,
                "self",
                "permanent",
            ],
            "",
        )
        .await?;
        let batch = format!(
            "neighbour replace {gateway} lladdr {mac} dev {name} nud permanent\n\
             route replace {} via {gateway} dev {name} onlink\n",
            peer.pods
        );
        run("ip", &["-batch", "-"], &batch).await.map(drop)
    }
}

fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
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

/// Our own address with the networks of the interface that carries it, from `ip -o address`.
fn segments(text: &str) -> Vec<(IpAddr, IpNet)> {
    let nets = text
        .lines()
        .filter_map(|line| line.split_whitespace().nth(3)?.parse::<IpNet>().ok());
    nets.map(|net| (net.addr(), net.trunc())).collect()
}

fn is_direct(overlay: Overlay, local: &[(IpAddr, IpNet)], own: IpAddr, peer: IpAddr) -> bool {
    match overlay {
        Overlay::Direct => true,
        Overlay::Vxlan => false,
        Overlay::Auto => local
            .iter()
            .any(|(address, net)| *address == own && net.contains(&peer)),
    }
}

#[cfg(test)]
mod tests;
