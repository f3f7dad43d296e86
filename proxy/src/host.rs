//! What the host must have for the rules to work: the cluster DNS address on `lo`, forwarding, and some route towards
//! Service addresses so that local packets reach the output hook. Idempotent; run at start and when things change.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use corten_api::rules::ip::Family;
use corten_base::command::run;
use corten_net::address;
use corten_net::route::{self, NextHop};
use ipnet::IpNet;

/// Sets what forwarding needs. A read-only /proc (set by whoever runs the host) is reported, not fatal.
pub async fn sysctls() {
    // Errors are ignored: the modules may be built in. Writing the sysctls below detects their absence.
    let _ = run("modprobe", &["-a", "br_netfilter", "nf_conntrack"], "").await;
    for (key, value) in [
        ("net/ipv4/ip_forward", "1"),
        // Without it replies between pods of one bridge bypass address translation.
        ("net/bridge/bridge-nf-call-iptables", "1"),
        // kube-proxy's value. With the kernel's 60 s, a half-closed connection loses its translation.
        ("net/netfilter/nf_conntrack_tcp_timeout_close_wait", "3600"),
    ] {
        let path = Path::new("/proc/sys").join(key);
        let current = std::fs::read_to_string(&path).unwrap_or_default();
        if current.trim() == value {
            continue;
        }
        if let Err(error) = std::fs::write(&path, value) {
            tracing::warn!(key, %error, "cannot set; Services may not work on this node");
        }
    }
}

/// The addresses at which this node has its node ports: all but the loopback ones.
pub fn addresses() -> BTreeSet<IpAddr> {
    interface_addresses()
        .map(|address| address.addr())
        .collect()
}

/// The addresses by which this node is on a subnet. An announced load balancer address is never one of them.
pub fn subnet_addresses() -> BTreeSet<IpAddr> {
    let on_subnet =
        interface_addresses().filter(|address| address.prefix_len() < address.max_prefix_len());
    on_subnet.map(|address| address.addr()).collect()
}

fn interface_addresses() -> impl Iterator<Item = IpNet> {
    let all = address::list()
        .inspect_err(|error| tracing::warn!(%error, "cannot list this node's addresses"));
    let addresses = all.into_iter().flatten().map(|it| it.address);
    addresses.filter(|address| !address.addr().is_loopback())
}

/// Puts the cluster DNS address on `lo`.
pub fn dns_address(ip: IpAddr) -> corten_net::Result<()> {
    address::replace_passive("lo", ip, None)
}

/// A host without a default route cannot even try to reach a Service address: gives it a route through the interface that
/// carries the node's address. The packet never takes it, since its destination is rewritten first.
pub fn service_routes(cidrs: &[IpNet], node_ip: Option<IpAddr>) {
    let Some(node_ip) = node_ip else { return };
    for cidr in cidrs {
        if let Err(error) = service_route(*cidr, node_ip) {
            tracing::warn!(%cidr, %error, "processes of the host may not reach Services");
        }
    }
}

fn service_route(cidr: IpNet, node_ip: IpAddr) -> corten_net::Result<()> {
    let own = address::list()?
        .into_iter()
        .find(|it| it.address.addr() == node_ip);
    match own {
        Some(own) if !route::has_default(cidr.addr())? => {
            let source = (Family::of(node_ip) == Family::of(cidr)).then_some(node_ip);
            route::replace(cidr, NextHop::Link(&own.link, source))
        }
        _ => Ok(()),
    }
}
