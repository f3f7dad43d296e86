//! Prepares the host's network for the proxy: a local route and NAT rules for the cluster DNS address, IP forwarding,
//! and a route towards the Service addresses so that the host's own packets reach the netfilter output hook. Every step
//! is idempotent, and runs at the start and whenever the host's network changes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::Path;

use corten_api::rules::ip::Family;
use corten_base::command::{CommandError, run};
use corten_base::ticks;
use corten_net::monitor::Monitor;
use corten_net::route::{self, NextHop};
use corten_net::{address, conntrack, nftables};
use ipnet::IpNet;
use nix::sys::socket::{setsockopt, sockopt};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

/// The port on which cluster DNS really listens. Port 53 is translated to it by NAT, because a DNS server of the host
/// may have bound port 53 on every address.
pub const DNS_PORT: u16 = 10253;
/// The UDP port of the node agent's VXLAN tunnel.
pub const VXLAN_PORT: u16 = 8472;
/// The name of the nftables table for the cluster DNS address. Unlike the table for Services, it can be written without
/// the API server.
const DNS_TABLE: &str = "corten-dns";
/// The listen backlog of the TCP socket of cluster DNS. It equals the number of connections that the server handles at
/// once.
const DNS_BACKLOG: i32 = 1_024;
/// How often the proxy checks its DNS rules and routes. Anything that another program removes is back within 2 s.
const REPAIR_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// Keeps the route and the rules for the cluster DNS address `dns`, if there is one, and the routes to the `services`
/// CIDRs in the kernel. `is_reserved` says whether the DNS address is within the cluster's Service CIDR. Never returns.
pub async fn keep(
    dns: Option<IpAddr>,
    is_reserved: bool,
    services: Vec<IpNet>,
    node_ip: Option<IpAddr>,
) {
    let monitor = Monitor::open().ok();
    let mut is_written = false;
    loop {
        if let Some(dns) = dns.filter(|it| !is_written || !has_dns_rules(*it)) {
            let written = write_dns_table(dns, is_reserved).await;
            is_written = written
                .inspect_err(|error| tracing::error!(%error, "pods have no DNS"))
                .is_ok();
            // The conntrack entries of DNS flows from before the NAT rule are deleted. Otherwise a client that keeps
            // its socket, as nginx does, would never be translated.
            let untranslated =
                move |it: &conntrack::Connection| it.reply_source == (dns, 53).into();
            let _ = corten_base::tasks::blocking(move || conntrack::delete(&untranslated)).await;
        }
        if monitor.as_ref().is_none_or(Monitor::has_changed) {
            let services = services.clone();
            let restored = corten_base::tasks::blocking(move || {
                service_routes(&services, node_ip);
                dns.map_or(Ok(()), route::add_local)
            });
            if let Ok(Err(error)) = restored.await {
                tracing::error!(%error, "pods have no DNS");
            }
        }
        ticks::next(REPAIR_INTERVAL).await;
    }
}

/// Removes the route and the rules of the built-in cluster DNS, and the conntrack entries that those rules have
/// translated, so that a Service can have the address.
pub async fn remove_dns(dns: IpAddr) -> std::io::Result<()> {
    crate::nft::remove(Family::of(dns).nft(), DNS_TABLE)
        .await
        .map_err(std::io::Error::other)?;
    let remove = move || {
        route::delete_local(dns)?;
        // Release 0.2 put the DNS address on `lo`, so it is removed from there too.
        address::delete("lo", dns.into())?;
        conntrack::delete(&|it| it.reply_source == (dns, DNS_PORT).into())?;
        Ok(())
    };
    corten_base::tasks::blocking(remove).await?
}

/// Whether the nftables rules for the cluster DNS address are in the kernel. Also true if the kernel cannot be asked.
pub fn has_dns_rules(dns: IpAddr) -> bool {
    nftables::has_rules(Family::of(dns).nft(), DNS_TABLE, "translate").unwrap_or(true)
}

/// Binds the non-blocking UDP and TCP sockets of cluster DNS. They have `IP_TRANSPARENT`, which lets them bind an
/// address that no interface has. Setting that option takes a capability, so the nftables rules also use it to
/// recognize these sockets.
pub fn bind_dns(address: SocketAddr) -> std::io::Result<(UdpSocket, TcpListener)> {
    let family = Family::of(address.ip()).choose(AddressFamily::INET, AddressFamily::INET6);
    let bind = |kind| -> std::io::Result<OwnedFd> {
        let socket = net::socket_with(
            family,
            kind,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        )?;
        setsockopt(&socket, sockopt::IpTransparent, &true)?;
        // `SO_REUSEADDR` is set only for TCP, because with UDP it would let other processes share the port.
        setsockopt(&socket, sockopt::ReuseAddr, &(kind == SocketType::STREAM))?;
        net::bind(&socket, &address)?;
        Ok(socket)
    };
    let udp = bind(SocketType::DGRAM)?;
    let tcp = bind(SocketType::STREAM)?;
    net::listen(&tcp, DNS_BACKLOG)?;
    Ok((udp.into(), tcp.into()))
}

