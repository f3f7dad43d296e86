//! Renders a role's settings from the cluster's configuration, `host.toml` and the host's own overrides, and starts the
//! role with them.
//!
//! Invariant: the release that runs a role also renders its settings. Roles refuse unknown keys, so an older executable must
//! never read what a newer one wrote.

mod digest;
mod fingerprint;

use std::convert::Infallible;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use corten_base::config::{merge, to_table, with_overrides};
use corten_base::pki::write_private;
use corten_node_agent::config::{CloudProvider, Overlay};
use corten_node_agent::network::encryption::block_default_route;
use corten_store::ClusterState;
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Table;

use super::config::{Installation, Stage, for_each_file_name};
use super::layout::Layout;
use crate::cluster::roles::Role;
use crate::cluster::{HostSettings, Part, ports};

pub(crate) use fingerprint::{
    fingerprint, fingerprint_on_disk, is_current, is_outdated, record_start,
    restart_changes_nothing, shared_fingerprint,
};

const CONTROL_PLANE_TAINT: &str = "node-role.kubernetes.io/control-plane=:NoSchedule";
/// The default CPU in millicores and memory in bytes that a server host reserves for the control plane and does not
/// give to pods. On a small host, the memory is capped at a quarter of the total.
const SERVER_RESERVE: (i64, i64) = (250, 1 << 30);
/// The name of the file in the configuration directory with environment variables for the node agent, as lines of
/// `NAME=value`.
const ENVIRONMENT: &str = "environment";

/// Saves this process's HTTP proxy variables in the node agent's environment file, so that image pulls use them. An
/// existing file is left unchanged.
pub(crate) fn keep_proxy_settings(layout: &Layout) -> Result<()> {
    let path = layout.config_dir().join(ENVIRONMENT);
    let line = |name: &str| {
        Some(format!(
            "{name}={}\n",
            std::env::var(name)
                .or_else(|_| std::env::var(name.to_lowercase()))
                .ok()?
        ))
    };
    let text: String = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"]
        .into_iter()
        .filter_map(line)
        .collect();
    if !text.is_empty() && !path.exists() {
        write_private(&path, &text)?;
    }
    Ok(())
}

/// The variables in the node agent's environment file.
pub(crate) fn environment(layout: &Layout) -> Vec<(String, String)> {
    let text = std::fs::read_to_string(layout.config_dir().join(ENVIRONMENT)).unwrap_or_default();
    let variable = |line: &str| {
        let (name, value) = line.split_once('=')?;
        let value = value.trim().trim_matches(['"', '\'']);
        Some((name.trim().to_owned(), value.to_owned()))
    };
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(variable).collect()
}

/// Writes the role's settings and replaces this process with the role. Returns only on failure.
pub fn exec(installation: &Installation, role: Role) -> Result<Infallible> {
    ensure!(
        installation.roles().contains(&role),
        "this host has no {}",
        role.name()
    );
    super::units::register(installation, role.into())?;
    installation.pki().repair();
    let settings = render(installation, role)?;
    super::certificates::ensure_intact(installation, &settings)?;
    if role == Role::Apiserver {
        // Issue the front-proxy certificate if it is missing. A cluster of an older release has none, and its host
        // daemon may be upgraded after the API server.
        installation.pki().front_proxy()?;
    }
    let networks = &installation.cluster.networks;
    if role == Role::Proxy && !networks.encryption.is_none() {
        // After a boot, the proxy and the ingress may forward to pods before the node agent has set any route.
        block_default_route(&networks.pods)?;
    }
    let file = installation.layout.role_config(role);
    write_private(&file, &settings)?;
    record_start(installation, role.into());
    let launcher = std::env::current_exe()?;
    let dedicated = launcher.with_file_name(format!("corten-{}", role.name()));
    let mut command = Command::new(&dedicated);
    if !dedicated.exists() {
        command = Command::new(launcher);
        command.args(["role", role.name()]);
    }
    if role == Role::NodeAgent {
        command.envs(environment(&installation.layout));
    }
    let termination_log = installation.layout.termination_log(role.into());
    command.env(corten_base::termination::LOG_VARIABLE, termination_log);
    command.env(corten_base::net::RESERVED_PORTS_VARIABLE, "1");
    super::account::enter(installation, role, &settings)?;
    Err(command.arg("--config").arg(file).exec()).context("cannot execute the role")
}

