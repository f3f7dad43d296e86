//! What the host must have for the rules to work: a local route to the cluster DNS address, forwarding, and some route towards
//! Service addresses so that local packets reach the output hook. Idempotent; run at start and when things change.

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

/// Where cluster DNS listens. Port 53 is translated to it, because a DNS server of the host may have that on every address.
pub const DNS_PORT: u16 = 10253;
/// The UDP port of the node agent's tunnel.
pub const VXLAN_PORT: u16 = 8472;
/// Unlike the table of Services, it is written without the API.
const DNS_TABLE: &str = "corten-dns";
/// TCP connections that may wait for cluster DNS: as many as it serves at once.
const DNS_BACKLOG: i32 = 1_024;
/// What another program removes is back within 2 s.
const REPAIR_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// Keeps the DNS address with its rules, if there is one, and the routes to `services` in the kernel. Never returns.
/// The DNS address `is_reserved` if it is one of the cluster's Service addresses.
pub async fn keep(
    dns: Option<IpAddr>,
    is_reserved: bool,
    services: Vec<IpNet>,
    node_ip: Option<IpAddr>,
) {
    let (monitor, mut is_written) = (Monitor::open().ok(), false);
    loop {
        if let Some(dns) = dns.filter(|it| !is_written || !has_dns_rules(*it)) {
            let written = write_dns_table(dns, is_reserved).await;
            is_written = written
                .inspect_err(|error| tracing::error!(%error, "pods have no DNS"))
                .is_ok();
            // A client that keeps its socket, as nginx does, would never be translated.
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

/// Leaves the DNS address to a Service: removes its route, its rules and the flows that they have translated.
pub async fn remove_dns(dns: IpAddr) -> std::io::Result<()> {
    crate::nft::remove(Family::of(dns).nft(), DNS_TABLE)
        .await
        .map_err(std::io::Error::other)?;
    let remove = move || {
        route::delete_local(dns)?;
        // Release 0.2 had the address on `lo`.
        address::delete("lo", dns.into())?;
        conntrack::delete(&|it| it.reply_source == (dns, DNS_PORT).into())?;
        Ok(())
    };
    corten_base::tasks::blocking(remove).await?
}

/// False only if the kernel says that they are missing.
pub fn has_dns_rules(dns: IpAddr) -> bool {
    nftables::has_rules(Family::of(dns).nft(), DNS_TABLE, "translate").unwrap_or(true)
}

/// Binds the non-blocking sockets of cluster DNS. They have `IP_TRANSPARENT`, which lets them bind an address that no link has. It takes a
/// capability to set it, so the rules also recognize them by it.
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
        // With UDP this option would let other processes share the port.
        setsockopt(&socket, sockopt::ReuseAddr, &(kind == SocketType::STREAM))?;
        net::bind(&socket, &address)?;
        Ok(socket)
    };
    let udp = bind(SocketType::DGRAM)?;
    let tcp = bind(SocketType::STREAM)?;
    net::listen(&tcp, DNS_BACKLOG)?;
    Ok((udp.into(), tcp.into()))
}

/// The rules outlive the proxy, and any user can bind [`DNS_PORT`] meanwhile. So only a socket from [`bind_dns`] gets
/// queries. A port below 1024 would not do: some hosts open those to all, and after a rollback flows would still lead there.
pub async fn write_dns_table(dns: IpAddr, is_reserved: bool) -> Result<(), CommandError> {
    let (ip, table) = (Family::of(dns).nft(), dns_table(dns, is_reserved));
    let rule = format!(
        "add rule {ip} {DNS_TABLE} filter-input {ip} daddr {dns} meta l4proto {{ tcp, udp }} th dport {DNS_PORT}"
    );
    let guarded = format!("{table}{rule} socket transparent 1 accept\n{rule} drop\n");
    if let Err(error) = crate::nft::apply(&guarded).await {
        crate::nft::apply(&table).await?;
        // The first failure may have had another cause.
        if crate::nft::apply(&guarded).await.is_ok() {
            return Ok(());
        }
        tracing::warn!(%error, "without the kernel module nft_socket, local users can take the place of cluster DNS");
    }
    Ok(())
}

/// The nftables table for the cluster's DNS address. Its NAT rules run before those of host ports.
/// While no socket is open, a query gets no ICMP error, so that the
/// client asks again instead of failing. An address that `is_reserved` for DNS leads to no other port of the host.
fn dns_table(dns: IpAddr, is_reserved: bool) -> String {
    let (ip, icmp) = (
        Family::of(dns).nft(),
        Family::of(dns).choose("icmp", "icmpv6"),
    );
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

/// Sets what forwarding needs. A read-only /proc (set by whoever runs the host) is reported, not fatal.
pub async fn sysctls(has_ipv6: bool) {
    // Errors are ignored: the modules may be built in. Writing the sysctls below detects their absence.
    let _ = run("modprobe", &["-a", "br_netfilter", "nf_conntrack"], "").await;
    let ipv6 = has_ipv6.then_some(("net/bridge/bridge-nf-call-ip6tables", "1"));
    let common = [
        ("net/ipv4/ip_forward", "1"),
        // Without it replies between pods of one bridge bypass address translation.
        ("net/bridge/bridge-nf-call-iptables", "1"),
        // kube-proxy's value. With the kernel's 60 s, a half-closed connection loses its translation.
        ("net/netfilter/nf_conntrack_tcp_timeout_close_wait", "3600"),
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

/// Makes the host receive packets for the cluster DNS address. No link gets that address, because programs such as Spark take
/// the first address that they find on a link for the host's own.
pub fn dns_address(ip: IpAddr) -> corten_net::Result<()> {
    route::add_local(ip)?;
    // Release 0.2 had the address on `lo`. The route comes first, so that no query is lost in between.
    address::delete("lo", ip.into())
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
