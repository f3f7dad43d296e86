//! The tests that run seeds of the store's simulation: a few in `make test`, any number with `make sim SUITE=store`.

use corten_sim_platform::seeds::{self, Outcome, Simulation};

use super::world::{Plan, World};

const STORE: Simulation = Simulation {
    suite: "store",
    test: "sim::runs::one_seed_holds",
};

#[test]
fn seeds_hold() {
    STORE.run(0, 4);
}

#[test]
fn the_same_seed_twice_gives_the_same_log() {
    STORE.replay(7, 1000);
}

#[test]
#[ignore = "make sim SUITE=store runs it"]
fn more_seeds_hold() {
    STORE.run_requested();
}

#[test]
#[ignore = "the others run it, in a process of its own"]
fn one_seed_holds() {
    seeds::run_here(|seed, dir| {
        let report = World::new(Plan::of(seed), dir).run();
        let summary = format!(
            "{} of {} answered, {} revisions, {} terms, {} leases",
            report.answered, report.asked, report.revisions, report.terms, report.leases
        );
        *seeds::LOG.lock() = report.log;
        Outcome {
            verdict: report.verdict,
            summary,
        }
    });
}
