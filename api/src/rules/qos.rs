//! The quality-of-service class of a pod, from its CPU and memory requests and limits.

use k8s_openapi::api::core::v1::{Pod, PodSpec, ResourceRequirements};

use super::pod::containers;
use super::quantity::positive;
use super::resources::Field;

/// The quality-of-service class of a pod, as in `status.qosClass`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QosClass {
    /// The pod's containers all have CPU and memory limits, and their requests equal those limits.
    Guaranteed,
    /// The pod has some CPU or memory requests or limits, but does not qualify as Guaranteed.
    Burstable,
    /// The pod has no request and no limit for CPU or memory.
    BestEffort,
}

impl QosClass {
    /// The QoS class of a pod, from its pod-level resources if they name CPU or memory, and otherwise from its
    /// init and app containers.
    ///
    /// Kubernetes 1.35 makes every pod with `spec.resources: {}` BestEffort. That is a bug, fixed upstream since
    /// (kubernetes/kubernetes#137150); this function has the fixed behaviour.
    pub fn of(pod: &Pod) -> Self {
        pod.spec.as_ref().map_or(Self::BestEffort, Self::of_spec)
    }

    /// The name of the QoS class, as in `status.qosClass`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }

    pub(super) fn of_spec(spec: &PodSpec) -> Self {
        let lists = [Field::Requests, Field::Limits].map(|field| field.of(&spec.resources));
        let mut pod_level = lists.into_iter().flatten();
        if pod_level.any(|list| list.contains_key("cpu") || list.contains_key("memory")) {
            return Self::of_requirements(&spec.resources);
        }
        let classes = containers(spec).map(|c| Self::of_requirements(&c.resources));
        classes.reduce(Self::combine).unwrap_or(Self::BestEffort)
    }

    fn of_requirements(resources: &Option<ResourceRequirements>) -> Self {
        let requests = Field::Requests.of(resources);
        let limits = Field::Limits.of(resources);
        let class = |name| match (positive(requests, name), positive(limits, name)) {
            (None, None) => Self::BestEffort,
            (request, limit) if request == limit => Self::Guaranteed,
            _ => Self::Burstable,
        };
        class("cpu").combine(class("memory"))
    }

    fn combine(self, other: Self) -> Self {
        if self == other { self } else { Self::Burstable }
    }
}

#[cfg(test)]
mod tests {
    use corten_json::{Value, json};

    use super::QosClass::{BestEffort, Burstable, Guaranteed};
    use super::*;
    use crate::rules::json::qos_class;
    use crate::rules::typed;

    fn check(spec: &Value, expected: QosClass) {
        assert_eq!(QosClass::of_spec(&typed(spec)), expected, "{spec}");
        assert_eq!(qos_class(spec), expected, "{spec}");
    }

    /// A container's `resources` with the given CPU and memory requests, and limits of one CPU and 1Gi.
    fn limited(cpu: &str, memory: &str) -> Value {
        json!({"requests": {"cpu": cpu, "memory": memory}, "limits": {"cpu": "1", "memory": "1Gi"}})
    }

    #[test]
    fn the_class_follows_cpu_and_memory_of_all_containers() {
        for (resources, expected) in [
            (Value::Null, BestEffort),
            (json!({"requests": {"example.com/x": "1"}}), BestEffort),
            (json!({"requests": {"cpu": "0"}}), BestEffort),
            (json!({"requests": {"cpu": "1"}}), Burstable),
            (limited("500m", "1Gi"), Burstable),
            // A container with a CPU request of 0 makes its pod Burstable. This is a regression test: the node agent
            // used to classify such a pod as Guaranteed.
            (limited("0", "1Gi"), Burstable),
            (limited("1", "1Gi"), Guaranteed),
            (limited("1000m", "1024Mi"), Guaranteed),
        ] {
            check(&json!({"containers": [{"resources": resources}]}), expected);
        }
        let full = json!({"resources": limited("1", "1Gi")});
        check(&json!({"containers": [full, {}]}), Burstable);
        check(
            &json!({"containers": [full], "initContainers": [{}]}),
            Burstable,
        );
    }

    /// Pod-level resources decide a pod's QoS class, but if they are empty, the containers' resources decide. For
    /// `spec.resources: {}`, the API server used to report BestEffort while the node agent derived the class from the
    /// containers.
    #[test]
    fn pod_level_resources_decide_unless_they_are_empty() {
        let containers = json!([{"resources": {"requests": {"cpu": "1"}}}]);
        for (pod_level, expected) in [
            (json!({}), Burstable),
            (json!({"requests": {}, "limits": {}}), Burstable),
            (json!({"limits": {"hugepages-2Mi": "2Mi"}}), Burstable),
            (limited("1", "1Gi"), Guaranteed),
        ] {
            check(
                &json!({"containers": containers, "resources": pod_level}),
                expected,
            );
        }
    }
}
