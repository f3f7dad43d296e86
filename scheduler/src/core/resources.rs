//! Requests and allocatable resources as integers for the filter loop: millicores, bytes or counts. Pod totals come
//! from `corten_api::rules::resources`.

use std::collections::BTreeMap;

use corten_api::quantity::{Format, Quantity};
use corten_api::rules::quantity::{ResourceList, base_units, entries};
use corten_api::rules::resources::{Field, granted_requests, in_use, in_use_with_defaults};
use k8s_openapi::api::core::v1::Pod;

use super::profile::ResourceName;

/// The CPU request in millicores that scoring assumes for a container without one, so that such pods are spread too.
/// `DEFAULT_MEMORY` does the same for memory, in bytes.
const DEFAULT_CPU_MILLI: i64 = 100;
const DEFAULT_MEMORY: i64 = 200 << 20;

/// The cap on a pod's request for one resource, which is 256 TiB for bytes. With this cap, the sum over 32,000 pods on
/// a node cannot overflow. A saturating sum would not do, because it would be wrong after pods are subtracted again.
const REQUEST_MAX: i64 = 1 << 48;

/// Amounts of resources, as requested or allocatable. The resource `pods` is not included, because the scheduler counts
/// a node's pods directly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Resources {
    pub cpu_milli: i64,
    pub memory: i64,
    pub ephemeral: i64,
    /// The amounts of all other resources by name, such as huge pages and devices. There are rarely more than one or
    /// two.
    pub extended: BTreeMap<String, i64>,
}

impl Resources {
    /// Converts a node's resource list, skipping malformed quantities. Amounts are capped just below the cap on
    /// requests, so a request that was capped fits no node.
    pub fn read(list: Option<&ResourceList>) -> Self {
        Self::from_quantities(entries(list), REQUEST_MAX - 1)
    }

    fn from_quantities<'a>(
        quantities: impl IntoIterator<Item = (&'a str, Quantity)>,
        max: i64,
    ) -> Self {
        let mut resources = Self::default();
        for (name, quantity) in quantities {
            let value = base_units(name, quantity).clamp(0, max);
            match name {
                "cpu" => resources.cpu_milli = value,
                "memory" => resources.memory = value,
                "ephemeral-storage" => resources.ephemeral = value,
                _ if name == "pods" || value == 0 => {}
                _ => {
                    resources.extended.insert(name.to_owned(), value);
                }
            }
        }
        resources
    }

    /// The amount of one resource, which is 0 if it is not listed.
    #[inline(always)]
    pub fn of(&self, name: &ResourceName) -> i64 {
        match name {
            ResourceName::Cpu => self.cpu_milli,
            ResourceName::Memory => self.memory,
            ResourceName::EphemeralStorage => self.ephemeral,
            ResourceName::Other(name) => self.extended.get(name).copied().unwrap_or(0),
        }
    }

    /// Adds the amounts in `other`, multiplied by `sign`. A `sign` of -1 subtracts them.
    pub fn add(&mut self, other: &Self, sign: i64) {
        self.cpu_milli += sign * other.cpu_milli;
        self.memory += sign * other.memory;
        self.ephemeral += sign * other.ephemeral;
        for (name, value) in &other.extended {
            let sum = self.extended.entry(name.clone()).or_default();
            *sum += sign * value;
            if *sum == 0 {
                self.extended.remove(name);
            }
        }
    }

    /// The resources of which `self` requests more than `allocatable` minus `used`. A resource in `claimable` is
    /// skipped if the node offers none of it, because a ResourceClaim then provides it.
    pub fn exceeding<'a>(
        &'a self,
        allocatable: &'a Self,
        used: &'a Self,
        claimable: &'a [String],
    ) -> impl Iterator<Item = Shortage<'a>> {
        let basic = [
            ("cpu", self.cpu_milli, allocatable.cpu_milli, used.cpu_milli),
            ("memory", self.memory, allocatable.memory, used.memory),
            (
                "ephemeral-storage",
                self.ephemeral,
                allocatable.ephemeral,
                used.ephemeral,
            ),
        ];
        let extended = self.extended.iter().map(|(name, wanted)| {
            let of = |resources: &Self| resources.extended.get(name).copied().unwrap_or(0);
            (name.as_str(), *wanted, of(allocatable), of(used))
        });
        let extended = extended
            .filter(|(name, _, total, _)| *total > 0 || !claimable.iter().any(|it| it == name));
        basic
            .into_iter()
            .chain(extended)
            .filter(|(_, wanted, total, used)| *wanted > 0 && *wanted > total - used)
            .map(|(name, wanted, total, used)| Shortage {
                name,
                wanted,
                total,
                used,
            })
    }
}

