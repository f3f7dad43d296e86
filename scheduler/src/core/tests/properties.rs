//! Property tests of the scheduler over random clusters: no node is overcommitted, placement rules hold, the
//! incremental counts are correct, and preemption makes the room that it promises.

use std::collections::HashMap;

use proptest::prelude::*;

use super::*;
use crate::core::context::Context;
use crate::core::groups::{Kind, PerNode, counts, declared_kinds};
use crate::core::place::fits;
use crate::core::pod::Siblings;

#[derive(Clone, Debug)]
enum Step {
    Place {
        cpu: u32,
        memory: u32,
        app: u8,
        rule: u8,
        port: Option<u16>,
        priority: i32,
    },
    Delete(usize),
    Cordon(u8),
    Relabel(u8, u8),
    RemoveNode(u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0_u32..1_500, 0_u32..2_000, 0_u8..3, 0_u8..6, prop::option::of(80_u16..82), 0..3_i32).prop_map(
            |(cpu, memory, app, rule, port, priority)| Step::Place { cpu, memory, app, rule, port, priority }
        ),
        3 => any::<usize>().prop_map(Step::Delete),
        1 => (0_u8..5).prop_map(Step::Cordon),
        1 => (0_u8..5, 0_u8..3).prop_map(|(node, zone)| Step::Relabel(node, zone)),
        1 => (0_u8..5).prop_map(Step::RemoveNode),
    ]
}

fn rules(rule: u8, app: u8) -> String {
    let term = |key: &str| {
        format!(
            r#"{{"labelSelector": {{"matchLabels": {{"app": "{app}"}}}}, "topologyKey": "{key}"}}"#
        )
    };
    let required = "requiredDuringSchedulingIgnoredDuringExecution";
    match rule {
        1 => format!(
            r#"{{"affinity": {{"podAntiAffinity": {{"{required}": [{}]}}}}}}"#,
            term("kubernetes.io/hostname")
        ),
        2 => format!(
            r#"{{"affinity": {{"podAffinity": {{"{required}": [{}]}}}}}}"#,
            term("zone")
        ),
        3 => format!(
            r#"{{"topologySpreadConstraints": [{{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": {{"matchLabels": {{"app": "{app}"}}}}}}]}}"#
        ),
        _ => "{}".to_owned(),
    }
}

fn node_fields(zone: u8) -> NodeSpec {
    node(
        "",
        &[
            ("cpu", "4"),
            ("memory", "4Gi"),
            ("pods", "6"),
            ("label", &format!("zone={zone}")),
        ],
    )
}

fn check_sums(cluster: &Cluster) {
    for slot in cluster.slots() {
        let node = cluster.node(slot);
        let spec = node.spec.as_ref().expect("it exists");
        let mut cpu = 0;
        let mut memory = 0;
        let mut ports = Vec::new();
        for pod in node.pods.values() {
            cpu += pod.requests.cpu_milli;
            memory += pod.requests.memory;
            ports.extend(pod.ports.iter().map(|port| port.port));
        }
        assert_eq!(
            (cpu, memory),
            (node.requested.cpu_milli, node.requested.memory),
            "sums are true"
        );
        assert!(
            cpu <= spec.allocatable.cpu_milli && memory <= spec.allocatable.memory,
            "{} is overcommitted",
            node.name
        );
        assert!(
            node.pods.len() <= spec.pods_limit,
            "{} has too many pods",
            node.name
        );
        let all = ports.len();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(all, ports.len(), "{} gives a port twice", node.name);
    }
}

/// Asserts that no pods on the same node violate anti-affinity.
fn check_anti_affinity(cluster: &Cluster) {
    for slot in cluster.slots() {
        let pods: Vec<_> = cluster.node(slot).pods.values().collect();
        for pod in &pods {
            for term in &pod.anti_affinity {
                let near = pods.iter().filter(|other| other.uid != pod.uid);
                let hit = near
                    .filter(|other| term.pods.selects(other, &HashMap::new()))
                    .count();
                assert_eq!(hit, 0, "{} is not alone", pod.name);
            }
        }
    }
}

