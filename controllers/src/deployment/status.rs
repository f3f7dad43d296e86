//! Status and conditions of a Deployment: Available, and Progressing with its deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::rules::clock::is_in_future;
use corten_api::rules::conditions::{self, Condition};
use corten_api::rules::{ConditionStatus, MetaExt};
use corten_client::events::EventKind;
use corten_client::runner::{Action, Plan};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentCondition, DeploymentStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::sets::{Set, Sets, max_unavailable, replicas};

/// The condition types in a Deployment's status that the Deployment controller manages. Conditions of other types are
/// preserved.
const OURS: [&str; 3] = ["Available", "Progressing", "ReplicaFailure"];

/// Plans an update of the Deployment's status if it has changed.
///
/// `rolls` is false while the Deployment is paused, being scaled or being deleted. The rollout's progress and failures
/// are then not evaluated, and the existing conditions for them are kept. A Deployment that has no Progressing
/// condition yet still gets one.
pub(super) fn update(
    deployment: &Deployment,
    sets: &Sets,
    rolls: bool,
    now: Timestamp,
    plan: &mut Plan,
) {
    let counts = counts(deployment, sets);
    let conditions = conditions(deployment, sets, &counts, rolls, now, plan);
    write(deployment, counts, conditions, plan);
}

/// Plans a warning event, and a status update if needed, that report why the Deployment's new ReplicaSet could not be
/// created.
pub(super) fn not_created(
    deployment: &Deployment,
    sets: &Sets,
    message: String,
    now: Timestamp,
    plan: &mut Plan,
) {
    const REASON: &str = "ReplicaSetCreateError";
    let event = Action::event(deployment, EventKind::Warning, REASON, message.clone());
    plan.push(event);
    let counts = counts(deployment, sets);
    // The requeue for the progress deadline goes into a throwaway plan, because the failed reconcile is retried with
    // back-off anyway.
    let mut conditions = conditions(deployment, sets, &counts, true, now, &mut Plan::nothing());
    let old = deployment
        .status
        .as_ref()
        .and_then(|status| status.conditions.clone())
        .unwrap_or_default();
    if let Some(progressing) = conditions.iter_mut().find(|c| c.type_() == "Progressing") {
        let content = ("Progressing", ConditionStatus::False, REASON, message);
        *progressing = set_condition(&old, content, false, now);
    }
    write(deployment, counts, conditions, plan);
}

fn write(
    deployment: &Deployment,
    counts: DeploymentStatus,
    conditions: Vec<DeploymentCondition>,
    plan: &mut Plan,
) {
    let wanted = DeploymentStatus {
        conditions: Some(conditions),
        ..counts
    };
    if deployment.status.as_ref() == Some(&wanted) {
        return;
    }
    // Patch only the fields computed here. `collisionCount` is left out, so that an increment planned in the same
    // reconcile is not overwritten.
    let mut status = serde_json::to_value(&wanted).expect("a status has string keys only");
    for absent in [
        "availableReplicas",
        "readyReplicas",
        "replicas",
        "unavailableReplicas",
        "updatedReplicas",
    ] {
        status
            .as_object_mut()
            .expect("a struct")
            .entry(absent)
            .or_insert(serde_json::Value::Null);
    }
    if let Some(map) = status.as_object_mut() {
        map.remove("collisionCount");
    }
    plan.push(Action::merge_status(
        deployment,
        serde_json::json!({"status": status}),
    ));
}

fn counts(deployment: &Deployment, sets: &Sets) -> DeploymentStatus {
    let of = |count: fn(&k8s_openapi::api::apps::v1::ReplicaSetStatus) -> i32| -> i32 {
        sets.all()
            .filter_map(|set| set.object.status.as_ref())
            .map(count)
            .sum()
    };
    let some = |n: i32| (n > 0).then_some(n);
    let available = sets.available();
    let updated = sets
        .new
        .as_ref()
        .and_then(|set| set.object.status.as_ref())
        .map_or(0, |status| status.replicas);
    DeploymentStatus {
        replicas: some(of(|status| status.replicas)),
        updated_replicas: some(updated),
        ready_replicas: some(of(|status| status.ready_replicas.unwrap_or(0))),
        available_replicas: some(available),
        unavailable_replicas: some((sets.total() - available).max(0)),
        terminating_replicas: Some(of(|status| status.terminating_replicas.unwrap_or(0))),
        observed_generation: deployment.metadata.generation,
        collision_count: deployment
            .status
            .as_ref()
            .and_then(|status| status.collision_count),
        conditions: None,
    }
}

