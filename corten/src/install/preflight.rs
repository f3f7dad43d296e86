//! Checks of a host before `init` or `join` changes anything. All problems are reported together.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Result, ensure};

use super::check::Finding;
use crate::cluster::roles::Role;
use crate::cluster::{Networks, ports};
use crate::host::config::Installation;
use crate::host::health::disk::{self, FREE_BYTES_MIN};
use crate::host::layout::Layout;
use crate::host::render::render;
use crate::host::steps::Progress;

const NODE_PORTS: [u16; 3] = [corten_proxy::host::DNS_PORT, ports::METRICS, ports::HOST];
/// The ports that must be free only on a host that will run the node agent. An upstream kubelet uses the same ports,
/// and its package starts it before the host joins.
const AGENT_PORTS: [u16; 2] = [ports::NODE_AGENT, ports::NODE_AGENT_HEALTH];
const SERVER_PORTS: [u16; 7] = [
    ports::API,
    ports::STORE_CLIENT,
    ports::STORE_PEER,
    ports::STORE_METRICS,
    ports::SCHEDULER,
    ports::CONTROLLERS,
    ports::RELEASES,
];

pub(super) async fn check(installation: &Installation, progress: Progress<'_>) -> Result<()> {
    let mut problems = network(installation);
    problems.extend(resources(
        &installation.layout,
        &installation.cluster.networks,
        installation.roles(),
    ));
    for finding in Box::pin(super::check::of_host(
        &installation.layout,
        &installation.cluster.networks,
        installation.roles(),
    ))
    .await
    {
        match finding {
            Finding::Problem(text) => problems.push(text),
            Finding::Warning(text) => progress("warning", &text),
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

/// Checks that a host that is not installed yet has the ports of `roles` free, no store data of another cluster, and
/// a writable disk with enough space. Returns the problems found.
pub(super) fn resources(layout: &Layout, networks: &Networks, roles: &[Role]) -> Vec<String> {
    let proxy = networks.proxy_port();
    let ports = NODE_PORTS
        .iter()
        .chain([&proxy])
        .chain(
            AGENT_PORTS
                .iter()
                .filter(|_| roles.contains(&Role::NodeAgent)),
        )
        .chain(SERVER_PORTS.iter().filter(|_| roles.contains(&Role::Store)));
    let taken = ports.filter(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, **port)).is_err());
    let mut problems: Vec<_> = taken
        .map(|port| format!("port {port} is in use: stop what `ss -ltnp` shows there"))
        .collect();
    let data = layout.data_dir();
    // Look at the store directory's contents and ignore `lost+found`, because the directory itself may be the mount
    // point of a disk for the store.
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
    let measured = disk::measure(&data);
    if let Some(space) = measured
        .space
        .filter(|space| space.free_bytes < FREE_BYTES_MIN)
    {
        problems.push(format!(
            "the disk of {} has {} MiB free: make room for {} MiB",
            data.display(),
            space.free_bytes >> 20,
            FREE_BYTES_MIN >> 20
        ));
    } else if measured.write.is_err() {
        problems.extend(
            measured
                .problems(&data)
                .into_iter()
                .map(|problem| problem.message),
        );
    }
    problems
}

fn network(installation: &Installation) -> Vec<String> {
    let ip = installation.host.ip;
    let cluster = &installation.cluster;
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
    if installation.is_server()
        && let Some(vip) = cluster
            .vip
            .filter(|vip| !vip.contains(&ip) || vip.addr() == ip)
    {
        problems.push(format!(
            "the virtual IP {vip} must be an unused address in the network of {ip}"
        ));
    }
    problems
}
