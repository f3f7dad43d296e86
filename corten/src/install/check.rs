//! `corten check`: finds what on this host would keep a cluster from working, and names the command that fixes each
//! problem. It changes nothing.
//!
//! Conditions that Corten copes with by itself are not reported: swap, a DNS server on the host, and a firewall that
//! drops forwarded packets by default.

pub mod rootless;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use anyhow::Result;
use corten_base::command::{in_path, run};
use corten_node_agent::cgroup::Cgroups;
use corten_node_agent::host::selinux;
use corten_node_agent::network::{cni, firewall};
use corten_node_agent::volumes::nfs;
use corten_why::host::ProblemKind;
use k8s_openapi::api::core::v1::Node;

use crate::cluster::roles::Role;
use crate::cluster::{CNI_CONF_DIR, Networks};
use crate::host::config::{self, ClusterConfig, HostConfig, Installation};
use crate::host::health;
use crate::host::health::units::{State, UnitStatus};
use crate::host::layout::Layout;
use crate::host::render;
use crate::host::units::Unit;

/// The ports that must be open for other hosts and users on every node, and in addition on servers. See
/// docs/runbooks/install.md.
const NODE_PORTS: &str =
    "80/tcp 443/tcp 8472/udp 10250/tcp 10262/tcp 10264/tcp 30000-32767/tcp 30000-32767/udp";
const SERVER_PORTS: &str = "2379-2380/tcp 6443/tcp 10265/tcp";

/// One thing that is wrong, and what to do about it.
#[derive(Debug, serde::Serialize)]
#[serde(tag = "severity", content = "message", rename_all = "lowercase")]
pub enum Finding {
    /// A problem that keeps the host from running pods or from doing its other work, with how to fix it.
    Problem(String),
    /// A condition under which some feature may not work, with how to fix it.
    Warning(String),
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Problem(text) => write!(f, "problem {text}"),
            Self::Warning(text) => write!(f, "warning {text}"),
        }
    }
}

/// Checks an installed host, or one that is to become a server. Needs root.
pub async fn all(layout: &Layout) -> Result<Vec<Finding>> {
    crate::host::require_root()?;
    if HostConfig::load(layout)?.is_none() {
        let cluster = ClusterConfig::load_if_any(layout)?;
        let networks = cluster.unwrap_or_default().networks;
        let mut found = of_host(layout, &networks, &Role::ALL).await;
        found.extend(
            super::preflight::resources(layout, &networks, &Role::ALL)
                .into_iter()
                .map(Finding::Problem),
        );
        return Ok(found);
    }
    let (installation, settings_error) = health::installation(layout)?;
    let survey = Box::pin(health::survey(&installation)).await;
    let mut found = Vec::from_iter(survey.causes().map(|problem| {
        if problem.kind.is_warning() {
            Finding::Warning(problem.to_string())
        } else {
            Finding::Problem(problem.to_string())
        }
    }));
    found.extend(survey.units.iter().filter_map(of_unit));
    let has_cause = survey.causes().any(|problem| !problem.kind.is_warning());
    if let Some(error) = settings_error {
        found.push(Finding::Problem(error));
        return Ok(found);
    }
    found.extend(
        config::differences(&installation)
            .into_iter()
            .map(Finding::Warning),
    );
    found.extend(of_host(layout, &installation.cluster.networks, installation.roles()).await);
    found.extend(
        of_node(&installation, has_cause)
            .await
            .map(Finding::Problem),
    );
    Ok(found)
}

/// The finding for a unit that is not ready, unless its state is already among the causes of the survey.
///
/// A unit may have been stopped on purpose, and a role may only wait for another one. Those are warnings: if the node
/// suffers from them, its own finding says so. No other finding shows that the daemon's backups or manifests fail.
fn of_unit(status: &UnitStatus) -> Option<Finding> {
    let problem = status.problem()?;
    let is_daemon = status.unit == Unit::Host.name();
    match status.state {
        _ if problem.kind != ProblemKind::UnitNotReady => None,
        State::Failing => Some(Finding::Problem(problem.to_string())),
        State::Unready if is_daemon => Some(Finding::Problem(problem.to_string())),
        _ => Some(Finding::Warning(problem.to_string())),
    }
}

