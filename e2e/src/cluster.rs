//! The cluster of one end-to-end test. Each test creates and starts its own lab, drives it through kubectl, and always
//! removes it.

mod hosts;
mod network;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use corten::cluster::Stack;
use corten::cluster::roles::Role;
use corten::dev::lab::{Lab, Shape};
use serde_json::Value;

use crate::registry::Registry;
use crate::wait::{has, until};

pub use network::{KUBELET_SCRIPT, Network};

/// The parent directory of test labs, separate from any that a user runs.
const ROOT: &str = "/var/lib/corten-e2e";
/// How long a cluster may take to become ready.
const READY: Duration = Duration::from_secs(120);

/// A running test cluster (a lab) with an image registry beside it. It is removed on drop.
pub struct Cluster {
    lab: Option<Lab>,
    /// The process of `e2e/tools/kubelet/run.sh`, if one of the hosts runs upstream's kubelet.
    kubelet: Option<std::process::Child>,
    registry: Registry,
    dir: PathBuf,
}

impl Cluster {
    /// Starts a cluster with `members` store members, each with an API server, and `nodes` nodes. Leftovers of an
    /// earlier run are removed first.
    pub fn start(name: &str, members: u8, nodes: u8) -> Result<Self> {
        let shape = Shape {
            members,
            nodes,
            segments: 1,
        };
        Self::prepare(name, shape)?.run()
    }

    /// Starts a cluster with one server and `nodes` nodes, whose pods are connected by `network`.
    pub fn start_on(name: &str, nodes: u8, network: Network) -> Result<Self> {
        Self::bare(name, nodes)?.run_on(network)
    }

    /// Starts a lab of any shape.
    pub fn start_shaped(name: &str, shape: Shape) -> Result<Self> {
        Self::prepare(name, shape)?.run()
    }

    /// Makes a lab and its registry but starts no role yet: a test may change the roles' settings first.
    pub fn prepare(name: &str, shape: Shape) -> Result<Self> {
        Self::prepare_stack(name, shape, Stack::Ipv4)
    }

    /// Like [`Self::prepare`], but the lab uses the IP families in `stack` instead of IPv4 only.
    pub fn prepare_stack(name: &str, shape: Shape, stack: Stack) -> Result<Self> {
        let dir = Path::new(ROOT).join(name);
        let binary = binary()?;
        if let Ok(old) = Lab::open(&dir, &binary) {
            old.delete()?;
        }
        let lab = Lab::create(&dir, name, shape, stack, &binary)?;
        let beside_lab = lab.clone();
        let ip = lab.plan().beside().to_string();
        let at = (ip.as_str(), crate::registry::PORT);
        let registry = Registry::start(&dir, at, false, |program| beside_lab.beside(program))?;
        lab.add_registry(crate::registry::NAME, &registry.url())?;
        Ok(Self {
            lab: Some(lab),
            kubelet: None,
            registry,
            dir,
        })
    }

    /// Installs the hosts with `init` and `join`, and waits until all nodes are ready.
    pub fn run(self) -> Result<Self> {
        self.lab().start()?;
        let took = self.lab().wait_ready(READY)?;
        let hosts = &self.lab().plan().hosts;
        let members = hosts
            .iter()
            .filter(|host| host.roles.contains(&Role::Store))
            .count();
        step(&format!(
            "{members} members on {} hosts are ready after {:.1} s",
            hosts.len(),
            took.as_secs_f64()
        ));
        Ok(self)
    }

    /// Makes the test use the executable at `corten` from now on, instead of the one that was built with the test.
    pub fn with_command(mut self, corten: &Path) -> Result<Self> {
        self.lab = Some(Lab::open(&self.dir, corten)?);
        Ok(self)
    }

    /// The lab that provides the cluster's hosts.
    pub fn lab(&self) -> &Lab {
        self.lab.as_ref().expect("only the destructor takes it")
    }

    /// The test's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The registry that every node knows as `registry.test`.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Builds an image and puts it into the registry as `registry.test/<tag>`.
    pub fn push(&self, recipe: &crate::image::Recipe, tag: &str) -> Result<()> {
        self.registry
            .push(recipe, tag, &self.dir, |program| self.lab().beside(program))
    }

    /// Runs kubectl and returns its output, whatever the exit status.
    pub fn kubectl_output(&self, args: &[&str], input: &str) -> Result<Output> {
        let mut command = self.lab().kubectl();
        command
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot run kubectl")?;
        if let Some(mut stdin) = child.stdin.take() {
            // kubectl may exit without reading stdin.
            let _ = stdin.write_all(input.as_bytes());
        }
        Ok(child.wait_with_output()?)
    }

