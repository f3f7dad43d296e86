//! The commands that make a host part of a cluster and take it out again (`init`, `join` and `reset`), and the steps
//! that they share.
//!
//! Invariant: every step can be repeated and `host.toml` records the stage, so a command that was killed continues when
//! it is run again.

pub mod bundle;
pub mod check;
pub mod encryption;
pub mod init;
pub mod join;
pub mod member;
pub mod overview;
mod preflight;
mod repeated;
pub mod reset;
pub mod restore;
pub mod take_over;

use std::fs::File;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_api::rules::cloud;
use corten_api::rules::ip::{PerFamily, is_routable};
use corten_node_agent::config::CloudProvider;
use corten_node_agent::node::Registration;
use k8s_openapi::api::core::v1::Node;

use crate::cluster::Networks;
use crate::host::config::{HostConfig, Installation, Kind, Manager, Stage, is_dns_name};
use crate::host::identity::machine::Machine;
use crate::host::layout::Layout;
use crate::host::release::installed;
use crate::host::steps::{POLL, Progress, STEP_TIMEOUT, retry};
use crate::host::units::{Systemd, Unit};
use crate::host::{self, probe};

/// The flags that `init` and `join` share.
#[derive(Clone, Debug, clap::Args)]
pub struct HostOptions {
    #[command(flatten)]
    layout: Layout,
    /// Name of the node [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Address under which other hosts reach this one; for dual stack one per IP family, separated by a comma
    /// [default: the source address of the default route]
    #[arg(long, value_name = "IP")]
    node_ip: Option<PerFamily<IpAddr>>,
    /// Address at which clients outside the cluster reach this host, as behind 1:1 NAT; for dual stack one per IP family,
    /// separated by a comma
    #[arg(long, value_name = "IP", value_parser = parse_external_ips)]
    node_external_ip: Option<PerFamily<IpAddr>>,
    /// Whether you install a cloud controller manager. `init` sets this for the cluster, and `join` for this host alone
    /// [default: the cluster's, or none]
    #[arg(long, value_name = "PROVIDER")]
    cloud_provider: Option<CloudProvider>,
    /// The cloud's name for this machine, such as hcloud://1234 or aws:///eu-west-1a/i-0123. Without it, the cloud
    /// controller manager looks for a machine with the node's name.
    #[arg(long, value_name = "ID", value_parser = parse_provider_id)]
    provider_id: Option<String>,
    /// Let ordinary pods run on this server.
    #[arg(long)]
    no_taint: bool,
    /// A label for this host's Node. May be repeated.
    #[arg(long = "node-label", value_name = "KEY=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
    /// A taint that this host's Node has from the moment it registers. May be repeated.
    #[arg(long = "node-taint", value_name = "KEY=VALUE:EFFECT", value_parser = parse_taint)]
    taints: Vec<String>,
    /// The CPU to reserve for the host and not give to pods, as in 500m [default: 250m on a server]
    #[arg(long, value_name = "QUANTITY", value_parser = parse_milli)]
    reserved_cpu: Option<i64>,
    /// The memory to reserve for the host and not give to pods, as in 2Gi. Default on a server: 1Gi, but at most a
    /// quarter of its memory.
    #[arg(long, value_name = "QUANTITY", value_parser = parse_memory)]
    reserved_memory: Option<i64>,
    /// Run the roles as child processes of the host daemon, even on a host with systemd.
    #[arg(long)]
    run_roles: bool,
}

