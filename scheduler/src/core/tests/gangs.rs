//! Tests of gang scheduling: the scenario commands for PodGroups, and properties that hold for any gang in any cluster.

use corten_client::ObjectName;
use proptest::prelude::*;

use super::*;
use crate::core::explain::shortfall::Shortfall;
use crate::core::gang::Gang;
use crate::core::pod_groups::GroupSpec;

impl Scenario {
    pub(super) fn group(&mut self, name: &str, fields: &[(&str, &str)]) {
        let field = |key| fields.iter().find(|it| it.0 == key).map(|it| it.1);
        let spec = GroupSpec {
            uid: name.to_owned(),
            min_count: field("min").map_or(1, |it| it.parse().expect("number")),
            priority: field("priority").map_or(0, |it| it.parse().expect("number")),
            may_preempt: field("policy").map(|policy| policy != "Never"),
            is_preempted_whole: field("whole").is_some(),
        };
        self.cluster
            .pod_groups
            .set(&ObjectName::new("default", name), Some(spec));
    }

    pub(super) fn gang(&mut self, name: &str, expected: &str) {
        let before = self.placements();
        let outcome = self.attempt(name);
        if let Some(rest) = expected.strip_prefix("none: ") {
            assert!(outcome.starts_with(rest), "{name}: {outcome}");
        } else {
            let matches = |(got, wanted): (&str, &str)| {
                got == wanted
                    || wanted
                        .strip_suffix('*')
                        .is_some_and(|it| got.starts_with(it))
            };
            let got = outcome.split(' ');
            let wanted = expected.split(' ');
            assert!(
                got.clone().count() == wanted.clone().count() && got.zip(wanted).all(matches),
                "{name}: {outcome}"
            );
        }
        assert!(
            outcome.contains('@') || self.placements() == before,
            "{name} has left traces"
        );
    }

    fn pending(&self, name: &ObjectName) -> Vec<Arc<PodInfo>> {
        let all = self
            .pods
            .values()
            .filter(|it| it.group.as_ref() == Some(name));
        all.filter(|it| self.cluster.node_of(&it.uid).is_none())
            .cloned()
            .collect()
    }

    fn attempt(&mut self, name: &str) -> String {
        let name = ObjectName::new("default", name);
        let pods = self.pending(&name);
        if let Some(message) = self.cluster.pod_groups.contradiction(&name, &pods) {
            return message;
        }
        let Some(gang) = Gang::new(&self.cluster, &name, pods) else {
            return "incomplete".to_owned();
        };
        let failure = match gang.place(&mut self.cluster, &mut self.rng, |_| {}) {
            Ok(assumed) => {
                return sorted(
                    assumed
                        .iter()
                        .map(|it| format!("{}@{}", it.pod.name, it.node)),
                );
            }
            Err(failure) => failure,
        };
        let text = failure.shortfall.to_string();
        assert_eq!(
            Shortfall::parse(&format!("{text}: a; b")),
            Some((failure.shortfall, "a; b"))
        );
        if gang.awaits_victims(&self.cluster) {
            return "waits".to_owned();
        }
        match gang.preempt(
            &mut self.cluster,
            &mut self.rng,
            &Vec::from_iter(&self.budgets),
        ) {
            Ok(found) => format!(
                "preempts {}",
                sorted(
                    found
                        .iter()
                        .flat_map(|it| &it.victims)
                        .map(|it| it.name.clone())
                )
            ),
            Err(why) => format!("{text}: {why}"),
        }
    }

    /// Each node with its requested CPU, its pods and its nominated pods.
    fn placements(&self) -> Vec<(i64, String, String)> {
        let of = |slot| {
            let node = self.cluster.node(slot);
            let nominated = self
                .cluster
                .nominated_to(&node.name)
                .iter()
                .map(|it| it.name.clone());
            (
                node.requested.cpu_milli,
                sorted(node.pods.keys().cloned()),
                sorted(nominated),
            )
        };
        self.cluster.slots().map(of).collect()
    }
}

fn sorted(words: impl Iterator<Item = String>) -> String {
    let mut words = Vec::from_iter(words);
    words.sort();
    words.join(" ")
}

proptest! {
    /// A property test: a gang is never placed only in part, and preemption makes room for a gang. Each generated gang
    /// is a tuple of its priority, its disruption mode, the CPU requests of its pods, and how many of its pods it can
    /// do without.
    #[test]
    fn no_gang_is_placed_in_part_and_preemption_makes_room_for_it(
        gangs in prop::collection::vec((0..3_i32, any::<bool>(), prop::collection::vec(1..4_u8, 2..6), 0..2_usize), 1..8)
    ) {
        let mut scenario = Scenario::new();
        for node in 0..4 {
            scenario.line(&format!("node n{node} cpu=4"));
        }
        for (number, (priority, whole, pods, spare)) in gangs.iter().enumerate() {
            let name = format!("g{number}");
            let min_count = pods.len() - spare;
            scenario.line(&format!("group {name} min={min_count} priority={priority} {}", if *whole { "whole" } else { "" }));
            for (index, cpu) in pods.iter().enumerate() {
                scenario.line(&format!("pod {name}-{index} group={name} cpu={cpu} priority={priority}"));
            }
            let before = scenario.placements();
            let group = ObjectName::new("default", &name);
            if !scenario.attempt(&name).contains('@') {
                prop_assert_eq!(scenario.placements(), before);
                let gang = Gang::new(&scenario.cluster, &group, scenario.pending(&group)).expect("it is complete");
                let Ok(found) = gang.preempt(&mut scenario.cluster, &mut scenario.rng, &[]) else { continue };
                for nomination in found {
                    for victim in &nomination.victims {
                        prop_assert!(victim.priority < *priority && scenario.cluster.remove_pod(&victim.uid).is_some());
                    }
                    scenario.pods.remove(&nomination.pod.name);
                    scenario.line(&format!("pod {} group={name} cpu={}m priority={priority} nominated={}", nomination.pod.name, nomination.pod.requests.cpu_milli, nomination.node));
                }
                prop_assert!(scenario.attempt(&name).contains('@'));
            }
            prop_assert!(scenario.cluster.pod_groups.count(&group) >= min_count);
            prop_assert!(scenario.placements().iter().all(|node| node.0 <= 4_000));
            let groups = &scenario.cluster.pod_groups;
            prop_assert!(!groups.names().any(|it| groups.is_partial(it) && groups.spec(it).is_some_and(|it| it.is_preempted_whole)));
        }
    }
}

#[test]
fn a_message_for_each_pod_of_a_group_shortens_what_it_quotes() {
    let mut scenario = Scenario::new();
    let long = "x".repeat(10_000);
    let placed = format!(r#"pod b group=g on=n spec={{"schedulerName": "{long}"}}"#);
    for line in ["node n", "group g min=2", "pod a group=g", &placed] {
        scenario.line(line);
    }
    let message = scenario.attempt("g");
    assert!(message.contains("schedulerName") && message.len() < 3_000);
}
