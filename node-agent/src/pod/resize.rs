//! Types for in-place pod resize: desired, allocated and actual resources. Pure; `agent::allocation` decides and the
//! pod state machine applies.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::rules::container::{ContainerKind, containers};
use corten_api::rules::pod::{RESIZE_IN_PROGRESS, RESIZE_PENDING};
use corten_api::rules::resize::Reason;
use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cgroup::GroupLimits;
use crate::container::spec::resources::group_of;
use crate::container::spec::volumes_in_memory;

/// The reason of the [`RESIZE_IN_PROGRESS`] condition when an attempt to resize has failed.
pub const ERROR: &str = "Error";
/// The key under which an [`Allocation`] stores the pod-level resources (`spec.resources`). The other keys are
/// container names. No container has an empty name, so an agent of release 0.1 ignores this entry.
const POD_LEVEL: &str = "";

/// The prefix of the keys under which an [`Allocation`] stores the `sizeLimit` of each volume in memory, as a memory
/// limit. No container's name has a slash, so agents of earlier releases ignore these entries.
const VOLUME_PREFIX: &str = "volume/";

/// The allocated resources of a pod and, by name, of its containers and its volumes in memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Allocation(BTreeMap<String, ResourceRequirements>);

impl Allocation {
    /// The allocation that equals the desired resources in the pod's spec.
    pub fn of(pod: &Pod) -> Self {
        let sized = pod.spec.iter().flat_map(|spec| {
            spec.init_containers
                .iter()
                .flatten()
                .chain(&spec.containers)
        });
        let allocated =
            |it: &Container| (it.name.clone(), it.resources.clone().unwrap_or_default());
        let own = pod.spec.as_ref().and_then(|spec| spec.resources.clone());
        let own = (POD_LEVEL.to_owned(), own.unwrap_or_default());
        let volumes = volumes_in_memory(pod).map(|(volume, source)| {
            let limit = source.size_limit.clone();
            let resources = ResourceRequirements {
                limits: limit.map(|limit| BTreeMap::from([("memory".to_owned(), limit)])),
                ..ResourceRequirements::default()
            };
            (format!("{VOLUME_PREFIX}{}", volume.name), resources)
        });
        Self(sized.map(allocated).chain([own]).chain(volumes).collect())
    }

    /// Returns the pod with its resources replaced by this allocation. Returns the same `Arc` if nothing differs.
    pub fn onto(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        if Self::of(pod) == *self {
            return pod.clone();
        }
        let mut pod = (**pod).clone();
        if let Some(spec) = &mut pod.spec {
            if let Some(own) = self.0.get(POD_LEVEL) {
                spec.resources = (*own != ResourceRequirements::default()).then(|| own.clone());
            }
            let init = spec.init_containers.iter_mut().flatten();
            for container in spec.containers.iter_mut().chain(init) {
                if let Some(allocated) = self.0.get(&container.name) {
                    container.resources = Some(allocated.clone());
                }
            }
            for volume in spec.volumes.iter_mut().flatten() {
                if let Some(source) = &mut volume.empty_dir
                    && let Some(allocated) = self.0.get(&format!("{VOLUME_PREFIX}{}", volume.name))
                {
                    let limits = allocated.limits.as_ref();
                    source.size_limit = limits.and_then(|limits| limits.get("memory")).cloned();
                }
            }
        }
        Arc::new(pod)
    }
}

/// Whether containers of this kind can change their size while they run.
pub fn is_sized(kind: ContainerKind) -> bool {
    kind != ContainerKind::Ephemeral
}

/// A container's actual resources without the limits that it inherits from the pod.
pub fn without_inherited(
    actual: &ResourceRequirements,
    container: &Container,
) -> ResourceRequirements {
    let own = container
        .resources
        .as_ref()
        .and_then(|it| it.limits.as_ref());
    let mut limits = actual.limits.clone().unwrap_or_default();
    limits.retain(|name, _| own.is_some_and(|own| own.contains_key(name)));
    ResourceRequirements {
        limits: (!limits.is_empty()).then_some(limits),
        ..actual.clone()
    }
}