/// A resource of which a node has too little left for a pod's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage<'a> {
    pub name: &'a str,
    pub wanted: i64,
    pub total: i64,
    pub used: i64,
}

/// The requests that count against the pod's node.
pub fn pod_requests(pod: &Pod) -> Resources {
    Resources::from_quantities(in_use(pod, Field::Requests), REQUEST_MAX)
}

/// The requests that the pod's node has granted to it, without what a pending resize asks for.
pub fn pod_granted_requests(pod: &Pod) -> Resources {
    Resources::from_quantities(granted_requests(pod), REQUEST_MAX)
}

/// The millicores and bytes of memory with which a pod counts in the score for free resources. Containers without
/// requests count with defaults, and a pod-level request replaces the sum over the containers.
pub fn score_requests(pod: &Pod) -> (i64, i64) {
    let defaults = [
        ("cpu", Quantity::from_milli(DEFAULT_CPU_MILLI)),
        ("memory", Quantity::new(DEFAULT_MEMORY, Format::BinarySi)),
    ];
    let requests = in_use_with_defaults(pod, Field::Requests, &defaults);
    let sum = Resources::from_quantities(requests, REQUEST_MAX);
    (sum.cpu_milli, sum.memory)
}

#[cfg(test)]
mod tests {
    use corten_api::rules::ConditionStatus;
    use serde_json::json;

    use super::*;

    /// The millicores and memory bytes that the scheduler counts for a pod that requests 500m and 100 bytes, given the
    /// CPU values and the resize reason in its status.
    fn counted(has: &str, promised: &str, reason: &str) -> (i64, i64) {
        let requests = |cpu: &str| json!({"requests": {"cpu": cpu, "memory": "100"}});
        let pod = json!({
            "metadata": {},
            "spec": {
                "initContainers": [{"name": "i", "resources": requests("100m")}],
                "containers": [{"name": "c", "resources": requests("500m")}],
            },
            "status": {
                "conditions": [{"type": "PodResizePending", "status": ConditionStatus::True, "reason": reason}],
                "initContainerStatuses": [{"name": "i", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                    "resources": requests("100m"), "allocatedResources": {"cpu": "100m", "memory": "100"}}],
                "containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                    "resources": requests(has), "allocatedResources": {"cpu": promised, "memory": "100"}}],
            },
        });
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let requests = pod_requests(&pod);
        assert_eq!(score_requests(&pod), (requests.cpu_milli, requests.memory));
        (requests.cpu_milli, requests.memory)
    }

    #[test]
    fn a_container_that_does_not_run_holds_what_is_allocated_to_it() {
        let pod = json!({
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
            "status": {"containerStatuses": [{"name": "c", "allocatedResources": {"cpu": "2"}}]},
        });
        assert_eq!(
            pod_requests(&serde_json::from_value(pod).expect("a pod")).cpu_milli,
            2_000
        );
    }

    #[test]
    fn a_pod_is_scored_with_its_pod_level_requests() {
        let pod = json!({"spec": {"resources": {"requests": {"cpu": "2"}}, "containers": [{"name": "c"}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        assert_eq!(score_requests(&pod), (2_000, DEFAULT_MEMORY));
    }

    #[test]
    fn huge_requests_fill_a_node_until_they_are_removed() {
        let list = json!({"memory": "4Ei"});
        let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "c", "resources": {"requests": list}}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let list: ResourceList = serde_json::from_value(list).expect("a list");
        let huge = pod_requests(&pod);
        let total = Resources::read(Some(&list));
        let mut used = Resources::default();
        for _ in 0..4 {
            used.add(&huge, 1);
        }
        assert!(used.memory > total.memory);
        used.add(&huge, -4);
        assert_eq!(used, Resources::default());
    }

    #[test]
    fn a_pod_that_changes_its_size_counts_as_the_larger_one() {
        for (has, promised, reason, cpu) in [
            ("500m", "500m", "", 500),
            ("800m", "500m", "", 800),
            ("100m", "900m", "", 900),
            ("100m", "100m", "Deferred", 500),
            ("100m", "200m", "Infeasible", 200),
        ] {
            assert_eq!(
                counted(has, promised, reason),
                (cpu, 100),
                "{has} {promised}"
            );
        }
    }
}
