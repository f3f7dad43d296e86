//! Links, addresses and routes through iproute2: one `ip -batch` on the host and one inside the sandbox for each pod. Every
//! function may be called again after a crash half-way.

use std::net::IpAddr;
use std::path::Path;

use corten_api::rules::ip::Family;
use corten_base::command::{CommandError, run};
use ipnet::IpNet;
use sha2::{Digest, Sha256};

use super::{failed, gateway_of, sysctl};
use crate::traits::NetworkError;

/// Everything about one sandbox's link.
pub(super) struct Wiring<'a> {
    pub(super) bridge: &'a str,
    pub(super) netns: &'a Path,
    pub(super) veth: String,
    /// One address per IP family, with the prefix length of its pod CIDR.
    pub(super) addresses: Vec<IpNet>,
    pub(super) mtu: u32,
}

/// Interface names hold 15 bytes: a prefix and a hash of the sandbox id.
pub(super) fn veth_name(sandbox: &str) -> String {
    let digest = Sha256::digest(sandbox.as_bytes());
    format!("ve{}", hex::encode(&digest[..6]))
}

/// A locally administered MAC address that other hosts can compute from the IP address.
pub(super) fn mac(ip: IpAddr) -> String {
    let bytes = match ip {
        IpAddr::V4(ip) => [&[0xc0][..], &ip.octets()].concat(),
        IpAddr::V6(ip) => Sha256::digest(ip.octets())[..5].to_vec(),
    };
    bytes
        .iter()
        .fold("02".to_owned(), |mac, byte| format!("{mac}:{byte:02x}"))
}

/// The line of `ip -batch` that gives a link an address, usable at once.
pub(super) fn add_address(address: IpNet, link: &str) -> String {
    let flags = Family::of(address).choose("", " nodad");
    format!("address replace {address} dev {link}{flags}\n")
}

/// Gives the bridge the gateway address of each CIDR. `renumber` removes its other addresses, which interrupts traffic.
pub(super) async fn ensure_bridge(
    name: &str,
    cidrs: &[IpNet],
    mtu: u32,
    renumber: bool,
) -> Result<(), CommandError> {
    if let Some(primary) = cidrs.first()
        && !exists(name).await
    {
        // Without an address of its own, a bridge takes a port's, and changes it as pods come and go.
        let mac = mac(gateway_of(*primary));
        run(
            "ip",
            &[
                "link", "add", "name", name, "address", &mac, "type", "bridge",
            ],
            "",
        )
        .await?;
    }
    sysctl::ignore_router_advertisements(name);
    let mut batch = format!("link set dev {name} mtu {mtu} up\n");
    if renumber {
        batch.push_str(&format!("address flush dev {name} scope global\n"));
    }
    for cidr in cidrs {
        batch.push_str(&add_address(
            IpNet::new_assert(gateway_of(*cidr), cidr.prefix_len()),
            name,
        ));
    }
    run("ip", &["-batch", "-"], &batch).await.map(drop)
}

/// Loads br_netfilter. It may be built in or modprobe may be missing; only the presence of its settings matters.
pub(super) async fn load_bridge_filter() {
    if !sysctl::bridge_filter(Family::V4).exists()
        && let Err(error) = run("modprobe", &["br_netfilter"], "").await
    {
        tracing::warn!(%error, "cannot load br_netfilter");
    }
}

/// Enables netfilter on bridges. Without it, replies between pods of one node bypass reverse NAT, which breaks Services
/// between them.
pub(super) fn filter_bridge(key: &Path) -> Result<(), String> {
    if !key.exists() {
        return Err(
            "the kernel module br_netfilter is not loaded (modprobe br_netfilter): pods of this node could not reach \
             each other through Services"
                .to_owned(),
        );
    }
    sysctl::set(key, "1").map_err(|error| format!("cannot set {} to 1: {error}", key.display()))
}

