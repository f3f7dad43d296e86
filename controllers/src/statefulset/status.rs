//! The status of a StatefulSet from its pods.

use std::sync::Arc;

use corten_api::rules::{self, ConditionStatus, PodPhase, conditions};
use corten_client::runner::{Action, Plan};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetCondition, StatefulSetStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{UpdateStrategy, identity, min_ready_seconds, replicas, update_strategy};
use crate::history::Versioned;
use crate::pods;

/// The type of the condition that reports an update with the strategy `Recreate`.
const PROGRESSING: &str = "Progressing";

/// Plans a status update if needed. `replaced` is the number of current-revision pods that this plan deletes. Requeues
/// for pods that are waiting for `minReadySeconds`.
pub(super) fn update(
    set: &StatefulSet,
    pods: &[Arc<Pod>],
    revisions: (&str, &str),
    replaced: i32,
    now: Timestamp,
    plan: &mut Plan,
) {
    let all = pods.iter().map(|pod| &**pod);
    if let Some(wait) = pods::until_available(all, min_ready_seconds(set), now) {
        plan.requeue(wait);
    }
    let wanted = compute(set, pods, revisions, replaced, now);
    let same = set.status.as_ref().is_some_and(|status| {
        numbers(status) == numbers(&wanted) && status.conditions == wanted.conditions
    });
    if !same {
        let changed = StatefulSet {
            status: Some(wanted),
            ..set.clone()
        };
        plan.push(Action::update_status(&changed));
    }
}

/// The fields of a StatefulSet's status that are compared to see whether the status has changed. An absent count is
/// returned as zero.
fn numbers(status: &StatefulSetStatus) -> ([i32; 5], Option<i64>, [Option<&str>; 2]) {
    (
        [
            status.replicas,
            status.ready_replicas.unwrap_or(0),
            status.available_replicas.unwrap_or(0),
            status.current_replicas.unwrap_or(0),
            status.updated_replicas.unwrap_or(0),
        ],
        status.observed_generation,
        [
            status.current_revision.as_deref(),
            status.update_revision.as_deref(),
        ],
    )
}

fn compute(
    set: &StatefulSet,
    pods: &[Arc<Pod>],
    (current, update): (&str, &str),
    replaced: i32,
    now: Timestamp,
) -> StatefulSetStatus {
    let min_ready = min_ready_seconds(set);
    let count = |holds: &dyn Fn(&Pod) -> bool| -> i32 {
        i32::try_from(pods.iter().filter(|pod| holds(pod)).count()).unwrap_or(i32::MAX)
    };
    let is_ready =
        |pod: &Pod| rules::pod::phase(pod) == PodPhase::Running && rules::pod::is_ready(pod);
    let is_of = |pod: &Pod, revision: &str| {
        pod.metadata.deletion_timestamp.is_none() && identity::revision(pod) == revision
    };
    let total = count(&|_| true);
    let ready = count(&is_ready);
    let updated = count(&|pod| is_of(pod, update));
    let mut of_current = (count(&|pod| is_of(pod, current)) - replaced).max(0);
    let is_complete = [updated, ready, total] == [replicas(set); 3];
    let mut all_conditions = set.status.as_ref().and_then(|s| s.conditions.clone());
    if let Some(condition) = progressing(set, pods, (current, update), is_complete, now) {
        conditions::set(all_conditions.get_or_insert_default(), condition);
    }
    let mut current = current;
    if is_complete {
        // The rollout is complete: the update revision becomes the current one.
        (current, of_current) = (update, updated);
    }
    let some = |number: i32| (number > 0).then_some(number);
    StatefulSetStatus {
        available_replicas: Some(count(&|pod| {
            is_ready(pod) && rules::pod::is_available(pod, min_ready, now)
        })),
        collision_count: Some(set.collisions()),
        conditions: all_conditions,
        current_replicas: some(of_current),
        current_revision: Some(current.to_owned()),
        observed_generation: set.metadata.generation,
        ready_replicas: some(ready),
        replicas: total,
        update_revision: Some(update.to_owned()),
        updated_replicas: some(updated),
    }
}

/// The condition `Progressing` of a StatefulSet with the strategy `Recreate`, or `None` if its conditions stay as they
/// are. A StatefulSet that has never been updated does not get the condition.
fn progressing(
    set: &StatefulSet,
    pods: &[Arc<Pod>],
    (current, update): (&str, &str),
    is_complete: bool,
    now: Timestamp,
) -> Option<StatefulSetCondition> {
    if update_strategy(set) != UpdateStrategy::Recreate {
        return None;
    }
    let is_live = set.metadata.deletion_timestamp.is_none();
    let has_old_pods = is_live && pods.iter().any(|pod| identity::revision(pod) != update);
    let is_updating = is_live && current != update;
    let stored = set.status.as_ref().and_then(|s| s.conditions.as_ref());
    let is_reported = conditions::find(stored.into_iter().flatten(), PROGRESSING).is_some();
    let in_progress = |message| (ConditionStatus::True, "RecreateInProgress", message);
    let (status, reason, message) = if is_complete && (is_updating || is_reported) {
        (
            ConditionStatus::False,
            "RecreateCompleted",
            "All pods recreated successfully",
        )
    } else if has_old_pods {
        in_progress("Deleting old revision pods")
    } else if is_updating {
        in_progress("Waiting for new-revision pods to be created")
    } else {
        return None;
    };
    Some(StatefulSetCondition {
        type_: Some(PROGRESSING.to_owned()),
        status: Some(status.to_string()),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(Time(now)),
    })
}
