//! Fixtures for the StatefulSet controller's tests: a StatefulSet with three replicas, its revisions `r1` (image `v1`)
//! and `r2` (image `v2`), its pods and its claims.

use corten_client::cache::CacheOptions;
use serde_json::{Value, json};

use super::super::*;

pub(super) const NOW: &str = "2026-01-01T01:00:00Z";

/// Builds the StatefulSet `web` with three replicas of the image `v2`, with `change` merged into its JSON.
pub(super) fn set(change: Value) -> StatefulSet {
    let mut set = json!({
        "metadata": {"name": "web", "namespace": "d", "uid": "u", "generation": 1},
        "spec": {
            "replicas": 3, "serviceName": "svc", "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "v2"}]}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
        },
        "status": {"replicas": 0, "currentRevision": "r1"},
    });
    merge(&mut set, change);
    serde_json::from_value(set).expect("set")
}

fn merge(into: &mut Value, change: Value) {
    match change {
        Value::Object(fields) if into.is_object() => {
            for (key, value) in fields {
                merge(&mut into[key], value);
            }
        }
        other => *into = other,
    }
}

pub(super) fn revision(name: &str, number: i64, image: &str) -> ControllerRevision {
    let template = json!({"$patch": "replace", "metadata": {"labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "image": image, "resources": {}}]}});
    serde_json::from_value(json!({
        "metadata": {"name": name, "namespace": "d", "uid": name, "labels": {"app": "web"}, "ownerReferences": owner("u")},
        "data": {"spec": {"template": template}}, "revision": number,
    }))
    .expect("revision")
}

pub(super) fn owner(uid: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "uid": uid, "controller": true, "blockOwnerDeletion": true}])
}

/// Builds a pod of the StatefulSet from `revision`. `state` is one of `up` (available), `fresh` (ready since just now),
/// `pending`, `starting` (running but not ready), `going` (terminating), `failed` and `done` (succeeded).
pub(super) fn pod(name: &str, revision: &str, state: &str) -> Pod {
    let (phase, ready, since) = match state {
        "up" | "going" => ("Running", "True", "2026-01-01T00:00:00Z"),
        "fresh" => ("Running", "True", "2026-01-01T00:59:55Z"),
        "starting" => ("Running", "False", "2026-01-01T00:00:00Z"),
        "pending" => ("Pending", "False", "2026-01-01T00:00:00Z"),
        "failed" => ("Failed", "False", "2026-01-01T00:00:00Z"),
        "done" => ("Succeeded", "False", "2026-01-01T00:00:00Z"),
        other => panic!("no such state: {other}"),
    };
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "d", "uid": name, "ownerReferences": owner("u"),
            "labels": {"app": "web", "statefulset.kubernetes.io/pod-name": name, "controller-revision-hash": revision}},
        "spec": {"containers": []},
        "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": since}]},
    });
    if state == "going" {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:59:00Z");
    }
    serde_json::from_value(pod).expect("pod")
}

/// Builds the pods `web-0`, `web-1` and so on in the given `states`, all of the revision `r2`. An empty state leaves
/// that ordinal without a pod.
pub(super) fn row(states: &[&str]) -> Vec<Pod> {
    let pods = states.iter().enumerate();
    pods.filter(|(_, state)| !state.is_empty())
        .map(|(index, state)| pod(&format!("web-{index}"), "r2", state))
        .collect()
}

pub(super) fn controller(
    set: StatefulSet,
    pods: Vec<Pod>,
    claims: Vec<PersistentVolumeClaim>,
    revisions: Vec<ControllerRevision>,
) -> StatefulSets {
    StatefulSets {
        sets: Cache::fixed([set], CacheOptions::all()),
        pods: Cache::fixed(pods, CacheOptions::all()),
        claims: Cache::fixed(claims, CacheOptions::all()),
        revisions: Cache::fixed(revisions, CacheOptions::all()),
        rejections: Rejections::default(),
    }
}

pub(super) fn plan_of(controller: &StatefulSets) -> Plan {
    let view = controller.view(&ObjectName::new("d", "web"));
    controller.plan(&view, NOW.parse().expect("time"))
}

/// Computes the controller's plan for `set` and `pods`, with the ControllerRevisions `r1` (old) and `r2` (current
/// template) and no claims.
pub(super) fn plan(set: StatefulSet, pods: Vec<Pod>) -> Plan {
    let revisions = vec![revision("r1", 1, "v1"), revision("r2", 2, "v2")];
    plan_of(&controller(set, pods, vec![], revisions))
}

/// The plan's actions on pods and claims, as strings.
pub(super) fn summarize(plan: &Plan) -> Vec<String> {
    let all = plan.actions.iter().map(ToString::to_string);
    all.filter(|word| !word.contains("(status)") && !word.starts_with("event"))
        .map(|word| word.replace("persistentvolumeclaims", "claims"))
        .collect()
}

pub(super) fn events(plan: &Plan) -> Vec<String> {
    let all = plan.actions.iter().filter_map(|action| match action {
        Action::Event { message, .. } => Some(message.clone()),
        _ => None,
    });
    all.collect()
}

/// The status that the plan writes.
pub(super) fn status(plan: &Plan) -> Value {
    let mut written = plan.actions.iter().filter_map(|action| match action {
        Action::Update { target, object } if target.subresource == "status" => {
            Some(object["status"].clone())
        }
        _ => None,
    });
    written.next().unwrap_or(Value::Null)
}