    /// Runs kubectl and returns its standard output. Fails if kubectl fails.
    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        self.kubectl_with(args, "")
    }

    /// Repeats a kubectl command for up to a minute, until it prints each of `parts`. Checks of Events need this,
    /// because an Event is recorded after the status that it explains.
    pub fn shows(&self, args: &[&str], parts: &[&str]) -> Result<()> {
        until(&args.join(" "), Duration::from_secs(60), || {
            let shown = self.kubectl(args).and_then(|text| has(&text, parts));
            shown.map_err(|error| error.to_string())
        })
    }

    /// Runs kubectl with `input` as its standard input, and returns its standard output. Fails if kubectl fails.
    pub fn kubectl_with(&self, args: &[&str], input: &str) -> Result<String> {
        let out = self.kubectl_output(args, input)?;
        if !out.status.success() {
            let error = String::from_utf8_lossy(&out.stderr).into_owned();
            bail!(
                "kubectl {}: {}{}",
                args.join(" "),
                String::from_utf8_lossy(&out.stdout),
                error
            );
        }
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// Runs a kubectl command that is expected to fail, and returns its standard error.
    pub fn kubectl_fails(&self, args: &[&str], input: &str) -> Result<String> {
        let out = self.kubectl_output(args, input)?;
        if out.status.success() {
            bail!(
                "kubectl {} was expected to fail: {}",
                args.join(" "),
                String::from_utf8_lossy(&out.stdout)
            );
        }
        Ok(String::from_utf8_lossy(&out.stderr).into_owned())
    }

    /// Gets an object with kubectl, as JSON.
    pub fn get(&self, kind: &str, name: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.kubectl(&["get", kind, name, "-o", "json"])?,
        )?)
    }

    /// Lists the objects of `kind` that match the label selector, as JSON.
    pub fn list(&self, kind: &str, selector: &str) -> Result<Vec<Value>> {
        let text = self.kubectl(&["get", kind, "-l", selector, "-o", "json"])?;
        let list: Value = serde_json::from_str(&text)?;
        Ok(list["items"].as_array().cloned().unwrap_or_default())
    }

    /// Runs `kubectl apply` on the text of a manifest.
    pub fn apply(&self, manifest: &str) -> Result<String> {
        self.kubectl_with(&["apply", "-f", "-"], manifest)
    }

    /// Waits until pods are Ready. An error has the events of the pod that is not.
    pub fn ready(&self, pods: &[&str], limit: Duration) -> Result<()> {
        let limit = format!("--timeout={}s", limit.as_secs());
        for pod in pods {
            let pod = format!("pod/{pod}");
            let waited = self.kubectl(&["wait", "--for=condition=Ready", &pod, &limit]);
            waited.with_context(|| self.kubectl(&["events", "--for", &pod]).unwrap_or_default())?;
        }
        Ok(())
    }

    /// Runs a command in a pod's first container, and returns its standard output.
    pub fn exec(&self, pod: &str, command: &[&str]) -> Result<String> {
        self.kubectl(&[&["exec", pod, "--"][..], command].concat())
    }

    /// Runs a shell command line in a pod's first container, and returns its standard output.
    pub fn shell(&self, pod: &str, line: &str) -> Result<String> {
        self.exec(pod, &["sh", "-c", line])
    }

    /// Runs a command on a host of the lab, and returns its standard output. Fails if the command fails.
    pub fn on(&self, host: &str, command: &[&str]) -> Result<String> {
        let out = self
            .lab()
            .on_host(host, command[0])?
            .args(&command[1..])
            .output()?;
        if !out.status.success() {
            bail!(
                "{command:?} on {host}: {}{}",
                String::from_utf8_lossy(&out.stdout),
                String::from_utf8_lossy(&out.stderr)
            );
        }
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// A text field of an object, by JSON pointer; empty when it is absent.
    pub fn field(&self, kind: &str, name: &str, pointer: &str) -> Result<String> {
        let object = self.get(kind, name)?;
        let value = object.pointer(pointer);
        Ok(value
            .map(|v| v.as_str().map_or_else(|| v.to_string(), str::to_owned))
            .unwrap_or_default())
    }

    /// Waits for a Deployment's rollout.
    pub fn rolled_out(&self, deployment: &str, limit: Duration) -> Result<()> {
        let limit = format!("--timeout={}s", limit.as_secs());
        self.kubectl(&["rollout", "status", deployment, &limit])
            .map(drop)
    }

    /// Fetches a URL from a host and returns the body.
    pub fn curl(&self, host: &str, url: &str) -> Result<String> {
        let out = self
            .lab()
            .on_host(host, "curl")?
            .args(["-fsS", "-m", "3", url])
            .output()?;
        if !out.status.success() {
            bail!(
                "curl {url} on {host}: {}",
                String::from_utf8_lossy(&out.stderr).trim()
            );
        }
        Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned())
    }

    /// Waits until a URL can be fetched from a host.
    pub fn answers(&self, host: &str, url: &str, limit: Duration) -> Result<String> {
        until(&format!("{url} answers on {host}"), limit, || {
            self.curl(host, url).map_err(|e| e.to_string())
        })
    }

    /// Prints diagnostics after a test failure.
    fn describe_failure(&self) {
        for args in [
            &[
                "get",
                "nodes,pods,deployments,replicasets,services,endpointslices",
                "-A",
                "-o",
                "wide",
            ][..],
            &[
                "get",
                "events",
                "-A",
                "--sort-by=.metadata.creationTimestamp",
            ][..],
        ] {
            if let Ok(out) = self.kubectl_output(args, "") {
                eprintln!(
                    "--- kubectl {}\n{}",
                    args.join(" "),
                    String::from_utf8_lossy(&out.stdout)
                );
            }
        }
        for host in &self.lab().plan().hosts {
            for role in &host.roles {
                self.describe_log(&host.name, *role);
            }
        }
        self.describe_processes();
    }

    /// Prints the lab's processes and those of runc, with what each waits for. A start of a container that hangs leaves
    /// nothing in the logs until its time limit, which is longer than that of most tests.
    fn describe_processes(&self) {
        let mut ps = std::process::Command::new("ps");
        let Ok(listed) = ps
            .args(["-ewwo", "pid,ppid,stat,etimes,wchan:24,args"])
            .output()
        else {
            return;
        };
        let own = format!("{}/", self.dir.display());
        eprintln!("--- processes: PID, parent, state, seconds, what it waits for, command");
        for line in String::from_utf8_lossy(&listed.stdout).lines() {
            if line.contains(&own) || line.contains("runc init") {
                eprintln!("{line}");
            }
        }
    }

    /// Prints a role's last errors, or the tail of its log if it is not running.
    fn describe_log(&self, host: &str, role: Role) {
        let Ok(path) = self.lab().log_file(host, role) else {
            return;
        };
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let runs = matches!(self.lab().role_pid(host, role), Ok(Some(_)));
        let reported: Vec<&str> = text
            .lines()
            .filter(|line| !runs || line.contains("ERROR") || line.contains("panicked"))
            .collect();
        if !runs {
            eprintln!("{host} {} does not run", role.name());
        }
        for line in &reported[reported.len().saturating_sub(10)..] {
            eprintln!("{host} {}: {line}", role.name());
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A test that returns an error does not panic, so the logs are kept whatever the outcome.
        let logs = self.lab().plan().hosts.iter().filter_map(|host| {
            let log = self.lab().log_file(&host.name, Role::Store).ok()?;
            Some((host.name.clone(), log.parent()?.to_owned()))
        });
        keep_logs(&self.dir, logs);
        if std::thread::panicking() {
            self.describe_failure();
            if std::env::var_os("CORTEN_E2E_KEEP").is_some() {
                eprintln!("the lab is kept in {}", self.dir.display());
                return;
            }
        }
        if let Some(mut kubelet) = self.kubelet.take() {
            // `wait` first closes the script's standard input, which makes the script exit.
            let _ = kubelet.wait();
        }
        if let Some(lab) = self.lab.take()
            && let Err(error) = lab.delete()
        {
            eprintln!("cannot remove the lab: {error:#}");
        }
    }
}

