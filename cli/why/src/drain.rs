//! Explains why pods cannot be evicted from a cordoned node. The API server decides that, in a dry run of the eviction.

use corten_api::rules::MetaExt;
use corten_api::rules::pod::{is_active, is_ready};
use corten_api::rules::selector::{compile, selects};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::json;

use crate::finding::{Cause, Finding, ObjectRef, under};
use crate::owner::{Owner, Workload};
use crate::reason::Reason;
use crate::request::{Call, PodCall};
use crate::snapshot::Snapshot;
use crate::text::list;
use crate::{deletion, workload};

pub(crate) fn findings(snapshot: &Snapshot, node: &Node) -> Vec<Finding> {
    let object = ObjectRef::of(node);
    if node
        .spec
        .as_ref()
        .is_none_or(|it| it.unschedulable != Some(true))
    {
        return Vec::new();
    }
    let pods = snapshot.by_field("", ("spec.nodeName", &object.name), |pod: &Pod| {
        pod.spec.as_ref()?.node_name.as_ref()
    });
    let mut found = Vec::new();
    for pod in pods.iter().flatten().filter(|pod| {
        ObjectRef::controller_of(&pod.metadata).is_none_or(|owner| !owner.is::<DaemonSet>())
    }) {
        let name = ObjectRef::of(&**pod);
        found.extend(deletion::findings(snapshot, &name, &pod.metadata));
        if is_active(pod) {
            found.extend(under(
                &name,
                "cannot be evicted",
                refusal(snapshot, pod).unwrap_or_default(),
            ));
        }
    }
    let mut found = under(&object, "is cordoned, and cannot be drained", found);
    if found.is_empty() {
        let command = format!(
            "{} uncordon {}",
            crate::finding::KUBECTL,
            crate::text::quote(&object.name)
        );
        let cause = Cause::new(Reason::Cordoned, &object, "it is cordoned").fix(
            "Once the work on the node is done, let it take pods.",
            command,
        );
        found = under(&object, "takes no new pods", [cause.expected()]);
    }
    found
}

fn refusal(snapshot: &Snapshot, pod: &Pod) -> Option<Vec<Finding>> {
    let namespace = pod.metadata.namespace();
    let mut budgets = snapshot.list::<PodDisruptionBudget>(namespace)?;
    budgets.retain(|budget| {
        budget
            .spec
            .as_ref()
            .and_then(|spec| spec.selector.as_ref())
            .is_some_and(|selector| selects(selector, pod.metadata.labels.as_ref()))
    });
    let first = budgets.first()?;
    if budgets.len() == 1
        && first
            .status
            .as_ref()
            .is_some_and(|it| it.disruptions_allowed > Some(0))
    {
        return None;
    }
    let answer = snapshot.call(Call::Pod(
        namespace.to_owned(),
        pod.metadata.name().to_owned(),
        PodCall::Evict,
    ))?;
    match (answer.code, &budgets[..]) {
        (429, [budget]) => Some(exhausted(snapshot, budget, pod)),
        (500, [.., last]) if budgets.len() > 1 => {
            let object = ObjectRef::of(&**last);
            let names = list(budgets.iter().map(|it| it.metadata.name()));
            let cause = Cause::new(
                Reason::OverlappingBudgets,
                &object,
                format!("the budgets {names} select the same pod, which eviction does not support"),
            );
            Some(vec![
                cause
                    .fix("Keep only one.", object.change("delete", ""))
                    .into(),
            ])
        }
        _ => None,
    }
}

fn exhausted(snapshot: &Snapshot, budget: &PodDisruptionBudget, pod: &Pod) -> Vec<Finding> {
    let object = ObjectRef::of(budget);
    let status = budget.status.clone().unwrap_or_default();
    let [healthy, expected, desired] = [
        status.current_healthy,
        status.expected_pods,
        status.desired_healthy,
    ]
    .map(Option::unwrap_or_default);
    let counts = format!("{healthy} of {expected} pods are healthy, and it needs {desired}");
    let cause = Cause::new(
        Reason::DisruptionBudget,
        &object,
        format!("the budget {} allows no disruption", object.name),
    )
    .evidence(format!("{counts}."));
    if !is_ready(pod) {
        let patch = json!({"spec": {"unhealthyPodEvictionPolicy": "AlwaysAllow"}});
        return vec![
            cause
                .fix(
                    "This pod is not ready anyway. Let such pods go.",
                    object.patch(&patch),
                )
                .into(),
        ];
    }
    if desired < expected {
        // The budget will allow a disruption once its other pods are healthy, so their problems are the real cause.
        let selector = compile(budget.spec.as_ref().and_then(|it| it.selector.as_ref()));
        let mut others = snapshot
            .select::<Pod>(&object.namespace, &selector)
            .unwrap_or_default();
        others.retain(|it| is_active(it) && !is_ready(it));
        let found = workload::of_owners(snapshot, &others);
        if !found.is_empty() {
            return under(&object, format!("allows no disruption: {counts}"), found);
        }
    }
    let owner = Owner::of_pod(snapshot, pod);
    let has_minimum = budget.spec.as_ref().is_some_and(|spec| {
        matches!(
            spec.min_available,
            Some(k8s_openapi::apimachinery::pkg::util::intstr::IntOrString::Int(_))
        )
    });
    let replicas = owner.workload.as_ref().and_then(Workload::replicas);
    let cause = match (has_minimum, replicas) {
        (true, Some(replicas)) => {
            // The budget may count the pods of other workloads too.
            let lacking = desired.saturating_sub(healthy).max(0).saturating_add(1);
            let flag = format!("--replicas={}", replicas.desired.saturating_add(lacking));
            let command = owner.object.change("scale", &flag);
            cause.fix("More replicas let the drain go on.", command)
        }
        (false, Some(_)) => cause.fix(
            "Let one pod go at a time.",
            object.patch(&json!({"spec": {"minAvailable": null, "maxUnavailable": 1}})),
        ),
        // `maxUnavailable` and percentages work only for pods whose controller has a number of replicas.
        (_, None) => {
            let minimum = healthy.saturating_sub(1).max(0);
            let patch = json!({"spec": {"minAvailable": minimum, "maxUnavailable": null}});
            cause.fix("Let it do with one pod less.", object.patch(&patch))
        }
    };
    vec![cause.into()]
}
