//! Explains a pod that cannot mount an NFS share, or whose mounted share has stopped working.

use corten_api::messages::nfs::{
    NfsFault, NfsProblem, REPEAT_SECONDS, VOLUME_ABNORMAL, VOLUME_NORMAL,
};
use k8s_openapi::api::core::v1::Pod;

use crate::finding::{Cause, ObjectRef};
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::text::{or_empty, quote};

/// For how many seconds a warning about a mounted share counts as current. The node agent repeats a warning that still
/// holds, at its first check after [`REPEAT_SECONDS`].
const CURRENT_SECONDS: i64 = REPEAT_SECONDS as i64 + 90;

/// Returns a cause if the node of `pod` reports that one of the pod's mounted shares does not work now.
pub(crate) fn outage(snapshot: &Snapshot, pod: &Pod) -> Option<Cause> {
    let spec = pod.spec.as_ref()?;
    let node = spec.node_name.as_ref()?;
    let mut volumes = spec.volumes.iter().flatten();
    // The events of other pods are not read, because those pods cannot have a share.
    volumes.find(|volume| corten_api::rules::storage::is_external(volume))?;
    let mut events = snapshot.events(&pod.metadata).iter();
    let newest =
        events.find(|it| [VOLUME_ABNORMAL, VOLUME_NORMAL].contains(&or_empty(&it.reason)))?;
    if !snapshot.is_within(newest.last_timestamp.as_ref(), CURRENT_SECONDS) {
        return None;
    }
    cause(&ObjectRef::of(pod), node, or_empty(&newest.message))
}

/// Returns a cause if the node agent's `message` says why `pod` on `node` cannot use an NFS share.
pub(crate) fn cause(pod: &ObjectRef, node: &str, message: &str) -> Option<Cause> {
    let problem = NfsProblem::parse(message)?;
    let share = problem.share;
    let server = problem.server();
    let found = |reason, summary: String| Cause::new(reason, pod, summary).evidence(message);
    let on_node = |command: &str| format!("ssh {} {}", quote(node), quote(command));
    let exports = on_node(&format!("showmount --exports -- {}", quote(server)));
    let down = |predicate: &str| {
        let summary = format!("the NFS server {server} {predicate} {node}");
        found(Reason::NfsServerDown, summary).inspect(
            "Repair the server, or the network and firewalls between the two. The pod then goes on by itself.",
            on_node(&format!("rpcinfo -T tcp -- {} nfs", quote(server))),
        )
    };
    let refused = |summary| found(Reason::NfsShareRefused, summary);
    let no_client = |summary| found(Reason::NfsClientMissing, summary);
    Some(match problem.fault {
        NfsFault::NoAnswer => down("does not answer"),
        NfsFault::Refused => down("refuses connections from"),
        NfsFault::Unresolved => {
            let summary = format!("{node} cannot resolve the name of the NFS server {server}");
            found(Reason::NfsServerDown, summary).inspect(
                "The node's host resolves the name, without the cluster's DNS. For a Service, use its cluster IP.",
                on_node(&format!("getent hosts -- {} || cat /etc/resolv.conf", quote(server))),
            )
        }
        NfsFault::Denied => refused(format!("the NFS server denies {node} access to {share}, or does not export it"))
            .inspect("Check the path. Export it to the addresses of the nodes, not of the pods.", exports),
        NfsFault::NoExport => refused(format!("the NFS server does not export {share} to {node}")).inspect(
            "Compare the path with the exports. With version 4, paths start at the export that has fsid=0, if one has.",
            exports,
        ),
        NfsFault::Stale => refused(format!("{share} was deleted, or is no longer exported to {node}")).inspect(
            "Export it again. If the directory was replaced by a new one, the pod must be replaced too.",
            exports,
        ),
        NfsFault::NoVersion => refused(format!("the NFS server {server} does not offer the version that {node} asks for"))
            .inspect(
                "Check that NFS runs there, and compare its versions with the PersistentVolume's mountOptions.",
                on_node(&format!("rpcinfo -s -- {}", quote(server))),
            ),
        NfsFault::BadOption => found(Reason::MountFailed, format!("a mount option for {share} is not valid"))
            .inspect("Correct the PersistentVolume's mountOptions. The kernel's log names the option.", on_node("dmesg")),
        NfsFault::NoClient => no_client(format!("{node} has no NFS client")).fix(
            "Install it on each node. On hosts with RPM packages, it is called nfs-utils.",
            on_node("apt-get update && apt-get install -y nfs-common"),
        ),
        NfsFault::NoModule => no_client(format!("the kernel of {node} has no NFS"))
            .inspect("Install the kernel's modules, or reboot after a kernel upgrade.", on_node("modprobe --dry-run --verbose nfs")),
        NfsFault::Rootless => no_client(format!("{node} is rootless, and cannot mount NFS")).describe(pod),
        NfsFault::Other => found(Reason::MountFailed, format!("{share} cannot be mounted on {node}")).describe(pod),
    })
}