/// Writes the nftables table for the cluster DNS address. The rules outlive the proxy, and any user can bind
/// [`DNS_PORT`] while the proxy is down. So the rules deliver queries only to a socket from [`bind_dns`].
///
/// Moving cluster DNS to a privileged port below 1024 would not keep other users from taking its place. Some hosts open
/// those ports to all users, and after a rollback to an earlier release, existing flows would still lead to that port.
pub async fn write_dns_table(dns: IpAddr, is_reserved: bool) -> Result<(), CommandError> {
    let ip = Family::of(dns).nft();
    let table = dns_table(dns, is_reserved);
    let rule = format!(
        "add rule {ip} {DNS_TABLE} filter-input {ip} daddr {dns} meta l4proto {{ tcp, udp }} th dport {DNS_PORT}"
    );
    let guarded = format!("{table}{rule} socket transparent 1 accept\n{rule} drop\n");
    if let Err(error) = crate::nft::apply(&guarded).await {
        crate::nft::apply(&table).await?;
        // The table with the `socket` match is tried once more, because the first failure may have had a cause other
        // than a missing `nft_socket` module.
        if crate::nft::apply(&guarded).await.is_ok() {
            return Ok(());
        }
        tracing::warn!(%error, "without the kernel module nft_socket, local users can take the place of cluster DNS");
    }
    Ok(())
}

/// The nft script for the table of the cluster DNS address. Its NAT rules run before those of host ports. While no DNS
/// socket is open, a query gets no ICMP error, so that the client asks again instead of failing. If the address
/// `is_reserved` for DNS, all other ports of the host are blocked on it.
fn dns_table(dns: IpAddr, is_reserved: bool) -> String {
    let ip = Family::of(dns).nft();
    let icmp = Family::of(dns).choose("icmp", "icmpv6");
    let listener = SocketAddr::new(dns, DNS_PORT);
    let others = if is_reserved { "drop" } else { "accept" };
    format!(
        "add table {ip} {DNS_TABLE}\ndelete table {ip} {DNS_TABLE}\ntable {ip} {DNS_TABLE} {{
  chain translate {{ {ip} daddr {dns} meta l4proto {{ tcp, udp }} th dport 53 dnat to {listener}; }}
  chain nat-prerouting {{ type nat hook prerouting priority -103; jump translate; }}
  chain nat-output {{ type nat hook output priority -103; jump translate; }}
  chain filter-input {{
    type filter hook input priority -5;
    {ip} daddr {dns} ct state new meta l4proto {{ tcp, udp, sctp }} th dport != {DNS_PORT} {others}
  }}
  chain filter-output {{
    type filter hook output priority -5;
    {ip} saddr {dns} {icmp} type destination-unreachable ct status dnat drop
  }}
}}
"
    )
}

/// Loads the kernel modules and sets the sysctls that forwarding Service traffic needs. If the host's operator has made
/// `/proc` read-only, that is logged and is not fatal.
pub async fn sysctls(has_ipv6: bool) {
    // Errors are ignored: the modules may be built in. Writing the sysctls below detects their absence.
    let _ = run("modprobe", &["-a", "br_netfilter", "nf_conntrack"], "").await;
    let ipv6 = has_ipv6.then_some(("net/bridge/bridge-nf-call-ip6tables", "1"));
    let common = [
        ("net/ipv4/ip_forward", "1"),
        // Without this setting, replies between pods on the same bridge bypass address translation.
        ("net/bridge/bridge-nf-call-iptables", "1"),
    ];
    for (key, value) in common.into_iter().chain(ipv6) {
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

/// The addresses on which this node serves NodePorts: all its addresses except loopback addresses.
pub fn addresses() -> BTreeSet<IpAddr> {
    interface_addresses()
        .map(|address| address.addr())
        .collect()
}

/// This node's addresses that have a subnet, which excludes /32 and /128 addresses. An announced load balancer address
/// is never among them.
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

/// Makes the host receive packets for the cluster DNS address. No link gets that address, because programs such as Spark take
/// the first address that they find on a link for the host's own.
pub fn dns_address(ip: IpAddr) -> corten_net::Result<()> {
    route::add_local(ip)?;
    // Release 0.2 put the DNS address on `lo`. It is removed only after the local route is added, so that no query is
    // lost in between.
    address::delete("lo", ip.into())
}

/// Adds a route to each Service CIDR through the interface that has the node's address, if the host has no default
/// route. Without any route, the host's processes cannot even try to reach a Service address. No packet really takes
/// the route, because its destination is rewritten first.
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
        Some(own)
            if !route::has_default(cidr.addr())?
                && !route::destinations()?.contains(&cidr.trunc()) =>
        {
            let source = (Family::of(node_ip) == Family::of(cidr)).then_some(node_ip);
            route::replace(cidr, NextHop::Link(&own.link, source))
        }
        _ => Ok(()),
    }
}
