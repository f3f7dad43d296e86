//! The discovery documents of `metrics.k8s.io`. Its resources are not stored, so the registry of kinds lacks them.

use corten_json::{Value, json};

use super::{API_VERSION, GROUP, VERSION};

/// Plural, kind and scope.
const RESOURCES: [(&str, &str, &str); 2] = [
    ("nodes", "NodeMetrics", "Cluster"),
    ("pods", "PodMetrics", "Namespaced"),
];
const VERBS: [&str; 2] = ["get", "list"];

/// The entry in an APIGroupList.
pub(crate) fn group() -> Value {
    let version = json!({"groupVersion": API_VERSION, "version": VERSION});
    json!({"name": GROUP, "versions": [version], "preferredVersion": version})
}

/// The entry in an APIGroupDiscoveryList.
pub(crate) fn aggregated_group() -> Value {
    let resources = RESOURCES.map(|(name, kind, scope)| {
        json!({
            "resource": name, "responseKind": {"group": GROUP, "version": VERSION, "kind": kind},
            "scope": scope, "singularResource": "", "verbs": VERBS,
        })
    });
    let version = json!({"version": VERSION, "resources": resources, "freshness": "Current"});
    json!({"metadata": {"name": GROUP}, "versions": [version]})
}

/// The APIGroup and the APIResourceList, with their paths.
pub(crate) fn documents() -> [(String, Value); 2] {
    let mut group = group();
    group["kind"] = "APIGroup".into();
    group["apiVersion"] = "v1".into();
    let resources = RESOURCES.map(|(name, kind, scope)| {
        json!({"name": name, "singularName": "", "namespaced": scope == "Namespaced", "kind": kind, "verbs": VERBS})
    });
    let list = json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": API_VERSION, "resources": resources});
    [
        (format!("/apis/{GROUP}"), group),
        (format!("/apis/{API_VERSION}"), list),
    ]
}