/// Asserts that the incremental counts equal a fresh scan.
fn check_groups(cluster: &mut Cluster, kinds: &[Kind]) {
    let Cluster {
        nodes,
        groups,
        namespaces,
        ..
    } = cluster;
    let scan = |count: &dyn Fn(&PodInfo) -> usize| -> PerNode {
        let sums = nodes
            .iter()
            .map(|node| node.pods.values().map(|it| count(it)).sum::<usize>());
        let sums = sums.map(|sum| u32::try_from(sum).expect("few")).enumerate();
        sums.filter(|(_, sum)| *sum > 0).collect()
    };
    let owned = ["1", "2"].map(|uid| {
        Kind::Siblings(Siblings::Owned {
            uid: uid.to_owned(),
        })
    });
    for kind in kinds.iter().chain(&owned) {
        let scanned = scan(&|pod| counts(kind, pod, namespaces).into());
        assert_eq!(*groups.count(kind, nodes, namespaces), scanned, "{kind:?}");
    }
    let pods = || nodes.iter().flat_map(|node| node.pods.values());
    for pod in pods() {
        let selects = |kind: &Kind| matches!(kind, Kind::Avoiding(term) | Kind::Requiring(term) | Kind::Preferring(_, term) if term.pods.selects(pod, namespaces));
        let having = |kind: &Kind| {
            scan(&|other| {
                declared_kinds(other)
                    .filter(|declared| declared == kind)
                    .count()
            })
        };
        let all = pods().flat_map(|it| declared_kinds(it)).filter(selects);
        let expected: HashMap<_, _> = all.map(|kind| (kind.clone(), having(&kind))).collect();
        let found = groups.declared(pod).filter(|(kind, _)| selects(kind));
        let found: HashMap<_, _> = found.map(|(kind, it)| (kind.clone(), it.clone())).collect();
        assert_eq!(found, expected);
    }
}

