//! Derives the conditions, taints and labels that the node lifecycle controller writes from a node's state. No I/O.

use std::collections::BTreeMap;

use corten_api::rules::keys::{
    LABEL_ARCH, LABEL_ARCH_BETA, LABEL_OS, LABEL_OS_BETA, TAINT_DISK_PRESSURE,
    TAINT_MEMORY_PRESSURE, TAINT_NETWORK_UNAVAILABLE, TAINT_NOT_READY, TAINT_PID_PRESSURE,
    TAINT_UNREACHABLE, TAINT_UNSCHEDULABLE,
};
use corten_api::rules::{ConditionStatus, TaintEffect};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus, Pod, PodCondition, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::super::{condition, condition_status};

/// The conditions that become Unknown when heartbeats stop.
const REPORTED: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// The node conditions that keep new pods away while they are true, each with the key of its `NoSchedule` taint.
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", TAINT_MEMORY_PRESSURE),
    ("DiskPressure", TAINT_DISK_PRESSURE),
    ("PIDPressure", TAINT_PID_PRESSURE),
    ("NetworkUnavailable", TAINT_NETWORK_UNAVAILABLE),
];

/// The `lastHeartbeatTime` of the node's `Ready` condition. This controller's own status writes leave that time
/// unchanged.
pub(super) fn heartbeat(node: &Node) -> Option<Timestamp> {
    condition(node, "Ready")?
        .last_heartbeat_time
        .as_ref()
        .map(|time| time.0)
}

/// The node with its conditions set to Unknown, or `None` if they already are.
pub(super) fn unknown(node: &Node, now: Timestamp) -> Option<Node> {
    // A silent node is reconciled every few seconds, so it is copied only if it changes.
    let is_unknown =
        |kind| condition(node, kind).is_some_and(|it| it.status == ConditionStatus::Unknown);
    if REPORTED.into_iter().all(is_unknown) {
        return None;
    }
    let mut changed = node.clone();
    let conditions = changed
        .status
        .get_or_insert_with(NodeStatus::default)
        .conditions
        .get_or_insert_default();
    for kind in REPORTED {
        let Some(found) = conditions
            .iter_mut()
            .find(|condition| condition.type_ == kind)
        else {
            conditions.push(NodeCondition {
                type_: kind.to_owned(),
                status: ConditionStatus::Unknown.to_string(),
                reason: Some("NodeStatusNeverUpdated".to_owned()),
                message: Some("Kubelet never posted node status.".to_owned()),
                last_heartbeat_time: node.metadata.creation_timestamp.clone(),
                last_transition_time: Some(Time(now)),
            });
            continue;
        };
        if found.status != ConditionStatus::Unknown {
            found.status = ConditionStatus::Unknown.to_string();
            found.reason = Some("NodeStatusUnknown".to_owned());
            found.message = Some("Kubelet stopped posting node status.".to_owned());
            found.last_transition_time = Some(Time(now));
        }
    }
    Some(changed)
}

/// The pod with its Ready condition false.
pub(super) fn not_ready(pod: &Pod, now: Timestamp) -> Pod {
    let mut changed = pod.clone();
    let conditions = changed
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    let is_ready = |condition: &&mut PodCondition| condition.type_ == "Ready";
    if let Some(ready) = conditions.iter_mut().find(is_ready) {
        ready.status = ConditionStatus::False.to_string();
        ready.last_transition_time = Some(Time(now));
    }
    changed
}

/// The taints that the node should have. This controller's taints are derived from the node's conditions, and all other
/// taints stay unchanged. Existing taints keep their `timeAdded`. `skip_no_execute` leaves out the `NoExecute` taint of
/// a failed node.
pub(super) fn taints(node: &Node, skip_no_execute: bool, now: Timestamp) -> Vec<Taint> {
    let mut wanted: Vec<(&str, TaintEffect)> = Vec::new();
    if let Some(key) = failure_taint(node) {
        wanted.push((key, TaintEffect::NoSchedule));
        if !skip_no_execute {
            wanted.push((key, TaintEffect::NoExecute));
        }
    }
    for (kind, key) in PRESSURES {
        if condition_status(node, kind) == ConditionStatus::True {
            wanted.push((key, TaintEffect::NoSchedule));
        }
    }
    if node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true) {
        wanted.push((TAINT_UNSCHEDULABLE, TaintEffect::NoSchedule));
    }
    let is_wanted =
        |taint: &Taint| wanted.contains(&(taint.key.as_str(), TaintEffect::parse(&taint.effect)));
    let mut taints: Vec<Taint> = super::super::taints(node)
        .filter(|taint| !is_ours(taint) || is_wanted(taint))
        .cloned()
        .collect();
    for (key, effect) in wanted {
        if !taints
            .iter()
            .any(|taint| taint.key == key && taint.effect == effect)
        {
            taints.push(Taint {
                key: key.to_owned(),
                effect: effect.to_string(),
                time_added: Some(Time(now)),
                value: None,
            });
        }
    }
    taints
}

fn is_ours(taint: &Taint) -> bool {
    let key = taint.key.as_str();
    match TaintEffect::parse(&taint.effect) {
        TaintEffect::NoExecute => key == TAINT_NOT_READY || key == TAINT_UNREACHABLE,
        TaintEffect::NoSchedule => {
            [TAINT_NOT_READY, TAINT_UNREACHABLE, TAINT_UNSCHEDULABLE].contains(&key)
                || PRESSURES.iter().any(|(_, ours)| *ours == key)
        }
        _ => false,
    }
}

/// Whether the node has one of this controller's `NoExecute` taints.
pub(super) fn evicts(node: &Node) -> bool {
    super::super::taints(node).any(|taint| is_ours(taint) && taint.effect == TaintEffect::NoExecute)
}

/// Whether the node's Ready condition is False or Unknown. A new node that has not reported yet has not failed.
pub(super) fn has_failed(node: &Node) -> bool {
    failure_taint(node).is_some()
}

fn failure_taint(node: &Node) -> Option<&'static str> {
    match ConditionStatus::parse(&condition(node, "Ready")?.status) {
        ConditionStatus::False => Some(TAINT_NOT_READY),
        ConditionStatus::Unknown => Some(TAINT_UNREACHABLE),
        _ => None,
    }
}

pub(super) fn label<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    node.metadata.labels.as_ref()?.get(key).map(String::as_str)
}

/// The deprecated OS and architecture labels that must be set on the node to match its current labels. Old manifests
/// still select nodes by the deprecated labels.
pub(super) fn missing_labels(node: &Node) -> BTreeMap<&'static str, &str> {
    [(LABEL_OS, LABEL_OS_BETA), (LABEL_ARCH, LABEL_ARCH_BETA)]
        .into_iter()
        .filter_map(|(current, deprecated)| Some((deprecated, label(node, current)?)))
        .filter(|(deprecated, value)| label(node, deprecated) != Some(*value))
        .collect()
}
