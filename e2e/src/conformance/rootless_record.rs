//! The latest result of each conformance test on a rootless cluster: `e2e/conformance/rootless-results.tsv`, and the
//! page in `docs/record` that is generated from it.
//!
//! Invariant: a row changes only when its test ran. That holds for the tests that need two nodes too: they run, and
//! their own message says what they need.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result};

use super::notes::{Notes, ROOTLESS_MISSING};
use super::pages::{short_name, sig};
use super::record::is_conformance;
use super::report::Outcome;

/// The file of results. Each line has a test's name, and the fields of its [`Row`].
const RESULTS: &str = "e2e/conformance/rootless-results.tsv";
const PAGE: &str = "docs/record/rootless-conformance.md";
const INTRODUCTION: &str = "# Conformance of a rootless cluster

Made by `make conformance ROOTLESS=1`, from what upstream's own suite (e2e.test of Kubernetes v1.37.2, unmodified) said when it ran
against [`corten up --rootless`](../guides/rootless.md). Each row shows the newest run of that test, with clients that speak protobuf.
The column \"limits\" says whether the cluster had the cgroup controllers `cpu` and `memory` in that run.

A rootless cluster has one node, and conformance requires two. [A lab's results](conformance.md) have their own page.

";

const PASSED: &str = "passed";
const NEEDS_TWO_NODES: &str = "needs two nodes";
const FAILED: &str = "failed";
const NOT_YET: &str = "not yet";
/// The words with which upstream's tests fail on a cluster of one node.
const TWO_NODES_MESSAGES: [&str; 2] = ["at least two nodes", "at least 2 nodes"];

/// The recorded results, by the full name of the test.
#[derive(Debug, Default)]
pub(super) struct RootlessRecord(BTreeMap<String, Row>);

/// The latest run of one test.
#[derive(Debug)]
struct Row {
    /// [`PASSED`], [`NEEDS_TWO_NODES`], [`FAILED`] or [`NOT_YET`].
    result: String,
    seconds: String,
    /// The commit that was tested.
    commit: String,
    /// `yes` if the cluster could enforce limits of CPU and memory, or else `no`.
    limits: String,
    /// The message of a test that did not pass.
    message: String,
}

/// The conditions under which some tests ran.
#[derive(Clone, Copy)]
pub(super) struct Conditions<'a> {
    /// The commit that was tested.
    pub(super) commit: &'a str,
    /// Whether the cluster could enforce limits of CPU and memory.
    pub(super) has_limits: bool,
}

impl RootlessRecord {
    pub(super) fn read(project: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(project.join(RESULTS)).context(RESULTS)?;
        Ok(Self::parse(&text))
    }

    /// Adds `outcomes` to the file of results, and regenerates the page. `suite` has the names of all upstream tests.
    pub(super) fn save(
        project: &Path,
        suite: &BTreeSet<String>,
        outcomes: &[Outcome],
        conditions: Conditions<'_>,
    ) -> Result<()> {
        // Lock the results file, because another run of the suite may be saving its results at the same time.
        let lock = std::fs::File::open(project.join(RESULTS))?;
        lock.lock()?;
        let mut record = Self::read(project)?;
        record.follow_suite(suite);
        for outcome in outcomes {
            record.add(outcome, conditions);
        }
        std::fs::write(project.join(RESULTS), record.print())?;
        record.write_page(project)
    }

    pub(super) fn write_page(&self, project: &Path) -> Result<()> {
        let page = self.page(&Notes::read(project, ROOTLESS_MISSING)?);
        Ok(std::fs::write(project.join(PAGE), page)?)
    }

    /// Whether another run of this test can give no better result than the recorded one.
    pub(super) fn is_done(&self, test: &str) -> bool {
        let row = self.0.get(test);
        row.is_some_and(|row| row.result == PASSED || row.result == NEEDS_TWO_NODES)
    }

    /// Updates the record to have a row for each conformance test of `suite`, and no other rows.
    fn follow_suite(&mut self, suite: &BTreeSet<String>) {
        self.0.retain(|name, _| suite.contains(name));
        for name in suite.iter().filter(|name| is_conformance(name)) {
            let row = self.0.entry(name.clone());
            row.or_insert_with(|| Row::parse(NOT_YET));
        }
    }

    /// Records the outcome of one test. A test that skips itself counts as failed, and one that was interrupted keeps
    /// its recorded result.
    fn add(&mut self, outcome: &Outcome, conditions: Conditions<'_>) {
        let Some(row) = self.0.get_mut(&outcome.name) else {
            return;
        };
        let said = |words: &&str| outcome.reason.contains(words);
        let result = match outcome.state.as_str() {
            "interrupted" => return,
            "passed" => PASSED,
            _ if TWO_NODES_MESSAGES.iter().any(said) => NEEDS_TWO_NODES,
            _ => FAILED,
        };
        *row = Row {
            result: result.to_owned(),
            seconds: format!("{:.1}", outcome.seconds),
            commit: conditions.commit.to_owned(),
            limits: if conditions.has_limits { "yes" } else { "no" }.to_owned(),
            message: outcome.reason.clone(),
        };
    }