/// A role's settings as TOML. Fails when the overrides have a key or type that the role does not know, or change what
/// is fixed.
pub fn render(installation: &Installation, role: Role) -> Result<String> {
    let layout = &installation.layout;
    let local = local_overrides(layout, role)?;
    let source = if local.is_empty() {
        format!("roles.{} of the cluster's configuration", role.name())
    } else {
        layout.role_overrides(role).display().to_string()
    };
    let table = role_table(installation, role, &layout.config_dir(), local);
    Ok(table
        .with_context(|| format!("cannot use {source}"))?
        .to_string())
}

/// The content of the host's own `roles/<role>.toml`. It is empty if there is no such file.
pub(crate) fn local_overrides(layout: &Layout, role: Role) -> Result<Table> {
    let path = layout.role_overrides(role);
    let read = || match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => anyhow::Ok(Table::new()),
        text => Ok(text?.parse()?),
    };
    read().with_context(|| format!("cannot use {}", path.display()))
}

/// Checks the settings that the cluster's configuration gives `role`, as far as the role can without starting. The
/// configuration's files must have been written below `directory`.
pub(crate) fn check(installation: &Installation, role: Role, directory: &Path) -> Result<()> {
    let shared = installation.cluster.settings_of(role);
    for key in keys_of_one_host(role) {
        ensure!(
            !shared.contains_key(*key),
            "{key} belongs to one host, and cannot be in the cluster's configuration"
        );
    }
    ensure!(
        role != Role::NodeAgent || !shared.contains_key("encryption"),
        "encryption is the same on all nodes; set networks.encryption"
    );
    let text = role_table(installation, role, directory, Table::new())?.to_string();
    match role {
        Role::Apiserver => {
            let config: corten_apiserver::Config = toml::from_str(&text)?;
            config.check()?;
            config.check_files()?;
        }
        Role::Scheduler => {
            let config: corten_scheduler::Config = toml::from_str(&text)?;
            config.check()?;
            config.check_files()?;
        }
        Role::Controllers => {
            toml::from_str::<corten_controllers::Config>(&text)?.check()?;
        }
        Role::Store | Role::NodeAgent | Role::Proxy => {}
    }
    Ok(())
}

/// All settings of `role`: Corten's own, then those of the cluster's configuration, then the `local` ones. The names of
/// the configuration's files become paths below `directory`.
fn role_table(
    installation: &Installation,
    role: Role,
    directory: &Path,
    local: Table,
) -> Result<Table> {
    let mut overrides = installation.cluster.settings_of(role);
    for_each_file_name(&mut overrides, &mut |name| {
        *name = directory.join(&name).display().to_string();
    });
    merge(&mut overrides, local);
    let settings = settings(installation);
    match role {
        Role::Store => overridden(role, store(installation, &settings), overrides),
        Role::Apiserver => overridden(role, settings.apiserver(), overrides),
        Role::Scheduler => overridden(role, settings.scheduler(), overrides),
        Role::Controllers => overridden(role, controllers(installation, &settings), overrides),
        Role::NodeAgent => overridden(role, node_agent(installation, &settings), overrides),
        Role::Proxy => overridden(role, proxy(installation, &settings), overrides),
    }
}

/// The keys of `role` whose values follow from what was chosen at `corten init` or `corten join`. No override may
/// change them.
fn fixed_keys(role: Role) -> &'static [&'static str] {
    match role {
        Role::Store => &["name"],
        Role::Apiserver => &["service_cluster_ip_range"],
        Role::Scheduler => &[],
        Role::Controllers => &["cluster_cidr"],
        Role::NodeAgent => &["node_name", "cluster_cidr", "cluster_domain"],
        Role::Proxy => &[
            "node_name",
            "cluster_cidr",
            "service_cidr",
            "cluster_dns",
            "cluster_domain",
        ],
    }
}

