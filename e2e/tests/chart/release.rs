//! A lab with Corten's image in its registry, and the commands that operate one release of the chart on it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use corten_e2e::cluster::{Cluster, binary, step};
use corten_e2e::image::web;
use corten_e2e::machine::output;
use corten_e2e::wait::until;
use serde_json::json;

/// How long the chart's tests wait for a condition. Only a broken Helm release takes this long.
const TIMEOUT: Duration = Duration::from_secs(300);

static IMAGE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let launcher = binary().expect("the launcher");
    image(&launcher.with_file_name(""), env!("CARGO_PKG_VERSION")).expect("the image")
});

/// Builds Corten's image as an OCI archive, from the executable `corten` in the directory `binaries`.
pub(crate) fn image(binaries: &Path, version: &str) -> Result<Vec<u8>> {
    let release = corten_package::Release {
        binaries: vec![binaries.to_owned()],
        // The image has no man pages.
        manuals: Default::default(),
        source: "..".into(),
        version: version.to_owned(),
        mtime: 1,
        fast: true,
    };
    release.image(binaries)
}

/// The Helm release `a` of Corten's chart, in the namespace `team` of a lab.
pub(crate) struct Release {
    pub(crate) cluster: Cluster,
    helm: &'static str,
    management_kubeconfig: PathBuf,
    /// The management cluster's only node.
    manager: &'static str,
}

impl Release {
    /// Runs `test` on a new lab whose management cluster is Corten on h1.
    pub(crate) fn test(lab: &str, helm: &'static str, test: fn(&Self) -> Result<()>) {
        let cluster = Cluster::bare(lab, 2).expect("a lab");
        cluster.init("h1", &["--no-taint"]).expect("a cluster");
        Self::new(cluster, helm, "h1").run(|release| {
            release.prepare()?;
            release.push_built_image()?;
            test(release)
        });
    }

    /// Takes the cluster that now runs on the host `manager` as the management cluster. Installs nothing.
    pub(crate) fn new(cluster: Cluster, helm: &'static str, manager: &'static str) -> Self {
        Self {
            management_kubeconfig: cluster.lab().kubeconfig(),
            cluster,
            helm,
            manager,
        }
    }

    /// Runs `test`. If it fails, panics with the state and the logs of the chart's pods.
    pub(crate) fn run(&self, test: impl FnOnce(&Self) -> Result<()>) {
        if let Err(error) = test(self) {
            let logs = "logs --prefix --ignore-errors --tail=25 -l app.kubernetes.io/instance=a";
            let shown = ["get pods", "events --types=Warning", logs].map(|args| {
                self.management(args)
                    .unwrap_or_else(|error| error.to_string())
            });
            panic!("{error:#}\n{}", shown.join("\n"));
        }
    }

    /// Creates the namespace, the workload's image and the file `values.json`, which publishes the API on a node port.
    pub(crate) fn prepare(&self) -> Result<()> {
        let cluster = &self.cluster;
        cluster.push(&web("1"), "web:1")?;
        let values = json!({
            "image": {"registry": corten_e2e::registry::NAME},
            "address": self.address()?,
            "service": {"type": "NodePort"},
            "networks": {"pods": "10.32.0.0/16", "services": "10.112.0.0/16"},
            "store": {"antiAffinity": "preferred", "minReadySeconds": 0, "persistence": {"type": "emptyDir"}},
            "apiserver": {"replicas": 2, "shutdownDelaySeconds": 2},
            "scheduler": {"replicas": 1},
            "controllers": {"replicas": 1},
        });
        std::fs::write(cluster.dir().join("values.json"), values.to_string())?;
        self.management("create namespace team").map(drop)
    }

    /// The address of the management cluster's node.
    pub(crate) fn address(&self) -> Result<IpAddr> {
        let mut hosts = self.cluster.lab().plan().hosts.iter();
        let manager = hosts.find(|host| host.name == self.manager);
        Ok(manager.context("no such host")?.ip)
    }

    /// Pushes the image of the current build under its own version, and under the tag `next`.
    pub(crate) fn push_built_image(&self) -> Result<()> {
        let archive = self.cluster.dir().join("image.tar");
        std::fs::write(&archive, &*IMAGE)?;
        self.push_image(&archive, env!("CARGO_PKG_VERSION"))?;
        self.push_image(&archive, "next")
    }

    /// Pushes an OCI archive to the lab's registry as `corten:<tag>`.
    pub(crate) fn push_image(&self, archive: &Path, tag: &str) -> Result<()> {
        let registry = self.cluster.registry().url().replace("http:", "docker:");
        let mut copy = self.command(
            "skopeo",
            "copy -q --insecure-policy --dest-tls-verify=false",
        );
        copy.arg(format!("oci-archive:{}", archive.display()))
            .arg(format!("{registry}/corten:{tag}"));
        output(&mut copy).map(drop)
    }

