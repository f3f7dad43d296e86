//! Compares corten-scheduler with kube-scheduler. See `docs/record/scheduler-compared.md`.
//!
//! ```text
//! seed ─▶ generate ─▶ cluster ─▶ each pending pod: both sides decide ─▶ the cluster follows Corten's decision ─┐
//!                        ▲                            └─ difference ─▶ is it known? ─▶ shrink ─▶ report        │
//!                        └─────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! `live` compares what the two running programs write, and `files` which configuration files they refuse. Invariant: a
//! difference fails the test, unless `known/scheduler.tsv` lists its cause.

mod cluster;
mod decision;
mod files;
mod generate;
mod known;
mod live;
mod shrink;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use self::cluster::{Cluster, Question};
use self::decision::{Comparison, Decision};
use self::known::{Verdict, judge};
use crate::oracle::process::Upstream;
use crate::oracle::setting;

/// The maximum number of scheduling rounds in one test case. In a round, each pending pod is attempted once, and then
/// the terminating pods are removed.
const ROUNDS_MAX: usize = 5;
/// How many test cases with a difference in scores are shrunk and printed. Such differences can have different causes.
const SHRUNK_MAX: usize = 8;

#[test]
#[ignore = "needs upstream's Go packages: make e2e SUITE=scheduler"]
fn decisions_match_kube_scheduler() {
    compare(|seed| (generate::cluster(seed), Value::Null));
}

#[test]
#[ignore = "needs upstream's Go packages: make e2e SUITE=scheduler"]
fn decisions_match_kube_scheduler_with_the_same_configuration_file() {
    compare(generate::configured_cluster);
}

/// Compares the schedulers on many cases. `case` makes the cluster and the configuration file for a seed.
fn compare(case: fn(u64) -> (Cluster, Value)) {
    let first = setting("CORTEN_ORACLE_SEED", 1);
    let count = setting("CORTEN_ORACLE_COUNT", 2000);
    let mut run = Run {
        upstream: Upstream::start("scheduler-oracle"),
        tally: BTreeMap::new(),
        new: BTreeMap::new(),
    };
    let same = (first..first + count)
        .filter(|seed| run.play(*seed, case(*seed)))
        .count();
    for (what, times) in &run.tally {
        eprintln!("{times:6} {what}");
    }
    let distinct = run.report();
    eprintln!(
        "scheduler: {same} of {count} cases have no new difference; {distinct} distinct new ones"
    );
    assert!(run.new.is_empty(), "new differences");
}

struct Run {
    upstream: Upstream,
    /// How often each outcome, filter, score and known difference occurred. The counts show what the test cases cover.
    tally: BTreeMap<String, usize>,
    /// The cases with differences that `known/scheduler.tsv` does not list, by the difference's signature and the seed.
    new: BTreeMap<String, BTreeMap<u64, Question>>,
}

impl Run {
    /// Schedules the pods of one case. Returns whether there was no unlisted difference.
    fn play(&mut self, seed: u64, (mut cluster, configuration): (Cluster, Value)) -> bool {
        let mut preemptions: BTreeMap<String, usize> = BTreeMap::new();
        let mut last_difference = None;
        for round in 1..=ROUNDS_MAX {
            let mut attempted = BTreeSet::new();
            while let Some(pod) = cluster.next_pending(&attempted) {
                let question = Question {
                    objects: cluster.clone(),
                    pod: pod.clone(),
                    configuration: configuration.clone(),
                    in_default_order: false,
                };
                let comparison = Comparison::of(&question, &mut self.upstream);
                if !self.record(seed, question, &comparison) {
                    last_difference = Some(round);
                }
                let Decision {
                    nominated, victims, ..
                } = &comparison.corten;
                match comparison.corten.best_node() {
                    Some(node) => cluster.bind(&pod, node),
                    None => cluster.nominate(&pod, nominated, victims),
                }
                *preemptions.entry(pod.clone()).or_default() += usize::from(!victims.is_empty());
                attempted.insert(pod);
            }
            if !cluster.end_terminating_pods() {
                break;
            }
        }
        for (pod, times) in preemptions {
            if times == ROUNDS_MAX && last_difference == Some(ROUNDS_MAX) {
                eprintln!(
                    "seed {seed}: endless preemption: {pod} has preempted in all {times} rounds, and the sides still differ"
                );
            }
        }
        last_difference.is_none()
    }

    /// Records the comparison of one scheduling decision. Returns whether both schedulers agree, apart from known
    /// differences.
    fn record(&mut self, seed: u64, question: Question, comparison: &Comparison) -> bool {
        for what in comparison.upstream.coverage() {
            *self.tally.entry(what).or_default() += 1;
        }
        match judge(&question, comparison, &mut self.upstream) {
            Verdict::Same => true,
            Verdict::Known(reason) => {
                *self.tally.entry(format!("known: {reason}")).or_default() += 1;
                true
            }
            Verdict::New(signature) => {
                self.new
                    .entry(signature)
                    .or_default()
                    .entry(seed)
                    .or_insert(question);
                false
            }
        }
    }

    /// Prints a small case of each distinct new difference, and returns their number.
    fn report(&mut self) -> usize {
        let mut distinct = BTreeSet::new();
        for (signature, questions) in &self.new {
            // Shrink several cases only for differences in scores, whose causes cannot be told apart without shrinking.
            let limit = if signature == decision::SCORES {
                SHRUNK_MAX
            } else {
                1
            };
            for (seed, question) in questions.iter().take(limit) {
                let small = shrink::shrink(question.clone(), |smaller| {
                    let answers = Comparison::of(smaller, &mut self.upstream);
                    judge(smaller, &answers, &mut self.upstream) == Verdict::New(signature.clone())
                });
                let Comparison { upstream, corten } = Comparison::of(&small, &mut self.upstream);
                if distinct.insert((signature, upstream.deciding_plugins())) {
                    eprintln!("\n== {signature} ({} cases)\n{small}", questions.len());
                    eprintln!("upstream: {upstream:?}\ncorten: {corten:?}");
                    eprintln!("replay: make e2e SUITE=scheduler SEED={seed} COUNT=1");
                }
            }
        }
        distinct.len()
    }
}
