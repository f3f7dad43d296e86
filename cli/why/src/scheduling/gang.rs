//! Explains why the pods of a PodGroup are not scheduled, by finding what the group as a whole lacks.

use std::sync::Arc;

use corten_api::rules::{ConditionStatus, MetaExt, PodPhase, pod, pod_group, storage};
use corten_scheduler::core::explain::shortfall::Shortfall;
use corten_scheduler::core::explain::{Reason as SchedulerReason, parse_details};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::scheduling::v1beta1::PodGroup;
use serde_json::json;

use super::resources::amount;
use crate::finding::{Cause, Command, Finding, ObjectRef, kubectl, under};
use crate::owner::Case;
use crate::reason::Reason;
use crate::request::Resource;
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{list, or_empty, quote};

/// The pods of a group and the group itself are created within about this many seconds of each other.
const ARRIVAL_SECONDS: i64 = 10;
/// The columns with which kubectl shows the PodGroup that each pod names.
const GROUP_COLUMNS: &str = "NAME:.metadata.name,GROUP:.spec.schedulingGroup.podGroupName";

/// The findings for what keeps the scheduler from attempting the pod's PodGroup. `None` if the pod has no group, or
/// nothing keeps the group from being attempted.
pub(super) fn findings(case: &Case<'_>) -> Option<Vec<Finding>> {
    let snapshot = case.snapshot;
    let object = group_of(case)?;
    let pods = snapshot.members(&object)?;
    let Lookup::Found(group) = snapshot.lookup::<PodGroup>(&object.namespace, &object.name)? else {
        return Some(vec![missing(case, &object, &pods).into()]);
    };
    if let Some(cause) = incomplete(snapshot, &group, &pods) {
        return Some(vec![cause.into()]);
    }
    let mut gated = Vec::new();
    let mut ours = 0;
    let mut schedulers = Vec::new();
    for (pod, spec) in pods
        .iter()
        .filter(|it| pod::is_active(it))
        .filter_map(|it| Some((it, it.spec.as_ref()?)))
    {
        if spec
            .scheduling_gates
            .as_ref()
            .is_some_and(|it| !it.is_empty())
        {
            gated.push(pod);
        } else if spec.scheduler_name == case.spec.scheduler_name {
            ours += 1;
        } else {
            schedulers.push(or_empty(&spec.scheduler_name));
        }
    }
    let refusal = pod::condition(case.pod, "PodScheduled")
        .filter(|it| or_empty(&it.reason) == pod_group::SCHEDULER_ERROR);
    if ours >= pod_group::min_count(&group) {
        return Some(vec![
            mismatch(&object, or_empty(&refusal?.message).to_owned()).into(),
        ]);
    }
    if let Some(other) = gated.first() {
        let found = under(
            &ObjectRef::of(&***other),
            PodPhase::Pending.as_str(),
            super::findings(&Case::of(snapshot, other)?),
        );
        return Some(under(&object, "waits for all of its pods", found));
    }
    schedulers.push(or_empty(&case.spec.scheduler_name));
    schedulers.sort_unstable();
    schedulers.dedup();
    Some(vec![
        mismatch(
            &object,
            format!("They name the schedulers {}.", list(schedulers)),
        )
        .into(),
    ])
}

/// Explains why the scheduler has not reported on a pod that belongs to a PodGroup: the group may be waiting for the
/// volume or device claims of any of its pods. Returns `None` if no unscheduled pod of the group has such claims.
pub(super) fn preparing(case: &Case<'_>) -> Option<Vec<Finding>> {
    let snapshot = case.snapshot;
    let object = group_of(case)?;
    let has_claims = |pod: &Pod| {
        storage::pod_claims(pod).next().is_some()
            || pod.spec.iter().any(|it| it.resource_claims.is_some())
    };
    let pods = snapshot.members(&object)?;
    let mut waiting = pods
        .iter()
        .filter(|it| pod::is_active(it) && has_claims(it))
        .filter_map(|it| Case::of(snapshot, it))
        .filter(|it| it.spec.node_name.is_none())
        .peekable();
    waiting.peek()?;
    let symptom = "waits for the volumes and devices of all its pods";
    if let Some(found) = waiting
        .map(|it| super::unusable_claims(&it))
        .find(|it| !it.is_empty())
    {
        return Some(under(&object, symptom, found));
    }
    let cause = Cause::new(
        Reason::PodGroupPreparing,
        &object,
        format!("{object} {symptom}"),
    )
    .inspect(
        "See which claim is not ready. If all are, see whether a scheduler runs.",
        format!("{} get pvc,resourceclaims", kubectl(&object.namespace)),
    );
    Some(vec![
        cause
            .expected_if(snapshot.is_recent(case.pod.metadata.creation_timestamp.as_ref()))
            .into(),
    ])
}

/// Returns a cause if the PodGroup has fewer active pods than its `minCount`.
pub(crate) fn incomplete(
    snapshot: &Snapshot,
    group: &PodGroup,
    pods: &[Arc<Pod>],
) -> Option<Cause> {
    let object = ObjectRef::of(group);
    let min_count = pod_group::min_count(group);
    let active = pods.iter().filter(|it| pod::is_active(it)).count();
    if active >= min_count {
        return None;
    }
    let times = pods.iter().map(|it| &it.metadata).chain([&group.metadata]);
    let newest = times.filter_map(|it| it.creation_timestamp.as_ref()).max();
    let summary = format!("{object} has {active} of the {min_count} pods that must start together");
    let cause = Cause::new(Reason::PodGroupIncomplete, &object, summary)
        .lines(
            (active < pods.len())
                .then(|| "Pods that have ended or are terminating do not count.".to_owned()),
        )
        .expected_if(snapshot.is_within(newest, ARRIVAL_SECONDS));
    Some(match active {
        0 => cause.inspect(
            "Create pods that name it in spec.schedulingGroup.",
            format!(
                "{} get pods -o custom-columns={GROUP_COLUMNS}",
                kubectl(&object.namespace)
            ),
        ),
        _ => cause.fix(
            "Create the others, or let it start with these.",
            lower(&object, active),
        ),
    })
}

