//! The kernel settings of the pod network: forwarding, netfilter on bridges, and IPv6 autoconfiguration.
//!
//! Invariant: neither the host nor a pod takes routes from a pod's router advertisements.

use std::io;
use std::path::{Path, PathBuf};

use corten_api::rules::ip::Family;
use nix::sched::{CloneFlags, setns};

/// One directory per interface, and `all` and `default`. Absent on a kernel without IPv6.
const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// Enables forwarding. A failure is only logged, because the host may be configured by other means.
pub(super) fn forwarding(family: Family) {
    let enabled = match family {
        Family::V4 => set(Path::new("/proc/sys/net/ipv4/ip_forward"), "1"),
        Family::V6 => forward_ipv6(Path::new(IPV6)),
    };
    if let Err(error) = enabled {
        tracing::warn!(%family, %error, "cannot enable forwarding; pods may not reach each other");
    }
}

/// Forwarding makes an interface with `accept_ra=1` ignore its router, and the host would lose its default route.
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

/// For the host's links that face pods.
pub(super) fn ignore_router_advertisements(link: &str) {
    if let Err(error) = static_ipv6(link) {
        tracing::warn!(link, %error, "cannot turn off IPv6 autoconfiguration");
    }
}

/// Prepares a pod's `eth0` before it is up. A pod without an IPv6 address gets no link-local one either.
pub(super) async fn prepare_pod(netns: &Path, has_ipv6: bool) -> io::Result<()> {
    let netns = std::fs::File::open(netns)?;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let prepare = move || {
        setns(netns, CloneFlags::CLONE_NEWNET)?;
        static_ipv6("eth0")?;
        set_ipv6("eth0", "disable_ipv6", if has_ipv6 { "0" } else { "1" })
    };
    // `setns` is per thread, so it must not run on one of tokio's.
    std::thread::Builder::new().spawn(move || sender.send(prepare()))?;
    receiver.await.map_err(io::Error::other)?
}

/// Duplicate address detection would delay the first packet by a second, and these addresses are unique.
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

/// The setting that shows bridged packets of a family to netfilter.
pub(super) fn bridge_filter(family: Family) -> PathBuf {
    format!("/proc/sys/net/bridge/bridge-nf-call-{}tables", family.nft()).into()
}

/// Writes only a different value, since /proc/sys may be read-only.
pub(super) fn set(key: &Path, value: &str) -> io::Result<()> {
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
