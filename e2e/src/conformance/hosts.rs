//! Gives each host of the suite's lab the paths that upstream's tests expect of a node.
//!
//! The tests' drivers have `/var/lib/kubelet` and `/var/run/cdi` in their manifests, and a lab's hosts share one file system.
//! So each host gets a mount namespace in which those directories are its own, and in which mounts propagate as under systemd.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten::dev::lab::Lab;

/// The shell script that sets up a host's new mount namespace, with the host's directory as `$1`. It keeps the
/// namespace alive until its input is closed.
///
/// An upstream test finds the node agent's mount namespace with `pidof kubelet`, so the host gets a `pidof` that prints
/// the script's PID.
const HOLDER: &str = r#"
    for path in /var/lib/kubelet /run/cdi; do
        mkdir -p "$1/private$path" "$path"
        mount --bind "$1/private$path" "$path"
    done
    mount --make-rshared /
    echo $$ > /var/lib/kubelet/host-pid
    printf '#!/bin/sh\n[ "$1" = kubelet ] && echo %s || exec /bin/pidof "$@"\n' $$ > /var/lib/kubelet/pidof
    chmod +x /var/lib/kubelet/pidof
    echo ready
    read -r _
"#;

/// A script that replaces `nsenter` in the test image. Upstream's tests enter the mount namespace of PID 1 to reach
/// their node. In a lab that would be the whole machine's namespace, so the script enters the lab host's namespace
/// instead. A rootless node has no file `host-pid`, and a PID 1 of its own.
pub(super) const NSENTER: &str = r#"#!/bin/sh
[ "$1" = --mount=/rootfs/proc/1/ns/mnt ] && [ -e /rootfs/var/lib/kubelet/host-pid ] || exec /usr/bin/nsenter "$@"
shift
export PATH="/var/lib/kubelet:$PATH"
exec /usr/bin/nsenter "--mount=/rootfs/proc/$(cat /rootfs/var/lib/kubelet/host-pid)/ns/mnt" "$@"
"#;

/// Node agent settings for upstream's suite. The tests of RuntimeClasses expect a handler named `test-handler`.
const AGENT_SETTINGS: &str = r#"
    kubelet_dir = "/var/lib/kubelet"
    runtime_handlers = { test-handler = "/usr/sbin/runc" }
"#;

/// The processes that hold the hosts' mount namespaces. They end when this is dropped.
pub(super) struct MountNamespaces(Vec<Child>);

impl MountNamespaces {
    /// Creates a mount namespace for each host of the lab. Call this before the hosts start.
    pub(super) fn create(lab: &Lab) -> Result<Self> {
        let mut holders = Self(Vec::new());
        for host in &lab.plan().hosts {
            let mut holder = Command::new("unshare")
                .args([
                    "--mount",
                    "--propagation=private",
                    "sh",
                    "-ec",
                    HOLDER,
                    "sh",
                ])
                .arg(lab.plan().host_dir(host))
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
            lab.override_setting(&host.name, Role::NodeAgent, AGENT_SETTINGS)?;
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