/// The allocator's decision on a resize.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// The desired resources are already allocated.
    Settled,
    Pending(Pending),
    Allocated {
        allocation: Allocation,
        /// The `metadata.generation` of the pod version that requested the resize.
        generation: Option<i64>,
    },
}

/// A resize that is not granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    pub reason: Reason,
    pub message: String,
    pub generation: Option<i64>,
}

impl Pending {
    /// Restores a pending resize from the pod's `PodResizePending` condition, if the pod has one.
    pub fn shown(pod: &Pod) -> Option<Self> {
        let condition = condition(pod.status.as_ref()?, RESIZE_PENDING)?;
        let known = [Reason::Deferred, Reason::Infeasible].into_iter();
        let reason = known
            .into_iter()
            .find(|reason| Some(reason.name()) == condition.reason.as_deref())?;
        Some(Self {
            reason,
            message: condition.message.clone().unwrap_or_default(),
            generation: condition.observed_generation,
        })
    }
}

/// A resize in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    pub generation: Option<i64>,
    /// The error of the last attempt to apply the resize.
    pub error: Option<String>,
}

impl Progress {
    /// Restores a resize in progress from the pod's `PodResizeInProgress` condition, if the pod has one.
    pub fn shown(pod: &Pod) -> Option<Self> {
        let condition = condition(pod.status.as_ref()?, RESIZE_IN_PROGRESS)?;
        let failed = condition.reason.as_deref() == Some(ERROR);
        Some(Self {
            generation: condition.observed_generation,
            error: condition.message.clone().filter(|_| failed),
        })
    }
}

fn condition<'a>(status: &'a PodStatus, name: &str) -> Option<&'a PodCondition> {
    let mut conditions = status.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == name)
}

/// A container whose size changes while it runs.
#[derive(Clone, Debug, PartialEq)]
pub struct ContainerResize {
    pub container: String,
    pub attempt: u32,
    pub from: ResourceRequirements,
    pub to: ResourceRequirements,
}

type Amounts = Option<BTreeMap<String, Quantity>>;

/// Derives a container's actual resources from the limits that its cgroup shows. Where a limit matches the target or
/// the previous size of the resize, the quantity from that spec is reused.
pub fn present(
    sizing: &ContainerResize,
    shown: &GroupLimits,
    as_read: impl Fn(&GroupLimits) -> GroupLimits,
) -> ResourceRequirements {
    let from = &sizing.from;
    let to = &sizing.to;
    let old = as_read(&group_of(from));
    let new = as_read(&group_of(to));
    let mut has = to.clone();
    if shown.cpu_shares != new.cpu_shares && shown.cpu_shares == old.cpu_shares {
        take(&mut has.requests, &from.requests, "cpu");
    }
    if shown.cpu_quota_us != new.cpu_quota_us {
        let milli = shown.cpu_quota_us.map(|quota| format!("{}m", quota / 100));
        let other = shown.cpu_quota_us != old.cpu_quota_us;
        take_or(
            &mut has.limits,
            &from.limits,
            "cpu",
            milli.filter(|_| other),
        );
    }
    if shown.memory_bytes != new.memory_bytes {
        let bytes = shown.memory_bytes.map(|bytes| bytes.to_string());
        let other = shown.memory_bytes != old.memory_bytes;
        take_or(
            &mut has.limits,
            &from.limits,
            "memory",
            bytes.filter(|_| other),
        );
        // A memory request has no cgroup setting from which it could be read. While the cgroup does not have the new
        // memory limit, the old memory request is reported as well.
        take(&mut has.requests, &from.requests, "memory");
    }
    has
}