/// The keys of `role` that hold one host's address or the place of its data. Only that host's own file may set them.
fn keys_of_one_host(role: Role) -> &'static [&'static str] {
    match role {
        Role::Store => &[
            "name",
            "data-dir",
            "initial-cluster",
            "initial-cluster-state",
            "listen-client-urls",
            "listen-peer-urls",
        ],
        Role::Apiserver => &["node_name", "advertise_address", "encryption_key_file"],
        Role::Scheduler | Role::Controllers => &[],
        Role::NodeAgent => &[
            "node_name",
            "node_ips",
            "are_node_ips_detected",
            "node_external_ips",
            "provider_id",
            "data_dir",
            "run_dir",
        ],
        Role::Proxy => &["node_name", "node_ip"],
    }
}

/// The node agent's settings, with the overrides.
pub(crate) fn node_agent_config(installation: &Installation) -> Result<corten_node_agent::Config> {
    Ok(toml::from_str(&render(installation, Role::NodeAgent)?)?)
}

pub(super) fn settings(installation: &Installation) -> HostSettings {
    let Installation {
        layout,
        cluster,
        host,
    } = installation;
    HostSettings {
        name: host.name.clone(),
        ip: host.ip,
        secondary_ip: host.secondary_ip,
        data_dir: layout.data_dir(),
        run_dir: layout.run_dir(),
        pod_log_dir: layout.pod_log_dir(),
        root: layout.root.clone(),
        pki: installation.pki(),
        cgroup_prefix: layout.paths().cgroup_prefix(),
        additional_image_store: None,
        registries: Some(layout.config_dir().join("registries")),
        networks: cluster.networks.clone(),
        servers: installation.servers(),
        servers_file: Some(layout.servers_file()),
        members: installation.members(),
    }
}

fn controllers(installation: &Installation, settings: &HostSettings) -> corten_controllers::Config {
    let is_on_cloud = !installation.cluster.cloud_provider.is_none();
    corten_controllers::Config {
        load_balancer_require_class: is_on_cloud.then_some(true),
        ..settings.controllers()
    }
}

fn proxy(installation: &Installation, settings: &HostSettings) -> corten_proxy::Config {
    let mut config = settings.proxy();
    if config.runs(Part::Services) {
        // A cloud's load balancer checks the node at this port, as it does with kube-proxy.
        config.healthz_bind_address = Some((settings.wildcard(), ports::PROXY).into());
    }
    config.api_ip = installation.cluster.vip.map(|it| it.addr());
    if installation.host.has_kubelet && !config.has_cni() {
        config.cni_bridge = Some(corten_node_agent::link_name(
            "br",
            &settings.name,
            &settings.cgroup_prefix,
        ));
    }
    config
}

fn store(installation: &Installation, settings: &HostSettings) -> corten_store::Config {
    let mut config = settings.store();
    // The store may bootstrap a new cluster only during `corten init`. A member that has lost its data, even on the
    // first server, must not come back as a second, empty cluster.
    config.initial_cluster_state = match installation.host.stage {
        Stage::Bootstrapping => ClusterState::New,
        _ => ClusterState::Existing,
    };
    config.initial_cluster_token = installation.host.cluster_token.clone().unwrap_or_default();
    config
}

