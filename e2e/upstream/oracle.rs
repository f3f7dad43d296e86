//! Compares `corten-api` with upstream's Go packages (`e2e/tools/oracle`) on random input.
//!
//! All input derives from the seed, so a difference can be reproduced: `make e2e SUITE=upstream SEED=2 COUNT=100000`.
//! Set `CORTEN_ORACLE_MESSAGES` to also list the cases that both reject with different messages.

mod cel;
mod mutate;
mod pods;
pub(crate) mod process;
mod report;
mod rules;
mod writes;

use std::env;

use rand::SeedableRng;
use rand::rngs::StdRng;

use self::process::Upstream;
use self::report::{Report, Verdict};

#[test]
#[ignore = "needs upstream's Go packages: make e2e SUITE=upstream"]
fn pod_validation_matches_upstream() {
    check(
        "pods",
        "oracle",
        pods::compare,
        include_str!("known/oracle-pods.tsv"),
    );
}

#[test]
#[ignore = "needs upstream's Go packages: make e2e SUITE=upstream"]
fn field_management_matches_upstream() {
    check(
        "writes",
        "oracle",
        writes::compare,
        include_str!("known/oracle-writes.tsv"),
    );
}

#[test]
#[ignore = "needs upstream's Go packages: make e2e SUITE=upstream"]
fn validation_rules_match_upstream() {
    check("validation rules", "cel-oracle", rules::compare, "");
}

fn check(
    name: &str,
    program: &str,
    compare: fn(&mut StdRng, &mut Upstream) -> Verdict,
    known: &'static str,
) {
    let seed = setting("CORTEN_ORACLE_SEED", 1);
    let mut upstream = Upstream::start(program);
    let mut report = Report::new(known);
    for case in 0..setting("CORTEN_ORACLE_COUNT", 5000) {
        // Each case has its own seed, so that its random draws do not shift the next case.
        let mut random = StdRng::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(case));
        report.record(compare(&mut random, &mut upstream));
    }
    let show_messages = env::var_os("CORTEN_ORACLE_MESSAGES").is_some();
    eprint!("{}", report.text(name, show_messages));
    assert!(report.is_good(), "new differences with SEED={seed}");
}

pub(crate) fn setting(name: &str, default: u64) -> u64 {
    let value = env::var(name).ok().filter(|value| !value.is_empty());
    value.map_or(default, |value| value.parse().expect("a number"))
}
