//! Builds the status of this node's Node object: capacity, conditions and images. The only I/O is reading the
//! host's state.

use std::collections::BTreeMap;

use corten_api::messages::node::DiskState;
use corten_api::rules::node_admission::Capacity;
use corten_api::rules::{ConditionStatus, conditions, node_features};
use corten_api::validation::resources::is_extended_resource;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeCondition, NodeDaemonEndpoints, NodeFeatures,
    NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeStatus, NodeSystemInfo,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use super::NodeReporter;
use super::disks::Problems;
use super::registration::architecture;
use crate::devices::Resource;
use crate::host;
use crate::traits::ImageRecord;

/// The number of images in the status of one Node.
///
/// Beyond this limit, further images are not listed, but pods can still use them.
const IMAGES_MAX: usize = 50;
/// The maximum number of names for each image in the Node's status. Upstream has the same limit
/// (`pkg/kubelet/nodestatus/setters.go`).
const IMAGE_NAMES_MAX: usize = 5;
/// The Node's `status.declaredFeatures`, sorted as the API requires. A cluster at API level 35 drops the field. After
/// an upgrade, the periodic status report restores it.
const FEATURES: [&str; 6] = [
    node_features::OPTIONAL_DEVICE_OPERATIONS,
    node_features::WEBSOCKETS,
    node_features::POD_LEVEL_RESIZE,
    node_features::INIT_CONTAINER_RESIZE,
    node_features::VOLUME_RESIZE,
    node_features::RESTART_ALL,
];

/// The Node object that the agent registers.
pub(super) fn node(reporter: &NodeReporter) -> Node {
    let old = NodeStatus::default();
    Node {
        status: Some(status(reporter, &old, &[], Timestamp::now())),
        ..reporter.registration.node()
    }
}

fn quantities(capacity: &Capacity) -> BTreeMap<String, Quantity> {
    let text = |name: &str, value: i64| match name {
        "cpu" if value % 1000 == 0 => (value / 1000).to_string(),
        "cpu" => format!("{value}m"),
        "memory" | "ephemeral-storage" => format!("{}Ki", value / 1024),
        _ => value.to_string(),
    };
    capacity
        .iter()
        .map(|(name, value)| (name.clone(), Quantity(text(name, *value))))
        .collect()
}

/// Builds the Node's current status. `old` supplies the conditions' transition times and the extended resources that
/// operators have set.
pub(super) fn status(
    reporter: &NodeReporter,
    old: &NodeStatus,
    images: &[ImageRecord],
    now: Timestamp,
) -> NodeStatus {
    let handlers = reporter.handlers.iter().map(|name| NodeRuntimeHandler {
        name: Some(name.clone()),
        features: Some(NodeRuntimeHandlerFeatures {
            recursive_read_only_mounts: Some(reporter.facts.recursive_read_only),
            user_namespaces: Some(reporter.facts.user_namespaces),
        }),
    });
    // Extended resources are set by operators and are fully allocatable.
    let extended = old.capacity.iter().flatten();
    let extended: BTreeMap<String, Quantity> = extended
        .filter(|(name, _)| is_extended_resource(name))
        .map(|(name, amount)| (name.clone(), amount.clone()))
        .collect();
    // A device plugin's resource replaces an operator's extended resource of the same name.
    let devices = reporter.devices.borrow().clone();
    let with_extended = |own: &Capacity, count: fn(&Resource) -> usize| {
        let mut all = quantities(own);
        all.extend(extended.clone());
        all.extend(
            devices
                .iter()
                .map(|(name, it)| (name.clone(), Quantity(count(it).to_string()))),
        );
        Some(all)
    };
    NodeStatus {
        addresses: reporter.registration.addresses(old),
        capacity: with_extended(&reporter.capacity, Resource::capacity),
        allocatable: with_extended(&reporter.allocatable, |it| it.healthy().count()),
        conditions: Some(conditions(reporter, old, now)),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint {
                port: i32::from(reporter.port),
            }),
        }),
        node_info: Some(node_info(reporter)),
        images: Some(images.iter().take(IMAGES_MAX).map(image).collect()),
        runtime_handlers: Some(handlers.collect()),
        declared_features: Some(FEATURES.map(str::to_owned).into()),
        features: Some(NodeFeatures {
            supplemental_groups_policy: Some(true),
        }),
        ..NodeStatus::default()
    }
}