/// Copies one resource's quantity from `from`.
fn take(to: &mut Amounts, from: &Amounts, name: &str) {
    match from.as_ref().and_then(|amounts| amounts.get(name)) {
        Some(amount) => {
            let amounts = to.get_or_insert_default();
            amounts.insert(name.to_owned(), amount.clone());
        }
        None => {
            if let Some(amounts) = to {
                amounts.remove(name);
            }
        }
    }
    if to.as_ref().is_some_and(BTreeMap::is_empty) {
        *to = None;
    }
}

fn take_or(to: &mut Amounts, from: &Amounts, name: &str, found: Option<String>) {
    match found {
        Some(found) => {
            let amounts = to.get_or_insert_default();
            amounts.insert(name.to_owned(), Quantity(found));
        }
        None => take(to, from, name),
    }
}

/// The message of a resize event, with the resources of all containers.
pub fn message(what: &str, pod: &Pod, generation: Option<i64>, error: Option<&str>) -> String {
    let list = |wanted: &[ContainerKind]| -> Vec<_> {
        let all = containers(pod).into_iter();
        all.filter(|(kind, _)| wanted.contains(kind))
            .map(|(_, container)| {
                json!({"name": container.name, "resources": container.resources.unwrap_or_default()})
            })
            .collect()
    };
    let init = list(&[ContainerKind::Init, ContainerKind::Sidecar]);
    let mut summary = serde_json::Map::new();
    for (key, list) in [
        ("initContainers", init),
        ("containers", list(&[ContainerKind::App])),
    ] {
        if !list.is_empty() {
            summary.insert(key.to_owned(), list.into());
        }
    }
    summary.insert("generation".to_owned(), generation.unwrap_or(0).into());
    if let Some(error) = error {
        summary.insert("error".to_owned(), error.into());
    }
    format!("Pod resize {what}: {}", serde_json::Value::Object(summary))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn resources(value: Value) -> ResourceRequirements {
        serde_json::from_value(value).expect("resources")
    }

    fn pod() -> Arc<Pod> {
        let spec = json!({
            "initContainers": [
                {"name": "i", "resources": {"limits": {"cpu": "1"}}},
                {"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": "100m"}}},
            ],
            "containers": [{"name": "c", "resources": {"requests": {"cpu": "50m"}, "limits": {"cpu": "100m"}}}],
        });
        Arc::new(serde_json::from_value(json!({"metadata": {}, "spec": spec})).expect("a pod"))
    }

    #[test]
    fn the_allocation_overrides_desired_resources() {
        let allocated = Allocation::of(&pod());
        assert!(Arc::ptr_eq(&allocated.onto(&pod()), &pod()) || allocated.onto(&pod()) == pod());
        let mut desired = (*pod()).clone();
        let spec = desired.spec.as_mut().expect("a spec");
        let init = spec.init_containers.as_mut().expect("init containers");
        for container in init.iter_mut().chain(&mut spec.containers) {
            container.resources = Some(resources(json!({"requests": {"cpu": "9"}})));
        }
        spec.resources = Some(resources(json!({"requests": {"cpu": "30"}})));
        let desired = Arc::new(desired);
        let made = allocated.onto(&desired);
        assert_eq!(Allocation::of(&made), allocated);
        assert_eq!(made, pod());
        let text = serde_json::to_string(&allocated).expect("json");
        assert_eq!(
            serde_json::from_str::<Allocation>(&text).expect("itself"),
            allocated
        );
    }

    #[test]
    fn the_allocation_overrides_the_desired_size_of_a_volume_in_memory() {
        let sized = |limit: Option<&str>| -> Arc<Pod> {
            let volume = json!({"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": limit}});
            let pod = json!({"spec": {"containers": [], "volumes": [volume]}});
            Arc::new(serde_json::from_value(pod).expect("a pod"))
        };
        for (allocated, desired) in [
            (Some("1Mi"), Some("2Mi")),
            (Some("1Mi"), None),
            (None, Some("1Mi")),
        ] {
            let checkpoint = json!(Allocation::of(&sized(allocated)));
            let allocation: Allocation = serde_json::from_value(checkpoint).expect("a checkpoint");
            assert_ne!(allocation, Allocation::of(&sized(desired)));
            assert_eq!(allocation.onto(&sized(desired)), sized(allocated));
        }
    }

    #[test]
    fn checkpoints_are_compatible_with_release_0_1() {
        let mut whole = (*pod()).clone();
        whole.spec.as_mut().expect("a spec").resources =
            Some(resources(json!({"limits": {"cpu": "2"}})));
        let whole = Arc::new(whole);
        let mut old: BTreeMap<String, ResourceRequirements> =
            serde_json::from_value(json!(Allocation::of(&whole))).expect("the old format");
        old.retain(|name, _| name == "c" || name == "s");
        assert_eq!(old.len(), 2);
        assert_eq!(Allocation(old).onto(&whole), whole);
    }

    #[test]
    fn cgroup_limits_are_reported_as_spec_quantities() {
        let old = json!({"requests": {"cpu": "100m", "memory": "1Mi"}, "limits": {"cpu": "200m", "memory": "2Mi"}});
        let new = json!({"requests": {"cpu": "0.3", "memory": "3Mi"}, "limits": {"cpu": "0.4", "memory": "4Mi"}});
        let sizing = ContainerResize {
            container: "c".to_owned(),
            attempt: 0,
            from: resources(old.clone()),
            to: resources(new.clone()),
        };
        let before = group_of(&sizing.from);
        let after = group_of(&sizing.to);
        let strange = GroupLimits {
            cpu_quota_us: Some(12_300),
            memory_bytes: None,
            ..after
        };
        let half = GroupLimits {
            memory_bytes: before.memory_bytes,
            ..after
        };
        for (shown, expected) in [
            (after, new.clone()),
            (before, old.clone()),
            (
                half,
                json!({"requests": {"cpu": "0.3", "memory": "1Mi"}, "limits": {"cpu": "0.4", "memory": "2Mi"}}),
            ),
            (
                strange,
                json!({"requests": {"cpu": "0.3", "memory": "1Mi"}, "limits": {"cpu": "123m", "memory": "2Mi"}}),
            ),
        ] {
            let found = present(&sizing, &shown, |limits| *limits);
            assert_eq!(found, resources(expected), "{shown:?}");
        }
    }

    #[test]
    fn resize_events_list_all_resources() {
        assert_eq!(
            message("Deferred", &pod(), Some(3), Some("no room")),
            r#"Pod resize Deferred: {"initContainers":[{"name":"i","resources":{"limits":{"cpu":"1"}}},{"name":"s","resources":{"requests":{"cpu":"100m"}}}],"containers":[{"name":"c","resources":{"limits":{"cpu":"100m"},"requests":{"cpu":"50m"}}}],"generation":3,"error":"no room"}"#
        );
    }

    #[test]
    fn resize_state_is_restored_from_conditions() {
        let with = |condition: Value| -> Pod {
            serde_json::from_value(json!({"metadata": {}, "status": {"conditions": [condition]}}))
                .expect("a pod")
        };
        let pending = with(
            json!({"type": RESIZE_PENDING, "status": "True", "reason": "Deferred", "message": "m", "observedGeneration": 2}),
        );
        let expected = Pending {
            reason: Reason::Deferred,
            message: "m".to_owned(),
            generation: Some(2),
        };
        assert_eq!(Pending::shown(&pending), Some(expected));
        assert_eq!(Progress::shown(&pending), None);
        let failed = with(
            json!({"type": RESIZE_IN_PROGRESS, "status": "True", "reason": "Error", "message": "m", "observedGeneration": 2}),
        );
        let expected = Progress {
            generation: Some(2),
            error: Some("m".to_owned()),
        };
        assert_eq!(Progress::shown(&failed), Some(expected));
    }
}
