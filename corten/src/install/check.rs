//! `corten check`: what on this host stands in a cluster's way, and the command that fixes it. It changes nothing.
//!
//! What Corten copes with by itself is not reported: swap, a DNS server, a forward policy of drop.

use std::fmt;
use std::path::Path;

use anyhow::Result;
use corten_base::command::run;
use corten_node_agent::cgroup::Cgroups;
use corten_node_agent::network::{cni, firewall};
use k8s_openapi::api::core::v1::Node;

use crate::cluster::roles::Role;
use crate::cluster::{CNI_CONF_DIR, Networks};
use crate::host::config::{ClusterConfig, HostConfig, Installation};
use crate::host::layout::Layout;

/// What other hosts and users connect to: docs/runbooks/install.md.
const NODE_PORTS: &str =
    "80/tcp 443/tcp 8472/udp 10250/tcp 10262/tcp 10264/tcp 30000-32767/tcp 30000-32767/udp";
const SERVER_PORTS: &str = "2379-2380/tcp 6443/tcp 10265/tcp";

/// One thing that is wrong, and what to do about it.
#[derive(Debug)]
pub enum Finding {
    /// The host cannot run pods.
    Problem(String),
    /// Something may not work.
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
        let cluster = layout
            .cluster_file()
            .exists()
            .then(|| ClusterConfig::load(layout))
            .transpose()?;
        let networks = cluster.unwrap_or_default().networks;
        let mut found = of_host(layout, &networks, &Role::ALL).await;
        found.extend(
            super::preflight::resources(layout, &networks, &Role::ALL)?
                .into_iter()
                .map(Finding::Problem),
        );
        return Ok(found);
    }
    let installation = Installation::load(layout)?;
    let mut found = of_host(layout, &installation.cluster.networks, installation.roles()).await;
    found.extend(of_node(&installation).await.map(Finding::Problem));
    Ok(found)
}

/// What holds before and after an installation.
pub(super) async fn of_host(layout: &Layout, networks: &Networks, roles: &[Role]) -> Vec<Finding> {
    let mut found: Vec<_> = kernel().await.into_iter().map(Finding::Problem).collect();
    let runtime = match roles.contains(&Role::NodeAgent) {
        true => Some((&["crun", "runc"][..], "crun")),
        // The plugin `portmap` calls it.
        false => networks
            .plugin
            .is_built_in()
            .then_some((&["iptables"][..], "iptables")),
    };
    for (programs, package) in [(&["ip"][..], "iproute2"), (&["nft"], "nftables")]
        .into_iter()
        .chain(runtime)
    {
        if !programs.iter().any(|it| is_installed(it)) {
            found.push(Finding::Problem(format!(
                "{} is not in PATH: apt-get install {package}",
                programs.join(" or ")
            )));
        }
    }
    if roles.contains(&Role::NodeAgent) {
        for program in ["crun", "runc"] {
            let version = run(program, &["--version"], "").await.unwrap_or_default();
            found.extend(old_runtime(program, &version));
        }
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
            std::fs::read("/sys/fs/selinux/enforce").is_ok_and(|it| it == b"1"),
            "SELinux is enforcing, and Corten labels neither containers nor volumes",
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
    found.extend(firewalls(networks, ports.collect()).await);
    found
}

/// Only a warning, because distributions add fixes to old versions. `output` is that of `--version`.
fn old_runtime(program: &str, output: &str) -> Option<Finding> {
    let version = output.split_whitespace().nth(2)?;
    let numbers: Vec<u32> = version
        .split(|it: char| !it.is_ascii_digit())
        .map_while(|it| it.parse().ok())
        .collect();
    let (fixed, name): (&[u32], &str) = match (program, numbers.as_slice()) {
        (_, []) => return None,
        ("crun", _) => (&[1, 15], "1.15"),
        (_, [1, 3, ..]) => (&[1, 3, 3], "1.3.3"),
        _ => (&[1, 2, 8], "1.2.8"),
    };
    (numbers.as_slice() < fixed).then(|| {
        Finding::Warning(format!(
            "{program} {version} may lack fixes for container escapes: install {name} or later"
        ))
    })
}

async fn of_node(installation: &Installation) -> Option<String> {
    let ip = installation.host.ip;
    if std::net::UdpSocket::bind((ip, 0)).is_err() {
        return Some(format!(
            "this host no longer has its address {ip}: give it back, or see docs/guides/shared-hosts.md"
        ));
    }
    let node = async {
        anyhow::Ok(
            installation
                .client()?
                .get::<Node>("", &installation.host.name)
                .await?,
        )
    };
    let why = match Box::pin(node).await {
        Ok(node) => crate::dev::status::why_not_ready(&node)?,
        Err(error) => {
            return Some(format!(
                "cannot read this host's Node ({error:#}): see `corten host status`"
            ));
        }
    };
    let hint = match why.contains("firewall") {
        true => {
            "\n    nft list ruleset | grep -E 'table|chain|drop|reject'    # accept the pods' network before the rule that drops it"
        }
        false if installation.host.has_kubelet => "\n    journalctl -u kubelet",
        false => "\n    corten host status",
    };
    Some(format!("the node is not Ready: {why}{hint}"))
}

async fn kernel() -> Vec<String> {
    let cgroups = Cgroups::detect();
    let missing = ["cpu", "memory", "pids"]
        .into_iter()
        .filter(|name| !cgroups.as_ref().is_ok_and(|it| it.has(name)));
    let mut problems: Vec<_> = missing.map(|name| format!("the cgroup controller {name} is missing: boot with cgroup_enable={name}, and without cgroup_disable")).collect();
    for (module, sign) in [
        ("overlay", "/sys/module/overlay"),
        ("br_netfilter", "/proc/sys/net/bridge"),
    ] {
        if !Path::new(sign).exists() && run("modprobe", &["--dry-run", module], "").await.is_err() {
            problems.push(format!("the kernel module {module} is missing: install kmod and this kernel's modules, or reboot after a kernel upgrade"));
        }
    }
    problems
}

/// Which of the host's own ports are open is the administrator's decision, so the node agent leaves those alone.
async fn firewalls(networks: &Networks, ports: Vec<&str>) -> Vec<Finding> {
    let closed = |listed: &str| -> Vec<&str> {
        ports
            .iter()
            .copied()
            .filter(|it| {
                !listed
                    .replace(':', "-")
                    .split_whitespace()
                    .any(|word| word == *it)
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

/// The chains that no firewall manager is known to own.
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
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .any(|dir| dir.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_runtime_that_is_known_to_be_old_gets_a_warning() {
        for (program, version, is_old) in [
            ("crun", "1.8.1", true),
            ("crun", "1.15", false),
            ("crun", "UNKNOWN", false),
            ("runc", "1.1.5+ds1", true),
            ("runc", "1.2.8", false),
            ("runc", "1.3.0-0ubuntu2", true),
            ("runc", "1.4.0", false),
        ] {
            let found = old_runtime(program, &format!("{program} version {version}\ncommit: 0"));
            assert_eq!(found.is_some(), is_old, "{program} {version}");
        }
    }
}
