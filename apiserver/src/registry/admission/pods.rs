//! Admission of pods: default tolerations and topology labels.

use corten_api::json::Get;
use corten_api::rules::TaintEffect;
use corten_api::rules::keys::{LABEL_REGION, LABEL_ZONE, TAINT_NOT_READY, TAINT_UNREACHABLE};
use corten_json::{Value, json};

use crate::embedding::{Embedding, Plugin};
use crate::registry::Registry;

/// Labels that a pod takes over from its node, so that its programs can read them through the downward API.
pub(super) const TOPOLOGY: [&str; 2] = [LABEL_ZONE, LABEL_REGION];

/// Copies the zone and region labels of `node` to `object`, which is a pod or the Binding that assigns a pod to the
/// node. Does nothing if the Node is not in the watch cache.
pub(super) fn add_topology(registry: &Registry, node: &str, object: &mut Value) {
    if !registry.has_plugin(Plugin::PodTopologyLabels) {
        return;
    }
    let nodes = registry.caches().named("", "nodes");
    let node = nodes.and_then(|nodes| nodes.snapshot().get("", node).cloned());
    let Some(node) = node else { return };
    for name in TOPOLOGY {
        if let Some(value) = node.label(name) {
            object["metadata"]["labels"][name] = value.into();
        }
    }
}

/// Adds tolerations for the `not-ready` and `unreachable` taints to a pod that does not tolerate them yet. Without
/// these tolerations, pods would be evicted as soon as their node is unreachable or not ready.
pub(super) fn add_default_tolerations(embedding: &Embedding, pod: &mut Value) {
    if !pod.at("spec").is_object() {
        return;
    }
    for (key, seconds) in [
        (TAINT_NOT_READY, embedding.not_ready_toleration_seconds),
        (TAINT_UNREACHABLE, embedding.unreachable_toleration_seconds),
    ] {
        let list = pod.at("spec").list("tolerations");
        let tolerated = list.iter().any(|toleration| {
            let keys = toleration.text("key");
            let effect = toleration.text("effect");
            (keys.is_empty() || keys == key)
                && (effect.is_empty() || effect == TaintEffect::NoExecute)
        });
        if !tolerated {
            let added = json!({
                "key": key, "operator": "Exists", "effect": TaintEffect::NoExecute, "tolerationSeconds": seconds,
            });
            pod["spec"]["tolerations"] = list.iter().cloned().chain([added]).collect();
        }
    }
}