fn conditions(
    deployment: &Deployment,
    sets: &Sets,
    counts: &DeploymentStatus,
    rolls: bool,
    now: Timestamp,
    plan: &mut Plan,
) -> Vec<DeploymentCondition> {
    let old = deployment
        .status
        .as_ref()
        .and_then(|status| status.conditions.clone())
        .unwrap_or_default();
    let enough = counts.available_replicas.unwrap_or(0)
        >= replicas(deployment) - max_unavailable(deployment);
    let available = if enough {
        (
            "Available",
            ConditionStatus::True,
            "MinimumReplicasAvailable",
            "Deployment has minimum availability.".to_owned(),
        )
    } else {
        (
            "Available",
            ConditionStatus::False,
            "MinimumReplicasUnavailable",
            "Deployment does not have minimum availability.".to_owned(),
        )
    };
    let mut conditions = vec![set_condition(&old, available, false, now)];
    let kept = |kind: &str| old.iter().find(|c| c.type_() == kind).cloned();
    let paused = pause(deployment, &old, now);
    if rolls {
        conditions
            .extend(paused.or_else(|| progressing(deployment, sets, counts, &old, now, plan)));
        conditions.extend(failure(sets, &old, now));
    } else {
        // A Deployment that has no Progressing condition yet gets one even though it is not rolling out. Progress is
        // measured against the previous status, so pods that the Deployment has adopted can show as progress only in
        // its first status.
        let first = || {
            sets.new.as_ref()?;
            progressing(deployment, sets, counts, &old, now, plan)
        };
        conditions.extend(paused.or_else(|| kept("Progressing")).or_else(first));
        conditions.extend(kept("ReplicaFailure"));
    }
    let foreign = |c: &&DeploymentCondition| !OURS.contains(&c.type_());
    conditions.extend(old.iter().filter(foreign).cloned());
    // Existing conditions keep their order in the status, and new conditions follow them.
    let positions: BTreeMap<&str, usize> = old.iter().map(|c| c.type_()).zip(0..).collect();
    conditions.sort_by_key(|c| positions.get(c.type_()).copied().unwrap_or(usize::MAX));
    conditions
}

/// Copies a ReplicaSet's `ReplicaFailure` condition to the Deployment.
fn failure(
    sets: &Sets,
    old: &[DeploymentCondition],
    now: Timestamp,
) -> Option<DeploymentCondition> {
    let conditions = |set: &Set| {
        set.object
            .status
            .as_ref()
            .and_then(|s| s.conditions.clone())
            .unwrap_or_default()
    };
    let found = sets
        .all()
        .flat_map(conditions)
        .find(|c| c.type_() == "ReplicaFailure" && c.status() == ConditionStatus::True)?;
    let reason = found.reason.unwrap_or_default();
    let message = found.message.unwrap_or_default();
    Some(set_condition(
        old,
        ("ReplicaFailure", ConditionStatus::True, &reason, message),
        false,
        now,
    ))
}

/// The Deployment's `progressDeadlineSeconds`. `None` if it is unset or `i32::MAX`, which turns the Progressing
/// condition off.
fn deadline(deployment: &Deployment) -> Option<i32> {
    let seconds = deployment.spec.progress_deadline_seconds;
    seconds.filter(|seconds| *seconds < i32::MAX)
}

/// The Progressing condition of a Deployment that was just paused or resumed.
fn pause(
    deployment: &Deployment,
    old: &[DeploymentCondition],
    now: Timestamp,
) -> Option<DeploymentCondition> {
    deadline(deployment)?;
    let paused = deployment.spec.paused.unwrap_or(false);
    let before = conditions::find(old, "Progressing");
    let (reason, message) = match (paused, before.and_then(|c| c.reason.as_deref())) {
        (true, Some("DeploymentPaused" | "ProgressDeadlineExceeded")) => return None,
        (true, _) => ("DeploymentPaused", "Deployment is paused"),
        (false, Some("DeploymentPaused")) => ("DeploymentResumed", "Deployment is resumed"),
        (false, _) => return None,
    };
    Some(set_condition(
        old,
        (
            "Progressing",
            ConditionStatus::Unknown,
            reason,
            message.to_owned(),
        ),
        true,
        now,
    ))
}