/// Runs the host checks that apply both before and after an installation: kernel, programs, container runtime, clock,
/// security modules and firewall.
pub(super) async fn of_host(layout: &Layout, networks: &Networks, roles: &[Role]) -> Vec<Finding> {
    let mut found: Vec<_> = kernel(networks)
        .await
        .into_iter()
        .map(Finding::Problem)
        .collect();
    let has_agent = roles.contains(&Role::NodeAgent);
    // A host with an upstream kubelet and the built-in pod network also needs `iptables`, which the CNI plugin
    // `portmap` calls.
    let iptables =
        (!has_agent && networks.plugin.is_built_in()).then_some(("iptables", "iptables"));
    for (program, package) in [("ip", "iproute2"), ("nft", "nftables")]
        .into_iter()
        .chain(iptables)
    {
        if !is_installed(program) {
            found.push(Finding::Problem(format!(
                "{program} is not in PATH: apt-get install {package}"
            )));
        }
    }
    if has_agent {
        found.extend(runtimes(layout).await);
        found.extend(nfs_client(layout));
        let cgroups = Cgroups::detect().unwrap_or(Cgroups::NONE);
        let warning = corten_node_agent::host::user_namespace_warning(&cgroups);
        found.extend(warning.map(Finding::Warning));
    }
    let clock = run(
        "timedatectl",
        &["show", "--property=NTPSynchronized", "--value"],
        "",
    )
    .await;
    let warnings = [
        (
            clock.is_ok_and(|it| it.trim() == "no"),
            "the clock is not synchronized, and certificates depend on it: apt-get install systemd-timesyncd",
        ),
        (
            corten_node_agent::host::apparmor::is_enabled() && !is_installed("apparmor_parser"),
            "containers get no AppArmor profile: apt-get install apparmor",
        ),
        (
            has_agent && selinux::is_enforcing() == Some(true) && !agent_settings(layout).selinux,
            "SELinux is enforcing, and confines no pod unless the node agent has the setting `selinux = true`",
        ),
    ];
    found.extend(
        warnings
            .into_iter()
            .filter(|it| it.0)
            .map(|it| Finding::Warning(it.1.to_owned())),
    );
    if networks.plugin.is_built_in() {
        found.extend(cni::ignored(&layout.root.join(CNI_CONF_DIR)).map(Finding::Warning));
    }
    let ports = NODE_PORTS.split(' ').chain(
        SERVER_PORTS
            .split(' ')
            .filter(|_| roles.contains(&Role::Store)),
    );
    let wireguard = wireguard_port(layout, networks);
    let ports = ports
        .map(|port| -> &str { port })
        .chain(wireguard.as_deref());
    found.extend(firewalls(networks, ports.collect()).await);
    found
}

/// The port of the host's WireGuard device, as in `8471/udp`. `None` if pod traffic is not encrypted.
fn wireguard_port(layout: &Layout, networks: &Networks) -> Option<String> {
    if networks.encryption.is_none() {
        return None;
    }
    // A host that is not installed yet has the default.
    let config = Installation::load(layout).and_then(|host| render::node_agent_config(&host));
    Some(format!("{}/udp", config.unwrap_or_default().wireguard_port))
}

/// Checks the default OCI runtime, and those that the operator has named.
async fn runtimes(layout: &Layout) -> Vec<Finding> {
    let config = agent_settings(layout);
    let Some(default) = config.resolved_runtimes().remove("") else {
        let text =
            "this build has no runc, and PATH has neither crun nor runc: install the package";
        return vec![Finding::Problem(text.to_owned())];
    };
    let mut found = Vec::new();
    for path in BTreeSet::from_iter(config.runtime_handlers.values().chain([&default])) {
        match run(&path.to_string_lossy(), &["--version"], "").await {
            Ok(output) => found.extend(old_runtime(&output)),
            Err(error) if *path == default => found.push(Finding::Problem(error.to_string())),
            Err(error) => found.push(Finding::Warning(error.to_string())),
        }
    }
    found
}

/// The node agent's settings from this host's own file. Errors in the file are ignored here, because they are reported
/// when the role's settings are generated.
fn agent_settings(layout: &Layout) -> corten_node_agent::Config {
    let text = std::fs::read_to_string(layout.role_overrides(Role::NodeAgent)).unwrap_or_default();
    toml::from_str(&text).unwrap_or_default()
}

