//! The conformance table: each test's latest result, its duration, and the missing feature if any.
//!
//! docs/conformance.md is generated from `e2e/conformance/results.tsv`. Invariant: a row changes only when its test
//! ran.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::Content;
use super::report::Outcome;

const RECORD: &str = "e2e/conformance/results.tsv";
/// Each line has a substring of a test name, a tab, and the missing feature. The first match is shown.
const MISSING: &str = "e2e/conformance/missing.tsv";
const PAGE: &str = "docs/conformance.md";

/// A test's runs, by content type.
type Row = [Run; Content::ALL.len()];

/// The latest run with one content type.
#[derive(Clone, Debug, Default, PartialEq)]
struct Run {
    /// `passed`, `failed`, `skipped`, or empty when it has not run.
    result: String,
    seconds: String,
    /// The commit that was tested.
    commit: String,
}

/// Names of the suite's tests.
#[derive(Debug, Default)]
pub struct Tests {
    /// All that the suite has.
    pub all: BTreeSet<String>,
    /// Those that this run is for.
    pub selected: Vec<String>,
}

/// Records the results of a commit and regenerates the page.
pub fn update(
    project: &Path,
    commit: &str,
    tests: &Tests,
    outcomes: &[Outcome],
    content: Content,
) -> Result<()> {
    // Other runs may end at the same time.
    let lock = std::fs::File::open(project.join(RECORD)).context(RECORD)?;
    lock.lock()?;
    let mut rows = parse(&std::fs::read_to_string(project.join(RECORD))?);
    merge(&mut rows, commit, tests, outcomes, content);
    write(project, &rows)
}

/// Sorts the record and regenerates the page from it.
pub fn render(project: &Path) -> Result<()> {
    let record = std::fs::read_to_string(project.join(RECORD)).context(RECORD)?;
    write(project, &parse(&record))
}

fn write(project: &Path, rows: &BTreeMap<String, Row>) -> Result<()> {
    std::fs::write(project.join(RECORD), print(rows))?;
    let missing = std::fs::read_to_string(project.join(MISSING)).unwrap_or_default();
    std::fs::write(project.join(PAGE), page(rows, &missing))?;
    Ok(())
}

/// Every conformance test has a row; another test has one once a run has selected it.
fn merge(
    rows: &mut BTreeMap<String, Row>,
    commit: &str,
    tests: &Tests,
    outcomes: &[Outcome],
    content: Content,
) {
    rows.retain(|name, _| tests.all.contains(name));
    let conformance = tests.all.iter().filter(|name| is_conformance(name));
    for name in conformance.chain(&tests.selected) {
        rows.entry(name.clone()).or_default();
    }
    for outcome in outcomes {
        let result = match outcome.state.as_str() {
            "passed" => "passed",
            "skipped" if !is_conformance(&outcome.name) => "skipped",
            _ => "failed",
        };
        let row = rows.entry(outcome.name.clone()).or_default();
        row[content as usize] = Run {
            result: result.to_owned(),
            seconds: format!("{:.1}", outcome.seconds),
            commit: commit.to_owned(),
        };
    }
}

fn is_conformance(name: &str) -> bool {
    name.contains("[Conformance]")
}

/// The checked-out commit. Read it before the run, since HEAD may move meanwhile.
pub fn commit(project: &Path) -> Result<String> {
    let out = Command::new("git")
        .args(["rev-parse", "--short=9", "HEAD"])
        .current_dir(project)
        .output()
        .context("git")?;
    Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned())
}

fn parse(text: &str) -> BTreeMap<String, Row> {
    let mut rows = BTreeMap::new();
    for line in text.lines() {
        let mut cells = line.split('\t').map(str::to_owned);
        let mut next = || cells.next().unwrap_or_default();
        let name = next();
        let row = Content::ALL.map(|_| Run {
            result: next(),
            seconds: next(),
            commit: next(),
        });
        rows.insert(name, row);
    }
    rows
}

fn print(rows: &BTreeMap<String, Row>) -> String {
    let mut text = String::new();
    for (name, row) in rows {
        text.push_str(name);
        for run in row {
            let _ = write!(text, "\t{}\t{}\t{}", run.result, run.seconds, run.commit);
        }
        text.push('\n');
    }
    text
}

/// `[sig-apps] Job ...` belongs to `sig-apps`.
fn sig(name: &str) -> &str {
    if name.starts_with("External Storage") {
        return "sig-storage";
    }
    let end = name.find(']').unwrap_or(name.len());
    name.get(1..end).unwrap_or(name)
}

fn page(rows: &BTreeMap<String, Row>, missing: &str) -> String {
    let mut text = "# Conformance\n\nMade by `make conformance`, from what upstream's own suite (e2e.test of Kubernetes v1.37.2, unmodified) said when it ran \
                    against a lab.\nIts clients speak protobuf, or JSON with `CONTENT=json`. Each row shows the newest run of that test with either; \"not yet\" has \
                    not run.\n`FOCUS=` runs some, and changes only their rows.\n\n"
        .to_owned();
    let (conformance, others): (Vec<_>, Vec<_>) =
        rows.iter().partition(|(name, _)| is_conformance(name));
    text += &section(&conformance, &["passed", "failed", ""], missing);
    if !others.is_empty() {
        text += "\n# Other tests of the suite\n\nThese are not part of conformance. `LABELS=` selects them; only tests that were ever \
                 selected are listed.\n\"skipped\" means that the test found the lab unsuitable and skipped itself.\n\n";
        text += &section(&others, &["passed", "failed", "skipped", ""], missing);
    }
    text
}

