//! The Node object of a simulated node, with the labels and the status that a kubelet would give it. Pure.

use std::net::Ipv4Addr;

use corten_api::level::ApiLevel;
use corten_api::rules::keys::{
    LABEL_ARCH, LABEL_ARCH_BETA, LABEL_HOSTNAME, LABEL_OS, LABEL_OS_BETA, LABEL_REGION,
    LABEL_SIMULATED_NODE, LABEL_ZONE,
};
use corten_api::rules::{ConditionStatus, node_features, simulated_node};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::NodeCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

/// The offset of the pods' addresses in the simulated range. The nodes' own addresses come before, and each node has 256
/// for its pods.
const PODS_OFFSET: u32 = 1 << 16;
/// The zones, which the nodes are assigned to in turn.
const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];

/// The name of the node with this number. Numbers start at 1.
pub(super) fn name(number: u16) -> String {
    format!("node-{number}")
}

/// The Node with this number, as a kubelet of the Kubernetes version `level` registers it.
pub(super) fn node(number: u16, level: ApiLevel, now: Timestamp) -> Value {
    let name = name(number);
    let first = simulated_node::ADDRESSES.network().to_bits();
    let address = Ipv4Addr::from_bits(first + u32::from(number));
    let pods = Ipv4Addr::from_bits(first + PODS_OFFSET + 256 * u32::from(number));
    let pod_cidr = format!("{pods}/24");
    let zone = ZONES[usize::from(number - 1) % ZONES.len()];
    let capacity =
        json!({"cpu": "16", "memory": "64Gi", "ephemeral-storage": "500Gi", "pods": "110"});
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {
            "name": name,
            "labels": {
                LABEL_SIMULATED_NODE: simulated_node::LABEL_VALUE,
                LABEL_HOSTNAME: name,
                LABEL_OS: "linux",
                LABEL_OS_BETA: "linux",
                LABEL_ARCH: "amd64",
                LABEL_ARCH_BETA: "amd64",
                LABEL_REGION: "region-1",
                LABEL_ZONE: zone,
            },
            "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"},
        },
        "spec": {"podCIDR": pod_cidr, "podCIDRs": [pod_cidr]},
        "status": {
            "addresses": [
                {"type": "InternalIP", "address": address.to_string()},
                {"type": "Hostname", "address": name},
            ],
            "capacity": capacity,
            "allocatable": capacity,
            "conditions": healthy_conditions(now),
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
            "declaredFeatures": [
                node_features::POD_LEVEL_RESIZE,
                node_features::INIT_CONTAINER_RESIZE,
                node_features::VOLUME_RESIZE,
                node_features::RESTART_ALL,
            ],
            "nodeInfo": node_info(number, level),
        },
    })
}

fn node_info(number: u16, level: ApiLevel) -> Value {
    let corten = corten_base::version::version();
    let id = format!("00000000-0000-4000-8000-{number:012}");
    json!({
        "architecture": "amd64",
        "operatingSystem": "linux",
        "osImage": "Corten simulated node",
        "kernelVersion": "6.12.0",
        "containerRuntimeVersion": format!("simulated://{corten}"),
        "kubeletVersion": format!("v1.{level}.0+corten.{corten}"),
        "kubeProxyVersion": "",
        "machineID": id.replace('-', ""),
        "systemUUID": id,
        "bootID": id,
    })
}

/// The conditions that a kubelet reports for a healthy node.
pub(super) fn healthy_conditions(now: Timestamp) -> Vec<NodeCondition> {
    let condition = |type_: &str, holds: bool, reason: &str, message: &str| NodeCondition {
        type_: type_.to_owned(),
        status: ConditionStatus::from(holds).to_string(),
        reason: Some(reason.to_owned()),
        message: Some(format!("the simulated node {message}")),
        last_heartbeat_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    };
    let absent = |type_, reason, message| condition(type_, false, reason, message);
    vec![
        absent(
            "MemoryPressure",
            "KubeletHasSufficientMemory",
            "has sufficient memory",
        ),
        absent(
            "DiskPressure",
            "KubeletHasNoDiskPressure",
            "has no disk pressure",
        ),
        absent(
            "PIDPressure",
            "KubeletHasSufficientPID",
            "has sufficient PIDs",
        ),
        condition("Ready", true, "KubeletReady", "is ready"),
    ]
}