fn progressing(
    deployment: &Deployment,
    sets: &Sets,
    counts: &DeploymentStatus,
    old: &[DeploymentCondition],
    now: Timestamp,
    plan: &mut Plan,
) -> Option<DeploymentCondition> {
    let deadline = deadline(deployment)?;
    let before = conditions::find(old, "Progressing");
    let was = |reason: &str| before.is_some_and(|c| c.reason.as_deref() == Some(reason));
    let say = |status: ConditionStatus, reason: &str, message: String, touch: bool| {
        let content = ("Progressing", status, reason, message);
        Some(set_condition(old, content, touch, now))
    };
    if let Some(new) = &sets.new
        && new.object.metadata.uid.is_none()
    {
        let message = format!("Created new replica set {:?}", new.name());
        return say(ConditionStatus::True, "NewReplicaSetCreated", message, true);
    }
    let subject = subject(deployment, sets);
    let pods = [
        counts.replicas,
        counts.updated_replicas,
        counts.available_replicas,
    ];
    let is_counted = sets
        .new
        .as_ref()
        .is_none_or(|new| new.is_counted(deployment));
    if is_counted
        && pods
            .iter()
            .all(|count| count.unwrap_or(0) == replicas(deployment))
    {
        let message = format!("{subject} has successfully progressed.");
        return say(
            ConditionStatus::True,
            "NewReplicaSetAvailable",
            message,
            false,
        );
    }
    let done = was("NewReplicaSetAvailable");
    // A complete rollout stays complete when a pod is lost or the Deployment is scaled.
    if done && (counts.replicas == counts.updated_replicas || !moved(deployment, counts)) {
        return before.cloned();
    }
    // If a wrong clock has dated the last progress in the future, the deadline counts from now.
    let updated = before.and_then(|before| before.last_update_time.as_ref());
    let is_misdated = updated.is_some_and(|time| is_in_future(time.0, now));
    if moved(deployment, counts) || (is_misdated && !was("ProgressDeadlineExceeded")) {
        plan.requeue(seconds(deadline));
        let message = format!("{subject} is progressing.");
        return say(ConditionStatus::True, "ReplicaSetUpdated", message, true);
    }
    let Some(before) = before else {
        let message = format!("Found new replica set {:?}", sets.new.as_ref()?.name());
        return say(ConditionStatus::True, "FoundNewReplicaSet", message, true);
    };
    let last = before.last_update_time.as_ref().map_or(now, |time| time.0);
    let waited = now.as_second() - last.as_second();
    if was("ProgressDeadlineExceeded") || waited >= i64::from(deadline) {
        let message = format!("{subject} has timed out progressing.");
        return say(
            ConditionStatus::False,
            "ProgressDeadlineExceeded",
            message,
            false,
        );
    }
    let left = seconds(deadline).saturating_sub(Duration::from_secs(waited.unsigned_abs()));
    plan.requeue(left + Duration::from_secs(1));
    Some(before.clone())
}

/// The subject for the message of the Progressing condition: the new ReplicaSet, or the Deployment while it has no new
/// ReplicaSet.
fn subject(deployment: &Deployment, sets: &Sets) -> String {
    match &sets.new {
        Some(set) => format!("ReplicaSet {:?}", set.name()),
        None => {
            let name = deployment.metadata.name();
            format!("Deployment {name:?}")
        }
    }
}

fn seconds(deadline: i32) -> Duration {
    Duration::from_secs(u64::try_from(deadline).unwrap_or(1))
}

/// Whether the replica counts in `new` show that the rollout has progressed since the Deployment's stored status.
fn moved(deployment: &Deployment, new: &DeploymentStatus) -> bool {
    let Some(old) = &deployment.status else {
        return true;
    };
    let n = |value: Option<i32>| value.unwrap_or(0);
    let old_sets = |status: &DeploymentStatus| n(status.replicas) - n(status.updated_replicas);
    n(new.updated_replicas) > n(old.updated_replicas)
        || old_sets(new) < old_sets(old)
        || n(new.ready_replicas) > n(old.ready_replicas)
        || n(new.available_replicas) > n(old.available_replicas)
}

/// Builds a Deployment condition, keeping the timestamps of its predecessor in `old` where nothing has changed. `touch`
/// renews `lastUpdateTime` even if nothing has changed.
fn set_condition(
    old: &[DeploymentCondition],
    (kind, status, reason, message): (&str, ConditionStatus, &str, String),
    touch: bool,
    now: Timestamp,
) -> DeploymentCondition {
    let same = conditions::find(old, kind)
        .filter(|condition| condition.status() == status)
        .filter(|c| c.reason.as_deref() == Some(reason) && c.message.as_deref() == Some(&message));
    let fresh = Some(Time(now));
    let new = DeploymentCondition {
        type_: Some(kind.to_owned()),
        status: Some(status.to_string()),
        reason: Some(reason.to_owned()),
        message: Some(message.clone()),
        last_transition_time: fresh.clone(),
        last_update_time: same
            .filter(|_| !touch)
            .map_or(fresh, |c| c.last_update_time.clone()),
    };
    conditions::succeed(old, new)
}
