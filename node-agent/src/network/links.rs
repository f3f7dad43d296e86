//! Sets up the pod network's bridge and the veth pair of each sandbox. Every function blocks, and is safe to call again
//! after a crash half-way.

use std::io;
use std::path::PathBuf;

use corten_api::rules::ip::mac_of;
use corten_net::route::NextHop;
use corten_net::{address, link, namespace, route};
use ipnet::IpNet;
use sha2::{Digest, Sha256};

use super::{gateway_of, sysctl};

/// The name of a pod's end of its veth pair.
pub(super) const POD_LINK: &str = "eth0";

/// The settings of the veth pair that connects one sandbox to the bridge.
pub(super) struct Wiring {
    pub(super) bridge: String,
    pub(super) netns: PathBuf,
    pub(super) veth: String,
    /// One address per IP family, with the prefix length of its pod CIDR.
    pub(super) addresses: Vec<IpNet>,
    pub(super) mtu: u32,
}

/// The name of the host's end of a sandbox's veth pair: a prefix and a hash of the sandbox ID, because interface names
/// are limited to 15 bytes.
pub(super) fn veth_name(sandbox: &str) -> String {
    let digest = Sha256::digest(sandbox.as_bytes());
    format!("ve{}", hex::encode(&digest[..6]))
}

/// Creates the pod bridge if it is missing, and gives it the gateway address of each pod CIDR. With `renumber`, the
/// bridge's existing addresses are removed first, which interrupts traffic.
pub(super) fn ensure_bridge(
    name: &str,
    cidrs: &[IpNet],
    mtu: u32,
    renumber: bool,
) -> io::Result<()> {
    if let Some(primary) = cidrs.first()
        && !link::exists(name)?
    {
        // The bridge gets a fixed MAC address. Otherwise it would take the MAC address of one of its ports, and change
        // it as pods come and go.
        link::add_bridge(name, mac_of(gateway_of(*primary)))?;
    }
    sysctl::ignore_router_advertisements(name);
    link::set_up(name, Some(mtu))?;
    if renumber {
        for old in addresses_of(name)? {
            if !matches!(old, IpNet::V6(net) if net.addr().is_unicast_link_local()) {
                address::delete(name, old)?;
            }
        }
    }
    for cidr in cidrs {
        address::replace(
            name,
            IpNet::new_assert(gateway_of(*cidr), cidr.prefix_len()),
        )?;
    }
    Ok(())
}

/// Connects a sandbox to the bridge. An interface that has its addresses already is kept.
pub(super) fn wire(wiring: &Wiring) -> io::Result<()> {
    let Wiring {
        bridge,
        netns,
        veth,
        addresses,
        mtu,
    } = wiring;
    let has_addresses = || -> io::Result<bool> {
        let present = namespace::within(netns, || addresses_of(POD_LINK))??;
        Ok(addresses.iter().all(|address| present.contains(address)))
    };
    if !(link::exists(veth)? && has_addresses()?) {
        // An agent process that died may have left the veth pair half configured.
        link::delete(veth)?;
        link::add_veth(veth, POD_LINK, netns, *mtu)?;
        attach(veth, bridge)?;
    }
    namespace::within(netns, || {
        sysctl::prepare_pod(POD_LINK, addresses.iter().any(|it| it.addr().is_ipv6()))?;
        link::set_up("lo", None)?;
        link::set_up(POD_LINK, None)?;
        for own in addresses {
            address::replace(POD_LINK, *own)?;
            let default = IpNet::new_assert(own.addr(), 0);
            route::replace(default, NextHop::Gateway(gateway_of(*own)))?;
        }
        Ok(())
    })?
}

/// Attaches the host's end of a sandbox's veth pair to the bridge. This is also needed for existing sandboxes after the
/// bridge was removed and created again.
pub(super) fn attach(veth: &str, bridge: &str) -> io::Result<()> {
    // A missing veth interface is no error here. A sandbox without its interface is detected as broken elsewhere, and
    // is rebuilt.
    if link::exists(veth)? {
        // A bridge hands some frames to the host on the port itself, where the bridge's `accept_ra` setting does not
        // apply. So each port must ignore router advertisements too.
        sysctl::ignore_router_advertisements(veth);
        link::attach(veth, bridge)?;
        link::set_up(veth, None)?;
    }
    Ok(())
}

fn addresses_of(link: &str) -> io::Result<Vec<IpNet>> {
    let own = address::list()?.into_iter().filter(|it| it.link == link);
    Ok(own.map(|it| it.address).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_the_kernel() {
        let name = veth_name("a-very-long-sandbox-identifier-0123456789");
        assert!(name.len() < 16, "{name}");
        assert_ne!(name, veth_name("another"));
    }

    #[test]
    fn the_host_takes_no_router_advertisements_on_the_veth_of_a_pod() {
        let alone = std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("tests run as root");
            let here = std::path::Path::new("/proc/thread-self/ns/net");
            link::add_bridge("bridge", [2, 0, 0, 0, 0, 1]).expect("a bridge");
            link::add_veth("veth", POD_LINK, here, 1450).expect("a veth pair");
            let key = "/proc/sys/net/ipv6/conf/veth/accept_ra";
            // A kernel without IPv6 has no such setting.
            if std::fs::write(key, "1").is_ok() {
                attach("veth", "bridge").expect("attached");
                assert_eq!(std::fs::read_to_string(key).expect("the setting"), "0\n");
            }
        });
        alone.join().expect("no panic");
    }
}