    fn parse(text: &str) -> Self {
        let lines = text.lines().filter_map(|line| line.split_once('\t'));
        let rows = lines.map(|(name, cells)| (name.to_owned(), Row::parse(cells)));
        Self(rows.collect())
    }

    fn print(&self) -> String {
        let mut text = String::new();
        for (name, row) in &self.0 {
            let line = format!("{name}\t{}\t{}", row.cells().join("\t"), row.message);
            let _ = writeln!(text, "{}", line.trim_end());
        }
        text
    }

    fn page(&self, missing: &Notes) -> String {
        let mut sigs: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, row) in &self.0 {
            sigs.entry(sig(name)).or_default().push((name, row));
        }
        let mut text = INTRODUCTION.to_owned();
        text += "| sig | tests | passed | needs two nodes | failed | not yet |\n";
        text += "|---|---|---|---|---|---|\n";
        let all = Vec::from_iter(&self.0);
        for (sig, rows) in sigs.iter().chain([(&"all", &all)]) {
            let counts = [PASSED, NEEDS_TWO_NODES, FAILED, NOT_YET].map(|result| {
                let matching = rows.iter().filter(|(_, row)| row.result == result);
                matching.count().to_string()
            });
            let _ = writeln!(text, "| {sig} | {} | {} |", rows.len(), counts.join(" | "));
        }

        text += "\n## Not passed\n\n| test | result | why |\n|---|---|---|\n";
        for (name, row) in &self.0 {
            let why = match row.result.as_str() {
                NEEDS_TWO_NODES => format!("The test said: `{}`", row.message.replace('|', "\\|")),
                FAILED => missing.reason(name).unwrap_or("not known yet").to_owned(),
                _ => continue,
            };
            let _ = writeln!(text, "| {} | {} | {why} |", short_name(name), row.result);
        }

        for (sig, rows) in sigs {
            let _ = writeln!(text, "\n## {sig}\n");
            text += "| test | result | seconds | commit | limits |\n|---|---|---|---|---|\n";
            for (name, row) in rows {
                let cells = row.cells().join(" | ");
                let _ = writeln!(text, "| {} | {cells} |", short_name(name));
            }
        }
        text
    }
}

impl Row {
    /// Parses cells that are separated by tabs. Missing cells are empty.
    fn parse(text: &str) -> Self {
        let mut cells = text.split('\t').map(str::to_owned);
        let mut next = || cells.next().unwrap_or_default();
        Self {
            result: next(),
            seconds: next(),
            commit: next(),
            limits: next(),
            message: next(),
        }
    }

    /// The fields that the page's tables show for every test.
    fn cells(&self) -> [&str; 4] {
        [&self.result, &self.seconds, &self.commit, &self.limits]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_page_matches_the_results() {
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let missing = Notes::read(&project, ROOTLESS_MISSING).unwrap();
        let made = RootlessRecord::read(&project).unwrap().page(&missing);
        assert!(
            made == std::fs::read_to_string(project.join(PAGE)).unwrap(),
            "`make conformance ARGS=--render` regenerates {PAGE}"
        );
    }

    #[test]
    fn only_its_own_message_marks_a_test_as_needing_two_nodes() {
        let name = |word: &str| format!("[sig-a] {word} [Conformance]");
        let mut record = RootlessRecord::parse(&format!(
            "{}\tpassed\t2.0\tabc\tyes\n{}\tpassed\n",
            name("old"),
            name("gone")
        ));
        let mut suite = BTreeSet::from(["old", "never", "pair", "skips", "limit"].map(name));
        suite.insert("[sig-a] other".to_owned());
        record.follow_suite(&suite);
        let conditions = Conditions {
            commit: "abd",
            has_limits: false,
        };
        for (word, state, reason) in [
            ("old", "interrupted", "Interrupted by User"),
            ("pair", "failed", "Conformance requires at least two nodes"),
            ("skips", "skipped", "not here"),
            ("limit", "failed", "no cpu.max"),
        ] {
            let outcome = Outcome {
                name: name(word),
                exact_name: name(word),
                state: state.to_owned(),
                seconds: 1.0,
                reason: reason.to_owned(),
            };
            record.add(&outcome, conditions);
        }

        let page = RootlessRecord::parse(&record.print()).page(&Notes::parse("limit\ta cgroup\n"));
        for line in [
            "| all | 5 | 1 | 1 | 2 | 1 |",
            "| old [Conformance] | passed | 2.0 | abc | yes |",
            "| pair [Conformance] | needs two nodes | The test said: `Conformance requires at least two nodes` |",
            "| skips [Conformance] | failed | not known yet |",
            "| limit [Conformance] | failed | a cgroup |",
            "| limit [Conformance] | failed | 1.0 | abd | no |",
        ] {
            assert!(page.contains(line), "{line} is not in {page}");
        }
    }
}
