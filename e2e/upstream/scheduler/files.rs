//! Checks that kube-scheduler and corten-scheduler refuse the same `KubeSchedulerConfiguration` files. Corten may also
//! refuse a file that upstream accepts, but only by naming what it does not support.

use std::collections::BTreeMap;

use corten_scheduler::upstream_config::{Configuration, Error};
use serde_json::json;

use super::generate;
use crate::oracle::process::Upstream;
use crate::oracle::setting;

/// How many files with different verdicts are printed.
const PRINTED_MAX: usize = 10;

#[test]
#[ignore = "needs upstream's Go packages: make e2e SUITE=scheduler"]
fn the_same_configuration_files_are_refused() {
    let first = setting("CORTEN_ORACLE_SEED", 1);
    let count = setting("CORTEN_ORACLE_COUNT", 4000);
    let mut upstream = Upstream::start("scheduler-oracle");
    let mut tally: BTreeMap<&str, usize> = BTreeMap::new();
    let mut differences = Vec::new();
    for seed in first..first + count {
        let file = generate::doubtful_file(seed);
        let answer = upstream.call(&json!({"configuration": file}));
        let refusal = answer["refusal"].as_str();
        let outcome = match (refusal, Configuration::parse(&file.to_string())) {
            (None, Ok(_)) => "both accept",
            (Some(_), Err(_)) => "both refuse",
            (None, Err(Error::Unsupported(_))) => "Corten names what it does not support",
            (_, ours) => {
                let ours = ours.err();
                differences.push(format!(
                    "seed {seed}: {file}\nupstream: {refusal:?}\ncorten: {ours:?}"
                ));
                "different"
            }
        };
        *tally.entry(outcome).or_default() += 1;
    }
    eprintln!("configuration files: {tally:?}");
    differences.truncate(PRINTED_MAX);
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}
