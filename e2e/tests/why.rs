//! `corten why` on real clusters: the broken examples, a lost node, missing rights and bad input.

mod examples;
mod limits;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{Cluster, binary};
use corten_e2e::machine::sh;
use corten_e2e::wait::until;
use serde_json::Value;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Several back-offs of a container or a controller, beside other tests.
const TIMEOUT: Duration = Duration::from_secs(240);

/// An administrator's shell on `h1`, with a new namespace as its default and a directory of its own.
struct Shell<'a> {
    cluster: &'a Cluster,
    namespace: String,
    dir: PathBuf,
}

/// A cluster of two nodes that have the demo's image.
fn start(name: &str) -> Result<Cluster> {
    let cluster = Cluster::start(name, 1, 2)?;
    let archive = cluster.dir().join("demo.tar").display().to_string();
    sh(&format!("{ROOT}/examples/demo/image.sh {archive}"))?;
    for host in ["h1", "h2"] {
        cluster.corten(host, &["image", "import", &archive])?;
    }
    Ok(cluster)
}

impl<'a> Shell<'a> {
    fn new(cluster: &'a Cluster, namespace: &str) -> Result<Self> {
        let dir = cluster.dir().join("shells").join(namespace);
        std::fs::create_dir_all(&dir)?;
        std::fs::copy(cluster.lab().kubeconfig(), dir.join("kubeconfig"))?;
        let shell = Self {
            cluster,
            namespace: namespace.to_owned(),
            dir,
        };
        shell.run("kubectl create namespace $NAMESPACE && kubectl config set-context --current --namespace $NAMESPACE")?;
        Ok(shell)
    }

    /// The exit code, and all that the script has printed.
    fn output(&self, script: &str) -> Result<(i32, String)> {
        let path = format!(
            "{}:{}",
            binary()?.with_file_name("").display(),
            std::env::var("PATH")?
        );
        let mut command = self.cluster.lab().on_host("h1", "sh")?;
        command.args([
            "-ec",
            &format!("cd {}; exec 2>&1; {script}", self.dir.display()),
        ]);
        command
            .env("PATH", path)
            .env("NAMESPACE", &self.namespace)
            .env("KUBECONFIG", self.dir.join("kubeconfig"));
        let out = command
            .env("HOME", self.cluster.dir().join("home"))
            .env("no_proxy", "*")
            .output()?;
        Ok((
            out.status.code().unwrap_or(-1),
            String::from_utf8_lossy(&out.stdout).into_owned(),
        ))
    }

    fn run(&self, script: &str) -> Result<String> {
        let (code, text) = self.output(script)?;
        ensure!(code == 0, "{script}: exit code {code}: {text}");
        Ok(text)
    }

    /// Waits until the script's exit code and output are as wanted, and returns the output.
    fn until(&self, script: &str, wanted: impl Fn(i32, &str) -> bool) -> Result<String> {
        until(script, TIMEOUT, || {
            match self.output(script).map_err(|error| error.to_string())? {
                (code, text) if wanted(code, &text) => Ok(text),
                (code, text) => Err(format!("exit code {code}: {text}")),
            }
        })
    }

    /// Waits until `corten why` names this cause first, and returns that finding.
    fn until_cause(&self, question: &str, reason: &str) -> Result<Value> {
        let first = |text: &str| {
            serde_json::from_str::<Value>(text).unwrap_or_default()["findings"][0].clone()
        };
        let script = format!("corten why {question} -o json");
        Ok(first(&self.until(&script, |code, text| {
            code == 1 && first(text)["cause"]["reason"] == reason
        })?))
    }
}
