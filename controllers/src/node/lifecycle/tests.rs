//! Plans of the node life cycle, and how heartbeats are counted.

use corten_client::cache::CacheOptions;
use serde_json::{Value, json};

use super::*;
use crate::node::node_of;

const NOW: &str = "2026-01-01T00:00:00Z";

fn node(name: &str, ready: &str, spec: Value) -> Node {
    serde_json::from_value(json!({
        "metadata": {"name": name, "uid": name, "resourceVersion": "5"}, "spec": spec,
        "status": {"conditions": [
            {"type": "Ready", "status": ready, "lastHeartbeatTime": NOW},
            {"type": "MemoryPressure", "status": if ready == "Unknown" { "Unknown" } else { "False" }},
            {"type": "DiskPressure", "status": if ready == "Unknown" { "Unknown" } else { "False" }},
            {"type": "PIDPressure", "status": if ready == "Unknown" { "Unknown" } else { "False" }},
        ]},
    }))
    .expect("node")
}

fn pod() -> Pod {
    serde_json::from_value(json!({
        "metadata": {"name": "p", "namespace": "d", "uid": "p"}, "spec": {"nodeName": "n1", "containers": []},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    }))
    .expect("pod")
}

fn controller(nodes: Vec<Node>) -> NodeLifecycle {
    NodeLifecycle {
        nodes: Cache::fixed(nodes, CacheOptions::all()),
        leases: Cache::fixed([], CacheOptions::all()),
        pods: Cache::fixed([pod()], CacheOptions::all().index(BY_NODE, node_of)),
        heartbeats: Heartbeats::default(),
        grace: Duration::from_secs(40),
        known: Mutex::default(),
        disrupted: AtomicBool::default(),
        planned_with: Mutex::default(),
    }
}

fn plan(node: Node, silent: u64, all_silent: bool) -> Plan {
    let controller = controller(vec![node]);
    let mut view = controller.view(&ObjectName::new("", "n1"));
    view.node_event = None;
    view.silent = Duration::from_secs(silent);
    (view.all_silent, view.none_ready) = (all_silent, all_silent);
    controller.plan(&view, NOW.parse().expect("time"))
}

/// The taints that a plan writes, as `key:effect`.
fn taints(plan: &Plan) -> Vec<String> {
    let patches = plan.actions.iter().filter_map(|action| match action {
        Action::Patch {
            patch: corten_client::options::Patch::Merge(patch),
            ..
        } => Some(patch),
        _ => None,
    });
    let taints = patches.flat_map(|patch| {
        patch["spec"]["taints"]
            .as_array()
            .cloned()
            .unwrap_or_default()
    });
    let text = |value: &Value| {
        value
            .as_str()
            .unwrap_or_default()
            .trim_start_matches("node.kubernetes.io/")
            .to_owned()
    };
    taints
        .map(|taint| format!("{}:{}", text(&taint["key"]), text(&taint["effect"])))
        .collect()
}

#[test]
fn a_silent_node_becomes_unknown_with_an_event() {
    let plan = plan(node("n1", "True", json!({})), 40, false);
    let words: Vec<String> = plan.actions.iter().map(ToString::to_string).collect();
    assert_eq!(words, ["event NodeNotReady", "update nodes n1 (status)"]);
    assert!(plan.needs_fresh_caches);
    let Action::Update { object, .. } = &plan.actions[1] else {
        panic!("{plan:?}")
    };
    let ready = &object["status"]["conditions"][0];
    assert_eq!(
        (&ready["status"], &ready["reason"]),
        (&json!("Unknown"), &json!("NodeStatusUnknown"))
    );
}

#[test]
fn node_registration_and_removal_each_record_one_event() {
    let reported = |controller: &NodeLifecycle| {
        let view = controller.view(&ObjectName::new("", "n1"));
        let actions = controller.plan(&view, NOW.parse().expect("time")).actions;
        let events = actions.into_iter().filter_map(|action| match action {
            Action::Event {
                reason,
                message,
                regarding,
                ..
            } => {
                assert_eq!(regarding.uid.as_deref(), Some("n1"));
                Some((reason, message))
            }
            _ => None,
        });
        events.collect::<Vec<_>>()
    };
    let event = |reason: &str, what: &str| {
        let message = format!("Node n1 event: {what}");
        vec![(reason.to_owned(), message)]
    };
    let mut controller = controller(vec![node("n1", "True", json!({}))]);
    let came = event("RegisteredNode", "Registered Node n1 in Controller");
    assert_eq!(reported(&controller), came);
    assert!(reported(&controller).is_empty());
    controller.nodes = Cache::fixed([], CacheOptions::all());
    let went = event("RemovingNode", "Removing Node n1 from Controller");
    assert_eq!(reported(&controller), went);
    assert!(reported(&controller).is_empty());
}

#[test]
fn a_healthy_node_is_requeued_when_its_grace_period_expires() {
    let plan = plan(node("n1", "True", json!({})), 10, false);
    assert!(plan.actions.is_empty());
    assert_eq!(plan.requeue_after, Some(Duration::from_millis(30_050)));
}

