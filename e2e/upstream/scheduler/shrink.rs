//! Shrinks a scheduling test case while kube-scheduler and corten-scheduler still differ on it. Invariant: only
//! optional parts are removed.

use corten_scheduler::upstream_config::Configuration;
use serde_json::Value;

use super::cluster::{Question, name};

/// The names of the fields that shrinking may remove from an object. Each entry within such a field may be removed too.
const OPTIONAL: &str = "affinity allowedTopologies declaredFeatures deletionTimestamp disabled enabled images \
    initContainers labels matchLabelKeys minDomains namespaces nodeAffinityPolicy nodeSelector nodeTaintsPolicy \
    nominatedNodeName overhead ownerReferences pluginConfig plugins podAffinity podAntiAffinity ports preemptionPolicy \
    preferredDuringSchedulingIgnoredDuringExecution priority resourceClaims taints tolerations \
    topologySpreadConstraints unschedulable volumes";

pub(super) fn shrink(
    mut question: Question,
    mut differs: impl FnMut(&Question) -> bool,
) -> Question {
    loop {
        let before = question.clone();
        for index in (0..question.objects.0.len()).rev() {
            let mut smaller = question.clone();
            let removed = smaller.objects.0.remove(index);
            if !is_needed(&removed, &smaller) && differs(&smaller) {
                question = smaller;
            }
        }
        for index in 0..question.objects.0.len() {
            // Keep the metadata of a pod that has an owner, because the selector of its controller must keep selecting
            // the pod.
            let is_owned = !question.objects.0[index]["metadata"]["ownerReferences"].is_null();
            for path in optional_parts(&question.objects.0[index], "", false) {
                let mut smaller = question.clone();
                if !(is_owned && path.starts_with("/metadata"))
                    && remove(&mut smaller.objects.0[index], &path).is_some()
                    && differs(&smaller)
                {
                    question = smaller;
                }
            }
        }
        for path in optional_parts(&question.configuration, "", false) {
            let mut smaller = question.clone();
            if remove(&mut smaller.configuration, &path).is_some()
                && Configuration::parse(&smaller.configuration.to_string()).is_ok()
                && differs(&smaller)
            {
                question = smaller;
            }
        }
        if question == before {
            return question;
        }
    }
}

/// Whether the object is the pod to schedule, or the namespace or the owner of a pod.
fn is_needed(object: &Value, question: &Question) -> bool {
    let name = name(object);
    name == question.pod
        || question.objects.all("Pod").any(|pod| {
            pod["metadata"]["namespace"] == name
                || pod["metadata"]["ownerReferences"][0]["name"] == name
        })
}

/// JSON pointers to the optional parts of a value. The later items of a list come first, so that removing one does not
/// shift the pointers that follow.
fn optional_parts(value: &Value, path: &str, has_optional_entries: bool) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(key, child)| (key.replace('/', "~1"), child))
            .collect(),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .rev()
            .map(|(index, child)| (index.to_string(), child))
            .collect(),
        _ => Vec::new(),
    };
    let mut parts = Vec::new();
    for (key, child) in children {
        let is_optional = OPTIONAL.split(' ').any(|field| field == key)
            || (key == "requests" && path.contains("ontainers/"));
        let path = format!("{path}/{key}");
        if is_optional || has_optional_entries {
            parts.push(path.clone());
        }
        parts.extend(optional_parts(child, &path, is_optional));
    }
    parts
}

fn remove(object: &mut Value, path: &str) -> Option<Value> {
    let (parent, key) = path.rsplit_once('/')?;
    match object.pointer_mut(parent)? {
        Value::Object(fields) => fields.remove(&key.replace("~1", "/")),
        Value::Array(items) => key
            .parse()
            .ok()
            .filter(|index| *index < items.len())
            .map(|index| items.remove(index)),
        _ => None,
    }
}
