//! Checks of a host before `init` or `join` changes anything. All problems are reported together.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Result, ensure};

use crate::cluster::ports;
use crate::host::config::Installation;
use crate::host::render::render;

/// Room for a release, the store's 256 MiB reserve, and a first image.
const FREE_BYTES_MIN: u64 = 1 << 30;
const NODE_PORTS: [u16; 5] = [
    ports::METRICS,
    ports::HOST,
    ports::NODE_AGENT,
    ports::NODE_AGENT_HEALTH,
    ports::PROXY,
];
const SERVER_PORTS: [u16; 6] = [
    ports::API,
    ports::STORE_CLIENT,
    ports::STORE_PEER,
    ports::STORE_METRICS,
    ports::SCHEDULER,
    ports::CONTROLLERS,
];

pub(super) fn check(installation: &Installation) -> Result<()> {
    let mut problems = network(installation);
    let data = installation.layout.data_dir();
    // The directory itself may be the mount point of a disk for the store.
    let mut entries = data
        .join("store")
        .read_dir()
        .into_iter()
        .flatten()
        .flatten();
    if entries.any(|entry| entry.file_name() != "lost+found") {
        problems.push(format!(
            "{} holds another cluster's data: run `corten down` and move it away",
            data.display()
        ));
    }
    if let Some(existing) = data.ancestors().find(|dir| dir.exists()) {
        let disk = rustix::fs::statvfs(existing)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free < FREE_BYTES_MIN {
            problems.push(format!(
                "the disk of {} has {} MiB free: make room for {} MiB",
                data.display(),
                free >> 20,
                FREE_BYTES_MIN >> 20
            ));
        }
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed =
        |program: &&str| std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    for (programs, package) in [
        (&["ip"][..], "iproute2"),
        (&["nft"], "nftables"),
        (&["crun", "runc"], "crun"),
    ] {
        if !programs.iter().any(is_installed) {
            problems.push(format!(
                "{} is not in PATH: install {package}",
                programs.join(" or ")
            ));
        }
    }
    let invalid = installation
        .roles()
        .iter()
        .filter_map(|role| render(installation, *role).err());
    problems.extend(invalid.map(|error| format!("{error:#}")));
    ensure!(
        problems.is_empty(),
        "this host is not ready, and nothing was changed:\n  {}",
        problems.join("\n  ")
    );
    Ok(())
}

fn network(installation: &Installation) -> Vec<String> {
    let (ip, cluster) = (installation.host.ip, &installation.cluster);
    let mut problems = Vec::new();
    for ip in std::iter::once(ip).chain(installation.host.secondary_ip) {
        if ip.is_loopback() || ip.is_unspecified() || TcpListener::bind((ip, 0)).is_err() {
            problems.push(format!(
                "{ip} is not an external address of this host: correct --node-ip"
            ));
        }
        if cluster.networks.contains(ip) {
            problems.push(format!(
                "{ip} is inside the pod or Service network: see [networks] in cluster.toml"
            ));
        }
    }
    let mut ports = NODE_PORTS.to_vec();
    if installation.is_server() {
        ports.extend(SERVER_PORTS);
        if let Some(vip) = cluster
            .vip
            .filter(|vip| !vip.contains(&ip) || vip.addr() == ip)
        {
            problems.push(format!(
                "the virtual IP {vip} must be an unused address in the network of {ip}"
            ));
        }
    }
    ports.retain(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_err());
    problems.extend(
        ports
            .iter()
            .map(|port| format!("port {port} is in use: stop what `ss -ltnp` shows there")),
    );
    problems
}