#[test]
fn conditions_become_taints() {
    for (ready, spec, all_silent, expected) in [
        (
            "False",
            json!({}),
            false,
            vec!["not-ready:NoSchedule", "not-ready:NoExecute"],
        ),
        (
            "True",
            json!({"unschedulable": true}),
            false,
            vec!["unschedulable:NoSchedule"],
        ),
        (
            "False",
            json!({"taints": [{"key": "mine", "effect": "NoExecute"}, {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]}),
            false,
            vec![
                "mine:NoExecute",
                "not-ready:NoSchedule",
                "not-ready:NoExecute",
            ],
        ),
    ] {
        assert_eq!(
            taints(&plan(node("n1", ready, spec), 1, all_silent)),
            expected,
            "{ready}"
        );
    }
}

#[test]
fn an_unreachable_node_is_tainted_and_its_pods_are_not_ready() {
    let plan = plan(node("n1", "Unknown", json!({})), 41, false);
    assert_eq!(
        taints(&plan),
        ["unreachable:NoSchedule", "unreachable:NoExecute"]
    );
    let words: Vec<String> = plan.actions.iter().map(ToString::to_string).collect();
    assert_eq!(
        words[1..],
        ["update pods d/p (status)", "event NodeNotReady"]
    );
}

#[test]
fn a_pod_is_marked_not_ready_whatever_becomes_of_earlier_writes() {
    let plan = plan(node("n1", "Unknown", json!({})), 41, false);
    let mut expected = Plan::nothing();
    for group in [&plan.actions[..1], &plan.actions[1..]] {
        expected.begin_group();
        expected.extend(group.iter().cloned());
    }
    assert_eq!(plan, expected);
}

#[test]
fn when_all_nodes_are_silent_nothing_is_evicted_and_pods_stay_ready() {
    let plan = plan(node("n1", "Unknown", json!({})), 41, true);
    assert_eq!(taints(&plan), ["unreachable:NoSchedule"]);
    assert_eq!(plan.actions.len(), 1, "{plan:?}");
}

#[test]
fn nothing_is_evicted_while_no_node_is_ready() {
    for (other, evicts) in [("False", false), ("Unknown", false), ("True", true)] {
        let controller = controller(vec![
            node("n1", "False", json!({})),
            node("n2", other, json!({})),
        ]);
        let view = controller.view(&ObjectName::new("", "n1"));
        let taints = taints(&controller.plan(&view, NOW.parse().expect("time")));
        assert_eq!(
            taints.contains(&"not-ready:NoExecute".to_owned()),
            evicts,
            "{other}"
        );
    }
}

#[test]
fn a_terminating_node_is_monitored_like_any_other() {
    let mut going = node("n1", "Unknown", json!({}));
    going.metadata.deletion_timestamp = serde_json::from_value(json!(NOW)).expect("time");
    assert_eq!(taints(&plan(going, 41, false)).len(), 2);
}

#[test]
fn a_new_grace_period_neither_starts_nor_ends_an_eviction() {
    let fresh = plan(node("n1", "Unknown", json!({})), 1, false);
    assert_eq!(taints(&fresh), ["unreachable:NoSchedule"]);
    let taint = |effect| json!({"key": "node.kubernetes.io/unreachable", "effect": effect});
    let tainted = json!({"taints": [taint("NoSchedule"), taint("NoExecute")]});
    assert_eq!(plan(node("n1", "Unknown", tainted), 1, false).actions, []);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_cut_off_together_come_back_together() {
    let nodes = ["n1", "n2"].map(|name| node(name, "True", json!({})));
    let controller = controller(nodes.to_vec());
    let view = || controller.view(&ObjectName::new("", "n1"));
    let renew = |name, second| {
        let at = Timestamp::from_second(second).ok();
        controller.heartbeats.lease(name, at);
    };
    renew("n1", 0);
    tokio::time::advance(Duration::from_secs(9)).await;
    renew("n2", 9);
    tokio::time::advance(Duration::from_secs(31)).await;
    assert!(view().all_silent, "n2 is 9 s short of its grace period");
    renew("n2", 40);
    assert_eq!((view().all_silent, view().silent), (false, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn silence_before_a_term_does_not_count() {
    let controller = controller(vec![node("n1", "True", json!({}))]);
    controller.heartbeats.lease("n1", None);
    tokio::time::advance(Duration::from_secs(70)).await;
    controller.restart_timers();
    assert_eq!(controller.heartbeats.silent("n1"), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn only_a_changed_timestamp_is_a_heartbeat() {
    let controller = controller(vec![node("n1", "True", json!({}))]);
    let lease = |renewed: &str| -> Change<Lease> {
        let lease = json!({"metadata": {"name": "n1", "namespace": LEASE_NAMESPACE}, "spec": {"renewTime": renewed}});
        Change::Added(Arc::new(serde_json::from_value(lease).expect("lease")))
    };
    let silent = || controller.heartbeats.silent("n1").as_secs();
    assert!(
        controller
            .of_lease(&lease("2026-01-01T00:00:00.000000Z"))
            .is_empty()
    );
    tokio::time::advance(Duration::from_secs(30)).await;
    controller.of_lease(&lease("2026-01-01T00:00:00.000000Z"));
    assert_eq!(silent(), 30);
    // A clock that went back is still a sign of life.
    controller.of_lease(&lease("2025-01-01T00:00:00.000000Z"));
    assert_eq!(silent(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_the_last_ready_node_and_the_first_concern_the_others() {
    let controller = controller(
        ["n1", "n2", "n3"]
            .map(|it| node(it, "True", json!({})))
            .into(),
    );
    controller.view(&ObjectName::new("", "n1"));
    for (name, ready, concerned) in [
        ("n1", "Unknown", 1),
        ("n2", "False", 1),
        ("n3", "Unknown", 3),
        ("n1", "True", 3),
        ("n2", "True", 1),
    ] {
        let (old, new) = (
            controller.nodes.get("", name).expect("a node"),
            node(name, ready, json!({})),
        );
        controller.nodes.put_for_test(new.clone()).await;
        // A worker may see the change before its handler does.
        controller.view(&ObjectName::of(&new));
        let keys = BTreeSet::from_iter(controller.of_node(&Change::Updated {
            old,
            new: new.into(),
        }));
        assert_eq!(keys.len(), concerned, "{name} {ready}");
    }
}