pub(super) async fn exists(link: &str) -> bool {
    // Not through /sys: it shows the network namespace of whoever mounted it.
    run("ip", &["link", "show", "dev", link], "").await.is_ok()
}

/// Whether the sandbox has its interface with its address already.
pub(super) async fn is_wired(wiring: &Wiring<'_>) -> bool {
    if !exists(&wiring.veth).await {
        return false;
    }
    let inside = inside(wiring.netns, &["-o", "address", "show", "dev", "eth0"], "").await;
    inside.is_ok_and(|out| {
        wiring
            .addresses
            .iter()
            .all(|address| out.contains(&format!(" {address} ")))
    })
}

pub(super) async fn wire(wiring: &Wiring<'_>) -> Result<(), NetworkError> {
    remove(&wiring.veth).await.map_err(failed)?; // half-made by a process that died
    let Wiring {
        bridge,
        veth,
        mtu,
        addresses,
        ..
    } = wiring;
    let peer = format!("p{}", &veth[1..]);
    let netns = wiring.netns.display();
    let outside = format!(
        "link add name {veth} mtu {mtu} type veth peer name {peer} mtu {mtu}\n\
         link set dev {peer} netns {netns} name eth0\n"
    );
    run("ip", &["-batch", "-"], &outside)
        .await
        .map_err(failed)?;
    let has_ipv6 = addresses.iter().any(|address| address.addr().is_ipv6());
    sysctl::prepare_pod(wiring.netns, has_ipv6)
        .await
        .map_err(failed)?;
    attach(veth, bridge).await.map_err(failed)?;
    let mut within = "link set dev lo up\nlink set dev eth0 up\n".to_owned();
    for address in addresses {
        within.push_str(&add_address(*address, "eth0"));
        within.push_str(&format!(
            "route add default via {} dev eth0\n",
            gateway_of(*address)
        ));
    }
    inside(wiring.netns, &["-batch", "-"], &within)
        .await
        .map(drop)
        .map_err(failed)
}

/// Puts a sandbox's interface on the bridge, which it has left if the bridge was removed and made again.
pub(super) async fn attach(veth: &str, bridge: &str) -> Result<(), CommandError> {
    if !exists(veth).await {
        return Ok(()); // the sandbox is detected as broken and rebuilt
    }
    let script = format!(
        "link set dev {veth} master {bridge} up\n\
         link set dev {veth} type bridge_slave hairpin on\n"
    );
    run("ip", &["-batch", "-"], &script).await.map(drop)
}

/// Removes a link; absent is fine.
pub(super) async fn remove(link: &str) -> Result<(), CommandError> {
    if !exists(link).await {
        return Ok(());
    }
    match run("ip", &["link", "delete", "dev", link], "").await {
        Err(error) if exists(link).await => Err(error),
        _ => Ok(()), // it may go by itself when its namespace does
    }
}

async fn inside(netns: &Path, args: &[&str], input: &str) -> Result<String, CommandError> {
    let net = format!("--net={}", netns.display());
    let mut all = vec![net.as_str(), "ip"];
    all.extend_from_slice(args);
    run("nsenter", &all, input).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_whose_bridge_skips_address_translation_is_not_ready() {
        let dir = tempfile::tempdir().expect("temp dir");
        let key = dir.path().join("bridge-nf-call-iptables");
        let absent = filter_bridge(&key).expect_err("no module");
        assert!(absent.contains("modprobe br_netfilter"), "{absent}");
        for found in ["0\n", "1\n"] {
            std::fs::write(&key, found).expect("key");
            assert_eq!(filter_bridge(&key), Ok(()));
            let now = std::fs::read_to_string(&key).expect("key");
            assert_eq!(now.trim(), "1");
        }
    }

    #[test]
    fn names_fit_the_kernel() {
        let name = veth_name("a-very-long-sandbox-identifier-0123456789");
        assert!(name.len() < 16, "{name}");
        assert_ne!(name, veth_name("another"));
    }
}