fn node_agent(installation: &Installation, settings: &HostSettings) -> corten_node_agent::Config {
    let taint = installation
        .host
        .tainted
        .then(|| CONTROL_PLANE_TAINT.to_owned());
    // Reserve resources on a server, because its pods share the host with the store and the API server.
    let (cpu, memory) = if installation.is_server() {
        SERVER_RESERVE
    } else {
        (0, 0)
    };
    let of_cluster = installation.cluster.cloud_provider;
    let cloud_provider = installation.host.cloud_provider.unwrap_or(of_cluster);
    corten_node_agent::Config {
        cloud_provider,
        are_node_ips_detected: installation.host.is_ip_detected && !cloud_provider.is_none(),
        provider_id: installation.host.provider_id.clone().unwrap_or_default(),
        node_external_ips: installation.host.external_ips.clone(),
        // The networks of most clouds drop packets from addresses that they do not know, even within one subnet. All nodes
        // need the same overlay, so it follows the cluster's provider and not the host's.
        overlay: match of_cluster {
            CloudProvider::None => Overlay::default(),
            CloudProvider::External => Overlay::Vxlan,
        },
        register_taints: taint
            .into_iter()
            .chain(installation.host.taints.clone())
            .collect(),
        node_labels: installation.host.labels.clone(),
        static_pod_dir: Some(installation.layout.config_dir().join("static-pods")),
        reserved_cpu_milli: installation.host.reserved_cpu_milli.unwrap_or(cpu),
        reserved_memory_bytes: installation
            .host
            .reserved_memory_bytes
            .unwrap_or(memory.min(corten_node_agent::host::memory_bytes() / 4)),
        ..settings.node_agent()
    }
}

fn overridden<C: Serialize + DeserializeOwned>(
    role: Role,
    config: C,
    overrides: Table,
) -> Result<Table> {
    let own = to_table(&config)?;
    let result = to_table(&with_overrides(&config, overrides)?)?;
    for key in fixed_keys(role) {
        ensure!(
            result.get(*key) == own.get(*key),
            "{key} was fixed when the host was installed; remove that key"
        );
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_may_found_a_cluster_only_during_init() {
        let dir = tempfile::tempdir().unwrap();
        let mut installation = Installation::example(dir.path());
        for (stage, state) in [
            (Stage::Bootstrapping, "new"),
            (Stage::Starting, "existing"),
            (Stage::Installed, "existing"),
        ] {
            installation.host.stage = stage;
            let table: Table = render(&installation, Role::Store).unwrap().parse().unwrap();
            assert_eq!(table["initial-cluster-state"].as_str(), Some(state));
        }
    }

    #[test]
    fn no_override_changes_what_is_fixed() {
        let dir = tempfile::tempdir().unwrap();
        let installation = Installation::example(dir.path());
        for role in Role::ALL {
            let table: Table = render(&installation, role).unwrap().parse().unwrap();
            for key in fixed_keys(role).iter().chain(keys_of_one_host(role)) {
                assert!(table.contains_key(*key), "{role:?} has no key {key}");
            }
        }
        let file = installation.layout.role_overrides(Role::Apiserver);
        write_private(&file, "service_cluster_ip_range = '10.43.0.0/16'").unwrap();
        let error = format!("{:#}", render(&installation, Role::Apiserver).unwrap_err());
        assert!(error.contains("apiserver.toml: service_cluster_ip_range was fixed"));
    }

    #[test]
    fn overrides_are_merged_and_typos_refused() {
        let dir = tempfile::tempdir().unwrap();
        let installation = Installation::example(dir.path());
        let file = installation.layout.role_overrides(Role::NodeAgent);
        write_private(&file, "max_pods = 7\nclient.servers = ['https://other']").unwrap();
        let config: corten_node_agent::Config =
            toml::from_str(&render(&installation, Role::NodeAgent).unwrap()).unwrap();
        assert_eq!((config.max_pods, config.pressure_disk_percent), (7, 10));
        assert_eq!(config.client.servers, ["https://other"]);
        assert!(config.client.cert.is_some());
        write_private(&file, "max_pod = 7").unwrap();
        let error = format!("{:#}", render(&installation, Role::NodeAgent).unwrap_err());
        assert!(
            error.contains("`max_pod`") && error.contains("roles/node-agent.toml"),
            "{error}"
        );
    }
}
