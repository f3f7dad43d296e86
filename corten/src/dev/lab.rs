//! A multi-host cluster on one machine: each host is a network namespace with its own directories, certificates and
//! processes, connected by a bridge in a separate namespace. Used for experiments, fault injection and e2e tests.
//!
//! ```text
//!  <lab>-net: br0 (x.y.z.254) ──┬── v1 ═ u0 in <lab>-h1 (x.y.z.1): store apiserver scheduler controllers node-agent proxy
//!                               ├── v2 ═ u0 in <lab>-h2 ...
//!                               └── table bridge cut: ports that are cut off
//! ```
//!
//! Each segment has a bridge (br0, br1, ...), and `<lab>-net` routes host traffic between them; pod traffic needs the
//! agents' overlay.
//!
//! The lab's directory records everything that it created; `delete` removes all of it.

mod installed;
mod net;
mod plan;
mod process;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::Node;
use nix::sys::signal::Signal;

use crate::cluster::Stack;
use crate::cluster::roles::Role;
use crate::host::detach::remove_containers;
use crate::host::units::Children;

pub use plan::{Host, Plan, Shape};

/// How long a role may take to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A handle to a lab, identified by its directory.
#[derive(Clone, Debug)]
pub struct Lab {
    plan: Plan,
    binary: PathBuf,
    role_env: Vec<(&'static str, String)>,
}

/// One host in `corten lab status`.
#[derive(Debug, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HostStatus {
    /// The host's name, as in `h1`.
    pub name: String,
    /// The host's address in the lab's primary IP family.
    pub ip: IpAddr,
    /// The host's network segment. `None` in a lab with only one.
    pub segment: Option<u8>,
    /// Whether the host is partitioned from the others.
    pub is_cut: bool,
    /// The process ID of each of the host's roles, or `None` for a role that is stopped.
    pub pids: BTreeMap<Role, Option<i32>>,
}

impl Lab {
    /// Creates the directories and network of a new lab; installs nothing. `binary` is the `corten`
    /// executable.
    pub fn create(
        dir: &Path,
        name: &str,
        shape: Shape,
        stack: Stack,
        binary: &Path,
    ) -> Result<Self> {
        crate::host::require_root()?;
        if dir.join("plan.json").exists() {
            bail!(
                "there is a lab in {} already; delete it first",
                dir.display()
            );
        }
        let plan = Plan::new(dir, name, shape)?.with_stack(stack);
        claim_directory(&plan)?;
        let lab = Self {
            plan,
            binary: binary.to_owned(),
            role_env: Vec::new(),
        };
        net::create(&lab.plan)?;
        lab.write_overrides()?;
        Ok(lab)
    }

    /// Opens the lab in `dir`.
    pub fn open(dir: &Path, binary: &Path) -> Result<Self> {
        let text = std::fs::read(dir.join("plan.json"))
            .with_context(|| format!("there is no lab in {}", dir.display()))?;
        let plan: Plan = serde_json::from_slice(&text)?;
        // Refuse a plan that names another directory than the one it was read from. Every lab command acts on the
        // plan's directory, and `delete` removes that directory.
        ensure!(
            plan.dir.canonicalize().ok() == Some(dir.canonicalize()?),
            "{} has the plan of the lab in {}",
            dir.display(),
            plan.dir.display()
        );
        Ok(Self {
            plan,
            binary: binary.to_owned(),
            role_env: Vec::new(),
        })
    }

