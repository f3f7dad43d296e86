//! The host daemon's task that moves a host to its new IP address, as after a new DHCP lease. The host's pods keep
//! running.
//!
//! A copy of the host's disk also finds itself at a new address. So the host moves only if it is still on its own
//! machine, and nothing answers in its name at the old address.
//!
//! On a server, [`super::members`] then tells the store's other members.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::Result;

use crate::host::config::{Installation, Stage};
use crate::host::context::Context;
use crate::host::identity::{self, Refusal};
use crate::host::units::Unit;

/// How often the host's IP address is checked. A new address counts once two checks in a row have seen it.
const INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(context: Context) {
    let host = &context.installation.host;
    let mut seen = None;
    while host.is_ip_detected && crate::host::tick(INTERVAL, &context.shutdown).await {
        let new = new_address(&context.installation);
        if let Some(ip) = std::mem::replace(&mut seen, new).filter(|it| Some(*it) == new) {
            match identity::verify(&context.installation).await {
                Ok(()) => {}
                Err(Refusal::Superseded { evidence, .. }) => {
                    return super::identity::give_up(&context, evidence).await;
                }
                Err(refusal) => {
                    tracing::error!("not following the new address {ip}: {refusal}");
                    continue;
                }
            }
            tracing::warn!(old = %host.ip, new = %ip, "this host's address has changed");
            match move_to(&context, ip).await {
                Ok(()) => return,
                Err(error) => tracing::error!("cannot follow the new address: {error:#}"),
            }
        }
    }
}

/// The address that this host should move to, if any: its previous address if it has that again, or else a newly
/// detected address if its current address is gone. A new default route alone, such as a VPN's, moves nothing.
fn new_address(Installation { host, cluster, .. }: &Installation) -> Option<IpAddr> {
    // Return to the previous address only if the host has it as an address on a subnet. The previous address may
    // meanwhile be on this host as a load balancer address from a pool, but such an address has no subnet.
    if let Some(previous) = host
        .previous_ip
        .filter(|it| corten_proxy::host::subnet_addresses().contains(it))
    {
        return Some(previous);
    }
    UdpSocket::bind((host.ip, 0))
        .err()
        .filter(|it| it.kind() == std::io::ErrorKind::AddrNotAvailable)?;
    let ip = crate::cluster::address(cluster.networks.family()).ok()?;
    (!cluster.networks.contains(ip) && cluster.vip.is_none_or(|it| it.addr() != ip)).then_some(ip)
}

/// Saves `ip` as the host's address, renews a server's certificates, and restarts all roles and then the daemon. On a
/// worker, the restarted daemon requests a serving certificate for the new address.
async fn move_to(context: &Context, ip: IpAddr) -> Result<()> {
    let mut installation = Installation::load(&context.installation.layout)?;
    anyhow::ensure!(
        installation.host.stage == Stage::Installed,
        "the host is joining or leaving"
    );
    // An earlier attempt may have saved the address, and failed afterwards.
    if installation.host.ip != ip {
        identity::save_address(&mut installation, ip)?;
    }
    let restarts = installation
        .roles()
        .iter()
        .map(|it| context.units.restart((*it).into()));
    futures::future::join_all(restarts)
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    context.units.restart(Unit::Host).await
}
