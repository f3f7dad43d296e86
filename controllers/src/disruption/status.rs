//! Computes the status of a PodDisruptionBudget from the pods that it selects. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::MetaExt;
use corten_api::rules::clock::is_in_future;
use corten_api::rules::conditions;
use corten_api::rules::{self, ConditionStatus};
use corten_client::events::EventKind;
use corten_client::runner::{Action, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

use super::expected::{self, Scale};

/// For how many seconds an admitted eviction counts as in flight while its pod is not yet deleted. The value is
/// upstream's (`pkg/controller/disruption/disruption.go`).
const DISRUPTED_SECONDS: i64 = 120;

pub(super) fn of(
    budget: &PodDisruptionBudget,
    covered: &[(Arc<Pod>, Scale)],
    now: Timestamp,
    plan: &mut Plan,
) -> PodDisruptionBudgetStatus {
    let old = budget.status.clone().unwrap_or_default();
    let generation = budget.metadata.generation;
    if covered.is_empty() {
        let message = "No matching pods found";
        plan.push(Action::event(budget, EventKind::Normal, "NoPods", message));
    }
    let (expected, desired) = match expected::of(budget, covered) {
        Ok(numbers) => numbers,
        Err(why) => {
            // Fail safe: allow no disruption if the expected count is unknown.
            plan.push(Action::event(
                budget,
                EventKind::Warning,
                "CalculateExpectedPodCountFailed",
                why.clone(),
            ));
            // The pod counts in the status cannot be recomputed, so they and `observedGeneration` keep their last
            // values.
            let verdict = (ConditionStatus::False, "SyncFailed", why);
            let conditions = condition(&old, verdict, old.observed_generation, now);
            return PodDisruptionBudgetStatus {
                disruptions_allowed: Some(0),
                conditions: Some(conditions),
                ..old
            };
        }
    };
    if expected::counts_managers(budget)
        && covered.iter().any(|(_, scale)| *scale == Scale::Unmanaged)
    {
        plan.push(unmanaged(budget));
    }
    let disrupted = disrupted(budget, &old, covered, now, plan);
    let healthy = covered.iter().filter(|(pod, _)| {
        let leaving = disrupted.contains_key(pod.metadata.name());
        pod.metadata.deletion_timestamp.is_none() && !leaving && rules::pod::is_ready(pod)
    });
    let healthy = i32::try_from(healthy.count()).unwrap_or(i32::MAX);
    let allowed = if expected > 0 {
        (healthy - desired).max(0)
    } else {
        0
    };
    let verdict = if allowed > 0 {
        (ConditionStatus::True, "SufficientPods", String::new())
    } else {
        (ConditionStatus::False, "InsufficientPods", String::new())
    };
    PodDisruptionBudgetStatus {
        conditions: Some(condition(&old, verdict, generation, now)),
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
        disruptions_allowed: Some(allowed),
        expected_pods: Some(expected),
        observed_generation: generation,
    }
}

/// A warning that pods without a controller are excluded from the expected count.
fn unmanaged(budget: &PodDisruptionBudget) -> Action {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let message = format!(
        "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the status of \
         the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please \
         set \".spec.minAvailable\" field of the PDB to an integer value.",
        serde_json::json!(selector)
    );
    Action::event(budget, EventKind::Warning, "UnmanagedPods", message)
}

/// Evictions in flight: unexpired `disruptedPods` entries whose pod exists and is not yet terminating.
fn disrupted(
    budget: &PodDisruptionBudget,
    old: &PodDisruptionBudgetStatus,
    covered: &[(Arc<Pod>, Scale)],
    now: Timestamp,
    plan: &mut Plan,
) -> BTreeMap<String, Time> {
    let mut kept = BTreeMap::new();
    for (pod, _) in covered {
        let name = pod.metadata.name();
        let listed = old.disrupted_pods.as_ref();
        let since = listed.and_then(|listed| listed.get(name));
        let Some(since) = since.filter(|_| pod.metadata.deletion_timestamp.is_none()) else {
            continue;
        };
        // An eviction that a wrong clock has dated in the future counts from now, or it would use up the budget for
        // as long as the clock was wrong.
        let since = if is_in_future(since.0, now) {
            &Time(now)
        } else {
            since
        };
        let left = since.0.as_second() + DISRUPTED_SECONDS - now.as_second();
        if left <= 0 {
            let budget = budget.metadata.name();
            let message = format!("Pod was expected by PDB {budget} to be deleted but it wasn't");
            plan.push(Action::event(
                &**pod,
                EventKind::Warning,
                "NotDeleted",
                message,
            ));
            continue;
        }
        plan.requeue(Duration::from_secs(left.unsigned_abs()));
        kept.insert(name.to_owned(), since.clone());
    }
    kept
}

fn condition(
    old: &PodDisruptionBudgetStatus,
    (status, reason, message): (ConditionStatus, &str, String),
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    const KIND: &str = "DisruptionAllowed";
    let mut conditions = old.conditions.clone().unwrap_or_default();
    let new = Condition {
        type_: KIND.to_owned(),
        status: status.to_string(),
        reason: reason.to_owned(),
        message,
        observed_generation: generation,
        last_transition_time: Time(now),
    };
    conditions::set(&mut conditions, new);
    conditions
}