/// Checks for the NFS client if a pod of this host has an NFS volume. Other hosts do not need the client.
fn nfs_client(layout: &Layout) -> Option<Finding> {
    let pods = corten_node_agent::worker::stored_pods(&layout.data_dir().join("node"));
    let is_missing = nfs::helper().is_none() && pods.iter().any(|pod| nfs::is_used_by(pod));
    let text = "a pod has an NFS volume, and mount.nfs is missing: apt-get install nfs-common, or dnf install nfs-utils";
    is_missing.then(|| Finding::Problem(text.to_owned()))
}

/// Warns if `output`, from the `--version` of runc or crun, shows a version older than the fixes for CVE-2026-47766 and
/// CVE-2026-41579, according to the projects' changelogs. It is only a warning, because distributions backport fixes to
/// old versions.
fn old_runtime(output: &str) -> Option<Finding> {
    let mut words = output.split_whitespace();
    let program = words.next()?;
    let version = words.nth(1)?;
    let numbers: Vec<u32> = version
        .split(|it: char| !it.is_ascii_digit())
        .map_while(|it| it.parse().ok())
        .collect();
    let (fixed, name): (&[u32], &str) = match (program, numbers.as_slice()) {
        ("crun", [_, ..]) => (&[1, 28], "1.28"),
        ("runc", [1, 4, ..]) => (&[1, 4, 3], "1.4.3"),
        ("runc", [_, ..]) => (&[1, 3, 6], "1.3.6"),
        _ => return None,
    };
    (numbers.as_slice() < fixed).then(|| {
        Finding::Warning(format!(
            "{program} {version} may lack fixes for container escapes: use the package's runc, or {name} or later"
        ))
    })
}

/// Checks the host's Node. `has_cause` says that a problem of this host is already known. The API's own
/// error is then left out, because it can only guess at the cause.
async fn of_node(installation: &Installation, has_cause: bool) -> Option<String> {
    let node = async {
        anyhow::Ok(
            installation
                .client()?
                .get_opt::<Node>("", &installation.host.name)
                .await?,
        )
    };
    let why = match Box::pin(node).await {
        Ok(Some(node)) => crate::host::health::node::why_not_ready(&node)?,
        Err(_) if has_cause => return Some("the API does not answer".to_owned()),
        Ok(None) => {
            return Some("this host has no Node: run `corten host restart node-agent`, or restart its kubelet".to_owned());
        }
        Err(error) => return Some(health::node::unreachable(installation, &error)),
    };
    let hint = if why.contains("firewall") {
        "\n    nft list ruleset | grep -E 'table|chain|drop|reject'    # accept the pods' network before the rule that drops it"
    } else if installation.host.has_kubelet {
        "\n    journalctl -u kubelet"
    } else {
        "\n    corten host logs node-agent"
    };
    Some(format!("the node is not Ready: {why}{hint}"))
}

async fn kernel(networks: &Networks) -> Vec<String> {
    let cgroups = Cgroups::detect();
    let missing = ["cpu", "memory", "pids"]
        .into_iter()
        .filter(|name| !cgroups.as_ref().is_ok_and(|it| it.has(name)));
    let mut problems: Vec<_> = missing.map(|name| format!("the cgroup controller {name} is missing: boot with cgroup_enable={name}, and without cgroup_disable")).collect();
    let mut modules = vec![
        ("overlay", "/sys/module/overlay"),
        ("br_netfilter", "/proc/sys/net/bridge"),
    ];
    if !networks.encryption.is_none() {
        modules.push(("wireguard", "/sys/module/wireguard"));
    }
    for (module, sign) in modules {
        if !Path::new(sign).exists() && run("modprobe", &["--dry-run", module], "").await.is_err() {
            problems.push(format!("the kernel module {module} is missing: install kmod and this kernel's modules, or reboot after a kernel upgrade"));
        }
    }
    problems
}

