//! A user's shell on a lab's first host, with `corten`, `cortenctl` and kubectl on its path.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, binary};
use crate::machine::sh;
use crate::wait::{has, until};

/// The root directory of the repository.
pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// How long a test waits for a script's expected result. It allows for several back-offs of a container or a
/// controller, while other tests run too.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The directory in a cluster's own with the programs that only its shells have.
const PROGRAMS: &str = "shell-programs";

/// A cluster administrator's shell on the lab host `h1`, with a new Kubernetes namespace as its default and a directory
/// of its own.
pub struct Shell<'a> {
    /// The cluster that the shell works on.
    pub cluster: &'a Cluster,
    namespace: String,
    /// The shell's working directory, which holds its `kubeconfig` file.
    pub dir: PathBuf,
}

/// Starts a cluster of two nodes, and imports the image of `examples/demo` on both.
pub fn start(name: &str) -> Result<Cluster> {
    equip(Cluster::start(name, 1, 2)?)
}

/// Imports the image of `examples/demo` on the hosts `h1` and `h2`, and writes the programs that only shells have.
pub fn equip(cluster: Cluster) -> Result<Cluster> {
    let archive = cluster.dir().join("demo.tar").display().to_string();
    sh(&format!("{ROOT}/examples/demo/image.sh {archive}"))?;
    for host in ["h1", "h2"] {
        cluster.corten(host, &["image", "import", &archive])?;
    }
    write_programs(&cluster)?;
    Ok(cluster)
}

/// Gives the cluster's shells the programs `helm`, which is Helm 4, and `ssh`, which runs a command on a host of the lab.
fn write_programs(cluster: &Cluster) -> Result<()> {
    let mut ssh = "host=$1; shift; case $host in\n".to_owned();
    for host in &cluster.lab().plan().hosts {
        let enter = cluster.lab().on_host(&host.name, "sh")?;
        let variables = enter.get_envs().map(|(name, value)| {
            format!("{}={}", name.display(), value.unwrap_or_default().display())
        });
        let words = std::iter::once(enter.get_program()).chain(enter.get_args());
        let words = variables.chain(words.map(|word| word.display().to_string()));
        let line = Vec::from_iter(words).join(" ");
        // The host's own namespaces hide those of the other hosts, so the script first returns to the test's.
        let leave = format!("nsenter --target {} --mount", std::process::id());
        ssh += &format!(
            "{}) exec {leave} env -u KUBECONFIG {line} -c \"$*\" ;;\n",
            host.name
        );
    }
    ssh += "*) echo \"ssh: no host $host\" >&2; exit 255 ;;\nesac";
    let directory = cluster.dir().join(PROGRAMS);
    std::fs::create_dir_all(&directory)?;
    for (name, script) in [("ssh", ssh.as_str()), ("helm", "exec helm-4 \"$@\"")] {
        std::fs::write(directory.join(name), format!("#!/bin/sh\n{script}\n"))?;
        std::fs::set_permissions(directory.join(name), Permissions::from_mode(0o755))?;
    }
    Ok(())
}

impl<'a> Shell<'a> {
    /// Creates the Kubernetes namespace `namespace`, and a shell that uses it by default.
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

    /// Builds a command that runs `script` in this shell. The command is not yet started.
    pub fn command(&self, script: &str) -> Result<Command> {
        let path = format!(
            "{}:{}:{}",
            self.cluster.dir().join(PROGRAMS).display(),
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

    /// Runs a script, and returns its exit code and all that it printed.
    pub fn output(&self, script: &str) -> Result<(i32, String)> {
        let out = self.command(script)?.output()?;
        Ok((
            out.status.code().unwrap_or(-1),
            String::from_utf8_lossy(&out.stdout).into_owned(),
        ))
    }

    /// Runs a script and returns its output. Fails unless it exits with the code `expected` and prints each of `parts`.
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
