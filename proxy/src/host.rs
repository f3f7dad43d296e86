//! What the host must have for the rules to work: the cluster DNS address on `lo`, forwarding, and some route towards
//! Service addresses so that local packets reach the output hook. Idempotent; run at start and when things change.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use corten_api::rules::ip::Family;
use corten_base::command::{CommandError, run};
use ipnet::IpNet;
use nix::sys::socket::SockaddrStorage;
use serde_json::Value;

/// Why the host could not be prepared.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// `ip` failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// `ip` printed what we cannot read.
    #[error("cannot read the output of ip: {0}")]
    Output(#[from] serde_json::Error),
}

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
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    };
    let found = nix::ifaddrs::getifaddrs()
        .inspect_err(|error| tracing::warn!(%error, "cannot list this node's addresses"));
    let addresses = found.into_iter().flatten().filter_map(move |entry| {
        IpNet::with_netmask(ip(entry.address?)?, ip(entry.netmask?)?).ok()
    });
    addresses.filter(|address| !address.addr().is_loopback())
}

/// Puts the cluster DNS address on `lo`.
pub async fn dns_address(ip: IpAddr) -> Result<(), HostError> {
    // A deprecated address is not chosen as the source of the host's own connections.
    let flags = Family::of(ip).choose("", "nodad preferred_lft 0");
    let line = format!("address replace {} dev lo {flags}\n", IpNet::from(ip));
    run("ip", &["-batch", "-"], &line).await?;
    Ok(())
}

/// A host without a default route cannot even try to reach a Service address: gives it a route through the interface that
/// carries the node's address. The packet never takes it, since its destination is rewritten first.
pub async fn service_routes(cidrs: &[IpNet], node_ip: Option<IpAddr>) {
    let Some(node_ip) = node_ip else { return };
    for cidr in cidrs {
        if let Err(error) = service_route(*cidr, node_ip).await {
            tracing::warn!(%cidr, %error, "processes of the host may not reach Services");
        }
    }
}

async fn service_route(cidr: IpNet, node_ip: IpAddr) -> Result<(), HostError> {
    let family = Family::of(cidr);
    let defaults = run(
        "ip",
        &[family.choose("-4", "-6"), "route", "show", "default"],
        "",
    )
    .await?;
    if !defaults.trim().is_empty() {
        return Ok(());
    }
    let addresses = json(&run("ip", &["-json", "address", "show"], "").await?)?;
    let Some(device) = device_of(&addresses, node_ip) else {
        return Ok(());
    };
    let source = (Family::of(node_ip) == family).then(|| format!("src {node_ip}"));
    let line = format!(
        "route replace {cidr} dev {device} {}\n",
        source.unwrap_or_default()
    );
    run("ip", &["-batch", "-"], &line).await?;
    Ok(())
}

/// iproute2 prints nothing at all instead of an empty list.
fn json(text: &str) -> Result<Value, serde_json::Error> {
    if text.trim().is_empty() {
        Ok(Value::Array(Vec::new()))
    } else {
        serde_json::from_str(text)
    }
}

fn device_of(addresses: &Value, ip: IpAddr) -> Option<String> {
    let wanted = ip.to_string();
    let carries = |link: &&Value| {
        link["addr_info"]
            .as_array()
            .is_some_and(|infos| infos.iter().any(|info| info["local"] == wanted.as_str()))
    };
    addresses.as_array()?.iter().find(carries)?["ifname"]
        .as_str()
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_interface_of_an_address() {
        let links = serde_json::json!([
            {"ifname": "lo", "addr_info": [{"local": "127.0.0.1"}]},
            {"ifname": "u0", "addr_info": [{"local": "192.168.77.1"}]},
        ]);
        assert_eq!(
            device_of(&links, IpAddr::from([192, 168, 77, 1])).as_deref(),
            Some("u0")
        );
        assert_eq!(device_of(&links, IpAddr::from([192, 168, 77, 2])), None);
    }
}
