//! Runs other projects' unmodified envtest suites on upstream's etcd and kube-apiserver and on Corten's test assets, and
//! compares the results test by test.
//!
//! `e2e/tools/envtest/packages.tsv` lists the suites: project, Go module, package, and `ginkgo` or `go`.
//! `xtask/setup/envtest.sh` builds them. Their output stays in `upstream-logs/envtest/` in the build directory.
//!
//! Invariant: every test that does not have the same good result on both sides is listed in `known/envtest.tsv`, or in
//! `known/envtest-races.tsv` if it also fails on upstream in some runs.

mod record;
mod results;
mod run;

use std::collections::BTreeSet;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use self::record::Row;
use self::results::Verdict;
use self::run::{Outcome, Package, Project, Side};
use crate::server::differences::Differences;

const PACKAGES: &str = include_str!("../tools/envtest/packages.tsv");
/// The differences that each run must show. Each line starts with the name of its project.
const KNOWN: &str = include_str!("known/envtest.tsv");
/// The differences that a run may show, in the same form.
const RACES: &str = include_str!("known/envtest-races.tsv");

macro_rules! projects {
    ($($test:ident: $project:literal,)*) => {$(
        #[test]
        #[ignore = "needs upstream's kube-apiserver and the project's suites: make e2e SUITE=envtest"]
        fn $test() -> Result<()> {
            compare($project)
        }
    )*};
}

// xtask/test.sh takes the project to install from the name of the test.
projects! {
    cluster_api_passes_on_both_sides: "cluster-api",
    controller_runtime_passes_on_both_sides: "controller-runtime",
    flux_ssa_passes_on_both_sides: "flux-ssa",
    jobset_passes_on_both_sides: "jobset",
    karpenter_passes_on_both_sides: "karpenter",
    kueue_passes_on_both_sides: "kueue",
    lws_passes_on_both_sides: "lws",
}

/// Runs the packages of a project one after the other, so that their times can be compared.
fn compare(name: &str) -> Result<()> {
    let ([ours, _], logs) = crate::server::binaries(&format!("upstream-logs/envtest/{name}"))?;
    let project = Project::prepare(name, &ours.dir.join("cortenctl"), &logs)?;
    let build = ours.dir.file_name().context("no build directory")?;
    let mut row = Row::new(name, &project.version, &build.to_string_lossy());
    let mut differences = Differences::read(KNOWN).allowing(RACES).starting_with(name);
    for package in packages_of(name) {
        let theirs = project.run(&package, Side::Upstream)?;
        let ours = project.run(&package, Side::Corten)?;
        let path = package.path;
        eprintln!("{name} {path}: upstream {theirs}; Corten {ours}");
        ensure!(
            theirs.passed() > 0,
            "no test of {path} passes on upstream: see {}",
            logs.display()
        );
        for difference in differences_between(&theirs, &ours) {
            differences.record(format!("{name} {path}: {difference}"));
        }
        row.add(&theirs, &ours, load_average()?);
    }
    eprintln!("{row}");
    if env::var_os("CORTEN_ENVTEST_RECORD").is_some() {
        row.save()?;
    }
    let verified = differences.verify(name);
    verified.with_context(|| format!("the suites' output is in {}", logs.display()))
}

fn packages_of(project: &str) -> impl Iterator<Item = Package> {
    PACKAGES
        .lines()
        .filter_map(move |line| match line.split('\t').collect::<Vec<_>>()[..] {
            [name, _, path, framework] => (name == project).then_some(Package {
                path,
                uses_ginkgo: framework == "ginkgo",
            }),
            _ => panic!("packages.tsv needs four columns: {line}"),
        })
}

/// Describes each test that has different results on the two sides, or that fails on both and so compares nothing.
fn differences_between(theirs: &Outcome, ours: &Outcome) -> Vec<String> {
    let tests: BTreeSet<&String> = theirs.tests.keys().chain(ours.tests.keys()).collect();
    let describe = |test: &String| {
        let verdict = |side: &Outcome| side.tests.get(test).copied().unwrap_or(Verdict::Absent);
        let upstream = verdict(theirs);
        let corten = verdict(ours);
        (upstream != corten || upstream == Verdict::Failed)
            .then(|| format!("{test}: {upstream:?} on upstream, {corten:?} on Corten"))
    };
    tests.into_iter().filter_map(describe).collect()
}

/// The machine's load average over the last minute.
fn load_average() -> Result<f64> {
    let text = fs::read_to_string("/proc/loadavg")?;
    Ok(text.split(' ').next().unwrap_or_default().parse()?)
}