fn image(record: &ImageRecord) -> ContainerImage {
    let mut names = record.references.clone();
    if !names.contains(&record.image_id) {
        names.insert(0, record.image_id.clone());
    }
    names.truncate(IMAGE_NAMES_MAX);
    ContainerImage {
        names: Some(names),
        size_bytes: i64::try_from(record.size_bytes).ok(),
    }
}

fn node_info(reporter: &NodeReporter) -> NodeSystemInfo {
    let (kernel, os) = host::kernel_and_os();
    let (machine, system, boot) = host::machine_ids();
    let version = format!("v1.38.0+corten-{}", corten_base::version::version());
    NodeSystemInfo {
        architecture: architecture().to_owned(),
        boot_id: boot,
        container_runtime_version: format!("corten://{}", reporter.runtime),
        kernel_version: kernel,
        kube_proxy_version: String::new(),
        kubelet_version: version,
        machine_id: machine,
        operating_system: "linux".to_owned(),
        os_image: os,
        running_in_user_namespace: is_in_user_namespace(),
        swap: None,
        system_uuid: system,
    }
}

/// Whether the agent runs in a user namespace other than the initial one, which alone maps every ID to itself. `None`
/// if the UID map cannot be read.
fn is_in_user_namespace() -> Option<bool> {
    let map = std::fs::read_to_string("/proc/self/uid_map").ok()?;
    Some(map.split_whitespace().ne(["0", "0", "4294967295"]))
}

fn conditions(reporter: &NodeReporter, old: &NodeStatus, now: Timestamp) -> Vec<NodeCondition> {
    let known = old.conditions.as_deref().unwrap_or(&[]);
    let make = |type_: &str, status: ConditionStatus, reason: &str, message: String| {
        let new = NodeCondition {
            type_: type_.to_owned(),
            status: status.to_string(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: Some(Time(now)),
        };
        conditions::succeed(known, new)
    };
    let short = *reporter.pressures.borrow();
    let disks = reporter.disks.problems.borrow().clone();
    let pressure = |type_: &str, low: bool, good: &str, bad: &str, cause: Option<&str>| {
        let what = words(type_);
        let message = match cause {
            _ if !low => format!("node agent has no {what}"),
            Some(cause) => format!("node agent has {what}: {cause}"),
            None => format!("node agent has {what}"),
        };
        if low {
            make(type_, ConditionStatus::True, bad, message)
        } else {
            make(type_, ConditionStatus::False, good, message)
        }
    };
    let ready = match why_not_ready(reporter, &disks) {
        Some(cause) => make("Ready", ConditionStatus::False, super::NOT_READY, cause),
        None => make(
            "Ready",
            ConditionStatus::True,
            "KubeletReady",
            "node agent is posting ready status".to_owned(),
        ),
    };
    vec![
        pressure(
            "MemoryPressure",
            short.memory,
            "KubeletHasSufficientMemory",
            "KubeletHasInsufficientMemory",
            None,
        ),
        pressure(
            "DiskPressure",
            // A disk that is full keeps new pods away even if evictions do not look at it, as at that of the logs.
            short.disk || disks.has(DiskState::Full),
            "KubeletHasNoDiskPressure",
            "KubeletHasDiskPressure",
            disks.shortage(),
        ),
        pressure(
            "PIDPressure",
            short.pids,
            "KubeletHasSufficientPID",
            "KubeletHasInsufficientPID",
            None,
        ),
        ready,
    ]
}

/// Why the node cannot run pods. A failed disk comes before the pod network, because it can be the cause of the
/// network's failure.
fn why_not_ready(reporter: &NodeReporter, disks: &Problems) -> Option<String> {
    if *reporter.is_stopping.borrow() {
        return Some(super::SHUTTING_DOWN.to_owned());
    }
    let network = || {
        reporter
            .network
            .ready()
            .err()
            .map(|cause| cause.to_string())
    };
    disks.failure().map(str::to_owned).or_else(network)
}

fn words(condition: &str) -> &'static str {
    match condition {
        "MemoryPressure" => "memory pressure",
        "DiskPressure" => "disk pressure",
        _ => "PID pressure",
    }
}

/// Whether two statuses differ in more than heartbeats.
pub(super) fn differs(left: &NodeStatus, right: &NodeStatus) -> bool {
    let strip = |status: &NodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
            condition.last_transition_time = None;
        }
        status
    };
    strip(left) != strip(right)
}

