//! Routes to the pods of other hosts, reconciled from Node objects. Peers on the same segment are routed directly,
//! others through VXLAN with MAC addresses derived from the peer's IP, so nothing needs to be exchanged. The tunnel's
//! own address is the network address of our pod CIDR: replies to this host's traffic then return through the tunnel,
//! and are not dropped by the underlay.
//!
//! The tunnel runs between the hosts' primary addresses and carries both IP families.

use std::collections::BTreeMap;
use std::net::IpAddr;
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
    /// All nodes.
    pub nodes: Cache<Node>,
}

/// What was set last.
#[derive(Default)]
struct Applied {
    own: Vec<IpNet>,
    peers: BTreeMap<IpNet, Peer>,
}

impl RouteReconciler {
    /// Runs until `shutdown`. Routes stay.
    pub async fn run(self, shutdown: Shutdown) {
        self.nodes.wait_synced().await;
        let mut changes = self.nodes.subscribe();
        let mut applied = Applied::default();
        loop {
            if let Err(error) = self.sync(&mut applied).await {
                tracing::warn!(%error, "cannot set routes to other nodes; trying again");
                applied = Applied::default();
            }
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                change = changes.next() => if change.is_none() { return },
                () = tokio::time::sleep(RESYNC) => applied = Applied::default(),
            }
            while changes.try_next().is_some() {}
        }
    }

    async fn sync(&self, applied: &mut Applied) -> Result<(), CommandError> {
        let nodes = self.nodes.list();
        let wanted: BTreeMap<IpNet, Peer> = nodes
            .iter()
            .flat_map(|node| peers(node, &self.node, Family::of(self.hosts.primary())))
            .map(|peer| (peer.pods, peer))
            .collect();
        let own = nodes
            .iter()
            .find(|node| node.metadata.name.as_deref() == Some(&self.node))
            .map(|node| pod_cidrs(node))
            .unwrap_or_default();
        if applied.own == own && applied.peers == wanted {
            return Ok(());
        }
        let local = segments(&run("ip", &["-o", "address", "show"], "").await?);
        let mut vxlan_made = false;
        for (pods, peer) in &wanted {
            if applied.own == own && applied.peers.get(pods) == Some(peer) {
                continue;
            }
            if let Some((host, next_hop)) = self.hosts.of(Family::of(*pods)).zip(peer.next_hop)
                && is_direct(self.overlay, &local, host, next_hop)
            {
                run(
                    "ip",
                    &["-batch", "-"],
                    &format!("route replace {pods} via {next_hop}\n"),
                )
                .await?;
            } else {
                if !vxlan_made {
                    self.ensure_vxlan(&own).await?;
                    vxlan_made = true;
                }
                self.tunnel(peer).await?;
            }
        }
        for (pods, peer) in &applied.peers {
            if !wanted.contains_key(pods) {
                self.forget(peer).await;
            }
        }
        *applied = Applied { own, peers: wanted };
        Ok(())
    }

    /// Removes a peer's route and tunnel entries. They may already be gone with their link.
    async fn forget(&self, peer: &Peer) {
        let (name, mac, host) = (&self.vxlan, mac(peer.host), peer.host.to_string());
        let gateway = peer.pods.network().to_string();
        let _ = run("ip", &["route", "delete", &peer.pods.to_string()], "").await;
        let _ = run("ip", &["neighbour", "delete", &gateway, "dev", name], "").await;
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

/// A node's pod CIDRs as peers. `underlay` is the family of the tunnel's ends.
fn peers(node: &Node, own: &str, underlay: Family) -> Vec<Peer> {
    if node.metadata.name.as_deref() == Some(own) {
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
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_direct_only_on_our_own_segment() {
        let text = "1: lo    inet 127.0.0.1/8 scope host lo\n2: u0    inet 192.168.77.1/24 brd 192.168.77.255 scope global u0\n\
                    3: cn0    inet 10.244.0.1/24 scope global cn0\n";
        let local = segments(text);
        let own = IpAddr::from([192, 168, 77, 1]);
        for (overlay, peer, expected) in [
            (Overlay::Auto, [192, 168, 77, 2], true),
            (Overlay::Auto, [192, 168, 78, 2], false),
            (Overlay::Auto, [10, 244, 0, 9], false),
            (Overlay::Vxlan, [192, 168, 77, 2], false),
            (Overlay::Direct, [192, 168, 78, 2], true),
        ] {
            assert_eq!(
                is_direct(overlay, &local, own, peer.into()),
                expected,
                "{overlay:?} {peer:?}"
            );
        }
    }

    #[test]
    fn nodes_without_pod_cidr_or_address_are_no_peers() {
        let node = |name: &str, cidr: Option<&str>| -> Node {
            serde_json::from_value(serde_json::json!({
                "metadata": {"name": name}, "spec": {"podCIDR": cidr},
                "status": {"addresses": [{"type": "InternalIP", "address": "192.168.77.2"}]},
            }))
            .expect("node")
        };
        assert_eq!(
            peers(&node("n1", Some("10.244.1.0/24")), "n1", Family::V4),
            []
        );
        assert_eq!(peers(&node("n2", None), "n1", Family::V4), []);
        assert_eq!(
            peers(&node("n2", Some("10.244.1.0/24")), "n1", Family::V4).len(),
            1
        );
    }
}
