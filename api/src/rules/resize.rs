//! In-place resizes of a pod: whether its node grants one, and which containers must restart for it.

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::node_admission::{Capacity, shortfalls};
use super::quantity::{self, ResourceList};
use super::resources::{Field, desired, is_limited, pod_request};

/// Why a resize is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Other pods currently hold the resources.
    Deferred,
    /// The node is too small.
    Infeasible,
}

impl Reason {
    /// The reason of the pod's condition `PodResizePending`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Deferred => "Deferred",
            Self::Infeasible => "Infeasible",
        }
    }

    /// The reason of the event that reports a deferred or infeasible resize.
    pub fn event(self) -> &'static str {
        match self {
            Self::Deferred => "ResizeDeferred",
            Self::Infeasible => "ResizeInfeasible",
        }
    }
}

/// Decides whether a node grants the resize of a pod from the resources of `now` to those of `desired`. The specs of the
/// node's pods `others` must have their allocated resources. The error has the reason and the message of the condition
/// `PodResizePending`.
pub fn decide(
    allocatable: &Capacity,
    others: &[&Pod],
    now: &Pod,
    desired: &Pod,
) -> Result<(), (Reason, String)> {
    for name in ["memory", "cpu"] {
        let capacity = allocatable.get(name).copied().unwrap_or(0);
        let wanted = pod_request(desired, name);
        if wanted > capacity {
            let why = format!(
                "Node didn't have enough capacity: {name}, requested: {wanted}, capacity: {capacity}"
            );
            return Err((Reason::Infeasible, why));
        }
    }
    // Shrinking is possible even on a full node.
    if !grows(now, desired) {
        return Ok(());
    }
    // Only CPU and memory can be resized in place.
    let shortfalls = shortfalls(allocatable, others, desired);
    let shortfall = shortfalls
        .into_iter()
        .find(|shortfall| matches!(shortfall.name.as_str(), "cpu" | "memory"));
    match shortfall {
        Some(shortfall) => Err((Reason::Deferred, shortfall.to_string())),
        None => Ok(()),
    }
}

/// Whether the pod `desired` requests more CPU or memory than the pod `now`.
pub fn grows(now: &Pod, desired: &Pod) -> bool {
    ["memory", "cpu"]
        .into_iter()
        .any(|name| pod_request(desired, name) > pod_request(now, name))
}

/// The requests and enforced limits of the whole pod, overhead included, as its status reports them.
pub fn totals(pod: &Pod) -> ResourceRequirements {
    let list = |field: Field| -> Option<ResourceList> {
        let spec = pod.spec.as_ref()?;
        let mut all = desired(spec, field);
        all.retain(|name, _| field == Field::Requests || is_limited(spec, name));
        let texts = all
            .iter()
            .map(|(name, amount)| ((*name).to_owned(), Quantity(amount.to_string())));
        (!all.is_empty()).then(|| texts.collect())
    };
    ResourceRequirements {
        requests: list(Field::Requests),
        limits: list(Field::Limits),
        claims: None,
    }
}

/// Whether two sets of container resources have equal CPU and memory requests and limits.
pub fn same_size(a: &ResourceRequirements, b: &ResourceRequirements) -> bool {
    ["cpu", "memory"]
        .into_iter()
        .all(|name| numbers(a, name) == numbers(b, name))
}

/// Whether a container must restart to change from `from` to `to`.
pub fn must_restart(
    container: &Container,
    from: &ResourceRequirements,
    to: &ResourceRequirements,
) -> bool {
    let policies = container.resize_policy.iter().flatten();
    policies
        .filter(|policy| policy.restart_policy == "RestartContainer")
        .any(|policy| {
            let name = policy.resource_name.as_str();
            numbers(from, name) != numbers(to, name)
        })
}

/// The request and the limit of the resource `name` as integers. Zero means that the amount is not set.
fn numbers(resources: &ResourceRequirements, name: &str) -> (i64, i64) {
    let of = |amounts: &Option<ResourceList>| quantity::of(amounts.as_ref(), name).unwrap_or(0);
    (of(&resources.requests), of(&resources.limits))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn resources(value: Value) -> ResourceRequirements {
        serde_json::from_value(value).expect("resources")
    }

    fn pod(cpu: &str, memory: &str) -> Pod {
        let requests = json!({"cpu": cpu, "memory": memory});
        let container = json!({"name": "c", "resources": {"requests": requests}});
        serde_json::from_value(json!({"metadata": {}, "spec": {"containers": [container]}}))
            .expect("a pod")
    }

    #[test]
    fn resizes_are_granted_deferred_or_infeasible() {
        let allocatable: Capacity = [
            ("cpu".to_owned(), 1000),
            ("memory".to_owned(), 1000),
            ("pods".to_owned(), 10),
        ]
        .into();
        let now = pod("200m", "200");
        let shortfalls = "Node didn't have enough";
        for (other, desired, expected) in [
            (("500m", "500"), ("500m", "500"), Ok(())),
            (
                ("500m", "500"),
                ("501m", "500"),
                Err((
                    Reason::Deferred,
                    format!(
                        "{shortfalls} resource: cpu, requested: 501, used: 500, capacity: 1000"
                    ),
                )),
            ),
            (
                ("500m", "500"),
                ("100m", "600"),
                Err((
                    Reason::Deferred,
                    format!(
                        "{shortfalls} resource: memory, requested: 600, used: 500, capacity: 1000"
                    ),
                )),
            ),
            (
                ("0", "0"),
                ("1001m", "500"),
                Err((
                    Reason::Infeasible,
                    format!("{shortfalls} capacity: cpu, requested: 1001, capacity: 1000"),
                )),
            ),
            (
                ("0", "0"),
                ("1001m", "1001"),
                Err((
                    Reason::Infeasible,
                    format!("{shortfalls} capacity: memory, requested: 1001, capacity: 1000"),
                )),
            ),
            // The node is full, but a resize that only shrinks the pod needs no room.
            (("900m", "900"), ("150m", "200"), Ok(())),
        ] {
            let other = pod(other.0, other.1);
            let desired = pod(desired.0, desired.1);
            assert_eq!(
                decide(&allocatable, &[&other], &now, &desired),
                expected,
                "{desired:?}"
            );
        }
    }

    #[test]
    fn only_the_changed_resources_policy_causes_a_restart() {
        let container: Container = serde_json::from_value(json!({
            "name": "c",
            "resources": {"requests": {"cpu": "1", "memory": "1Gi"}},
            "resizePolicy": [
                {"resourceName": "cpu", "restartPolicy": "NotRequired"},
                {"resourceName": "memory", "restartPolicy": "RestartContainer"},
            ],
        }))
        .expect("a container");
        for (from, same, restarts) in [
            (
                json!({"requests": {"cpu": "1000m", "memory": "1024Mi"}}),
                true,
                false,
            ),
            (
                json!({"requests": {"cpu": "2", "memory": "1Gi"}}),
                false,
                false,
            ),
            (
                json!({"requests": {"cpu": "1", "memory": "2Gi"}}),
                false,
                true,
            ),
            (
                json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "1Gi"}}),
                false,
                true,
            ),
            (
                json!({"requests": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "1"}}),
                true,
                false,
            ),
        ] {
            let from = resources(from);
            let to = container.resources.clone().expect("resources");
            assert_eq!(same_size(&from, &to), same, "{from:?}");
            assert_eq!(must_restart(&container, &from, &to), restarts, "{from:?}");
        }
    }
}
