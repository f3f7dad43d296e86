//! Which pods node admission rejects, and with which reasons.

use serde_json::{Value, json};

use super::*;

fn pod(spec: Value) -> Pod {
    pod_with(json!({}), spec)
}

fn pod_with(metadata: Value, mut spec: Value) -> Pod {
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "c"}]);
    }
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod")
}

fn asking(requests: Value) -> Pod {
    pod(json!({"containers": [{"name": "c", "resources": {"requests": requests}}]}))
}

/// The admission result for a pod on a node with these taints.
fn evaluate_on(taints: Value, pressures: Pressures, others: &[&Pod], pod: &Pod) -> String {
    let node: Node = serde_json::from_value(json!({
        "metadata": {"name": "n1", "labels": {"disk": "ssd"}},
        "spec": {"taints": taints},
        "status": {"allocatable": {"example.com/dongle": "3", "cpu": "64"}},
    }))
    .expect("a node");
    let own = [
        ("cpu", 1000),
        ("memory", 1 << 30),
        ("pods", 3),
        ("hugepages-2Mi", 0),
    ];
    let own: Capacity = own.map(|(name, amount)| (name.to_owned(), amount)).into();
    let node_state = NodeState {
        node: &node,
        allocatable: with_extended(&own, &node, &Resources::new()),
        pressures,
        sysctls: &Allowed::default(),
        apparmor: false,
        cpus: None,
    };
    match node_state.evaluate(others, pod) {
        Ok(shortfalls) if shortfalls.is_empty() => "runs".to_owned(),
        Ok(shortfalls) => format!("needs {}", shortfalls[0].name),
        Err(refusal) => refusal.reason,
    }
}

fn evaluate(others: &[&Pod], pod: &Pod) -> String {
    evaluate_on(json!([]), Pressures::default(), others, pod)
}

#[test]
fn a_node_refuses_pods_that_do_not_belong_on_it() {
    let affinity = |value: &str| {
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "disk", "operator": "In", "values": [value]}]}]}}}})
    };
    let profile = |type_: &str| json!({"securityContext": {"appArmorProfile": {"type": type_}}});
    let container = |spec: Value| json!({"containers": [{"name": "c", "securityContext": spec["securityContext"]}]});
    for (spec, expected) in [
        (json!({}), "runs"),
        (json!({"nodeSelector": {"disk": "ssd"}}), "runs"),
        (json!({"nodeSelector": {"disk": "hdd"}}), "NodeAffinity"),
        (affinity("ssd"), "runs"),
        (affinity("hdd"), "NodeAffinity"),
        (json!({"os": {"name": "linux"}}), "runs"),
        (json!({"os": {"name": "windows"}}), "PodOSNotSupported"),
        (profile("Unconfined"), "runs"),
        (profile("RuntimeDefault"), "AppArmor"),
        (container(profile("Localhost")), "AppArmor"),
        (
            json!({"securityContext": {"sysctls": [{"name": "kernel.core_pattern", "value": "1"}]}}),
            "SysctlForbidden",
        ),
    ] {
        assert_eq!(evaluate(&[], &pod(spec.clone())), expected, "{spec}");
    }
    for (system, expected) in [
        ("linux", "runs"),
        ("windows", "PodOSSelectorNodeLabelDoesNotMatch"),
    ] {
        let labels = json!({"labels": {"kubernetes.io/os": system}});
        assert_eq!(evaluate(&[], &pod_with(labels, json!({}))), expected);
    }
}

#[test]
fn a_node_gives_no_more_than_it_has_of_any_resource() {
    let small = asking(json!({"cpu": "600m"}));
    let dongles = asking(json!({"example.com/dongle": "2"}));
    for (others, wanted, expected) in [
        (vec![], json!({"cpu": "1"}), "runs"),
        (vec![&small], json!({"cpu": "500m"}), "OutOfcpu"),
        (vec![&dongles], json!({"example.com/dongle": "1"}), "runs"),
        (
            vec![&dongles],
            json!({"example.com/dongle": "2"}),
            "OutOfexample.com/dongle",
        ),
        // An extended resource that the node does not advertise is managed by somebody else, or for the whole cluster,
        // so the pod is admitted.
        (vec![], json!({"example.com/licence": "9"}), "runs"),
        (
            vec![],
            json!({"hugepages-2Mi": "2Mi"}),
            "OutOfhugepages-2Mi",
        ),
        (
            vec![],
            json!({"hugepages-1Gi": "1Gi"}),
            "OutOfhugepages-1Gi",
        ),
        (vec![&small; 3], json!({}), "OutOfpods"),
    ] {
        assert_eq!(
            evaluate(&others, &asking(wanted.clone())),
            expected,
            "{wanted}"
        );
    }
    let refusal = node_admission::shortfalls(&[("cpu".to_owned(), 1000)].into(), &[&small], &small);
    assert_eq!(
        refusal[0].to_string(),
        "Node didn't have enough resource: cpu, requested: 600, used: 600, capacity: 1000"
    );
}

