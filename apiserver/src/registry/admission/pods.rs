//! Admission of pods: priority, default tolerations and topology labels.
//!
//! Invariant: an admitted pod has a numeric priority; an unknown priority class is rejected.

use corten_api::json::Get;
use corten_api::rules::keys::{LABEL_REGION, LABEL_ZONE, TAINT_NOT_READY, TAINT_UNREACHABLE};
use corten_api::status::Status;
use corten_json::{Value, json};

use super::{Admission, Review};
use crate::registry::Registry;

const PREEMPT_LOWER: &str = "PreemptLowerPriority";
/// Labels that a pod takes over from its node, so that its programs can read them through the downward API.
const TOPOLOGY: [&str; 2] = [LABEL_ZONE, LABEL_REGION];

/// Labels a pod, or the binding that gives it its node, with the zone and region of that node. A node that is not known has none.
pub(super) fn add_topology(registry: &Registry, node: &str, object: &mut Value) {
    let nodes = registry.caches().named("", "nodes");
    let node = nodes.and_then(|nodes| nodes.snapshot().get("", node).cloned());
    let Some(node) = node else { return };
    for name in TOPOLOGY {
        if let Some(value) = node.label(name) {
            object["metadata"]["labels"][name] = value.into();
        }
    }
}

/// Resolves the priority class.
pub(super) fn set_priority(
    registry: &Registry,
    review: &Review<'_>,
    pod: &mut Value,
) -> Result<(), Status> {
    let cache = registry
        .caches()
        .builtin("scheduling.k8s.io", "priorityclasses");
    let classes = cache.snapshot();
    let named = pod.at("spec").text("priorityClassName").to_owned();
    let class = if named.is_empty() {
        // Should there be several defaults, the lowest does the least harm.
        let defaults = classes
            .iter()
            .map(|item| item.value())
            .filter(|class| class.flag("globalDefault"));
        defaults.min_by_key(|class| class.int("value").unwrap_or(0))
    } else {
        let found = classes.get("", &named).map(|item| item.value());
        Some(found.ok_or_else(|| {
            review
                .target
                .forbidden(&format!("no PriorityClass with name {named} was found"))
        })?)
    };
    let priority = class
        .as_ref()
        .and_then(|class| class.int("value"))
        .unwrap_or(0);
    let given = pod.at("spec").int("priority");
    if given.is_some_and(|given| given != priority) {
        return Err(review.target.forbidden(&format!(
            "the integer value of priority ({}) must not be provided in pod spec; priority admission controller computed {priority} from the given PriorityClass name",
            given.unwrap_or_default()
        )));
    }
    let policy = class
        .as_ref()
        .and_then(|class| class.opt_text("preemptionPolicy"))
        .unwrap_or(PREEMPT_LOWER);
    let policy = policy.to_owned();
    if let Some(name) = class
        .as_ref()
        .and_then(|class| class.at("metadata").opt_text("name"))
    {
        pod["spec"]["priorityClassName"] = name.into();
    }
    pod["spec"]["priority"] = priority.into();
    match pod.at("spec").opt_text("preemptionPolicy") {
        Some(given) if given != policy => {
            return Err(review.target.forbidden(&format!(
                "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
            )));
        }
        Some(_) => {}
        None => pod["spec"]["preemptionPolicy"] = policy.into(),
    }
    Ok(())
}

/// Without these tolerations, pods would be evicted as soon as their node is unreachable or not ready.
pub(super) fn add_default_tolerations(admission: &Admission, pod: &mut Value) {
    if !pod.at("spec").is_object() {
        return;
    }
    for (key, seconds) in [
        (TAINT_NOT_READY, admission.not_ready_toleration_seconds),
        (TAINT_UNREACHABLE, admission.unreachable_toleration_seconds),
    ] {
        let list = pod.at("spec").list("tolerations");
        let tolerated = list.iter().any(|toleration| {
            let keys = toleration.text("key");
            let effect = toleration.text("effect");
            (keys.is_empty() || keys == key) && matches!(effect, "" | "NoExecute")
        });
        if !tolerated {
            let added = json!({
                "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds,
            });
            pod["spec"]["tolerations"] = list.iter().cloned().chain([added]).collect();
        }
    }
}
