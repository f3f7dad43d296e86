//! Diagnoses a Deployment: the pods of each of its revisions, and its rollout.

use std::sync::Arc;

use corten_api::rules::pod::is_active;
use corten_api::rules::resources::{Field, desired};
use corten_api::rules::{MetaExt, conditions};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use serde_json::json;

use super::{is_controlled_by, is_explained, of_pods, pods, refusal};
use crate::finding::{Cause, Finding, ObjectRef, Severity};
use crate::owner::{Replicas, Workload};
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::text::or_empty;
use crate::{creation, scheduling};

const REVISION: &str = corten_api::rules::keys::DEPLOYMENT_REVISION;

/// The findings for a Deployment's new and old pods and its rollout. The state of the rollout is appended to `symptom`.
pub(super) fn deployment(
    snapshot: &Snapshot,
    workload: &Workload,
    deployment: &Deployment,
    symptom: &mut String,
) -> Vec<Finding> {
    let meta = &deployment.metadata;
    let pods = pods(snapshot, workload).unwrap_or_default();
    let sets = workload
        .selector()
        .and_then(|it| snapshot.select::<ReplicaSet>(meta.namespace(), &it));
    let sets = sets
        .into_iter()
        .flatten()
        .filter(|it| is_controlled_by(&it.metadata, meta));
    let (new, old): (Vec<_>, Vec<_>) =
        sets.partition(|it| it.metadata.annotation(REVISION) == meta.annotation(REVISION));
    let counts = |set: &Arc<ReplicaSet>| {
        Workload::ReplicaSet(Arc::clone(set))
            .replicas()
            .unwrap_or_default()
    };
    let mut found = Vec::new();
    let all = workload.replicas().unwrap_or_default();
    for set in &new {
        found = of_pods(snapshot, &pods, &set.metadata);
        let Replicas {
            desired, existing, ..
        } = counts(set);
        // During a rollout the new ReplicaSet is scaled up in steps, so its own replica count understates how many pods
        // are still needed. If it lacks pods, they are therefore counted up to the Deployment's replica count.
        let missing = if desired > existing {
            all.desired.max(desired) - existing
        } else {
            0
        };
        found.extend(
            refusal(snapshot, &Workload::ReplicaSet(Arc::clone(set)), missing).map(Finding::from),
        );
    }
    let serving = old.iter().find(|it| counts(it).available > 0);
    if let Some(serving) = serving {
        symptom.push_str(", and its rollout has not finished");
        found
            .iter_mut()
            .for_each(|it| in_rollout(snapshot, it, deployment, serving, &pods));
    }
    for set in &old {
        let mut earlier = of_pods(snapshot, &pods, &set.metadata);
        // The rollout replaces these pods anyway.
        earlier.retain(|it| it.cause.reason != Reason::StaleConfiguration);
        // If an old ReplicaSet has only terminated pods left, its findings count as past. The new template may have
        // fixed what made those pods fail.
        if !pods.iter().any(|pod| {
            is_controlled_by(&pod.metadata, &set.metadata)
                && (is_active(pod) || pod.metadata.deletion_timestamp.is_some())
        }) {
            earlier
                .iter_mut()
                .for_each(|it| it.cause.severity = Severity::Past);
        }
        found.extend(earlier);
    }
    with_progress(snapshot, deployment, found, symptom, serving.is_some())
}

/// Adds the findings that follow from the Deployment's own rollout state: paused, past its progress deadline, or in
/// progress. `is_rolling` is whether old pods still serve.
fn with_progress(
    snapshot: &Snapshot,
    deployment: &Deployment,
    mut found: Vec<Finding>,
    symptom: &mut String,
    is_rolling: bool,
) -> Vec<Finding> {
    let object = ObjectRef::of(deployment);
    let status = deployment.status.clone().unwrap_or_default();
    let desired = deployment.spec.replicas;
    let is_behind = status.updated_replicas.unwrap_or(0) < desired.unwrap_or(1);
    let progress = conditions::find(status.conditions.iter().flatten(), "Progressing");
    if deployment.spec.paused == Some(true) && is_behind {
        let cause = Cause::new(Reason::Paused, &object, "its rollout is paused")
            .fix("Resume it.", object.change("rollout resume", ""));
        found.insert(0, cause.expected().into());
    } else if let Some(progress) =
        progress.filter(|it| or_empty(&it.reason) == "ProgressDeadlineExceeded")
    {
        symptom.push_str(&format!(
            "; its progress deadline passed {} ago",
            snapshot.age(progress.last_transition_time.as_ref())
        ));
        if !is_explained(&found) {
            found.push(
                Cause::new(
                    Reason::ProgressDeadlineExceeded,
                    &object,
                    "its rollout has made no progress in time",
                )
                .describe(&object)
                .into(),
            );
        }
        found
            .iter_mut()
            .filter(|it| it.cause.severity == Severity::Expected)
            .for_each(|it| it.cause.severity = Severity::Problem);
    } else if is_rolling && !is_explained(&found) {
        found.push(
            Cause::new(Reason::Progressing, &object, "its rollout is in progress")
                .inspect("Wait for it.", object.kubectl("rollout status", ""))
                .expected()
                .into(),
        );
    }
    found
}

