//! Tests of the scheduler's core: scenarios written as text (`tests/scenarios`, one test per file), and properties over
//! random clusters.
//!
//! A scenario is a list of lines:
//! `node NAME cpu=4 memory=8Gi pods=10 label=k=v taint=k=v:Effect cordoned foo.io/gpu=2`
//! `pod NAME cpu=1 memory=1Gi priority=5 label=k=v owner=uid host-port=80 on=NODE spec={json}`
//! `namespace NAME label=k=v`, `budget NAME allowed=0 label=k=v`, `delete POD`, `remove NODE`
//! `place POD -> NODE|NODE`, `place POD -> none: TEXT...`, `preempt POD -> NODE: VICTIM VICTIM`, `preempt POD -> none: TEXT...`
//! `granted=CPU` on a pod with a deferred resize, `resize POD -> fits`, `resize POD -> [VICTIM VICTIM] TEXT`
//! `profile NAME YAML_FIELDS` as in a `KubeSchedulerConfiguration`, and `scheduler=NAME` on a pod
//! `group NAME min=3 priority=5 policy=Never whole`, and `group=NAME` on a pod
//! `gang GROUP -> POD@NODE POD@*`, `gang GROUP -> preempts VICTIM VICTIM`, `gang GROUP -> none: TEXT...`

mod gangs;
mod nomination;
mod properties;

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::disruption::Budget;
use super::node::NodeSpec;
use super::place::place;
use super::pod::PodInfo;
use super::preempt::{preempt, resize};
use super::profile::Profile;
use crate::upstream_config::Configuration;

/// Parses the words of a scenario line after the verb and the name into `key=value` pairs. A `spec={...}` value is JSON
/// that may hold spaces, and ends the line.
fn fields(rest: &str) -> Vec<(&str, &str)> {
    let (plain, json) = match rest.split_once("spec={") {
        Some((plain, _)) => (plain, Some(&rest[plain.len() + "spec=".len()..])),
        None => (rest, None),
    };
    let mut fields: Vec<_> = plain
        .split_whitespace()
        .map(|word| word.split_once('=').unwrap_or((word, "")))
        .collect();
    fields.extend(json.map(|json| ("spec", json)));
    fields
}

pub(super) fn node(name: &str, fields: &[(&str, &str)]) -> NodeSpec {
    let mut node = json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "spec": {"taints": []},
        "status": {"allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"}}});
    for (key, value) in fields {
        match *key {
            "label" => {
                let (key, value) = value.split_once('=').expect("k=v");
                node["metadata"]["labels"][key] = json!(value);
            }
            "taint" => {
                let (taint, effect) = value.rsplit_once(':').expect("k=v:Effect");
                let (key, value) = taint.split_once('=').unwrap_or((taint, ""));
                let taint = json!({"key": key, "value": value, "effect": effect});
                node["spec"]["taints"]
                    .as_array_mut()
                    .expect("array")
                    .push(taint);
            }
            "no-resize-preemption" => {
                node["spec"]["podPreemptionPolicy"] = json!({"disableResizePreemption": ["admin"]})
            }
            "cordoned" => node["spec"]["unschedulable"] = json!(true),
            "image" => {
                let (name, size) = value.rsplit_once('@').expect("name@size");
                let size: i64 = size.parse().expect("bytes");
                node["status"]["images"] = json!([{"names": [name], "sizeBytes": size}]);
            }
            resource => node["status"]["allocatable"][resource] = json!(value),
        }
    }
    NodeSpec::read(&serde_json::from_value::<Node>(node).expect("node"))
}

fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, from) => *into = from,
    }
}

/// Builds a pod from the fields of a scenario line. Also returns the node that it is already on, if any.
pub(super) fn pod(name: &str, fields: &[(&str, &str)]) -> (Arc<PodInfo>, Option<String>) {
    let mut pod = json!({"metadata": {"namespace": "default", "name": name, "uid": name, "labels": {}},
        "spec": {"containers": [{"name": "main", "image": "img", "resources": {"requests": {}}, "ports": []}]}});
    let mut on = None;
    for (key, value) in fields {
        match *key {
            "label" => {
                let (key, value) = value.split_once('=').expect("k=v");
                pod["metadata"]["labels"][key] = json!(value);
            }
            "namespace" => pod["metadata"]["namespace"] = json!(value),
            "priority" => pod["spec"]["priority"] = json!(value.parse::<i32>().expect("number")),
            "scheduler" => pod["spec"]["schedulerName"] = json!(value),
            "group" => pod["spec"]["schedulingGroup"] = json!({"podGroupName": value}),
            "image" => pod["spec"]["containers"][0]["image"] = json!(value),
            "owner" => {
                let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": value, "uid": value, "controller": true});
                pod["metadata"]["ownerReferences"] = json!([owner]);
            }
            "host-port" => {
                let port =
                    json!({"containerPort": 1, "hostPort": value.parse::<i32>().expect("port")});
                pod["spec"]["containers"][0]["ports"] = json!([port]);
            }
            "spec" => merge(&mut pod["spec"], serde_json::from_str(value).expect("JSON")),
            "on" => {
                pod["spec"]["nodeName"] = json!(value);
                on = Some((*value).to_owned());
            }
            "granted" => {
                let deferred =
                    json!({"type": "PodResizePending", "status": "True", "reason": "Deferred"});
                let container = json!({"name": "main", "allocatedResources": {"cpu": value}});
                pod["status"] = json!({"conditions": [deferred], "containerStatuses": [container]});
            }
            "terminating" => pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"),
            "disrupted" => {
                pod["status"]["conditions"] =
                    json!([{"type": "DisruptionTarget", "status": "True", "reason": value}])
            }
            "nominated" => pod["status"]["nominatedNodeName"] = json!(value),
            "started" => pod["status"]["startTime"] = json!(format!("2026-01-01T00:00:{value}Z")),
            resource => {
                pod["spec"]["containers"][0]["resources"]["requests"][resource] = json!(value)
            }
        }
    }
    (
        Arc::new(PodInfo::read(
            &serde_json::from_value::<Pod>(pod).expect("pod"),
        )),
        on,
    )
}

