//! Explains why a HorizontalPodAutoscaler does not scale. The explanation follows the conditions that its controller
//! has set.

use corten_api::messages::autoscaler::MissingRequest;
use corten_api::rules::{ConditionStatus, MetaExt, conditions};
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition,
};
use serde_json::json;

use crate::finding::{Cause, Finding, KUBECTL, ObjectRef, kubectl, under};
use crate::owner::{Owner, Workload, containers};
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::text::{is_name, nearest, or_empty, similar};
use crate::workload;

pub(crate) fn findings(snapshot: &Snapshot, autoscaler: &HorizontalPodAutoscaler) -> Vec<Finding> {
    under(
        &ObjectRef::of(autoscaler),
        "does not scale",
        causes(snapshot, autoscaler).unwrap_or_default(),
    )
}

/// The declared spelling of the built-in kind that a reference names, perhaps in lower case. A kind that is not built
/// in is returned unchanged.
fn declared_spelling<'a>(group: &str, referenced: &'a str) -> &'a str {
    let in_group = corten_api::kinds::registry()
        .all()
        .filter(|descriptor| descriptor.group == group);
    corten_api::rules::kind::resolve(referenced, in_group, |descriptor| descriptor.kind)
        .map_or(referenced, |descriptor| descriptor.kind)
}

fn causes(snapshot: &Snapshot, autoscaler: &HorizontalPodAutoscaler) -> Option<Vec<Finding>> {
    let object = ObjectRef::of(autoscaler);
    let spec = &autoscaler.spec;
    let status = autoscaler.status.as_ref()?;
    let named = &spec.scale_target_ref;
    let group = or_empty(&named.api_version)
        .split_once('/')
        .unwrap_or_default()
        .0;
    // The API accepts almost any text as the target's kind. A suggested command must not contain text that could be
    // read as a flag.
    let kind = if is_name(&named.kind) {
        named.kind.as_str()
    } else {
        "<KIND>"
    };
    let target = ObjectRef::new(
        group,
        declared_spelling(group, kind),
        &object.namespace,
        &named.name,
    );
    let find = |type_| conditions::find(status.conditions.iter().flatten(), type_);
    let cause = |reason, summary: &str| Cause::new(reason, &object, summary);
    let cause = if let Some(able) =
        find("AbleToScale").filter(|it| it.status == ConditionStatus::False)
    {
        unusable_target(snapshot, &object, &target, or_empty(&able.message))
    } else if let Some(active) =
        find("ScalingActive").filter(|it| it.status == ConditionStatus::False)
    {
        return Some(inactive(snapshot, &object, &target, active));
    } else if find("ScalingLimited").is_some_and(|it| {
        it.status == ConditionStatus::True && or_empty(&it.reason) == "TooManyReplicas"
    }) {
        cause(
            Reason::AtMaximum,
            &format!(
                "it wants more than its maximum of {} replicas",
                spec.max_replicas
            ),
        )
        .fix(
            "Raise the maximum, or check the target.",
            object.patch(&json!({"spec": {"maxReplicas": spec.max_replicas.saturating_mul(2)}})),
        )
    } else {
        let able = find("AbleToScale").filter(|it| or_empty(&it.reason).ends_with("Stabilized"))?;
        let direction = if or_empty(&able.reason).starts_with("ScaleUp") {
            "scaleUp"
        } else {
            "scaleDown"
        };
        cause(
            Reason::Stabilizing,
            "it waits for its stabilization window to pass",
        )
        .evidence(or_empty(&able.message))
        .fix(
            "Wait, or shorten the window.",
            object.patch(
                &json!({"spec": {"behavior": {direction: {"stabilizationWindowSeconds": 0}}}}),
            ),
        )
        .expected()
    };
    Some(vec![cause.into()])
}

/// Returns the cause if the autoscaler's `message` says that it needs the utilization of a container that has no
/// resource request.
fn missing_request(snapshot: &Snapshot, workload: &Workload, message: &str) -> Option<Cause> {
    let MissingRequest {
        resource,
        container: name,
        ..
    } = MissingRequest::parse(message)?;
    let owner = Owner::of_workload(snapshot, workload);
    let spec = workload.pod_spec()?;
    let container = containers(spec).find(|it| it.name == name)?;
    let command = owner.set_resource(spec, container, "requests", resource);
    let cause = Cause::new(
        Reason::MissingRequests,
        &owner.object,
        format!(
            "the container {name} of {} requests no {resource}",
            owner.object
        ),
    );
    Some(
        cause
            .evidence("Utilization is a percentage of the request.")
            .fix("Set a request.", command),
    )
}

fn unusable_target(
    snapshot: &Snapshot,
    object: &ObjectRef,
    target: &ObjectRef,
    message: &str,
) -> Cause {
    let workloads = Workload::topmost(snapshot, &object.namespace);
    let same_kind = workloads
        .iter()
        .filter(|it| it.object().kind == target.kind);
    let names = Vec::from_iter(same_kind.map(|it| it.meta().name()));
    let summary = format!("it cannot read or change the scale of {target}");
    let cause = Cause::new(Reason::ScaleTargetUnusable, object, summary).evidence(message);
    if names.contains(&target.name.as_str()) {
        return cause.describe(object);
    }
    let nearest = nearest(&target.name, names.iter().copied());
    let patch = json!({"spec": {"scaleTargetRef": {"name": nearest.first().unwrap_or(&"<NAME>")}}});
    cause
        .lines(similar(&target.name, names))
        .fix("Correct scaleTargetRef.", object.patch(&patch))
}

/// Explains why an autoscaler cannot compute a replica count, from its `ScalingActive` condition `active`, which is
/// false.
fn inactive(
    snapshot: &Snapshot,
    object: &ObjectRef,
    target: &ObjectRef,
    active: &HorizontalPodAutoscalerCondition,
) -> Vec<Finding> {
    let reason = or_empty(&active.reason);
    let message = or_empty(&active.message);
    if reason == "ScalingDisabled" {
        return vec![workload::scaled_to_zero(target).into()];
    }
    if reason == "AmbiguousSelector" {
        let cause = Cause::new(
            Reason::OverlappingAutoscalers,
            object,
            "another autoscaler has the same pods",
        );
        let command = format!(
            "{} get horizontalpodautoscalers",
            kubectl(&object.namespace)
        );
        let advice = "Keep one autoscaler with all the metrics, or give the workloads selectors that differ.";
        return vec![cause.evidence(message).inspect(advice, command).into()];
    }
    if let Some(workload) = Workload::get(snapshot, target) {
        if let Some(cause) = missing_request(snapshot, &workload, message) {
            return vec![cause.into()];
        }
        // Pods that do not run have no metrics, so the workload's own problems are the real cause.
        let below = workload::findings(snapshot, &workload);
        if !below.is_empty() && workload.replicas().is_some_and(|it| it.available == 0) {
            return below;
        }
    }
    let cause = Cause::new(Reason::NoMetrics, object, "it gets no metrics").evidence(message);
    let cause = if reason.contains("Resource") {
        let command = format!("{} top pods --containers", kubectl(&object.namespace));
        cause
            .inspect("See whether the pods have metrics.", command)
            .expected_if(snapshot.is_recent(active.last_transition_time.as_ref()))
    } else {
        let advice = "Custom and external metrics need an adapter that serves their API.";
        cause.inspect(advice, format!("{KUBECTL} get apiservices"))
    };
    vec![cause.into()]
}