/// A table that counts each of `results` by SIG, then a table of tests for each SIG.
fn section(rows: &[(&String, &Row)], results: &[&str], missing: &str) -> String {
    let titles: Vec<&str> = results.iter().map(|result| title(result)).collect();
    let (titles, rule) = (titles.join(" | "), "|---".repeat(2 + 2 * results.len()));
    let mut text = format!("| sig | tests | protobuf: {titles} | JSON: {titles} |\n{rule}|\n");
    let mut sigs: BTreeMap<&str, Vec<(&String, &Row)>> = BTreeMap::new();
    for &(name, row) in rows {
        sigs.entry(sig(name)).or_default().push((name, row));
    }
    let line = |text: &mut String, name: &str, of: &[(&String, &Row)]| {
        let _ = write!(text, "| {name} | {} |", of.len());
        for content in Content::ALL {
            for &result in results {
                let is = |(_, row): &&(&String, &Row)| row[content as usize].result == result;
                let _ = write!(text, " {} |", of.iter().filter(is).count());
            }
        }
        text.push('\n');
    };
    for (name, of) in &sigs {
        line(&mut text, name, of);
    }
    line(&mut text, "all", rows);
    for (name, of) in &sigs {
        let _ = write!(
            text,
            "\n## {name}\n\n| test | protobuf | seconds | commit | JSON | seconds | commit | missing |\n|---|---|---|---|---|---|---|---|\n"
        );
        for (name, row) in of {
            let _ = writeln!(text, "{}", row_line(name, row, missing));
        }
    }
    text
}

fn row_line(name: &str, row: &Row, missing: &str) -> String {
    let why = missing
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .find(|(part, _)| name.contains(part))
        .map_or(String::new(), |(_, why)| {
            // Some tests pass early when they cannot create what they need.
            let early = if row.iter().any(|run| run.result == "passed") {
                "ended early: "
            } else {
                ""
            };
            format!("{early}{why}")
        });
    let short = name.split_once("] ").map_or(name, |(_, rest)| rest);
    let mut line = format!("| {} |", short.replace('|', "\\|"));
    for run in row {
        let result = title(&run.result);
        let _ = write!(line, " {result} | {} | {} |", run.seconds, run.commit);
    }
    let _ = write!(line, " {why} |");
    line
}

fn title(result: &str) -> &str {
    if result.is_empty() { "not yet" } else { result }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_page_matches_the_results() {
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let read = |path: &str| std::fs::read_to_string(project.join(path)).expect("it is there");
        let made = page(&parse(&read(RECORD)), &read(MISSING));
        assert!(
            made == read(PAGE),
            "`make conformance ARGS=--render` regenerates {PAGE}"
        );
    }

    #[test]
    fn other_tests_are_counted_apart_and_change_only_their_rows() {
        let names =
            ["[sig-a] old [Conformance]", "[sig-a] new", "[sig-a] never"].map(str::to_owned);
        let mut rows = parse("[sig-a] old [Conformance]\tpassed\t2.0\tabc\n");
        let tests = Tests {
            selected: vec![names[1].clone()],
            all: names.into(),
        };
        let outcome = Outcome {
            name: tests.selected[0].clone(),
            state: "skipped".to_owned(),
            seconds: 1.0,
            reason: "needs three nodes".to_owned(),
        };
        merge(&mut rows, "abd", &tests, &[outcome], Content::Protobuf);
        let page = page(&rows, "");
        let (conformance, others) = page.split_once("# Other").expect("two sections");
        assert!(conformance.contains("| all | 1 | 1 | 0 | 0 |"), "{page}");
        assert!(others.contains("| all | 1 | 0 | 0 | 1 | 0 |"), "{page}");
    }

    #[test]
    fn results_round_trip_and_rows_name_the_missing_feature() {
        let text = "[sig-apps] Job should run\tfailed\t2.0\tabc\tpassed\t1.0\tabd\n\
                    [sig-cli] Kubectl logs\t\t\t\tpassed\t3.0\tabd\n";
        let rows = parse(text);
        assert_eq!(print(&rows), text);
        let page = page(&rows, "logs\tlogs\n");
        let sum = "| sig-apps | 1 | 0 | 1 | 0 | 0 | 1 | 0 | 0 | 0 |";
        assert!(page.contains(sum), "{page}");
        assert!(page.contains("| Job should run | failed | 2.0 | abc | passed | 1.0 | abd |  |"));
        let early = "| Kubectl logs | not yet |  |  | passed | 3.0 | abd | ended early: logs |";
        assert!(page.contains(early), "{page}");
    }
}