/// Reads a profile from the `fields` of a YAML flow mapping.
pub(super) fn profile(fields: &str) -> Arc<Profile> {
    let head = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration";
    let file =
        Configuration::parse(&format!("{head}\nprofiles: [{{{fields}}}]")).expect("a valid file");
    file.profiles.into_values().next().expect("a profile")
}

fn budget(name: &str, fields: &[(&str, &str)]) -> Budget {
    let mut budget = json!({"metadata": {"namespace": "default", "name": name},
        "spec": {"selector": {"matchLabels": {}}}, "status": {"disruptionsAllowed": 0}});
    for (key, value) in fields {
        match *key {
            "allowed" => {
                budget["status"]["disruptionsAllowed"] =
                    json!(value.parse::<i32>().expect("number"))
            }
            "label" => {
                let (key, value) = value.split_once('=').expect("k=v");
                budget["spec"]["selector"]["matchLabels"][key] = json!(value);
            }
            other => panic!("budget has no {other}"),
        }
    }
    for field in ["currentHealthy", "desiredHealthy", "expectedPods"] {
        budget["status"][field] = json!(0);
    }
    Budget::read(&serde_json::from_value::<PodDisruptionBudget>(budget).expect("budget"))
}

struct Scenario {
    cluster: Cluster,
    pods: HashMap<String, Arc<PodInfo>>,
    budgets: Vec<Budget>,
    profiles: HashMap<String, Arc<Profile>>,
    rng: StdRng,
}

impl Scenario {
    fn new() -> Self {
        Self {
            cluster: Cluster::new(),
            pods: HashMap::new(),
            budgets: Vec::new(),
            profiles: HashMap::new(),
            rng: StdRng::seed_from_u64(7),
        }
    }

    fn line(&mut self, line: &str) {
        let mut words = line.splitn(3, ' ');
        let verb = words.next().unwrap_or("");
        let name = words.next().unwrap_or("");
        let rest = words.next().unwrap_or("");
        match verb {
            "node" => {
                self.cluster.set_node(name, node(name, &fields(rest)));
            }
            "pod" => {
                let (mut pod, on) = pod(name, &fields(rest));
                if let Some(profile) = self.profiles.get(&pod.scheduler_name) {
                    profile.assign(&mut pod);
                }
                if let Some(on) = on {
                    self.cluster.add_pod(&pod, &on);
                } else if let Some(node) = &pod.nominated {
                    self.cluster.nominate(&pod, node);
                }
                self.pods.insert(name.to_owned(), pod);
            }
            "namespace" => {
                let labels = fields(rest).into_iter().map(|(_, label)| {
                    let (key, value) = label.split_once('=').expect("k=v");
                    (key.to_owned(), value.to_owned())
                });
                self.cluster.set_namespace(name, Some(labels.collect()));
            }
            "profile" => drop(self.profiles.insert(name.to_owned(), profile(rest))),
            "budget" => self.budgets.push(budget(name, &fields(rest))),
            "group" => self.group(name, &fields(rest)),
            "gang" => self.gang(name, rest.trim_start_matches("-> ")),
            "delete" => drop(self.cluster.remove_pod(name)),
            "remove" => self.cluster.remove_node(name),
            "place" => self.place(name, rest.trim_start_matches("-> ")),
            "preempt" => self.preempt(name, rest.trim_start_matches("-> ")),
            "resize" => self.resize(name, rest.trim_start_matches("-> ")),
            other => panic!("unknown verb {other}"),
        }
    }

