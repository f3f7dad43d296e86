//! The MTU of the pod network, and its change for pods that are running.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use corten_api::rules::ip::Family;
use corten_net::{address, link, namespace};
use ipnet::IpNet;

use super::links::POD_LINK;

/// What wraps pod traffic on its way to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encapsulation {
    /// VXLAN, which adds the pod's Ethernet header and one of 8 bytes.
    Vxlan,
    /// WireGuard, which adds a header and an authentication tag of 16 bytes each.
    WireGuard,
}

/// The MTU for pods in bytes: that of the link with the node's address, less the headers of `encapsulation`.
///
/// The file `saved` keeps the link's MTU for the next boot, because a VPN may come up after the agent.
pub fn for_pods(
    node_ip: IpAddr,
    encapsulation: Encapsulation,
    has_ipv6_pods: bool,
    saved: &Path,
) -> u32 {
    let own = address::list()
        .into_iter()
        .flatten()
        .find(|it| it.address.addr() == node_ip && it.link != "lo");
    let uplink = own
        .and_then(|it| link::mtu(&it.link).ok())
        .inspect(|it| drop(std::fs::write(saved, it.to_string())))
        .or_else(|| std::fs::read_to_string(saved).ok()?.parse().ok())
        .unwrap_or(1500);
    let ip_and_udp = Family::of(node_ip).choose(28, 48);
    let tunnel = match encapsulation {
        Encapsulation::Vxlan => 22,
        Encapsulation::WireGuard => 32,
    };
    // With an MTU below 1280 bytes the kernel turns IPv6 off on the interface. If the MTU has to be raised to this
    // minimum, the tunnel's packets are fragmented.
    uplink
        .saturating_sub(ip_and_udp + tunnel)
        .max(if has_ipv6_pods { 1280 } else { 576 })
}

/// Gives the running pods on `bridge` the MTU `mtu`, if the bridge has another one. `namespaces` has the paths at which
/// their network namespaces may be mounted.
///
/// A pod that cannot be changed is only logged. The host then tells it the smaller MTU by ICMP.
pub fn change(bridge: &str, mtu: u32, namespaces: &[PathBuf]) -> io::Result<()> {
    if !link::exists(bridge)? || link::mtu(bridge)? == mtu {
        return Ok(());
    }
    let assigned = address::list()?.into_iter();
    let of_bridge = assigned.filter(|assigned| assigned.link == bridge);
    let routable =
        of_bridge.filter(|assigned| corten_api::rules::ip::is_routable(assigned.address.addr()));
    let pod_cidrs: Vec<IpNet> = routable.map(|assigned| assigned.address).collect();
    for path in namespaces.iter().filter(|path| path.exists()) {
        let changed = namespace::within(path, || change_pod(&pod_cidrs, mtu));
        if let Err(error) = changed.and_then(|result| result) {
            tracing::warn!(%error, "a pod keeps its MTU");
        }
    }
    for port in link::ports(bridge)? {
        if let Err(error) = link::set_mtu(&port, mtu) {
            tracing::warn!(%error, "a pod keeps its MTU");
        }
    }
    // The bridge comes last, so that an agent that is killed before this does everything again.
    Ok(link::set_mtu(bridge, mtu)?)
}

/// Sets the MTU in the calling thread's network namespace, if that is a pod with an address in `pod_cidrs`.
fn change_pod(pod_cidrs: &[IpNet], mtu: u32) -> corten_net::Result<()> {
    let is_pod = address::list()?.iter().any(|assigned| {
        let ip = assigned.address.addr();
        assigned.link == POD_LINK && pod_cidrs.iter().any(|pods| pods.contains(&ip))
    });
    if is_pod {
        link::set_mtu(POD_LINK, mtu)?;
    }
    Ok(())
}