impl HostOptions {
    /// The `host.toml` of a new host.
    fn host(&self, kind: Kind, stage: Stage, networks: &Networks) -> Result<HostConfig> {
        let name = self.name.clone().map_or_else(host::name, Ok)?;
        ensure!(
            is_dns_name(&name) && name.len() <= 63 && name.parse::<IpAddr>().is_err(),
            "{name:?} is not a lower-case DNS name of at most 63 characters; give one with --name"
        );
        let systemd = !self.run_roles && self.layout.is_system() && Systemd::is_running();
        let ips = host::addresses(self.node_ip, networks)?;
        Ok(HostConfig {
            name,
            ip: ips.primary(),
            previous_ip: None,
            is_ip_detected: host::is_detected(self.node_ip),
            secondary_ip: ips.secondary(),
            external_ips: self
                .node_external_ip
                .map(|ips| ips.to_vec())
                .unwrap_or_default(),
            cloud_provider: None,
            provider_id: self.provider_id.clone(),
            kind,
            has_kubelet: false,
            manager: if systemd {
                Manager::Systemd
            } else {
                Manager::Children
            },
            stage,
            tainted: kind == Kind::Server && !self.no_taint,
            labels: self.labels.iter().cloned().collect(),
            taints: self.taints.clone(),
            reserved_cpu_milli: self.reserved_cpu,
            reserved_memory_bytes: self.reserved_memory,
            servers: Vec::new(),
            cluster_token: None,
            replaces: None,
            superseded: None,
            generation: None,
            machine: Machine::detect(ips.primary()),
        })
    }
}

fn parse_external_ips(text: &str) -> Result<PerFamily<IpAddr>> {
    let ips: PerFamily<IpAddr> = text.parse().map_err(|error| anyhow::anyhow!("{error}"))?;
    ensure!(
        ips.iter().all(|ip| is_routable(*ip)),
        "other machines cannot reach this host at such an address"
    );
    Ok(ips)
}

fn parse_provider_id(text: &str) -> Result<String, String> {
    corten_node_agent::node::check_provider_id(text).map(|()| text.to_owned())
}

fn parse_milli(text: &str) -> Result<i64> {
    let milli = text
        .parse::<corten_api::quantity::Quantity>()?
        .milli_value();
    ensure!(milli >= 0, "it must not be negative");
    Ok(milli)
}

fn parse_memory(text: &str) -> Result<i64> {
    let bytes = parse_milli(text)? / 1000;
    ensure!(
        bytes < corten_node_agent::host::memory_bytes(),
        "that leaves no memory for pods"
    );
    Ok(bytes)
}

fn parse_pair(text: &str) -> Result<(String, String)> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    let faults = [
        corten_api::names::qualified_name(key),
        corten_api::names::label_value(value),
    ]
    .concat();
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    Ok((key.to_owned(), value.to_owned()))
}

fn parse_label(text: &str) -> Result<(String, String)> {
    let (key, value) = parse_pair(text)?;
    ensure!(
        corten_apiserver::access::authz::restriction::may_set(&key),
        "a node may not give itself this label; use `kubectl label node` afterwards"
    );
    Ok((key, value))
}

fn parse_taint(text: &str) -> Result<String> {
    corten_node_agent::node::taints(&[text.to_owned()]).map_err(anyhow::Error::msg)?;
    parse_pair(text.split(':').next().unwrap_or_default()).map(|_| text.to_owned())
}

/// Excludes other runs of `init`, `join` and `reset` on this host until the file is dropped.
fn lock(layout: &Layout) -> Result<File> {
    host::require_root()?;
    let file = crate::cluster::lock::open(&layout.config_dir(), ".lock")?;
    // Retry the lock for a short time, because a child process of a run that was just killed holds it until its
    // `execve`.
    for _ in 0..20 {
        if file.try_lock().is_ok() {
            return Ok(file);
        }
        std::thread::sleep(POLL);
    }
    anyhow::bail!("another `corten init`, `join` or `reset` is running on this host")
}

/// Installs the running release on this host, points each unit's link to it, and writes the systemd services if systemd
/// is used. Starts no unit.
async fn install_units(installation: &Installation) -> Result<()> {
    let layout = &installation.layout;
    let units = installation.all_units();
    host::render::keep_proxy_settings(layout)?;
    let version = installed::install_running(layout)?;
    for &unit in units
        .iter()
        .filter(|unit| !layout.launcher(**unit).exists())
    {
        installed::activate(layout, unit, &version)?;
    }
    match installation.host.manager {
        Manager::Systemd => Systemd::install(installation).await,
        Manager::Children => Ok(()),
    }
}

/// Starts a unit and waits until it is ready.
async fn start(installation: &Installation, unit: Unit, limit: Duration) -> Result<()> {
    let units = installation.units();
    units.start(unit).await?;
    let path = probe::path_of_health(unit);
    let ready = retry(limit, async || probe::get(installation, unit, path).await).await;
    ready.map(drop).with_context(|| {
        let log = match installation.host.manager {
            Manager::Systemd => format!("`journalctl -u corten-{}`", unit.name()),
            Manager::Children => installation.layout.log_file(unit).display().to_string(),
        };
        format!("{} is not ready (see {log})", unit.name())
    })
}