    /// Gives these environment variables to each role that is started from now on.
    #[must_use]
    pub fn with_role_env(mut self, env: Vec<(&'static str, String)>) -> Self {
        self.role_env = env;
        self
    }

    /// The lab's topology.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The administrator's kubeconfig, for use inside the lab's network.
    pub fn kubeconfig(&self) -> PathBuf {
        let mut installed = self
            .plan
            .hosts
            .iter()
            .map(|host| self.plan.layout(host).kubeconfig());
        installed
            .find(|path| path.exists())
            .unwrap_or_else(|| self.plan.dir.join("admin.kubeconfig"))
    }

    /// Lets every host pull `registry`'s images from `endpoint`, through a containerd-style hosts.toml.
    pub fn add_registry(&self, registry: &str, endpoint: &str) -> Result<()> {
        self.add_mirrors(registry, endpoint, &[endpoint])
    }

    /// Lets every host pull `registry`'s images from `mirrors` in turn, and then from `server`.
    pub fn add_mirrors(&self, registry: &str, server: &str, mirrors: &[&str]) -> Result<()> {
        for host in &self.plan.hosts {
            let dir = self.plan.host_dir(host).join("registries").join(registry);
            std::fs::create_dir_all(&dir)?;
            let mut text = format!("server = \"{server}\"\n");
            for mirror in mirrors {
                text.push_str(&format!(
                    "[host.\"{mirror}\"]\ncapabilities = [\"pull\", \"resolve\"]\n"
                ));
            }
            std::fs::write(dir.join("hosts.toml"), text)?;
        }
        Ok(())
    }

    /// Makes all commands that are started on `host` from now on run in the mount namespace of the process `pid`, for
    /// as long as that process lives.
    pub fn use_mount_namespace(&self, host: &str, pid: u32) -> Result<()> {
        let link = net::host_mount_namespace(&self.plan, self.host(host)?);
        Ok(std::os::unix::fs::symlink(
            format!("/proc/{pid}/ns/mnt"),
            link,
        )?)
    }

    /// Makes `wrapper` run all commands that are started on `host` from now on. It gets the command as its arguments,
    /// and starts in the host's namespaces. Tests use this to pass commands into a virtual machine.
    pub fn use_command_wrapper(&self, host: &str, wrapper: &Path) -> Result<()> {
        let link = net::host_command_wrapper(&self.plan, self.host(host)?);
        Ok(std::os::unix::fs::symlink(wrapper, link)?)
    }

    /// Starts `role` on `host`, or all of the host's roles if `None`. Roles that already run are left alone.
    pub fn start_host(&self, host: &str, role: Option<Role>) -> Result<()> {
        let args = [&["host", "start"], role.map(Role::name).as_slice()].concat();
        self.corten(host, &args, "").map(drop)
    }

    /// Stops `role` on `host` with SIGTERM, or all of the host's roles in reverse start order if `None`.
    pub fn stop_host(&self, host: &str, role: Option<Role>) -> Result<()> {
        self.signal_units(self.host(host)?, role, Signal::SIGTERM)
    }

    /// Kills roles of a host with SIGKILL.
    pub fn kill_host(&self, host: &str, role: Option<Role>) -> Result<()> {
        self.signal_units(self.host(host)?, role, Signal::SIGKILL)
    }

    /// The pid of a running role.
    pub fn role_pid(&self, host: &str, role: Role) -> Result<Option<i32>> {
        Ok(self.pid(self.host(host)?, role))
    }

    fn pid(&self, host: &Host, role: Role) -> Option<i32> {
        Children::new(&self.plan.layout(host)).running(role.into())
    }

    /// The path of the log file of `role` on `host`.
    pub fn log_file(&self, host: &str, role: Role) -> Result<PathBuf> {
        Ok(self.layout(host)?.log_file(role.into()))
    }

    fn host(&self, name: &str) -> Result<&Host> {
        let known: Vec<&str> = self
            .plan
            .hosts
            .iter()
            .map(|host| host.name.as_str())
            .collect();
        let found = self.plan.hosts.iter().find(|host| host.name == name);
        found.with_context(|| {
            format!(
                "there is no host {name}; the hosts are {}",
                known.join(", ")
            )
        })
    }

    /// Partitions a host from all others, in both directions; its processes keep running.
    pub fn cut(&self, host: &str) -> Result<()> {
        net::cut(&self.plan, self.host(host)?)
    }

    /// Puts the network segment of `host` behind NAT, so that the other segments can open no connection to it.
    pub fn masquerade(&self, host: &str) -> Result<()> {
        net::masquerade(&self.plan, self.host(host)?)
    }

    /// Reconnects a partitioned host.
    pub fn heal(&self, host: &str) -> Result<()> {
        net::heal(&self.plan, self.host(host)?)
    }

    /// Prepares a command that runs `program` in the namespaces of the lab host `host`.
    pub fn on_host(&self, host: &str, program: &str) -> Result<Command> {
        Ok(net::on_host(&self.plan, self.host(host)?, program))
    }

    /// Prepares a command that runs `program` in the network namespace of the lab's bridges, from which all of the
    /// lab's hosts are reachable.
    pub fn beside(&self, program: &str) -> Command {
        net::beside(&self.plan, program)
    }

    /// kubectl as the administrator, with its caches in the lab's directory.
    pub fn kubectl(&self) -> Command {
        let program = std::env::var("CORTEN_KUBECTL").unwrap_or_else(|_| "kubectl".to_owned());
        let mut command = self.beside(&program);
        command
            .env("KUBECONFIG", self.kubeconfig())
            .env("HOME", self.plan.dir.join("home"));
        command.env("KUBECACHEDIR", self.plan.dir.join("home").join("cache"));
        command
    }

    /// Waits until every node is Ready or lacks only a CNI provider, as kubectl sees it.
    pub fn wait_ready(&self, timeout: Duration) -> Result<Duration> {
        let begin = Instant::now();
        let nodes = self
            .plan
            .hosts
            .iter()
            .filter(|host| host.roles.contains(&Role::NodeAgent))
            .count();
        loop {
            let out = self
                .kubectl()
                .args(["get", "nodes", "-o", "json", "--request-timeout=5s"])
                .output()?;
            let list: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap_or_default();
            let found: Vec<Node> =
                serde_json::from_value(list["items"].clone()).unwrap_or_default();
            if found
                .iter()
                .filter(|it| crate::host::is_node_up(it))
                .count()
                >= nodes
            {
                return Ok(begin.elapsed());
            }
            if begin.elapsed() > timeout {
                let error = String::from_utf8_lossy(&out.stderr).into_owned();
                let reasons: Vec<_> = found
                    .iter()
                    .map(crate::host::health::node::why_not_ready)
                    .collect();
                bail!(
                    "the lab is not ready after {} s: nodes {reasons:?} {error}",
                    timeout.as_secs()
                );
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// The lab's hosts, each with the processes of its roles.
    pub fn status(&self) -> Vec<HostStatus> {
        let status = |host: &Host| HostStatus {
            name: host.name.clone(),
            ip: host.ip,
            segment: (self.plan.segments > 1).then_some(host.segment),
            is_cut: net::is_cut(&self.plan, host),
            pids: BTreeMap::from_iter(host.roles.iter().map(|role| (*role, self.pid(host, *role)))),
        };
        self.plan.hosts.iter().map(status).collect()
    }

    /// Kills all processes and containers and removes the cgroups, network and directory. Continues after errors and returns the
    /// last.
    pub fn delete(self) -> Result<()> {
        let mut last = Ok(());
        let mut keep = |done: Result<()>| {
            if done.is_err() {
                last = done;
            }
        };
        for host in &self.plan.hosts {
            keep(self.kill_host(&host.name, None));
        }
        for host in &self.plan.hosts {
            let prefix = self.plan.cgroup_prefix(host);
            keep(remove_containers(&[prefix]));
        }
        keep(net::delete(&self.plan));
        keep(process::remove_directory(&self.plan.dir));
        last
    }
}

/// Writes `plan.json` into the lab's directory. Fails if the directory holds anything but the hosts' own directories,
/// because `delete` later removes everything in it.
fn claim_directory(plan: &Plan) -> Result<()> {
    std::fs::create_dir_all(&plan.dir)?;
    for entry in std::fs::read_dir(&plan.dir)? {
        let path = entry?.path();
        ensure!(
            plan.hosts.iter().any(|host| plan.host_dir(host) == path),
            "{} is no part of a lab; remove it, or give another --name",
            path.display()
        );
    }
    std::fs::write(plan.dir.join("plan.json"), serde_json::to_vec_pretty(plan)?)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lab_owns_only_the_directory_that_was_made_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let shape = Shape {
            members: 1,
            nodes: 1,
            segments: 1,
        };
        let claim = |name: &str| claim_directory(&Plan::new(&at(name), name, shape).unwrap());
        for name in ["own/h1", "other/data"] {
            std::fs::create_dir_all(at(name)).unwrap();
        }
        claim("own").unwrap();
        assert!(claim("other").is_err());
        std::fs::copy(at("own/plan.json"), at("other/plan.json")).unwrap();
        assert!(Lab::open(&at("own"), Path::new("corten")).is_ok());
        assert!(Lab::open(&at("other"), Path::new("corten")).is_err());
    }
}