/// Turns the scheduler's message into findings if it says that the pod's PodGroup does not fit. `None` for any other
/// message.
pub(super) fn does_not_fit(case: &Case<'_>, message: &str) -> Option<Vec<Finding>> {
    let object = group_of(case)?;
    let snapshot = case.snapshot;
    let pods = snapshot
        .members(&object)
        .filter(|_| Shortfall::is_in(message))?;
    // When a PodGroup does not fit, only one of its pods has the details in its `PodScheduled` condition: the pod for
    // which the scheduler found no node. This looks for that pod.
    let (other, (shortfall, reasons)) =
        pods.iter()
            .filter(|it| pod::is_active(it))
            .find_map(|member| {
                let condition = pod::condition(member, "PodScheduled")
                    .filter(|condition| condition.status == ConditionStatus::False)?;
                Some((member, Shortfall::parse(or_empty(&condition.message))?))
            })?;
    let Shortfall {
        min_count,
        scheduled,
        ..
    } = shortfall;
    let symptom = format!("{scheduled} of the {min_count} pods that must start together fit");
    let found = match lacks_room(&object, &shortfall, reasons) {
        Some(cause) => vec![cause.into()],
        None => super::no_fit(&Case::of(snapshot, other)?, reasons),
    };
    Some(under(&object, symptom, found))
}

/// Builds the cause for a PodGroup that does not fit because its first pods would use up the room that the remaining
/// ones need. The scheduler's message would confuse here, because its free amounts already subtract those first pods,
/// which the user does not see running.
fn lacks_room(group: &ObjectRef, shortfall: &Shortfall, message: &str) -> Option<Cause> {
    let lacking = shortfall.min_count.checked_sub(shortfall.scheduled)?;
    let details = parse_details(message);
    let (_, reasons) = details.first().filter(|_| shortfall.scheduled > 0)?;
    let each = reasons.iter().map(|reason| match reason {
        SchedulerReason::Insufficient {
            resource,
            wanted,
            total,
            ..
        } if wanted <= total => {
            let sum = amount(
                resource,
                wanted.saturating_mul(i64::try_from(lacking).ok()?),
            );
            Some(format!("{sum} of {resource}"))
        }
        SchedulerReason::TooManyPods => Some("room for more pods on the nodes".to_owned()),
        _ => None,
    });
    let what = each.collect::<Option<Vec<_>>>()?.join(" and ");
    let name = &shortfall.pod;
    let others = shortfall.remaining;
    let cause = Cause::new(
        Reason::PodGroupDoesNotFit,
        group,
        format!("it lacks {what}"),
    )
    .evidence(format!(
        "That is for {lacking} more like pod/{name}, the first that does not fit."
    ))
    .lines((others > 0).then(|| format!("The scheduler has not tried the {others} after it.")));
    Some(cause.fix(
        "Add nodes, or let it start with the pods that fit.",
        lower(group, shortfall.scheduled),
    ))
}

fn missing(case: &Case<'_>, group: &ObjectRef, pods: &[Arc<Pod>]) -> Cause {
    let min_count = pods.iter().filter(|it| pod::is_active(it)).count();
    let mut spec = json!({"schedulingPolicy": {"gang": {"minCount": min_count}}});
    if let Some(class) = &case.spec.priority_class_name {
        spec["priorityClassName"] = json!(class);
    }
    let manifest = json!({"apiVersion": "scheduling.k8s.io/v1beta1", "kind": "PodGroup", "metadata": {"name": group.name}, "spec": spec});
    let command = format!(
        "echo {} | {} create -f -",
        quote(&manifest.to_string()),
        kubectl(&group.namespace)
    );
    Cause::new(
        Reason::MissingPodGroup,
        group,
        format!("{group} does not exist"),
    )
    .lines(case.snapshot.similar(
        &Resource::of::<PodGroup>(),
        case.pod.metadata.namespace(),
        &group.name,
    ))
    .fix(
        "Create it. This one starts the pods that wait for it together.",
        command,
    )
    .expected_if(case.snapshot.is_within(
        case.pod.metadata.creation_timestamp.as_ref(),
        ARRIVAL_SECONDS,
    ))
}

fn mismatch(group: &ObjectRef, evidence: String) -> Cause {
    let columns =
        format!("{GROUP_COLUMNS},CLASS:.spec.priorityClassName,SCHEDULER:.spec.schedulerName");
    Cause::new(Reason::PodGroupMismatch, group, format!("the pods of {group} differ from it or from each other"))
        .evidence(evidence)
        .inspect(
            "The group and its pods need one priority class and one scheduler. Create again those that differ.",
            format!("{} get podgroups,pods -o custom-columns={columns}", kubectl(&group.namespace)),
        )
}

fn lower(group: &ObjectRef, min_count: usize) -> Command {
    group.patch(&json!({"spec": {"schedulingPolicy": {"gang": {"minCount": min_count}}}}))
}

fn group_of(case: &Case<'_>) -> Option<ObjectRef> {
    Some(ObjectRef::named::<PodGroup>(
        &case.object.namespace,
        pod_group::of(case.pod)?,
    ))
}
