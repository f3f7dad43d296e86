//! The kernel settings of the pod network: forwarding, netfilter on bridges, and IPv6 autoconfiguration.
//!
//! Invariant: neither the host nor a pod takes routes from a pod's router advertisements.

use std::io;
use std::path::{Path, PathBuf};

use corten_api::rules::ip::Family;
use corten_base::command::run;

use crate::traits::NetworkError;

/// The directory of the IPv6 sysctls. It has a subdirectory for each interface, and `all` and `default`. It is absent
/// on a kernel without IPv6.
const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// Enables IP forwarding for an IP family, unless it is already on.
pub(super) fn forwarding(family: Family) -> Result<(), NetworkError> {
    let key = family.choose(
        PathBuf::from("/proc/sys/net/ipv4/ip_forward"),
        Path::new(IPV6).join("all/forwarding"),
    );
    match family {
        Family::V6 if !is(&key, "1") => forward_ipv6(Path::new(IPV6)),
        _ => set(&key, "1"),
    }
    .map_err(|cause| NetworkError::Write(key, cause))
}

/// Sets whether packets from 127.0.0.1 may be routed to the bridge (`route_localnet`), which host ports need. The
/// nftables table for host ports drops packets with loopback addresses that come from the bridge.
pub(super) fn route_loopback(bridge: &str, is_on: bool) {
    let key = format!("/proc/sys/net/ipv4/conf/{bridge}/route_localnet");
    if let Err(error) = set(key.as_ref(), if is_on { "1" } else { "0" }) {
        tracing::warn!(key, %error, "host ports may not answer at 127.0.0.1");
    }
}

/// Lets `link` accept packets from sources that are routed by another link (`rp_filter` in loose mode). Two nodes do not
/// change their routes at the same instant. The kernel takes the higher of this value and that for all links.
pub(super) fn accept_asymmetric_routes(link: &str) {
    let key = format!("/proc/sys/net/ipv4/conf/{link}/rp_filter");
    if let Err(error) = set(key.as_ref(), "2") {
        tracing::debug!(key, %error, "cannot loosen the check of source addresses");
    }
}

/// Enables IPv6 forwarding, after changing `accept_ra` from 1 to 2 on the interfaces under `conf`. Forwarding makes an
/// interface with `accept_ra=1` ignore router advertisements, and the host would lose its default route.
fn forward_ipv6(conf: &Path) -> io::Result<()> {
    for entry in conf.read_dir()? {
        let link = entry?.path();
        let is_interface = !link.ends_with("all") && !link.ends_with("default");
        if is_interface && is(&link.join("accept_ra"), "1") && is(&link.join("forwarding"), "0") {
            set(&link.join("accept_ra"), "2")?;
        }
    }
    set(&conf.join("all/forwarding"), "1")
}

/// Turns off IPv6 autoconfiguration on a host interface that faces pods. A failure is only logged.
pub(super) fn ignore_router_advertisements(link: &str) {
    if let Err(error) = static_ipv6(link) {
        tracing::warn!(link, %error, "cannot turn off IPv6 autoconfiguration");
    }
}

/// Sets the IPv6 sysctls of a pod's interface. Must be called inside the pod's network namespace, before the interface
/// is up. A pod without an IPv6 address gets no link-local address either.
pub(super) fn prepare_pod(link: &str, has_ipv6: bool) -> io::Result<()> {
    static_ipv6(link)?;
    set_ipv6(link, "disable_ipv6", if has_ipv6 { "0" } else { "1" })
}

/// Turns off router advertisements and IPv6 duplicate address detection on `link`. Duplicate address detection would
/// delay the first packet by a second, and the pod network's addresses are unique.
fn static_ipv6(link: &str) -> io::Result<()> {
    set_ipv6(link, "accept_ra", "0")?;
    set_ipv6(link, "accept_dad", "0")
}

fn set_ipv6(link: &str, key: &str, value: &str) -> io::Result<()> {
    match set(&Path::new(IPV6).join(link).join(key), value) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// The path of the sysctl that passes bridged packets of an IP family to netfilter.
pub(super) fn bridge_filter(family: Family) -> PathBuf {
    format!("/proc/sys/net/bridge/bridge-nf-call-{}tables", family.nft()).into()
}

/// Tries to load the kernel module `br_netfilter`. A failure is ignored, because the module may be built in or
/// `modprobe` may be missing. All that matters is that the module's sysctls exist.
pub(super) async fn load_bridge_filter() {
    if !bridge_filter(Family::V4).exists()
        && let Err(error) = run("modprobe", &["br_netfilter"], "").await
    {
        tracing::warn!(%error, "cannot load br_netfilter");
    }
}

/// Enables netfilter on bridges. Without it, replies between pods of one node bypass reverse NAT, which breaks Services
/// between them.
pub(super) fn filter_bridge(key: &Path) -> Result<(), NetworkError> {
    if !key.exists() {
        return Err(NetworkError::NoBridgeFilter);
    }
    set(key, "1").map_err(|cause| NetworkError::Write(key.to_owned(), cause))
}

/// Writes a sysctl unless it already has `value`, because `/proc/sys` may be read-only.
fn set(key: &Path, value: &str) -> io::Result<()> {
    if is(key, value) {
        Ok(())
    } else {
        std::fs::write(key, value)
    }
}

fn is(key: &Path, value: &str) -> bool {
    std::fs::read_to_string(key).is_ok_and(|now| now.trim() == value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_whose_bridge_skips_address_translation_is_not_ready() {
        let dir = tempfile::tempdir().expect("temp dir");
        let key = dir.path().join("bridge-nf-call-iptables");
        let absent = filter_bridge(&key).expect_err("no module").to_string();
        assert!(absent.contains("modprobe br_netfilter"), "{absent}");
        for found in ["0\n", "1\n"] {
            std::fs::write(&key, found).expect("key");
            filter_bridge(&key).expect("enabled");
            let now = std::fs::read_to_string(&key).expect("key");
            assert_eq!(now.trim(), "1");
        }
    }

    #[test]
    fn an_uplink_keeps_listening_to_its_router_when_forwarding_starts() {
        let dir = tempfile::tempdir().unwrap();
        let links = [
            ("all", "1", "1"),
            ("default", "1", "1"),
            ("uplink", "1", "2"),
            ("bridge", "0", "0"),
        ];
        for (link, before, _) in links {
            let link = dir.path().join(link);
            std::fs::create_dir(&link).unwrap();
            set(&link.join("accept_ra"), before).unwrap();
            set(&link.join("forwarding"), "0").unwrap();
        }
        forward_ipv6(dir.path()).unwrap();
        assert!(is(&dir.path().join("all/forwarding"), "1"));
        for (link, _, after) in links {
            assert!(
                is(&dir.path().join(link).join("accept_ra"), after),
                "{link}"
            );
        }
    }
}