/// Copies the `.log` files of each directory in `dirs` to `test-logs/<lab>/<name>/` beside the binaries, and prints
/// where they are. The logs of the lab's previous run are deleted.
pub(crate) fn keep_logs(lab: &Path, dirs: impl IntoIterator<Item = (String, PathBuf)>) {
    let copy = || -> Result<PathBuf> {
        let name = lab.file_name().context("the lab has no name")?;
        let kept = binary()?.with_file_name("test-logs").join(name);
        if kept.exists() {
            std::fs::remove_dir_all(&kept)?;
        }
        for (name, dir) in dirs {
            std::fs::create_dir_all(kept.join(&name))?;
            // A host that was never installed has no logs.
            for file in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                if file.file_name().to_string_lossy().contains(".log") {
                    std::fs::copy(file.path(), kept.join(&name).join(file.file_name()))?;
                }
            }
        }
        Ok(kept)
    };
    match copy() {
        Ok(kept) => step(&format!("the logs are in {}", kept.display())),
        Err(error) => step(&format!("cannot keep the logs: {error:#}")),
    }
}

/// Prints the test's current step.
#[expect(
    clippy::print_stderr,
    reason = "a test's progress is for whoever waits for it"
)]
pub fn step(what: &str) {
    eprintln!("== {what}");
}

/// The path of a program or file that `xtask/setup/tools.sh` has installed.
pub fn tool(name: &str) -> Result<PathBuf> {
    let cache = std::env::var_os("CORTEN_CACHE").context("run this test with `make e2e`")?;
    Ok(Path::new(&cache).join("bin").join(name))
}

/// The directory with the output of `make package`, or the directory that `CORTEN_DIST` names.
pub fn dist() -> PathBuf {
    let default = concat!(env!("CARGO_MANIFEST_DIR"), "/../dist");
    std::env::var_os("CORTEN_DIST").map_or_else(|| default.into(), PathBuf::from)
}

/// The `corten` executable that was built beside this test, or the one that `CORTEN_E2E_BINARY` names.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("CORTEN_E2E_BINARY") {
        return Ok(path.into());
    }
    let own = std::env::current_exe()?;
    let found = own
        .ancestors()
        .skip(1)
        .map(|dir| dir.join("corten"))
        .find(|path| path.is_file());
    found.context("the corten binary is not built; run `cargo build -p corten` first")
}
