//! Moves a worker to its host's new address, as after a new DHCP lease. Its pods keep running.
//!
//! A server stays where it is, because other hosts know its store member and its API server by address.

use std::net::UdpSocket;
use std::time::Duration;

use anyhow::Result;

use crate::cluster::roles::Role;
use crate::host::config::{Installation, Stage};
use crate::host::context::Context;
use crate::host::units::Unit;

/// A new address counts once two checks in a row have seen it.
const INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(context: Context) {
    let Installation { host, cluster, .. } = &*context.installation;
    let mut seen = None;
    while host.is_ip_detected && crate::host::tick(INTERVAL, &context.shutdown).await {
        let is_gone = UdpSocket::bind((host.ip, 0))
            .is_err_and(|it| it.kind() == std::io::ErrorKind::AddrNotAvailable);
        let new = is_gone
            .then(|| crate::cluster::address(cluster.networks.family()).ok())
            .flatten()
            .filter(|it| !cluster.networks.contains(*it));
        if let Some(ip) = std::mem::replace(&mut seen, new).filter(|it| Some(*it) == new) {
            tracing::warn!(old = %host.ip, new = %ip, "this host's address has changed");
            if let Err(error) = move_to(&context, ip).await {
                tracing::error!("cannot follow the new address: {error:#}");
            }
        }
    }
}

/// The daemon restarts last, and then asks for a serving certificate with the new address.
async fn move_to(context: &Context, ip: std::net::IpAddr) -> Result<()> {
    let mut installation = Installation::load(&context.installation.layout)?;
    anyhow::ensure!(
        installation.host.stage == Stage::Installed,
        "the host is joining or leaving"
    );
    installation.host.ip = ip;
    installation.advance(Stage::Installed)?;
    for role in [Role::NodeAgent, Role::Proxy] {
        context.units.restart(role.into()).await?;
    }
    // The tunnel has the old source address. The agent makes a new one, and a host without a tunnel has nothing to delete.
    let _ = corten_base::command::run("ip", &["link", "delete", "corten-vxlan"], "").await;
    context.units.restart(Unit::Host).await
}
