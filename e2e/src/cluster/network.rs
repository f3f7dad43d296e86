//! The pod networks on which the end-to-end networking tests can run: Corten's own, or CNI plugins.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use corten::cluster::{PartFlags, Plugin};
use serde_json::{Value, json};

use super::Cluster;
use crate::image::Recipe;
use crate::wait::until;

/// The working directory of upstream's kubelet, relative to a host's root. It is the roles' log directory, so that the
/// kubelet's logs are kept with the roles' logs.
const KUBELET_HOME: &str = "var/log/corten";

/// The script that runs upstream's kubelet with containerd.
pub const KUBELET_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/kubelet/run.sh");

/// The kind of network that connects a lab's pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// Corten's built-in pod network.
    BuiltIn,
    /// Debian's CNI plugins `bridge`, `host-local` and `portmap`, with routes between the hosts of one network segment.
    Cni,
    /// Corten's built-in pod network, with upstream's kubelet and containerd on the host `h2`. That node has the label
    /// `pool=kubelet`.
    Kubelet,
}

impl Cluster {
    /// Like [`Self::run`], but the pods are connected by `network`.
    pub fn run_on(self, network: Network) -> Result<Self> {
        match network {
            Network::BuiltIn => self.run(),
            Network::Cni => self.run_on_cni(),
            Network::Kubelet => self.run_with_kubelet("kubelet"),
        }
    }

    /// The directory that serves as `/var/lib/kubelet` on a host of the lab.
    pub fn kubelet_dir(&self, host: &str) -> Result<PathBuf> {
        let layout = self.layout(host)?;
        let upstreams = layout.root.join(KUBELET_HOME).join("lib/kubelet");
        Ok(Some(upstreams)
            .filter(|it| it.exists())
            .unwrap_or_else(|| layout.data_dir().join("node/kubelet")))
    }

    /// Builds a command that runs in the mount and PID namespaces of upstream's kubelet and containerd, and so sees
    /// their files.
    pub fn beside_kubelet(&self, program: &str) -> Result<Command> {
        // The script's only child is `unshare`.
        let script = self.kubelet.as_ref().context("no kubelet runs")?.id();
        let child = std::fs::read_to_string(format!("/proc/{script}/task/{script}/children"))?;
        let child = child.trim();
        let mut command = Command::new("nsenter");
        command.args([
            "--mount",
            &format!("--pid=/proc/{child}/ns/pid_for_children"),
            "--target",
            child,
            program,
        ]);
        Ok(command)
    }

    /// Gives the kubelet further `settings`, a `KubeletConfiguration` in YAML. They apply from its next start.
    pub fn configure_kubelet(&self, settings: &str) -> Result<()> {
        let home = self.layout("h2")?.root.join(KUBELET_HOME);
        let file = home.join("conf.d/test.conf");
        Ok(corten_base::pki::write_public(&file, settings)?)
    }

    /// Starts the lab on [`Network::Kubelet`], with the kubelet that is called `program` on the `PATH`.
    pub fn run_with_kubelet(mut self, program: &str) -> Result<Self> {
        self.init(
            "h1",
            &["--no-taint", "--ip-family", self.lab().plan().stack.name()],
        )?;
        self.join(
            "h2",
            &self.token("h1", "node")?,
            &["--kubelet", "--node-label", "pool=kubelet"],
        )?;
        self.start_kubelet(program)?;
        self.run()?.wait_for_nodes()
    }

    /// Joins the host `h2` to the cluster of `h1` with upstream's kubelet, and waits until its node is Ready.
    pub fn join_kubelet(&mut self) -> Result<()> {
        self.join("h2", &self.token("h1", "node")?, &["--kubelet"])?;
        self.start_kubelet("kubelet")?;
        for condition in ["--for=create", "--for=condition=Ready"] {
            self.kubectl(&["wait", condition, "node/h2", "--timeout=300s"])?;
        }
        Ok(())
    }

    /// Starts containerd and the kubelet `program` on the host `h2`, which must have joined with `--kubelet`. If they
    /// already run, they are restarted, which ends their pods.
    pub fn start_kubelet(&mut self, program: &str) -> Result<()> {
        if let Some(mut earlier) = self.kubelet.take() {
            // `wait` first closes the script's standard input, which makes the script exit.
            earlier.wait()?;
        }
        let pause = Recipe {
            command: vec!["sleep".into(), "1d".into()],
            ..Recipe::default()
        };
        self.push(&pause, "pause:1")?;
        let home = self.layout("h2")?.root.join(KUBELET_HOME);
        // A guest gets only a command line, so `env` sets the directory and the variables.
        let mut command = self.lab().on_host("h2", "env")?;
        command
            .arg("--chdir")
            .arg(home)
            .args([&format!("KUBELET={program}"), "no_proxy=*"])
            .args([KUBELET_SCRIPT, "registry.test/pause:1"])
            .stdin(Stdio::piped());
        self.kubelet = Some(command.spawn()?);
        Ok(())
    }

    fn wait_for_nodes(self) -> Result<Self> {
        self.kubectl(&[
            "wait",
            "--for=condition=Ready",
            "nodes",
            "--all",
            "--timeout=120s",
        ])?;
        Ok(self)
    }

    fn run_on_cni(self) -> Result<Self> {
        let flags = PartFlags {
            network_plugin: Some(Plugin::Cni),
            disable: None,
        };
        self.lab().set_parts(&flags)?;
        let cluster = self.run()?;
        for host in &cluster.lab().plan().hosts {
            cluster.install_bridge(&host.name)?;
        }
        cluster.wait_for_nodes()
    }

    /// Gives a host the configuration [`Self::bridge_list`], and the other hosts routes to its pods.
    pub fn install_bridge(&self, host: &str) -> Result<()> {
        let file = self
            .layout(host)?
            .root
            .join("etc/cni/net.d/10-bridge.conflist");
        corten_base::pki::write_public(&file, &self.bridge_list(host)?.to_string())?;
        let plan = self.lab().plan();
        let own = plan
            .hosts
            .iter()
            .filter(|it| it.name == host)
            .flat_map(|it| plan.addresses(it).to_vec());
        for (cidr, address) in self.pod_cidrs(host)?.iter().zip(own) {
            for other in plan.hosts.iter().filter(|it| it.name != host) {
                self.on(
                    &other.name,
                    &[
                        "ip",
                        "route",
                        "replace",
                        cidr,
                        "via",
                        &address.addr().to_string(),
                    ],
                )?;
            }
        }
        Ok(())
    }

    /// A CNI configuration list for a bridge with the host's pod CIDRs. The IP leases are kept in `var/lib/cni/pods`
    /// below the host's root.
    pub fn bridge_list(&self, host: &str) -> Result<Value> {
        let ranges: Vec<_> = self
            .pod_cidrs(host)?
            .iter()
            .map(|it| json!([{"subnet": it}]))
            .collect();
        let ipam = json!({"type": "host-local", "ranges": ranges, "dataDir": self.layout(host)?.root.join("var/lib/cni")});
        Ok(json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [
            {"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipam": ipam},
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ]}))
    }

    fn pod_cidrs(&self, host: &str) -> Result<Vec<String>> {
        until("the node has pod CIDRs", Duration::from_secs(60), || {
            let node = self.get("node", host).map_err(|error| error.to_string())?;
            serde_json::from_value(node["spec"]["podCIDRs"].clone())
                .map_err(|error| error.to_string())
        })
    }
}
