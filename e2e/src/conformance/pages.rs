//! Generates docs/record/conformance.md and docs/record/upstream-tests.md from the record of results.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::Result;

use super::Content;
use super::notes::{MISSING, Notes};
use super::record::{Record, Row, is_conformance};

const CONFORMANCE_PAGE: &str = "docs/record/conformance.md";
const CONFORMANCE_INTRODUCTION: &str = "# Conformance

Made by `make conformance`, from what upstream's own suite (e2e.test of Kubernetes v1.38.0, unmodified) said when it ran against a lab.
Its clients speak protobuf, or JSON with `CONTENT=json`. Each row shows the newest run of that test with either; \"not yet\" has not run.
`FOCUS=` runs some, and changes only their rows. The suite's other tests have [their own page](upstream-tests.md).
A result from before commit 9ea23220 is that of the same test in v1.37.2.

";

const OTHERS_PAGE: &str = "docs/record/upstream-tests.md";
const OTHERS_INTRODUCTION: &str = "# Upstream's tests beyond conformance

Made by `make conformance LABELS='!Conformance'`, from what upstream's e2e.test said when it ran against a lab, in protobuf.
The names are those of Kubernetes v1.38.0. A result from before commit 9ea23220 is that of the same test in v1.37.2.
The page has the newest run of each test. `e2e/conformance/results.tsv` has every name, with its time and commit.
[testing.md](../testing.md#upstreams-suite) says how to run them, and what the lab stands in for.

";

/// The recorded results of some tests, each with the test's full name.
type Rows<'a> = Vec<(&'a str, &'a Row)>;

/// Regenerates `docs/record/conformance.md` and `docs/record/upstream-tests.md` from the recorded results.
pub(super) fn write(project: &Path, record: &Record) -> Result<()> {
    for (path, text) in pages(record, &Notes::read(project, MISSING)?) {
        std::fs::write(project.join(path), text)?;
    }
    Ok(())
}

fn pages(record: &Record, missing: &Notes) -> [(&'static str, String); 2] {
    let rows = record.rows.iter().map(|(name, row)| (name.as_str(), row));
    let (conformance, others) = rows.partition(|(name, _)| is_conformance(name));
    [
        (CONFORMANCE_PAGE, conformance_page(&conformance)),
        (OTHERS_PAGE, others_page(&others, record, missing)),
    ]
}

fn conformance_page(rows: &Rows<'_>) -> String {
    let mut text = CONFORMANCE_INTRODUCTION.to_owned();
    text +=
        "| sig | tests | protobuf: passed | failed | not yet | JSON: passed | failed | not yet |\n";
    text += &counts_by_sig(rows, &Content::ALL, &["passed", "failed", ""]);
    for (sig, rows) in by_sig(rows) {
        let _ = writeln!(text, "\n## {sig}\n");
        text += "| test | protobuf | seconds | commit | JSON | seconds | commit |\n";
        text += "|---|---|---|---|---|---|---|\n";
        for (name, row) in rows {
            let _ = write!(text, "| {} |", short_name(name));
            for run in &row.runs {
                let result = Some(run.result.as_str()).filter(|result| !result.is_empty());
                let result = result.unwrap_or("not yet");
                let _ = write!(text, " {result} | {} | {} |", run.seconds, run.commit);
            }
            text.push('\n');
        }
    }
    text
}

fn others_page(rows: &Rows<'_>, record: &Record, missing: &Notes) -> String {
    let with_result = |result: &'static str| {
        let rows = rows.iter();
        rows.filter(move |(_, row)| row.runs[Content::Protobuf as usize].result == result)
    };
    let mut text = OTHERS_INTRODUCTION.to_owned();
    text += "| sig | tests | passed | failed | skipped | not yet |\n";
    let results = ["passed", "failed", "skipped", ""];
    text += &counts_by_sig(rows, &[Content::Protobuf], &results);

    text += "\n## Failed\n\n| test | why |\n|---|---|\n";
    for (name, _) in with_result("failed") {
        let reason = missing.reason(name).unwrap_or("not known yet");
        let _ = writeln!(text, "| {} | {reason} |", short_name(name));
    }

    text += "\n## Skipped\n\nThese tests started, and found that they do not apply.\n\n";
    let mut skipped = BTreeMap::new();
    for (_, row) in with_result("skipped") {
        *skipped.entry(row.skip_reason.clone()).or_default() += 1;
    }
    text += &counts_by_reason(&skipped, "what the test said");

    text += "\n## Not run\n\n`e2e/conformance/excluded.tsv` names these tests.\n\n";
    text + &counts_by_reason(&record.not_run, "what they need")
}

/// The body of a Markdown table with one row per SIG. For each content type in `contents`, it counts the tests with
/// each of `results`.
fn counts_by_sig(rows: &Rows<'_>, contents: &[Content], results: &[&str]) -> String {
    let mut text = "|---".repeat(2 + contents.len() * results.len()) + "|\n";
    for (sig, rows) in by_sig(rows).into_iter().chain([("all", rows.clone())]) {
        let _ = write!(text, "| {sig} | {} |", rows.len());
        for content in contents {
            let runs = || rows.iter().map(|(_, row)| &row.runs[*content as usize]);
            for result in results {
                let count = runs().filter(|run| run.result == *result).count();
                let _ = write!(text, " {count} |");
            }
        }
        text.push('\n');
    }
    text
}

/// A Markdown table of the number of tests for each reason, with the most frequent reason first.
fn counts_by_reason(counts: &BTreeMap<String, usize>, title: &str) -> String {
    let mut sorted: Vec<_> = counts.iter().collect();
    sorted.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    let mut text = format!("| tests | {title} |\n|---|---|\n");
    for (reason, count) in sorted {
        let _ = writeln!(text, "| {count} | {} |", reason.replace('|', "\\|"));
    }
    text
}

fn by_sig<'a>(rows: &Rows<'a>) -> BTreeMap<&'a str, Rows<'a>> {
    let mut sigs: BTreeMap<_, Rows<'_>> = BTreeMap::new();
    for &(name, row) in rows {
        sigs.entry(sig(name)).or_default().push((name, row));
    }
    sigs
}

