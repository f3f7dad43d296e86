//! Reads the result of each test from the output of a Go test program and from Ginkgo's JSON report.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Deserialize;

/// With `-test.v=test2json`, Go starts each of its own lines with this character, which the tests' logs do not have.
const MARKER: char = '\x16';

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed,
    Skipped,
    /// The test has not run, or has not ended.
    Absent,
}

/// The verdicts by the full names of the tests.
pub(super) type Tests = BTreeMap<String, Verdict>;

/// The tests and subtests in the output of a Go test program. A test that only starts Ginkgo is left out.
pub(super) fn of_go(output: &str) -> Tests {
    let mut tests = Tests::new();
    let mut ginkgo_test = None;
    // Each part is one line of Go's, followed by what the tests have printed after it.
    for part in output.split(MARKER) {
        let line = part.lines().next().unwrap_or_default();
        let (verdict, name) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["===", "RUN", name] if part.contains("Running Suite: ") => {
                ginkgo_test = Some(name);
                continue;
            }
            ["---", "PASS:", name, ..] => (Verdict::Passed, name),
            ["---", "FAIL:", name, ..] => (Verdict::Failed, name),
            ["---", "SKIP:", name, ..] => (Verdict::Skipped, name),
            _ => continue,
        };
        if ginkgo_test != Some(name) {
            tests.insert(name.to_owned(), verdict);
        }
    }
    tests
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Suite {
    spec_reports: Option<Vec<Spec>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Spec {
    container_hierarchy_texts: Option<Vec<String>>,
    /// `It` for a test, or a step of the whole suite such as `BeforeSuite`.
    leaf_node_type: String,
    leaf_node_text: String,
    state: String,
}

/// The specs in Ginkgo's JSON report. A step of the whole suite counts only if it has failed. Specs of the same name
/// are numbered in the order in which they have run.
pub(super) fn of_ginkgo(report: &[u8]) -> Result<Tests> {
    let suites: Vec<Suite> = serde_json::from_slice(report)?;
    let mut tests = Tests::new();
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for spec in suites
        .into_iter()
        .flat_map(|suite| suite.spec_reports)
        .flatten()
    {
        let verdict = match spec.state.as_str() {
            "passed" => Verdict::Passed,
            "skipped" | "pending" => Verdict::Skipped,
            _ => Verdict::Failed,
        };
        let mut texts = spec.container_hierarchy_texts.unwrap_or_default();
        match spec.leaf_node_type.as_str() {
            "It" => texts.push(spec.leaf_node_text),
            _ if verdict == Verdict::Failed => texts.push(spec.leaf_node_type),
            _ => continue,
        }
        let name = texts.join(" ");
        let count = counts.entry(name.clone()).or_default();
        *count += 1;
        match *count {
            1 => tests.insert(name, verdict),
            number => tests.insert(format!("{name} #{number}"), verdict),
        };
    }
    Ok(tests)
}
