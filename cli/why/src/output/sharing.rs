//! Explains failures that come from what a container shares with others: a volume, its ports, and shared memory.

use corten_api::rules::pod::{is_active, long_running_containers};
use corten_api::rules::storage::pod_claims;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::{Failure, has_any};
use crate::environment::mounts;
use crate::finding::{Cause, ObjectRef};
use crate::owner::{Owner, container_patch};
use crate::reason::Reason;
use crate::text::{list, or_empty, words};

const SHARED_MEMORY: &str = "/dev/shm";

/// Finds the cause for `line`, if it is about something that the container shares. `lower` is that line in lower case.
pub(super) fn cause(failure: &Failure<'_>, line: &str, lower: &str) -> Option<Cause> {
    let is_lock = |word: &str| word.contains("lock") && !has_any(word, &["block", "clock"]);
    let is_full = has_any(lower, &["no space", "insufficient", "out of", "bus error"]);
    if has_any(
        lower,
        &["address already in use", "address in use", "eaddrinuse"],
    ) {
        port_in_use(failure)
    } else if has_any(lower, &[SHARED_MEMORY, "shared memory"]) && is_full {
        shared_memory(failure)
    } else if words(lower).any(|(_, it)| is_lock(it))
        || has_any(lower, &["by another process", "already running"])
    {
        let is_about_rights = has_any(lower, &["permission denied", "read-only", "no such file"]);
        locked_volume(failure, line).filter(|_| !is_about_rights)
    } else {
        None
    }
}

fn port_in_use(failure: &Failure<'_>) -> Option<Cause> {
    let spec = failure.case.spec;
    let name = failure.name();
    let others = long_running_containers(spec).filter(|it| it.name != name);
    let others = Vec::from_iter(others.map(|it| &it.name));
    let (summary, advice) = if spec.host_network == Some(true) {
        let node = or_empty(&spec.node_name);
        (
            format!("{name} has hostNetwork, and another program on the node {node} has its port"),
            "Choose another port, or do without hostNetwork. Declare the port, so that the scheduler keeps such pods apart.",
        )
    } else {
        others.first()?;
        (
            format!(
                "{name} wants a port that another container of its pod has: {}",
                list(others)
            ),
            "The containers of a pod share their ports. Configure one program with another; containerPort alone changes nothing.",
        )
    };
    Some(failure.advise(failure.cause(Reason::PortInUse, summary), advice))
}

fn shared_memory(failure: &Failure<'_>) -> Option<Cause> {
    let case = failure.case;
    if mounts(case.spec, failure.container).any(|it| it.path() == SHARED_MEMORY) {
        return None;
    }
    let mount = json!({"volumeMounts": [{"name": "shm", "mountPath": SHARED_MEMORY}]});
    let mut patch = container_patch(case.spec, failure.container, mount);
    patch["volumes"] = json!([{"name": "shm", "emptyDir": {"medium": "Memory"}}]);
    let summary = format!(
        "{} needs more shared memory than the 64Mi that {SHARED_MEMORY} has",
        failure.name()
    );
    let advice = "Mount an emptyDir in memory there. Its files count against the memory limit.";
    Some(
        failure
            .cause(Reason::VolumeFull, summary)
            .fix(advice, case.owner.patch(patch)),
    )
}

/// Returns a cause if another running pod has a claim of the container. The claim is the one whose path `line` names, or
/// any if the line names no path.
fn locked_volume(failure: &Failure<'_>, line: &str) -> Option<Cause> {
    let case = failure.case;
    let own = mounts(case.spec, failure.container)
        .filter(|it| line.contains(it.path()) || !line.contains(" /"));
    let own = Vec::from_iter(own.map(|it| &it.volume.name));
    let mut claims = pod_claims(case.pod).filter(|(volume, _)| own.contains(&&volume.name));
    let (claim, other) = claims.find_map(|(_, claim)| {
        let has_it = |pod: &&std::sync::Arc<Pod>| {
            pod.metadata.name != case.pod.metadata.name
                && is_active(pod)
                && pod_claims(pod).any(|(_, name)| name == claim)
        };
        let pods = case.snapshot.list::<Pod>(failure.namespace())?;
        let other = pods.iter().find(has_it)?.clone();
        Some((claim, other))
    })?;
    let owner = &case.owner.object;
    let other_owner = Owner::of_pod(case.snapshot, &other).object;
    let cause = |why: String| {
        let summary = format!(
            "{} cannot lock its data on the claim {claim}, because {why}",
            failure.name()
        );
        failure.cause(Reason::VolumeShared, summary)
    };
    let is_same_revision =
        ObjectRef::controller_of(&other.metadata) == ObjectRef::controller_of(&case.pod.metadata);
    Some(if other_owner != *owner {
        let cause = cause(format!("{other_owner} uses that claim too"));
        failure.advise(cause, "Give each of them a claim of its own.")
    } else if owner.is::<Deployment>() && !is_same_revision {
        let patch = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}});
        cause("a rolling update keeps the old pod until the new one is ready".to_owned()).fix(
            "Use the strategy Recreate. No pod then serves until the new one is ready.",
            owner.patch(&patch).replacing(owner),
        )
    } else if owner.is::<DaemonSet>() || owner.is::<Job>() || owner.is::<CronJob>() {
        let cause = cause("all its pods have that one claim".to_owned());
        failure.advise(
            cause,
            "Give each pod a volume of its own, or run one pod at a time.",
        )
    } else {
        cause("all its replicas have that one claim".to_owned()).fix(
            "Run one replica, or use a StatefulSet with volumeClaimTemplates.",
            owner.change("scale", "--replicas=1"),
        )
    })
}
