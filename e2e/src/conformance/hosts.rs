//! Gives each host of the suite's lab the paths that upstream's tests expect of a node.
//!
//! The tests' drivers have `/var/lib/kubelet` and `/var/run/cdi` in their manifests, so each host gets its own.

use anyhow::Result;
use corten::cluster::roles::Role;
use corten::dev::lab::Lab;

use crate::mount_namespaces::MountNamespaces;

/// The shell script that sets up a host's mount namespace.
///
/// An upstream test finds the node agent's mount namespace with `pidof kubelet`, so the host gets a `pidof` that prints
/// the script's PID.
const MOUNTS: &str = r#"
    make_private /var/lib/kubelet /run/cdi
    echo $$ > /var/lib/kubelet/host-pid
    printf '#!/bin/sh\n[ "$1" = kubelet ] && echo %s || exec /bin/pidof "$@"\n' $$ > /var/lib/kubelet/pidof
    chmod +x /var/lib/kubelet/pidof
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

/// Prepares the hosts of `lab`, which must not have started. `more_mounts` is a further script for their mount namespaces.
pub(super) fn prepare(lab: &Lab, more_mounts: &str) -> Result<MountNamespaces> {
    for host in &lab.plan().hosts {
        lab.override_setting(&host.name, Role::NodeAgent, AGENT_SETTINGS)?;
    }
    MountNamespaces::create(lab, &format!("{MOUNTS}{more_mounts}"))
}
