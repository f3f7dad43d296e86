//! Runs the manifests of `examples/broken`, and the rarer cases of `why/advice`.
//!
//! Invariant: every call of `fix` or `inspect` in the rules of `corten why` gives the command that some manifest runs.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::sync::Mutex;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::{Recipe, web};
use corten_e2e::machine::sh;
use corten_e2e::mount_namespaces::MountNamespaces;
use corten_e2e::registry::Registry;
use corten_e2e::shell::equip;

use super::example::Example;
use super::{ROOT, Shell};

/// How many broken examples run concurrently. Each spends most of its time waiting for a back-off.
const CONCURRENT: usize = 12;
/// The environment variable that selects examples by parts of their names, which are separated by commas.
const SELECTION: &str = "EXAMPLES";

/// The examples of the short test: a common mistake from each part of the path between a manifest and a reachable pod.
const COMMON: [&str; 12] = [
    "claim-class",
    "command-bash",
    "config-secret-key",
    "create-quota",
    "delete-finalizer",
    "drain-budget",
    "image-tag",
    "ingress-port",
    "pending-cpu",
    "probe-readiness-port",
    "restart-exit-code",
    "service-selector",
];

#[test]
fn the_cause_of_a_common_mistake_is_named_first_and_its_fix_works() -> Result<()> {
    let mut examples = Example::all_in(&Path::new(ROOT).join("examples/broken"))?;
    examples.retain(|example| COMMON.contains(&example.name.as_str()));
    ensure!(examples.len() == COMMON.len(), "an example is missing");
    run_all("why", examples).map(drop)
}

#[test]
#[ignore = "make e2e SUITE=why"]
fn every_suggested_command_runs_and_leaves_the_workload_no_worse() -> Result<()> {
    let mut examples = Vec::new();
    for directory in ["examples/broken", "e2e/tests/why/advice"] {
        examples.extend(Example::all_in(&Path::new(ROOT).join(directory))?);
    }
    ensure!(examples.len() >= 40, "only {} examples", examples.len());
    let has_run = run_all("advice", examples)?;
    if std::env::var_os(SELECTION).is_some() {
        return Ok(());
    }
    let rules = rules_with_commands()?;
    let untested = Vec::from_iter(rules.difference(&has_run));
    ensure!(
        untested.is_empty(),
        "no example runs the commands of {} of {} rules: {untested:#?}",
        untested.len(),
        rules.len()
    );
    Ok(())
}

/// The file and line of each rule of `corten why` that suggests a command.
fn rules_with_commands() -> Result<BTreeSet<String>> {
    let calls = sh(&format!(
        r"cd {ROOT}; grep -rnE --include '*.rs' '\.(fix|inspect)\(' cli/why/src | cut -d: -f1,2"
    ))?;
    let rules = BTreeSet::from_iter(calls.lines().map(str::to_owned));
    ensure!(rules.len() > 200, "only {} rules were found", rules.len());
    Ok(rules)
}

/// Runs those of `examples` that [`SELECTION`] selects, in the lab `lab`. Returns the rules whose commands they have run.
fn run_all(lab: &str, mut examples: Vec<Example>) -> Result<BTreeSet<String>> {
    examples.sort_by(|a, b| a.name.cmp(&b.name));
    let mut lab = lab.to_owned();
    if let Ok(parts) = std::env::var(SELECTION) {
        examples.retain(|example| parts.split(',').any(|part| example.name.contains(part)));
        ensure!(!examples.is_empty(), "no example matches {parts}");
        // Each selection has its own lab, so that several can run at once.
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&parts);
        lab = format!("{lab:.1}{:05x}", hash % 0x10_0000);
    }
    let cluster = Cluster::bare(&lab, 2)?;
    // Some examples mount files on a host, which must not reach this machine.
    let _namespaces = MountNamespaces::create(cluster.lab(), "")?;
    let cluster = equip(cluster.run()?)?;
    let _private = registries(&cluster)?;
    let admin = Shell::new(&cluster, "admin")?;
    if examples.iter().any(Example::needs_gateway_api) {
        admin.run(&format!(
            "kubectl apply --server-side -f {}",
            crate::gateway::definitions()?
        ))?;
        admin.until("kubectl get gatewayclass corten", |code, _| code == 0)?;
    }
    let is_healthy =
        |code, text: &str| code == 0 && text.starts_with("the cluster: no problem was found\n");
    admin.until("corten why -A", is_healthy)?;

    let (alone, together) = examples.iter().partition(|example| example.runs_alone());
    let mut results = run_concurrently(&cluster, alone, 1);
    results.extend(run_concurrently(&cluster, together, CONCURRENT));
    let failures = results.iter().filter(|(_, rule)| rule.is_none());
    let failures = Vec::from_iter(failures.map(|(name, _)| name));
    ensure!(
        failures.is_empty(),
        "these examples have failed: {failures:?}"
    );
    step("with all of them fixed, nothing is found");
    admin.until("corten why -A", is_healthy)?;
    Ok(results.into_iter().filter_map(|(_, rule)| rule).collect())
}

/// Returns the name of each example with the rule whose command it has run, or with `None` if it has failed.
fn run_concurrently<'a>(
    cluster: &Cluster,
    examples: Vec<&'a Example>,
    threads: usize,
) -> Vec<(&'a str, Option<String>)> {
    let queue = Mutex::new(examples.into_iter());
    let next = || queue.lock().expect("no panic").next();
    let results = Mutex::new(Vec::new());
    let work = || {
        while let Some(example) = next() {
            let name = example.name.as_str();
            let result = example.run(cluster);
            step(&match &result {
                Ok(rule) => format!("{name} has run the command of {rule}"),
                Err(error) => format!("{name} has failed: {error:#}"),
            });
            results.lock().expect("no panic").push((name, result.ok()));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    results.into_inner().expect("no panic")
}

/// Serves the images that examples pull, and returns the registry that needs a login.
fn registries(cluster: &Cluster) -> Result<Registry> {
    let lab = cluster.lab();
    lab.add_registry("docker.io", &cluster.registry().url())?;
    cluster.push(&web("remote"), "corten/demo:remote")?;
    // Fake an arm64 program by changing only the machine field in the ELF header of busybox.
    let mut program = std::fs::read("/bin/busybox")?;
    program[18..20].copy_from_slice(&183_u16.to_le_bytes());
    let file = cluster.dir().join("arm64");
    std::fs::write(&file, program)?;
    let foreign = Recipe {
        architecture: Some("arm64"),
        binaries: vec![("bin/demo".to_owned(), file)],
        command: vec!["/bin/demo".to_owned()],
        ..Recipe::default()
    };
    cluster.push(&foreign, "corten/demo:arm64")?;
    let ip = lab.plan().beside().to_string();
    let beside = |program: &str| lab.beside(program);
    let private = Registry::start(cluster.dir(), (&ip, 5001), true, beside)?;
    private.push(&web("private"), "team/web:1", cluster.dir(), beside)?;
    lab.add_registry("private.example.com", &private.url())?;
    Ok(private)
}
