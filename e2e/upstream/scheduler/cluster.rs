//! A model cluster for comparing the schedulers: a list of objects, and the changes that API server, nodes and
//! controllers would make after a scheduler's decision.
//!
//! Invariant: no two pods have the same name or start time. So upstream has no tie between victims to break at random.

use std::collections::BTreeSet;
use std::fmt;

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

/// The deletion timestamp of terminating objects.
pub(super) const DELETED_AT: &str = "2020-01-01T00:00:00Z";

#[derive(Clone, Default, PartialEq, Serialize)]
pub(super) struct Cluster(pub(super) Vec<Value>);

/// The input for both schedulers: a cluster, and the pod to schedule in it.
#[derive(Clone, PartialEq, Serialize)]
pub(super) struct Question {
    pub(super) objects: Cluster,
    /// The name of the pod to schedule, which is a pending pod in the cluster's objects.
    pub(super) pod: String,
    /// The `KubeSchedulerConfiguration` of both schedulers, or `null` for the default profile.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(super) configuration: Value,
    /// Whether upstream runs its filters in the order of the default profile, whichever order `configuration` has.
    pub(super) in_default_order: bool,
}

impl fmt::Display for Question {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for object in &self.objects.0 {
            writeln!(f, "{object}")?;
        }
        writeln!(f, "configuration: {}", self.configuration)?;
        write!(f, "to schedule: {}", self.pod)
    }
}

impl Cluster {
    pub(super) fn all<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Value> {
        self.0.iter().filter(move |object| object["kind"] == kind)
    }

    pub(super) fn all_mut<'a>(&'a mut self, kind: &'a str) -> impl Iterator<Item = &'a mut Value> {
        self.0
            .iter_mut()
            .filter(move |object| object["kind"] == kind)
    }

    pub(super) fn pod(&mut self, wanted: &str) -> &mut Value {
        self.all_mut("Pod")
            .find(|pod| name(pod) == wanted)
            .expect("the pod exists")
    }

    /// The name of the pending pod with the highest priority that was not attempted yet.
    pub(super) fn next_pending(&self, attempted: &BTreeSet<String>) -> Option<String> {
        self.all("Pod")
            .filter(|pod| pod["spec"]["nodeName"].is_null() && !attempted.contains(name(pod)))
            .max_by_key(|pod| priority(pod))
            .map(|pod| name(pod).to_owned())
    }

    /// Binds the pod to `node`, and gives it a start time one second after the latest start time of any pod.
    pub(super) fn bind(&mut self, pod: &str, node: &str) {
        let starts = self
            .all("Pod")
            .filter_map(|other| text(&other["status"]["startTime"]).parse().ok());
        let latest = starts.map(Timestamp::as_second).max().unwrap_or(0);
        let start = Timestamp::from_second(latest + 1).expect("a small number");
        let pod = self.pod(pod);
        pod["spec"]["nodeName"] = json!(node);
        pod["status"] = json!({"startTime": start.to_string()});
    }

    /// Sets the pod's nominated node, which may be empty. Each victim starts to terminate, and gets a pending replacement.
    pub(super) fn nominate(&mut self, pod: &str, node: &str, victims: &BTreeSet<String>) {
        self.pod(pod)["status"]["nominatedNodeName"] = json!(node);
        for name in victims {
            let victim = self.pod(name);
            if is_terminating(victim) {
                continue;
            }
            let mut replacement = victim.clone();
            disrupt(victim, "PreemptionByScheduler");
            replacement["metadata"]["name"] = json!(format!("{name}r"));
            replacement["metadata"]["uid"] = json!(format!("{name}r"));
            replacement["spec"]["nodeName"].take();
            replacement["status"].take();
            self.0.push(replacement);
        }
    }

    /// Removes the terminating pods, and returns whether there were any.
    pub(super) fn end_terminating_pods(&mut self) -> bool {
        let before = self.0.len();
        self.0
            .retain(|object| object["kind"] != "Pod" || !is_terminating(object));
        self.0.len() < before
    }
}

/// Makes a pod terminate, with this reason in its condition `DisruptionTarget`.
pub(super) fn disrupt(pod: &mut Value, reason: &str) {
    pod["metadata"]["deletionTimestamp"] = json!(DELETED_AT);
    pod["status"]["conditions"] =
        json!([{"type": "DisruptionTarget", "status": "True", "reason": reason}]);
}

pub(super) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub(super) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// A string's content; empty for any other value.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The items of a JSON array, or an empty slice for any other value.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Appends `item` to a JSON array. Any other value, such as `null`, counts as an empty array.
pub(super) fn push(list: &mut Value, item: Value) {
    *list = items(list).iter().cloned().chain([item]).collect();
}

fn priority(pod: &Value) -> i64 {
    pod["spec"]["priority"].as_i64().unwrap_or(0)
}
