//! The lifecycle of a pod: phase, readiness, availability, and which of its containers are sidecars.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodCondition, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::rules::clock::is_in_future;
use crate::rules::keys::MIRROR_POD;
use crate::rules::{ConditionStatus, MetaExt, PodPhase};

/// `status.reason` of a pod that its node has evicted.
pub const EVICTED: &str = "Evicted";
/// The condition of a pod whose resize is deferred or infeasible.
pub const RESIZE_PENDING: &str = "PodResizePending";
/// The condition of a pod whose allocated resources are not applied yet.
pub const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";
/// The condition by which the scheduler says that a pod's deferred resize fits its node, so nothing is left to preempt.
/// The pod's node removes it.
pub const SCHEDULER_EVALUATION_COMPLETED: &str = "SchedulerEvaluationCompleted";
/// The action of a restart rule that starts the pod again from its first init container.
pub const RESTART_ALL: &str = "RestartAllContainers";
/// The lowest priority of system-critical pods.
pub const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// `status.phase`, or `Pending` if it is not set.
pub fn phase(pod: &Pod) -> PodPhase {
    let status = pod.status.as_ref();
    let phase = status.and_then(|s| s.phase.as_deref());
    phase.map_or(PodPhase::Pending, PodPhase::parse)
}

/// Whether the pod has succeeded or failed. A terminal pod never runs again and uses no resources.
pub fn is_terminal(pod: &Pod) -> bool {
    phase(pod).is_terminal()
}

/// Whether a pod in this `status.phase` has succeeded or failed. [`is_terminal`] takes a whole pod.
pub fn is_terminal_phase(phase: &str) -> bool {
    PodPhase::parse(phase).is_terminal()
}

/// The UID under which a pod's node knows it, which names the pod's link and events. For a mirror pod, that is the UID of
/// its static pod.
///
/// Users can set the annotation of a mirror pod, so only a digest counts. It is safe in a script, and equals no UID of the API.
pub fn uid_on_node(pod: &ObjectMeta) -> &str {
    let is_digest = |text: &&str| text.len() == 32 && text.bytes().all(|it| it.is_ascii_hexdigit());
    let of_static_pod = pod.annotation(MIRROR_POD).filter(is_digest);
    of_static_pod.unwrap_or(pod.uid())
}

/// Whether the pod is neither terminal nor being deleted.
pub fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// Whether the pod has the priority of a system-critical pod, so that its node never evicts it for another pod.
pub fn is_critical(pod: &Pod) -> bool {
    let priority = pod.spec.as_ref().and_then(|spec| spec.priority);
    priority.is_some_and(|priority| priority >= CRITICAL_PRIORITY)
}

/// The pod's first status condition whose type is `type_`.
pub fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == type_)
}

/// Whether the Ready condition is true.
pub fn is_ready(pod: &Pod) -> bool {
    ready_condition(pod).is_some()
}

/// When the pod became ready. `None` if it is not ready or the condition has no transition time.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    Some(ready_condition(pod)?.last_transition_time.as_ref()?.0)
}

/// Whether the pod has been ready for at least `min_ready_seconds`. A pod whose readiness is dated in the future
/// counts as available, whereas upstream waits for that date and so stalls rollouts after a clock was set back.
pub fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
    let long_enough = |since: Timestamp| {
        now.as_second() - since.as_second() >= i64::from(min_ready_seconds)
            || is_in_future(since, now)
    };
    is_ready(pod) && (min_ready_seconds == 0 || ready_since(pod).is_some_and(long_enough))
}

/// The statuses of the pod's init containers, followed by those of its app containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|it| [&it.init_container_statuses, &it.container_statuses]);
    lists.flatten().flatten()
}

/// Whether an init container is a sidecar, which keeps running beside the app containers.
pub fn is_sidecar(init_container: &Container) -> bool {
    is_sidecar_policy(init_container.restart_policy.as_deref())
}

/// Whether any container has a rule with the action [`RESTART_ALL`].
pub fn may_restart_all(spec: &PodSpec) -> bool {
    let mut rules = containers(spec).flat_map(|it| it.restart_policy_rules.iter().flatten());
    rules.any(|rule| rule.action == RESTART_ALL)
}

/// The containers that keep running once the pod is initialized: the app containers, followed by the sidecars.
pub fn long_running_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    let init = spec.init_containers.iter().flatten();
    spec.containers.iter().chain(init.filter(|c| is_sidecar(c)))
}

/// The app containers, then all init containers. Ephemeral containers have no resources and are left out.
pub(super) fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers
        .iter()
        .chain(spec.init_containers.iter().flatten())
}

pub(super) fn is_sidecar_policy(restart_policy: Option<&str>) -> bool {
    restart_policy == Some("Always")
}

fn ready_condition(pod: &Pod) -> Option<&PodCondition> {
    condition(pod, "Ready").filter(|ready| ready.status == ConditionStatus::True)
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::{self, typed};

    const EPOCH: Option<&str> = Some("1970-01-01T00:00:00Z");

    #[test]
    fn a_pod_is_active_until_it_is_terminal_or_deleted() {
        for (phase, deleted, terminal, active) in [
            (None, None, false, true),
            (Some("Running"), None, false, true),
            (Some("Unknown"), None, false, true),
            (Some("Running"), EPOCH, false, false),
            (Some("Succeeded"), None, true, false),
            (Some("Failed"), None, true, false),
        ] {
            let pod =
                json!({"metadata": {"deletionTimestamp": deleted}, "status": {"phase": phase}});
            assert_eq!(is_terminal(&typed(&pod)), terminal, "{pod}");
            assert_eq!(rules::json::is_terminal(&pod), terminal, "{pod}");
            assert_eq!(is_active(&typed(&pod)), active, "{pod}");
        }
    }

    #[test]
    fn a_ready_pod_is_available_after_min_ready_seconds() {
        let now = Timestamp::from_second(10).expect("in range");
        for (type_, status, since, seconds, ready, available) in [
            ("Ready", "True", EPOCH, 10, true, true),
            ("Ready", "True", EPOCH, 11, true, false),
            (
                "Ready",
                "True",
                Some("1970-01-01T00:01:00Z"),
                5,
                true,
                false,
            ),
            ("Ready", "True", Some("1970-01-01T02:00:00Z"), 5, true, true),
            ("Ready", "True", None, 0, true, true),
            ("Ready", "True", None, 1, true, false),
            ("Ready", "False", EPOCH, 0, false, false),
            ("ContainersReady", "True", EPOCH, 0, false, false),
        ] {
            let condition = json!({"type": type_, "status": status, "lastTransitionTime": since});
            let pod = json!({"status": {"conditions": [condition]}});
            assert_eq!(is_ready(&typed(&pod)), ready, "{pod}");
            assert_eq!(rules::json::is_ready(&pod), ready, "{pod}");
            assert_eq!(is_available(&typed(&pod), seconds, now), available, "{pod}");
        }
    }

    #[test]
    fn only_restart_policy_always_makes_a_sidecar() {
        for (policy, expected) in [
            (Some("Always"), true),
            (Some("OnFailure"), false),
            (None, false),
        ] {
            let container = json!({"name": "c", "restartPolicy": policy});
            assert_eq!(is_sidecar(&typed(&container)), expected);
            assert_eq!(rules::json::is_sidecar(&container), expected);
        }
    }
}