/// Checks whether firewalld, ufw or other firewall rules block pod traffic or the host's `ports`. The findings only
/// suggest commands, because which of the host's own ports are open is the administrator's decision, and the node agent
/// leaves those alone.
async fn firewalls(networks: &Networks, ports: Vec<&str>) -> Vec<Finding> {
    let closed = |listed: &str| -> Vec<&str> {
        ports
            .iter()
            .copied()
            .filter(|port| {
                !listed
                    .replace(':', "-")
                    .split_whitespace()
                    .any(|word| word == *port)
            })
            .collect()
    };
    let mut found = Vec::new();
    if let Ok(trusted) = run("firewall-cmd", &["--zone=trusted", "--list-sources"], "").await {
        let command =
            |flags: String| format!("firewall-cmd --permanent{flags} && firewall-cmd --reload");
        for pods in networks
            .pods
            .iter()
            .filter(|it| !trusted.contains(&it.to_string()))
        {
            found.push(Finding::Problem(format!(
                "firewalld refuses the traffic of pods:\n    {}",
                command(format!(" --zone=trusted --add-source={pods}"))
            )));
        }
        let closed = closed(
            &run("firewall-cmd", &["--list-ports"], "")
                .await
                .unwrap_or_default(),
        );
        found.extend((!closed.is_empty()).then(|| {
            warning(
                "firewalld",
                command(
                    closed
                        .iter()
                        .map(|it| format!(" --add-port={it}"))
                        .collect(),
                ),
            )
        }));
    } else if let Some(listed) = run("env", &["LC_ALL=C", "ufw", "status"], "")
        .await
        .ok()
        .filter(|it| it.contains("Status: active"))
    {
        let closed = closed(&listed).join(" ").replace('-', ":");
        found.extend((!closed.is_empty()).then(|| {
            warning(
                "ufw",
                format!("for port in {closed}; do ufw allow $port; done"),
            )
        }));
    } else {
        found.extend(input_chains(networks, &ports).await);
    }
    found
}

/// Warns about nftables and legacy iptables input chains that drop packets by default. Used when neither firewalld nor
/// ufw manages the firewall.
async fn input_chains(networks: &Networks, ports: &[&str]) -> Vec<Finding> {
    let mut found = Vec::new();
    for chain in firewall::dropping_chains("input").await.unwrap_or_default() {
        found.push(warning(
            &format!("the chain `{chain}` drops by default, and"),
            commands_to_open(&chain, ports),
        ));
    }
    let family = networks.family();
    if firewall::drops_legacy_input(family).await {
        let commands = commands_to_open(&format!("{} filter INPUT", family.nft()), ports);
        found.push(warning(
            "iptables-legacy",
            commands.replace("tables ", "tables-legacy "),
        ));
    }
    found
}

fn warning(name: &str, command: String) -> Finding {
    Finding::Warning(format!(
        "{name} may keep other hosts and pods from this one's ports:\n    {command}"
    ))
}

fn commands_to_open(chain: &str, ports: &[&str]) -> String {
    let list = |protocol| {
        ports
            .iter()
            .filter_map(|it| it.strip_suffix(protocol))
            .collect::<Vec<_>>()
            .join(",")
    };
    let commands =
        [("tcp", list("/tcp")), ("udp", list("/udp"))].map(|(protocol, list)| {
            match chain.strip_suffix(" filter INPUT") {
                Some(family) => format!(
                    "{family}tables -I INPUT -p {protocol} -m multiport --dports {} -j ACCEPT",
                    list.replace('-', ":")
                ),
                None => {
                    format!("nft 'insert rule {chain} {protocol} dport {{ {list} }} accept'")
                }
            }
        });
    commands.join("; ")
}

fn is_installed(program: &str) -> bool {
    in_path(program).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_backups_are_a_problem_with_their_own_page_and_a_stopped_unit_is_a_warning() {
        let shown = |state, error: Option<&str>| {
            let status = UnitStatus {
                unit: Unit::Host.name(),
                release: None,
                pid: None,
                state,
                error: error.map(str::to_owned),
            };
            of_unit(&status).unwrap().to_string()
        };
        assert_eq!(
            shown(State::Unready, Some("last-backup: no space")),
            "problem host is not ready: last-backup: no space (see docs/runbooks/scheduled-backups.md)"
        );
        assert!(shown(State::Failing, Some("no space")).starts_with("problem"));
        assert!(shown(State::Stopped, None).starts_with("warning"));
    }

    #[test]
    fn only_a_runtime_that_is_known_to_be_old_gets_a_warning() {
        for (program, version, is_old) in [
            ("crun", "1.8.1", true),
            ("crun", "1.28", false),
            ("crun", "UNKNOWN", false),
            ("runc", "1.1.5+ds1", true),
            ("runc", "1.3.6", false),
            ("runc", "1.3.0-0ubuntu2", true),
            ("runc", "1.4.0", true),
            ("runc", "1.6.1", false),
            ("runsc", "1.0", false),
        ] {
            let found = old_runtime(&format!("{program} version {version}\ncommit: 0"));
            assert_eq!(found.is_some(), is_old, "{program} {version}");
        }
    }
}
