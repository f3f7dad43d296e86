//! Gives each host of a lab a mount namespace, for manifests that have a node's paths in them.
//!
//! A lab's hosts share one file system. In its namespace, a host can have directories of its own at such paths, and
//! mounts propagate as under systemd.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use corten::dev::lab::Lab;

/// The shell script that sets up a host's new mount namespace, with the caller's script in the place of `SETUP`. It
/// keeps the namespace alive until its input is closed.
const HOLDER: &str = r#"
    host_dir="$1"
    cgroup_prefix="$2"
    make_private() {
        for path in "$@"; do
            mkdir -p "$host_dir/private$path" "$path"
            mount --bind "$host_dir/private$path" "$path"
        done
    }
    SETUP
    mount --make-rshared /
    echo ready
    read -r _
"#;

/// The processes that hold the hosts' mount namespaces. They end when this is dropped.
pub struct MountNamespaces(Vec<Child>);

impl MountNamespaces {
    /// Creates a mount namespace for each host of the lab, and runs the shell script `setup` in it. Call this before the
    /// hosts start.
    ///
    /// The script has the variables `host_dir` and `cgroup_prefix`, and the function `make_private PATH...`, which covers
    /// each path with an empty directory of the host.
    pub fn create(lab: &Lab, setup: &str) -> Result<Self> {
        let script = HOLDER.replace("SETUP", setup);
        let mut holders = Self(Vec::new());
        for host in &lab.plan().hosts {
            let mut holder = Command::new("unshare")
                .args(["--mount", "--propagation=private"])
                .args(["sh", "-ec", &script, "sh"])
                .arg(lab.plan().host_dir(host))
                .arg(lab.plan().cgroup_prefix(host))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .context("cannot run unshare")?;
            let output = holder.stdout.take().context("unshare has no pipe")?;
            let pid = holder.id();
            holders.0.push(holder);
            let mut line = String::new();
            BufReader::new(output).read_line(&mut line)?;
            ensure!(line == "ready\n", "{} got no mount namespace", host.name);
            lab.use_mount_namespace(&host.name, pid)?;
        }
        Ok(holders)
    }
}

impl Drop for MountNamespaces {
    fn drop(&mut self) {
        for holder in &mut self.0 {
            // `wait` first closes the process's standard input, which makes the process exit.
            let _ = holder.wait();
        }
    }
}