#[test]
fn a_port_of_the_host_is_given_to_one_pod_only() {
    let on = |port: i32, ip: &str| {
        let ports = json!([{"containerPort": 1, "hostPort": port, "hostIP": ip}]);
        pod(json!({"containers": [{"name": "c", "ports": ports}]}))
    };
    let sidecar = |policy: Value| {
        let ports = json!([{"containerPort": 1, "hostPort": 80}]);
        pod(json!({"initContainers": [{"name": "s", "restartPolicy": policy, "ports": ports}]}))
    };
    for (there, new, expected) in [
        (on(80, ""), on(81, ""), "runs"),
        (on(80, ""), on(80, ""), "NodePorts"),
        (on(80, "127.0.0.1"), on(80, "192.0.2.1"), "runs"),
        (on(80, "192.0.2.1"), on(80, "192.0.2.1"), "NodePorts"),
        (on(80, "0.0.0.0"), on(80, "192.0.2.1"), "NodePorts"),
        (on(80, ""), sidecar(json!("Always")), "NodePorts"),
        (sidecar(json!("Always")), on(80, ""), "NodePorts"),
        (on(80, ""), sidecar(Value::Null), "runs"),
    ] {
        assert_eq!(evaluate(&[&there], &new), expected, "{new:?}");
    }
}

#[test]
fn no_execute_taints_reject_pods() {
    let tolerant = pod(json!({"tolerations": [{"key": "a", "operator": "Exists"}]}));
    for (effect, pod, expected) in [
        ("NoSchedule", &pod(json!({})), "runs"),
        ("NoExecute", &pod(json!({})), "TaintToleration"),
        ("NoExecute", &tolerant, "runs"),
    ] {
        let taints = json!([{"key": "a", "effect": effect}]);
        assert_eq!(
            evaluate_on(taints, Pressures::default(), &[], pod),
            expected
        );
    }
}

#[test]
fn node_pressure_restricts_admission() {
    let memory = Pressures {
        memory: true,
        ..Pressures::default()
    };
    let disk = Pressures {
        disk: true,
        ..memory
    };
    let best_effort = pod(json!({}));
    let tolerant = pod(json!({"tolerations": [
        {"key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule"}]}));
    let burstable = asking(json!({"memory": "1Mi"}));
    let critical = pod(json!({"priority": 2_000_000_000}));
    for (pressures, pod, expected) in [
        (memory, &best_effort, "Evicted"),
        (memory, &tolerant, "runs"),
        (memory, &burstable, "runs"),
        (disk, &tolerant, "Evicted"),
        (disk, &burstable, "Evicted"),
        (disk, &critical, "runs"),
    ] {
        assert_eq!(evaluate_on(json!([]), pressures, &[], pod), expected);
    }
}

#[test]
fn a_critical_pod_bypasses_only_the_resource_check() {
    let full = asking(json!({"cpu": "1"}));
    let critical = |extra: Value| {
        let mut spec = json!({"priority": 2_000_000_000, "containers": [
            {"name": "c", "resources": {"requests": {"cpu": "1m"}}}]});
        for (key, value) in extra.as_object().into_iter().flatten() {
            spec[key] = value.clone();
        }
        pod(spec)
    };
    assert_eq!(evaluate(&[&full], &critical(json!({}))), "needs cpu");
    let elsewhere = critical(json!({"nodeSelector": {"disk": "hdd"}}));
    assert_eq!(evaluate(&[&full], &elsewhere), "NodeAffinity");
}

#[test]
fn the_metadata_of_a_pod_tells_whether_it_still_holds_resources() {
    let metadata = |name: &str, uid: &str| json!({"namespace": "d", "name": name, "uid": uid});
    let live: corten_client::PartialObject =
        serde_json::from_value(json!({"metadata": metadata("a", "1")})).expect("metadata");
    let bound = MetaCache::fixed_for(&Target::of::<Pod>(), [live], CacheOptions::without_labels());
    for (name, uid, expected) in [("a", "1", true), ("a", "2", false), ("b", "3", false)] {
        let other = pod_with(metadata(name, uid), json!({}));
        assert_eq!(exists(&bound, &other), expected, "{name} {uid}");
    }
}

#[test]
fn a_host_port_of_another_pod_is_refused() {
    let with = |number: i32| {
        let port = json!({"containerPort": 80, "hostPort": number});
        pod(json!({"containers": [{"name": "c", "ports": [port]}]}))
    };
    assert_eq!(evaluate(&[&with(81), &with(80)], &with(80)), "NodePorts");
    assert_eq!(evaluate(&[&with(81)], &with(80)), "runs");
}

#[tokio::test(start_paused = true)]
async fn a_rejection_waits_out_an_outage_but_only_a_few_failed_refreshes() {
    let outage = 10;
    let reads = std::cell::Cell::new(0);
    let read = || {
        reads.set(reads.get() + 1);
        let node = if reads.get() <= outage {
            Err(Error::timeout("a read"))
        } else {
            Ok(None)
        };
        std::future::ready((node, false))
    };
    assert!(read_live(read).await.is_err());
    assert_eq!(reads.get(), outage + REFRESHES_MAX);
}
