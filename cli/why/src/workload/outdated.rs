//! Explains why a StatefulSet or DaemonSet keeps pods of an older template.

use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::pod::{is_active, is_ready};
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::is_controlled_by;
use crate::finding::{Cause, Command, Finding, ObjectRef, Severity, under};
use crate::reason::Reason;
use crate::text::or_empty;

const REVISION_LABEL: &str = "controller-revision-hash";
const ON_DELETE: &str = "OnDelete";

/// Adjusts the findings `found` of a StatefulSet's `pods` for those pods that are older than its template.
pub(super) fn stateful_set(
    set: &StatefulSet,
    pods: &[Arc<Pod>],
    found: &mut Vec<Finding>,
) -> Option<()> {
    let object = ObjectRef::of(set);
    let wanted = set.status.as_ref()?.update_revision.as_deref()?;
    let own = pods
        .iter()
        .filter(|it| is_controlled_by(&it.metadata, &set.metadata) && is_active(it));
    let (updated, outdated): (Vec<_>, Vec<_>) =
        own.partition(|it| it.metadata.label(REVISION_LABEL) == Some(wanted));
    let strategy = set.spec.update_strategy.clone().unwrap_or_default();
    if or_empty(&strategy.type_) == "Recreate" {
        // This strategy replaces every outdated pod at once, whether or not the pod is ready.
        return None;
    }
    let partition = strategy
        .rolling_update
        .and_then(|it| it.partition)
        .unwrap_or(0);
    // While a pod of the new template fails too, replacing further pods would only spread the fault.
    if outdated.is_empty() || !updated.iter().all(|it| is_ready(it)) {
        return None;
    }
    for pod in &outdated {
        let pod_object = ObjectRef::of(&***pod);
        let is_its = |it: &Finding| {
            it.symptoms
                .first()
                .is_some_and(|(first, _)| *first == pod_object)
        };
        found.retain(|it| !is_its(it) || it.cause.reason != Reason::StaleConfiguration);
        let is_own_fault = |it: &Finding| {
            is_its(it) && it.cause.severity == Severity::Problem && it.cause.object.kind != "Node"
        };
        let Some(at) = found
            .iter()
            .position(is_own_fault)
            .filter(|_| !is_ready(pod) && !is_below(pod, partition))
        else {
            continue;
        };
        let fault = found.remove(at);
        found.retain(|it| !is_its(it));
        let summary = format!(
            "{} still has an older template, and is not replaced while it is not ready",
            pod_object.name
        );
        let delete = Command::from(pod_object.kubectl("delete", "")).replacing(&object);
        let cause = Cause::new(Reason::OutdatedPod, &object, summary)
            .evidence(format!("With the old template, {}.", fault.cause.summary))
            .fix(
                "Delete the pod. Its replacement gets the new template and the same volumes.",
                delete,
            );
        found.splice(..0, under(&pod_object, "is not ready", [cause]));
    }
    if or_empty(&strategy.type_) == ON_DELETE {
        found.push(on_delete(&object, outdated.len()).into());
    } else if outdated.iter().all(|it| is_below(it, partition)) {
        let summary = format!(
            "its partition keeps the pods below the ordinal {partition} at an older template"
        );
        let patch = json!({"spec": {"updateStrategy": {"rollingUpdate": {"partition": 0}}}});
        let cause = Cause::new(Reason::OutdatedPod, &object, summary);
        let cause = cause.fix(
            "If the new template works, lower the partition.",
            object.patch(&patch).replacing(&object),
        );
        found.push(cause.expected().into());
    }
    Some(())
}

/// Returns a cause if a DaemonSet with the strategy `OnDelete` has pods of an older template.
pub(super) fn daemon_set(set: &DaemonSet) -> Option<Cause> {
    let status = set.status.as_ref()?;
    let outdated = status.current_number_scheduled - status.updated_number_scheduled.unwrap_or(0);
    let outdated = usize::try_from(outdated).ok().filter(|count| *count > 0)?;
    (or_empty(&set.spec.update_strategy.as_ref()?.type_) == ON_DELETE)
        .then(|| on_delete(&ObjectRef::of(set), outdated))
}

fn on_delete(object: &ObjectRef, outdated: usize) -> Cause {
    let patch = json!({"spec": {"updateStrategy": {"type": "RollingUpdate"}}});
    Cause::new(
        Reason::OutdatedPod,
        object,
        "its update strategy is OnDelete, so a pod keeps its old template until it is deleted",
    )
    .evidence(format!("Pods with an older template: {outdated}."))
    .fix(
        "Delete those pods one by one, or let the controller do that.",
        object.patch(&patch).replacing(object),
    )
    .expected()
}

fn is_below(pod: &Pod, partition: i32) -> bool {
    let ordinal = pod
        .metadata
        .name()
        .rsplit('-')
        .next()
        .and_then(|it| it.parse().ok());
    ordinal.is_some_and(|ordinal: i32| ordinal < partition)
}