/// The SIG that a test belongs to, from its name. For example, `[sig-apps] Job ...` belongs to `sig-apps`.
pub(super) fn sig(name: &str) -> &str {
    if name.starts_with("External Storage") {
        return "sig-storage";
    }
    let end = name.find(']').unwrap_or(name.len());
    name.get(1..end).unwrap_or(name)
}

/// A test's name without its SIG, for a table's cell.
pub(super) fn short_name(name: &str) -> String {
    let short = name.split_once("] ").map_or(name, |(_, rest)| rest);
    short.replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_pages_match_the_results() {
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let record = Record::read(&project).unwrap();
        for (path, made) in pages(&record, &Notes::read(&project, MISSING).unwrap()) {
            let committed = std::fs::read_to_string(project.join(path)).unwrap();
            assert!(
                made == committed,
                "`make conformance ARGS=--render` regenerates {path}"
            );
        }
    }

    #[test]
    fn other_tests_are_counted_apart_and_a_failure_has_its_reason() {
        let record = Record::parse(
            "[sig-apps] Job runs [Conformance]\tfailed\t2.0\tabc\tpassed\t1.0\tabd\n\
             [sig-cli] Kubectl logs\tfailed\t3.0\tabd\n\
             [sig-cli] Kubectl top\tskipped\t0.1\tabd\t\t\t\tneeds three nodes\n",
        );
        let [(_, conformance), (_, others)] = pages(&record, &Notes::parse("logs\ta log\n"));
        for (page, line) in [
            (&conformance, "| all | 1 | 0 | 1 | 0 | 1 | 0 | 0 |"),
            (&conformance, "| failed | 2.0 | abc | passed | 1.0 | abd |"),
            (&others, "| all | 2 | 0 | 1 | 1 | 0 |"),
            (&others, "| Kubectl logs | a log |"),
            (&others, "| 1 | needs three nodes |"),
        ] {
            assert!(page.contains(line), "{line} is not in {page}");
        }
    }
}
