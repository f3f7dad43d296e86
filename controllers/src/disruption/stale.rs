//! Resets the `DisruptionTarget` condition of a pod that is still not terminating two minutes after an eviction or
//! preemption. Otherwise a Job's failure policy could ignore a later, unrelated failure. Watches pods; writes
//! `pods/status`.

use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::clock::is_in_future;
use corten_api::rules::{self, ConditionStatus};
use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::runner::{Action, Controller, Plan};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::pods::{self, DISRUPTION_TARGET};
use crate::starter::Starter;

/// How long a pod may have the `DisruptionTarget` condition without being deleted before the condition is reset. The
/// value is upstream's (`pkg/controller/disruption/disruption.go`).
const STALE_AFTER: SignedDuration = SignedDuration::from_mins(2);
/// The reason that the node agent gives in a pod's `DisruptionTarget` condition. The node agent terminates pods without
/// deleting them, so a condition with this reason never becomes stale.
const BY_NODE_AGENT: &str = "TerminationByKubelet";

/// The controller that resets stale `DisruptionTarget` conditions of pods.
pub struct StaleDisruptions {
    /// All pods.
    pub pods: Cache<Pod>,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = StaleDisruptions { pods: caches.of() };
    let runner = starter
        .runner(controller)
        .watch(&caches.of::<Pod>(), StaleDisruptions::of_pod);
    starter.spawn(runner);
}

/// The time at which the pod's `DisruptionTarget` condition becomes stale. `None` if the condition is not true, the
/// node agent set it, or the pod is terminating or finished.
fn stale_at(pod: &Pod) -> Option<Timestamp> {
    let condition = rules::pod::condition(pod, DISRUPTION_TARGET)?;
    let waits = condition.status == ConditionStatus::True
        && condition.reason.as_deref() != Some(BY_NODE_AGENT);
    if !waits || !rules::pod::is_active(pod) {
        return None;
    }
    let since = condition.last_transition_time.as_ref();
    let since = since.map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    since.checked_add(STALE_AFTER).ok()
}

impl StaleDisruptions {
    /// Returns the key of a changed pod if its `DisruptionTarget` condition can become stale, so that the pod is
    /// reconciled.
    pub fn of_pod(&self, change: &Change<Pod>) -> Vec<ObjectName> {
        let pod = change.object();
        let waits = !change.is_removed() && stale_at(pod).is_some();
        waits.then(|| ObjectName::of(&**pod)).into_iter().collect()
    }
}

impl Controller for StaleDisruptions {
    type Key = ObjectName;
    type View = Option<Arc<Pod>>;

    fn name(&self) -> &'static str {
        "stale-pod-disruption-controller"
    }

    fn view(&self, key: &ObjectName) -> Option<Arc<Pod>> {
        self.pods.get_named(key)
    }

    fn plan(&self, pod: &Option<Arc<Pod>>, now: Timestamp) -> Plan {
        let Some((pod, at)) = pod.as_ref().and_then(|pod| Some((pod, stale_at(pod)?))) else {
            return Plan::nothing();
        };
        let mut plan = Plan::nothing();
        match Duration::try_from(at.duration_since(now)) {
            Ok(left) if !left.is_zero() && !is_in_future(at - STALE_AFTER, now) => {
                plan.requeue(left)
            }
            _ => {
                let over = PodCondition {
                    type_: DISRUPTION_TARGET.to_owned(),
                    status: ConditionStatus::False.to_string(),
                    last_transition_time: Some(Time(now)),
                    ..PodCondition::default()
                };
                let changed = pods::with_condition(pod, over);
                plan.extend(changed.iter().map(Action::update_status));
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use corten_api::rules::PodPhase;
    use corten_client::cache::CacheOptions;
    use serde_json::{Value, json};

    use super::*;

    fn plan(reason: &str, edit: impl FnOnce(&mut Value), now: &str) -> Plan {
        let mut pod = json!({
            "metadata": {"name": "p", "namespace": "a", "generation": 3},
            "status": {"phase": PodPhase::Running, "conditions": [
                {"type": "DisruptionTarget", "status": ConditionStatus::True, "reason": reason, "lastTransitionTime": "2026-01-01T00:00:00Z"},
            ]},
        });
        edit(&mut pod);
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let pods = Cache::fixed([pod], CacheOptions::all());
        let controller = StaleDisruptions { pods };
        let view = controller.view(&ObjectName::new("a", "p"));
        controller.plan(&view, now.parse().expect("a time"))
    }

    #[test]
    fn a_stale_disruption_condition_is_reset_after_two_minutes() {
        let evicted = "EvictionByEvictionAPI";
        let early = plan(evicted, |_| {}, "2026-01-01T00:01:30Z");
        assert!(early.actions.is_empty());
        assert_eq!(early.requeue_after, Some(Duration::from_secs(30)));
        let set_back = plan(evicted, |_| {}, "2025-12-31T22:00:00Z");
        assert_eq!(
            set_back.actions.len(),
            1,
            "a time in the future is due at once"
        );
        let late = plan(evicted, |_| {}, "2026-01-01T00:02:00Z");
        let [Action::Update { object, .. }] = &late.actions[..] else {
            panic!("{late:?}")
        };
        let expected = json!([{
            "type": "DisruptionTarget", "status": "False", "observedGeneration": 3,
            "lastTransitionTime": "2026-01-01T00:02:00Z",
        }]);
        assert_eq!(object["status"]["conditions"], expected);
    }

    #[test]
    fn terminating_pods_keep_their_disruption_condition() {
        const LATER: &str = "2026-01-02T00:00:00Z";
        let going = |pod: &mut Value| pod["metadata"]["deletionTimestamp"] = LATER.into();
        let failed = |pod: &mut Value| pod["status"]["phase"] = json!(PodPhase::Failed);
        assert_eq!(plan("PreemptionByScheduler", going, LATER), Plan::nothing());
        assert_eq!(
            plan("PreemptionByScheduler", failed, LATER),
            Plan::nothing()
        );
        assert_eq!(plan(BY_NODE_AGENT, |_| {}, LATER), Plan::nothing());
    }
}