    fn place(&mut self, name: &str, expected: &str) {
        let pod = Arc::clone(&self.pods[name]);
        match place(&mut self.cluster, &pod, &mut self.rng) {
            Ok(slot) => {
                let node = self.cluster.node(slot).name.clone();
                assert!(
                    expected.split('|').any(|allowed| allowed == node),
                    "{name} went to {node}, not {expected}"
                );
                self.cluster.add_pod(&pod, &node);
            }
            Err(no_fit) => {
                let message = format!("none: {}", no_fit.message(&self.cluster, None));
                assert!(
                    message.starts_with(expected),
                    "{name}: {message}\nexpected {expected}"
                );
            }
        }
    }

    fn resize(&self, name: &str, expected: &str) {
        let budgets: Vec<&Budget> = self.budgets.iter().collect();
        let verdict = resize::evaluate(&self.cluster, &self.pods[name], &budgets);
        let outcome = match verdict.expect("the pod's node exists") {
            resize::Verdict::Fits => "fits".to_owned(),
            resize::Verdict::NoRoom {
                message, victims, ..
            } => {
                let names = Vec::from_iter(victims.iter().map(|victim| victim.name.as_str()));
                format!("[{}] {message}", names.join(" "))
            }
        };
        assert_eq!(outcome, expected, "{name}");
    }

    fn preempt(&mut self, name: &str, expected: &str) {
        let pod = Arc::clone(&self.pods[name]);
        let no_fit = place(&mut self.cluster, &pod, &mut self.rng).expect_err("it fits");
        let budgets: Vec<&Budget> = self.budgets.iter().collect();
        let outcome = match preempt(&mut self.cluster, &pod, &no_fit, &budgets, 0) {
            Ok(preemption) => {
                let victims: Vec<&str> = preemption
                    .victims
                    .iter()
                    .map(|victim| victim.name.as_str())
                    .collect();
                format!("{}: {}", preemption.node, victims.join(" "))
            }
            Err(why) => format!("none: {why}"),
        };
        assert_eq!(outcome, expected, "{name}");
    }
}

fn run(text: &str) {
    let mut scenario = Scenario::new();
    for line in text.lines().map(str::trim) {
        if line == "reset" {
            return run(text.split_once("\nreset\n").map_or("", |(_, rest)| rest));
        }
        if !line.is_empty() && !line.starts_with('#') {
            scenario.line(line);
        }
    }
}

macro_rules! scenarios {
    ($($name:ident),* $(,)?) => {$(
        #[test]
        fn $name() {
            run(include_str!(concat!("../../tests/scenarios/", stringify!($name), ".txt")));
        }
    )*};
}

scenarios!(
    resources,
    node_rules,
    ports,
    pod_affinity,
    spread,
    scores,
    preemption,
    profiles,
    nominated,
    a_nominated_pod_counts_as_placed,
    a_deferred_resize_preempts_on_its_own_node,
    empty_and_absent_values,
    gangs_start_whole_or_not_at_all,
    gangs_preempt_and_are_preempted_as_one
);

#[test]
fn a_pod_with_too_many_terms_fits_no_node() {
    let term = json!({"topologyKey": "zone", "labelSelector": {}});
    for (count, outcome) in [
        (128, "n1"),
        (
            129,
            "none: 0/1 nodes are available: 1 node(s) were not tried",
        ),
    ] {
        let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": vec![&term; count]});
        let spec = json!({"affinity": {"podAntiAffinity": terms}});
        run(&format!("node n1\npod p spec={spec}\nplace p -> {outcome}"));
    }
}

#[test]
fn a_victim_takes_all_of_its_terms_with_it() {
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {}, "namespaces": ["z", "y", "default"]});
    let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [&term, &term]});
    let spec = json!({"affinity": {"podAntiAffinity": terms}});
    run(&format!(
        "node n1\npod low priority=1 on=n1 spec={spec}\npod high priority=10\npreempt high -> n1: low"
    ));
}

#[test]
fn a_node_reports_a_bounded_number_of_shortages() {
    let requests = Vec::from_iter(('a'..='j').map(|name| format!("x.io/{name}=1"))).join(" ");
    let reasons =
        Vec::from_iter(('a'..='h').map(|name| format!("2 Insufficient x.io/{name}"))).join(", ");
    run(&format!(
        "node n1\nnode n2\npod p {requests}\nplace p -> none: 0/2 nodes are available: {reasons}."
    ));
}

#[test]
fn pods_of_different_namespaces_have_different_owners() {
    let owner = |namespace| {
        pod("p", &[("owner", "rs"), ("namespace", namespace)])
            .0
            .owner
            .clone()
    };
    assert_eq!(owner("a"), owner("a"));
    assert_ne!(owner("a"), owner("b"));
}

#[test]
fn preemption_searches_on_while_every_candidate_violates_a_budget() {
    let nodes = Vec::from_iter((0..=100).map(|n| {
        let app = if n < 100 { "guarded" } else { "free" };
        format!("node n{n} cpu=1\npod p{n} cpu=1 label=app={app} on=n{n}")
    }));
    run(&format!(
        "{}\nbudget b label=app=guarded\npod high cpu=1 priority=1\npreempt high -> n100: p100",
        nodes.join("\n")
    ));
}
