//! `corten host take-over`: gives the identity on this disk to this machine, after the disk has moved or hardware was
//! replaced.
//!
//! Invariant: nothing is taken from a machine that is seen to be running.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_api::rules::ip::PerFamily;
use corten_client::Client;
use k8s_openapi::api::coordination::v1::Lease;

use crate::cluster::membership::peer_ip;
use crate::host::config::{Installation, Stage};
use crate::host::identity::machine::{Machine, has_address};
use crate::host::identity::{self, holder};
use crate::host::steps::Progress;

/// How long the node's Lease must stay unchanged for its holder to count as gone. A node renews it every 10 seconds.
const SILENCE: Duration = Duration::from_secs(15);
/// How long one question to the cluster may take.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags of `corten host take-over`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Address under which other hosts reach this machine; for dual stack one per IP family, separated by a comma
    /// [default: the host's old address if this machine has it, or else the source address of the default route]
    #[arg(long, value_name = "IP")]
    node_ip: Option<PerFamily<IpAddr>>,
}

/// Records this machine as the holder of the host's identity, and starts the units without waiting for them. Fails if
/// the previous holder still runs. Changes nothing on a machine that holds the identity already.
pub async fn run(
    installation: &Installation,
    options: &Options,
    progress: Progress<'_>,
) -> Result<()> {
    let _lock = super::lock(&installation.layout)?;
    let mut installation = identity::reload(installation)
        .context("only a completely installed host can be taken over; run the interrupted `corten init`, `join` or `reset` again")?;
    identity::check_unedited(&installation)?;
    let name = installation.host.name.clone();
    let has_old_address = has_address(installation.host.ip);
    if identity::verify(&installation).await.is_ok() && has_old_address {
        let host = &installation.host;
        let mut given = options.node_ip.iter().flat_map(|given| given.iter());
        ensure!(
            given.all(|ip| ip.is_unspecified() || *ip == host.ip || Some(*ip) == host.secondary_ip),
            "--node-ip has no effect while this machine has {name}'s address {}; take that address off it first",
            host.ip
        );
        progress("host", &format!("this machine is {name} already"));
        return Ok(());
    }
    let addresses = (options.node_ip.is_some() || !has_old_address)
        .then(|| crate::host::addresses(options.node_ip, &installation.cluster.networks))
        .transpose()?;
    let ip = addresses.map_or(installation.host.ip, |addresses| addresses.primary());
    let machine = Machine::detect(ip)
        .with_context(|| format!("this machine does not have the address {ip}"))?;
    let units = installation.units();
    for unit in installation.all_units().into_iter().rev() {
        units.stop(unit).await?;
    }
    let checked = Box::pin(ensure_holder_is_gone(&installation))
        .await
        .context("nothing was taken over; switch the other machine off for good, or run `corten reset` here")?;
    progress("other", checked);

    let host = &mut installation.host;
    host.machine = Some(machine);
    host.generation = None;
    host.superseded = None;
    if let Some(given) = options.node_ip.and(addresses) {
        host.is_ip_detected = crate::host::is_detected(options.node_ip);
        host.secondary_ip = given.secondary();
    }
    if ip == host.ip {
        installation.advance(Stage::Installed)?;
    } else {
        identity::save_address(&mut installation, ip)?;
    }
    for unit in installation.all_units() {
        units.start(unit).await?;
    }
    progress("host", &format!("this machine is now {name} ({ip})"));
    progress("next", "repeat `corten host status` until it succeeds");
    Ok(())
}

/// Fails if another machine runs as this host. Otherwise returns a sentence on how far that could be checked.
async fn ensure_holder_is_gone(installation: &Installation) -> Result<&'static str> {
    let name = &installation.host.name;
    if holder::at_own_address(installation).await.is_some() {
        bail!("{name} is running at {}", installation.host.ip);
    }
    if installation.is_server() {
        // The certificates may have expired while the disk was not in use.
        crate::host::certificates::issue(installation)?;
        let store = installation.store();
        let members = store.members_serializable().await.unwrap_or_default();
        for member in members.iter().filter(|member| member.name == *name) {
            if let Some(ip) = peer_ip(member)
                && store.id_at(ip).await.is_ok_and(|id| id == member.id)
            {
                bail!("{name} is running at {ip}");
            }
        }
    }
    let clients = holder::other_api_servers(installation);
    let Some(before) = lease_version(&clients, name).await else {
        return Ok("the cluster cannot be asked; make sure that the old machine stays off");
    };
    tokio::time::sleep(SILENCE).await;
    let after = lease_version(&clients, name).await;
    let after = after.context("the cluster has stopped answering")?;
    ensure!(before == after, "{name} is running: it renews its Lease");
    Ok("no other machine runs under this identity")
}

/// The resourceVersion of the node's Lease, which is empty if there is no Lease. `None` if no API server answers.
async fn lease_version(clients: &[Client], node: &str) -> Option<String> {
    for client in clients {
        let client = client.clone().with_timeout(ASK_TIMEOUT);
        if let Ok(lease) = client.get_opt::<Lease>("kube-node-lease", node).await {
            let version = lease.and_then(|lease| lease.metadata.resource_version);
            return Some(version.unwrap_or_default());
        }
    }
    None
}
