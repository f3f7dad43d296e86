//! A user's shell on a lab's first host, with `corten` and kubectl on its path.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, binary};
use crate::machine::sh;
use crate::wait::{has, until};

/// The repository.
pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Several back-offs of a container or a controller, beside other tests.
const TIMEOUT: Duration = Duration::from_secs(240);

/// An administrator's shell on `h1`, with a new namespace as its default and a directory of its own.
pub struct Shell<'a> {
    /// The lab that it is on.
    pub cluster: &'a Cluster,
    namespace: String,
    /// Its working directory, which has its `kubeconfig`.
    pub dir: PathBuf,
}

/// A cluster of two nodes that have the demo's image.
pub fn start(name: &str) -> Result<Cluster> {
    let cluster = Cluster::start(name, 1, 2)?;
    let archive = cluster.dir().join("demo.tar").display().to_string();
    sh(&format!("{ROOT}/examples/demo/image.sh {archive}"))?;
    for host in ["h1", "h2"] {
        cluster.corten(host, &["image", "import", &archive])?;
    }
    Ok(cluster)
}

impl<'a> Shell<'a> {
    /// Creates the namespace.
    pub fn new(cluster: &'a Cluster, namespace: &str) -> Result<Self> {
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

    /// A script that is yet to be started.
    pub fn command(&self, script: &str) -> Result<Command> {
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
        command
            .env("HOME", self.cluster.dir().join("home"))
            .env("no_proxy", "*");
        Ok(command)
    }

    /// The exit code, and all that the script has printed.
    pub fn output(&self, script: &str) -> Result<(i32, String)> {
        let out = self.command(script)?.output()?;
        Ok((
            out.status.code().unwrap_or(-1),
            String::from_utf8_lossy(&out.stdout).into_owned(),
        ))
    }

    /// Runs a script that must end with this code and print these parts, and returns its output.
    pub fn expect(&self, script: &str, expected: i32, parts: &[&str]) -> Result<String> {
        let (code, text) = self.output(script)?;
        ensure!(
            code == expected,
            "{script}: exit code {code}, not {expected}: {text}"
        );
        has(&text, parts).with_context(|| script.to_owned())?;
        Ok(text)
    }

    /// Applies a manifest.
    pub fn apply(&self, manifest: &str) -> Result<()> {
        std::fs::write(self.dir.join("manifest.yaml"), manifest)?;
        self.run("kubectl apply -f manifest.yaml").map(drop)
    }

    /// The output of a script that must succeed.
    pub fn run(&self, script: &str) -> Result<String> {
        let (code, text) = self.output(script)?;
        ensure!(code == 0, "{script}: exit code {code}: {text}");
        Ok(text)
    }

    /// Waits until the script's exit code and output are as wanted, and returns the output.
    pub fn until(&self, script: &str, wanted: impl Fn(i32, &str) -> bool) -> Result<String> {
        until(script, TIMEOUT, || {
            match self.output(script).map_err(|error| error.to_string())? {
                (code, text) if wanted(code, &text) => Ok(text),
                (code, text) => Err(format!("exit code {code}: {text}")),
            }
        })
    }
}