/// Starts the remaining units, waits until the Node is up, and records that the installation is complete.
async fn finish(
    installation: &mut Installation,
    begin: Instant,
    progress: Progress<'_>,
) -> Result<()> {
    let units = installation.all_units();
    futures::future::try_join_all(
        units
            .iter()
            .map(|unit| start(installation, *unit, STEP_TIMEOUT)),
    )
    .await?;
    let outcome = if installation.host.has_kubelet {
        let flags = host::kubelet::write_files(installation)?;
        format!(
            "start the kubelet with the flags in {} (docs/guides/kubelet.md)",
            flags.display()
        )
    } else {
        wait_for_node(installation, begin).await?
    };
    installation.advance(Stage::Installed)?;
    progress("node", &outcome);
    for hint in cloud_hints(installation).await {
        progress("cloud", &hint);
    }
    if installation.host.tainted {
        let name = &installation.host.name;
        let untaint = format!("kubectl taint node {name} node-role.kubernetes.io/control-plane-");
        progress(
            "taint",
            &format!("ordinary pods do not run on this server; to allow them: {untaint}"),
        );
    }
    if installation.host.manager == Manager::Children {
        let launcher = installation.layout.launcher(Unit::Host);
        progress(
            "boot",
            &format!("have your init system run `{} host`", launcher.display()),
        );
    }
    Ok(())
}

/// What the settings of this host say about its Node.
fn registration(installation: &Installation) -> Result<Registration> {
    let agent = host::render::node_agent_config(installation)?;
    Registration::new(&agent, &agent.node_ips).map_err(anyhow::Error::msg)
}

/// What the operator must know about this host's Node and its cloud. The installation does not wait for the cloud
/// controller manager, which is a pod and so needs a node first.
async fn cloud_hints(installation: &Installation) -> Vec<String> {
    let name = &installation.host.name;
    let mut hints = Vec::new();
    let read = async { anyhow::Ok(installation.client()?.get::<Node>("", name).await?) };
    if let (Ok(node), Ok(registration)) = (Box::pin(read).await, registration(installation)) {
        if cloud::has_taint(&node, cloud::TAINT_UNINITIALIZED) {
            hints.push(format!(
                "{name} takes ordinary pods once a cloud controller manager has initialized it (docs/guides/clouds.md)"
            ));
        }
        hints.extend(
            registration
                .provider_id_mismatch(&node)
                .map(|text| corten_why::printable(&text)),
        );
    }
    if installation.host.cloud_provider == Some(CloudProvider::External) {
        hints.push(
            "the cluster has no cloud provider, so its overlay and its LoadBalancer Services stay as they are".to_owned(),
        );
    }
    hints
}

/// Waits until this host's Node is Ready or lacks only a CNI provider. Returns a line that tells the operator which is
/// the case.
async fn wait_for_node(installation: &Installation, begin: Instant) -> Result<String> {
    let client = installation.client()?;
    let name = &installation.host.name;
    retry(STEP_TIMEOUT, async || {
        let node: Node = client.get("", name).await?;
        match crate::host::health::node::why_not_ready(&node) {
            None => Ok(format!(
                "{name} Ready after {:.1} s",
                begin.elapsed().as_secs_f64()
            )),
            Some(_) if host::is_node_up(&node) => Ok(format!(
                "{name} is NotReady until a CNI provider runs on it"
            )),
            Some(why) => anyhow::bail!("the node is not Ready: {why}"),
        }
    })
    .await
}

/// The message added to an error after which the command `verb` (`init` or `join`) can be run again to continue. It
/// offers a reset only if the host was not installed before the command, because a reset would delete its data.
fn interrupted(verb: &str, was_installed: bool) -> String {
    if was_installed {
        format!("{verb} is incomplete (see `corten check`, then run it again)")
    } else {
        format!("{verb} is incomplete (run it again to continue, or `corten reset` to undo it)")
    }
}