/// How often selectors are matched against pods to schedule one more workload, in a cluster that already has
/// `workloads`, each on its own nodes.
fn matches_beside(workloads: usize) -> usize {
    let mut cluster = Cluster::new();
    let mut work = 0;
    for number in 0..=workloads {
        cluster.groups.matches = 0;
        work = 0;
        for replica in 0..3 {
            let name = format!("{number}-{replica}");
            let labels = json!({"all": "same", "app": number.to_string()});
            let term = json!({"labelSelector": {"matchLabels": labels}, "topologyKey": "host"});
            let pod = json!({"metadata": {"namespace": "n", "name": name, "uid": name, "labels": labels},
                "spec": {"containers": [], "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}});
            let pod = Arc::new(PodInfo::read(&serde_json::from_value(pod).expect("a pod")));
            work += cluster.groups.declared(&pod).count();
            Context::build(&mut cluster, &pod);
            cluster.add_pod(&pod, &name);
        }
    }
    work + cluster.groups.matches
}

#[test]
fn other_workloads_add_no_work_for_affinity() {
    assert_eq!(matches_beside(10), matches_beside(100));
}

#[test]
fn an_idle_group_adds_no_work_for_other_pods() {
    let mut cluster = Cluster::new();
    let all = Kind::Selected(Vec::new());
    cluster.groups.count(&all, &[], &HashMap::new());
    for (name, matches) in [("a", 1), ("b", 0)] {
        cluster.forget_idle();
        cluster.groups.matches = 0;
        cluster.add_pod(&pod(name, &[]).0, "n");
        assert_eq!(cluster.groups.matches, matches);
    }
}

fn kinds_of(pod: &PodInfo) -> Vec<Kind> {
    let terms = pod.affinity.iter().chain(&pod.anti_affinity);
    let selected = terms.map(|term| Kind::Selected(vec![term.pods.clone()]));
    let siblings = pod
        .spread_hard
        .iter()
        .map(|spread| Kind::Siblings(spread.siblings.clone()));
    selected.chain(siblings).collect()
}

fn play(steps: Vec<Step>, seed: u64) {
    let mut cluster = Cluster::new();
    for n in 0..5 {
        cluster.set_node(&format!("n{n}"), node_fields(n % 3));
    }
    let mut rng = StdRng::seed_from_u64(seed);
    let mut placed = Vec::new();
    let mut kinds = Vec::new();
    for (turn, step) in steps.into_iter().enumerate() {
        match step {
            Step::Place {
                cpu,
                memory,
                app,
                rule,
                port,
                priority,
            } => {
                let cpu = format!("{cpu}m");
                let memory = format!("{memory}Mi");
                let label = format!("app={app}");
                let port = port.map(|port| port.to_string());
                let rules = rules(rule, app);
                let priority = priority.to_string();
                let mut fields = vec![
                    ("cpu", cpu.as_str()),
                    ("memory", &memory),
                    ("label", &label),
                ];
                fields.extend(port.as_deref().map(|port| ("host-port", port)));
                fields.extend([("priority", priority.as_str()), ("spec", rules.as_str())]);
                let (mut pod, _) = pod(&format!("p{turn}"), &fields);
                Arc::make_mut(&mut pod).owner = (turn % 3 > 0).then(|| (turn % 3).to_string());
                kinds.extend(kinds_of(&pod));
                attempt(&mut cluster, &pod, &mut rng, &mut placed);
            }
            Step::Delete(at) if !placed.is_empty() => {
                let uid: String = placed.swap_remove(at % placed.len());
                assert!(cluster.remove_pod(&uid).is_some());
            }
            Step::Delete(_) => {}
            Step::Cordon(n) => {
                let mut spec = node_fields(n % 3);
                spec.unschedulable = true;
                cluster.set_node(&format!("n{n}"), spec);
            }
            Step::Relabel(n, zone) => {
                cluster.set_node(&format!("n{n}"), node_fields(zone));
            }
            Step::RemoveNode(n) => cluster.remove_node(&format!("n{n}")),
        }
        check_sums(&cluster);
        check_anti_affinity(&cluster);
    }
    check_groups(&mut cluster, &kinds);
}

fn attempt(cluster: &mut Cluster, pod: &Arc<PodInfo>, rng: &mut StdRng, placed: &mut Vec<String>) {
    match place(cluster, pod, rng) {
        Ok(slot) => {
            let node = cluster.node(slot).name.clone();
            cluster.add_pod(pod, &node);
            placed.push(pod.uid.clone());
        }
        Err(no_fit) => {
            let Ok(preemption) = preempt(cluster, pod, &no_fit, &[], 0) else {
                return;
            };
            assert!(
                preemption
                    .victims
                    .iter()
                    .all(|victim| victim.priority < pod.priority)
            );
            for victim in &preemption.victims {
                assert!(
                    cluster.remove_pod(&victim.uid).is_some(),
                    "victims are there"
                );
                placed.retain(|uid| *uid != victim.uid);
            }
            let context = Context::build(cluster, pod);
            let slot = cluster.slot(&preemption.node).expect("it exists");
            assert!(
                fits(cluster, pod, &context, slot),
                "with the victims gone it fits"
            );
            // Check that each victim was needed: with any one of them back, the pod must not fit.
            for victim in &preemption.victims {
                cluster.add_pod(victim, &preemption.node);
                let context = Context::build(cluster, pod);
                assert!(
                    !fits(cluster, pod, &context, slot),
                    "{} need not have gone",
                    victim.name
                );
                cluster.remove_pod(&victim.uid);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]
    #[test]
    fn never_overcommits_and_keeps_rules(steps in prop::collection::vec(step(), 1..60), seed in any::<u64>()) {
        play(steps, seed);
    }
}
