//! Admission of Nodes. A new Node gets the not-ready taint, as with the plugin TaintNodesByCondition, and a node cannot
//! give itself the provider ID of another.
//!
//! The node lifecycle controller removes the not-ready taint when the node becomes ready.
//!
//! Invariant: a node is never schedulable before it has been ready.

use corten_api::json::Get;
use corten_api::meta;
use corten_api::rules::TaintEffect;
use corten_api::rules::keys::TAINT_NOT_READY;
use corten_api::rules::node::CONTROL_PLANE;
use corten_api::status::Status;
use corten_json::{Value, json};

use super::Review;
use crate::registry::Registry;

/// A label that you set on a Node of a hardened cluster, with any value. The node may then change its addresses, share
/// them with other nodes, set its provider ID later, and create mirror pods as in any other cluster.
pub(super) const TRUSTED: &str = "node-restriction.kubernetes.io/trusted";

/// Whether the rules of a hardened cluster for workers do not apply to this stored Node. A node can give itself neither
/// of the two labels, and root on a server controls the cluster anyway.
pub(super) fn is_trusted(node: &Value) -> bool {
    let labels = node.at("metadata").at("labels");
    labels.has(TRUSTED) || labels.has(CONTROL_PLANE)
}

/// Refuses a write by which a node gives its Node the provider ID of another Node. The cloud would give it the other's
/// addresses, and an autoscaler that removes the one node would delete the other's machine. Upstream has no such check.
///
/// In a hardened cluster a worker names its provider ID only when it registers, so that it cannot later take that of a
/// machine which has yet to join.
pub(super) fn validate_provider_id(
    registry: &Registry,
    review: &Review<'_>,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let Some(name) = (review.context.user.node_name()).filter(|_| review.is("", "nodes")) else {
        return Ok(());
    };
    let id = new.at("spec").text("providerID");
    if id.is_empty() || old.is_some_and(|old| old.at("spec").text("providerID") == id) {
        return Ok(());
    }
    if registry.admission.is_hardened && old.is_some_and(|old| !is_trusted(old)) {
        return Err(review.target.forbidden(&format!(
            "this cluster is hardened, and node {name:?} may set its provider ID only when it registers, unless its Node \
             has the label {TRUSTED}"
        )));
    }
    // A search of the JSON text avoids decoding every Node of a large cluster at each registration.
    let text = json!(id).to_string();
    let nodes = registry.caches().builtin("", "nodes").snapshot();
    let holder = nodes
        .iter()
        .filter(|item| str::from_utf8(&item.json()).is_ok_and(|json| json.contains(&text)))
        .map(|item| item.value())
        .find(|other| other.at("spec").text("providerID") == id && meta::name(other) != name);
    match holder {
        Some(other) => Err(review.target.forbidden(&format!(
            "node {name:?} is not allowed to take the provider ID of node {:?}; if that node is gone, delete its Node",
            meta::name(&other)
        ))),
        None => Ok(()),
    }
}

/// Adds the not-ready taint with the effect `NoSchedule` to a new Node, unless the Node already has it.
pub(super) fn taint(node: &mut Value) {
    let Some(spec) = node.as_object_mut().map(|node| {
        let spec = node.get_or_insert("spec", json!({}));
        if spec.is_null() {
            *spec = json!({});
        }
        spec
    }) else {
        return;
    };
    let mut taints = spec.at("taints").as_array().cloned().unwrap_or_default();
    let present = taints.iter().any(|taint| {
        taint.text("key") == TAINT_NOT_READY && taint.text("effect") == TaintEffect::NoSchedule
    });
    if !present && spec.is_object() {
        taints.push(json!({"key": TAINT_NOT_READY, "effect": TaintEffect::NoSchedule}));
        spec["taints"] = taints.into();
    }
}