/// Adjusts the advice in `finding`, a problem of a Deployment's new pods, for a rollout in which the pods of the
/// previous ReplicaSet `old` still serve.
fn in_rollout(
    snapshot: &Snapshot,
    finding: &mut Finding,
    deployment: &Deployment,
    old: &ReplicaSet,
    pods: &[Arc<Pod>],
) {
    let object = ObjectRef::of(deployment);
    let cause = finding.cause.clone();
    let spec = &deployment.spec;
    let is_whole = deployment
        .status
        .as_ref()
        .and_then(|it| it.available_replicas)
        >= spec.replicas;
    let lacks_room =
        scheduling::LACKS_ROOM.contains(&cause.reason) || cause.reason == Reason::QuotaExceeded;
    let revision = old
        .metadata
        .annotation(REVISION)
        .and_then(|it| it.parse::<u64>().ok())
        .unwrap_or(0);
    let mut undo = object.change("rollout undo", &format!("--to-revision={revision}"));
    undo.effect.is_rollback = true;
    finding.cause = if lacks_room && is_whole && fits_in_place(snapshot, deployment, old, pods) {
        let patch =
            json!({"spec": {"strategy": {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}}});
        let advice = if spec.replicas.unwrap_or(1) == 1 {
            "Make room, or let the old pod go first. No pod then serves until the new one is ready."
        } else {
            "Let an old pod go first."
        };
        Cause::new(
            Reason::NoRoomForSurge,
            &object,
            "there is no room for a new pod while all the old ones run",
        )
        .evidence(format!("For the new pod, {}.", cause.summary))
        .fix(advice, object.patch(&patch).replacing(&object))
    } else if cause.next.as_ref().is_some_and(|it| it.is_fix) || cause.severity != Severity::Problem
    {
        cause
    } else {
        cause.fix(
            format!("The pods of revision {revision} work. Go back to it."),
            undo,
        )
    };
}

/// Whether a new pod of `deployment` is known to fit into the room that a pod of the ReplicaSet `old` leaves, both in
/// the quotas and on that pod's node.
fn fits_in_place(
    snapshot: &Snapshot,
    deployment: &Deployment,
    old: &ReplicaSet,
    pods: &[Arc<Pod>],
) -> bool {
    let new_spec = deployment.spec.template.spec.as_ref();
    let old_spec = old.spec.template.as_ref().and_then(|it| it.spec.as_ref());
    let Some((new_spec, old_spec)) = new_spec.zip(old_spec) else {
        return false;
    };
    let is_same_size = [Field::Requests, Field::Limits].into_iter().all(|field| {
        desired(new_spec, field)
            .into_iter()
            .eq(desired(old_spec, field))
    });
    let placement = |spec: &PodSpec| {
        json!([
            spec.node_selector,
            spec.affinity,
            spec.tolerations,
            spec.topology_spread_constraints,
            spec.runtime_class_name
        ])
    };
    // A node that was cordoned or tainted after the old pod came takes no new one. A user who may not read Nodes gets
    // the advice all the same, and the report names the nodes as unchecked.
    let takes_pods = |pod: &Arc<Pod>| {
        let name = pod.spec.as_ref().map_or("", |it| or_empty(&it.node_name));
        let node = snapshot.get::<Node>("", name);
        node.is_none_or(|node| scheduling::is_open_to(&node, new_spec))
    };
    let mut old_pods = pods
        .iter()
        .filter(|it| is_controlled_by(&it.metadata, &old.metadata));
    is_same_size
        && placement(new_spec) == placement(old_spec)
        && old_pods.all(takes_pods)
        && creation::overdrawn_quota(snapshot, deployment.metadata.namespace()).is_none()
}
