//! The tests that run the cluster simulation: one seed in `make test-system`, and any number with `make sim`.

use corten_sim_platform::seeds::{self, Simulation};

const CLUSTER: Simulation = Simulation {
    suite: "cluster",
    test: "runs::one_seed_holds",
};

#[test]
#[ignore = "a seed takes over a minute in this build"]
fn seeds_hold() {
    CLUSTER.run(0, 10);
}

#[test]
#[ignore = "a seed takes over a minute in this build"]
fn the_same_seed_twice_gives_the_same_log() {
    CLUSTER.replay(7, 1000);
}

#[test]
#[ignore = "make sim runs it"]
fn more_seeds_hold() {
    CLUSTER.run_requested();
}

#[test]
#[ignore = "the others run it, in a process of its own"]
fn one_seed_holds() {
    seeds::run_here(crate::world::run);
}