/// The part of a Node's status that the node agent owns, with only the addresses and condition types that `ours` has too. Used to
/// notice when others overwrite that part: the node lifecycle controller sets conditions to Unknown, and restoring a
/// backup brings old values back.
pub(super) fn owned(status: &NodeStatus, ours: &NodeStatus) -> NodeStatus {
    let mut status = status.clone();
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|it| (ours.conditions.iter().flatten()).any(|our| our.type_ == it.type_));
    }
    NodeStatus {
        addresses: status.addresses.filter(|_| ours.addresses.is_some()),
        volumes_attached: None,
        volumes_in_use: None,
        ..status
    }
}

/// The strategic merge patch that changes the Node's status from `shown`, which the API server has now, to `status`.
pub(super) fn status_patch(shown: &NodeStatus, status: &NodeStatus) -> Value {
    let mut patch = json!({"status": status});
    // The address list is replaced as a whole. Its merge key is `type`, but a dual-stack node has two addresses of one
    // type.
    if let Some(Value::Array(addresses)) = patch["status"].get_mut("addresses") {
        addresses.push(json!({"$patch": "replace"}));
    }
    for (field, shown, ours) in [
        ("capacity", &shown.capacity, &status.capacity),
        ("allocatable", &shown.allocatable, &status.allocatable),
    ] {
        // Resources that the Node no longer has are set to null in the patch, because a merge patch keeps every key
        // that it does not mention.
        let gone = shown.iter().flat_map(|list| list.keys());
        for name in gone.filter(|name| !ours.iter().any(|list| list.contains_key(*name))) {
            patch["status"][field][name] = Value::Null;
        }
    }
    patch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_to_the_reporters_own_fields_contradict_it() {
        let status = |value: Value| -> NodeStatus { serde_json::from_value(value).unwrap() };
        let ready = |status: ConditionStatus| json!({"type": "Ready", "status": status});
        let ours = status(json!({"conditions": [ready(ConditionStatus::True)]}));
        let foreign = json!({"type": "KernelDeadlock", "status": ConditionStatus::True});
        let address = json!({"type": "InternalIP", "address": "192.0.2.1"});
        for (shown, contradicts) in [
            (
                json!({"conditions": [ready(ConditionStatus::Unknown)]}),
                true,
            ),
            (json!({"conditions": []}), true),
            (
                json!({"conditions": [ready(ConditionStatus::True)], "addresses": [address]}),
                false,
            ),
            (
                json!({"conditions": [ready(ConditionStatus::True)], "capacity": {"cpu": "64"}}),
                true,
            ),
            (
                json!({"conditions": [foreign, ready(ConditionStatus::True)]}),
                false,
            ),
            (
                json!({"conditions": [ready(ConditionStatus::True)], "volumesInUse": ["v"]}),
                false,
            ),
        ] {
            let found = differs(&ours, &owned(&status(shown.clone()), &ours));
            assert_eq!(found, contradicts, "{shown}");
        }
        // Addresses contradict only a reporter that writes addresses, which it does not on a cloud.
        let ours = status(json!({"addresses": [address]}));
        let shown = status(json!({"addresses": [address, address]}));
        assert!(differs(&ours, &owned(&shown, &ours)));
    }

    #[test]
    fn overwritten_node_capacity_is_restored() {
        let status = |capacity: Value, allocatable: Value| -> NodeStatus {
            serde_json::from_value(json!({"capacity": capacity, "allocatable": allocatable}))
                .expect("a status")
        };
        let ours = status(
            json!({"cpu": "2", "a.b/c": "3"}),
            json!({"cpu": "2", "a.b/c": "3"}),
        );
        let stale = status(
            json!({"cpu": "64", "a.b/c": "3"}),
            json!({"cpu": "2", "a.b/c": "3", "a.b/d": "1"}),
        );
        let patch = status_patch(&stale, &ours);
        assert_eq!(
            patch["status"]["allocatable"],
            json!({"cpu": "2", "a.b/c": "3", "a.b/d": null})
        );
    }

    #[test]
    fn quantity_texts() {
        let capacity: Capacity = [("cpu", 1500), ("memory", 2048), ("pods", 110)]
            .map(|(n, v)| (n.to_owned(), v))
            .into();
        let texts: Vec<_> = quantities(&capacity).into_values().map(|q| q.0).collect();
        assert_eq!(texts, ["1500m", "2Ki", "110"]);
    }

    #[test]
    fn the_status_shows_five_names_of_an_image() {
        let record = ImageRecord {
            references: (0..9).map(|it| format!("a:{it}")).collect(),
            ..ImageRecord::default()
        };
        assert_eq!(image(&record).names.unwrap().len(), 5);
    }
}