    /// Builds a command that runs `program` against the management cluster. `args` is split at whitespace.
    fn command(&self, program: &str, args: &str) -> Command {
        let lab = self.cluster.lab();
        let dir = self.cluster.dir();
        let mut command = lab.beside(program);
        command.args(args.split_whitespace()).current_dir(dir);
        command
            .env("KUBECONFIG", &self.management_kubeconfig)
            .env("HOME", dir.join("home"));
        command
    }

    /// Runs the Helm command `verb` on the release. For `install` and `upgrade`, the chart's path is appended.
    pub(crate) fn helm(&self, verb: &str, args: &str) -> Result<()> {
        self.helm_with(&super::chart()?, verb, args)
    }

    /// Like [`Self::helm`], with another `chart` than that of the checkout.
    pub(crate) fn helm_with(&self, chart: &Path, verb: &str, args: &str) -> Result<()> {
        let began = Instant::now();
        let mut command = self.command(self.helm, &format!("{verb} a -n team {args}"));
        if matches!(verb, "install" | "upgrade") {
            command.arg(chart);
        }
        output(&mut command)?;
        step(&format!(
            "{} {verb} {args}: {:.1?}",
            self.helm,
            began.elapsed()
        ));
        Ok(())
    }

    pub(crate) fn install(&self, args: &str) -> Result<()> {
        self.helm("install", &format!("--wait -f values.json {args}"))?;
        self.fetch_kubeconfig()
    }

    pub(crate) fn upgrade(&self, values: &str) -> Result<()> {
        self.helm("upgrade", &format!("--wait --reuse-values --set {values}"))
    }

    /// Uninstalls the Helm release, and waits until only the objects in `kept` are left.
    pub(crate) fn uninstall(&self, kept: &str) -> Result<()> {
        self.helm("uninstall", "--wait")?;
        eventually(kept, || {
            self.management("get pods,secrets,services,statefulsets,deployments -o name")
        })
    }

    /// Runs kubectl against the management cluster, in the Helm release's namespace.
    pub(crate) fn management(&self, args: &str) -> Result<String> {
        output(self.command("kubectl", args).arg("--namespace=team"))
    }

    /// Runs kubectl against the hosted cluster, whose control plane the chart has installed.
    pub(crate) fn hosted(&self, args: &str) -> Result<String> {
        output(
            self.command("kubectl", args)
                .env("KUBECONFIG", "hosted.kubeconfig"),
        )
    }

    pub(crate) fn secret(&self, name: &str, key: &str) -> Result<String> {
        let encoded = self.management(&format!("get secret {name} -o jsonpath={{.data.{key}}}"))?;
        ensure!(!encoded.is_empty(), "Secret {name} has no {key}");
        Ok(String::from_utf8(
            base64::engine::general_purpose::STANDARD.decode(encoded)?,
        )?)
    }

    pub(crate) fn fetch_kubeconfig(&self) -> Result<()> {
        let kubeconfig = self.secret("a-kubeconfig", "kubeconfig")?;
        std::fs::write(self.cluster.dir().join("hosted.kubeconfig"), kubeconfig)
            .context("kubeconfig")
    }

    /// Joins the first host that is not the management cluster, and runs the Deployment `web` on it.
    pub(crate) fn join_and_deploy(&self) -> Result<()> {
        let began = Instant::now();
        let worker = if self.manager == "h1" { "h2" } else { "h1" };
        self.cluster
            .join(worker, &self.secret("a-join", "token")?, &[])?;
        step(&format!("{worker} joined: {:.1?}", began.elapsed()));
        self.hosted("create deployment web --image=registry.test/web:1")?;
        self.scale_web(1)
    }

    /// Scales the Deployment `web` in the hosted cluster and waits for its pods to be ready. This succeeds only if
    /// every control-plane role and the node work.
    pub(crate) fn scale_web(&self, replicas: u8) -> Result<()> {
        eventually("deployment.apps/web scaled", || {
            self.hosted(&format!("scale deployment web --replicas={replicas}"))
        })?;
        eventually(&replicas.to_string(), || {
            self.hosted("get deployment web -o jsonpath={.status.readyReplicas}")
        })
    }

    /// Waits until the hosted `kubernetes` Service leads to the NodePort.
    pub(crate) fn advertises_node_port(&self) -> Result<()> {
        let port = self.management("get service a-api -o jsonpath={.spec.ports[0].nodePort}")?;
        let expected = format!("{}:{port}", self.address()?);
        eventually(&expected, || {
            self.hosted("get endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[*]}:{.ports[*].port}")
        })
    }
}

/// Waits until `read` returns the words of `expected`.
pub(crate) fn eventually(expected: &str, read: impl Fn() -> Result<String>) -> Result<()> {
    until(expected, TIMEOUT, || match read() {
        Ok(text) if text.split_whitespace().eq(expected.split_whitespace()) => Ok(()),
        other => Err(format!("{other:?}")),
    })
}
