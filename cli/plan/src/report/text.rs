//! A report as text for a terminal, and as Markdown for a pull request.
//!
//! Invariant: no text from the cluster can add a line, a control character or markup of its own.

use std::collections::{BTreeMap, BTreeSet};

use corten_remote::history::Release;
use corten_why::{ObjectRef, count, list, printable};

use super::{Effect, Finding, Report, Severity, Survey};

/// The most findings with one label that the text of a plan lists.
///
/// Beyond this limit, the text counts the others, and `-o json` has them all.
const LISTED_PER_LABEL_MAX: usize = 20;
/// The most problems that the table of losses lists for one loss.
const LISTED_PER_LOSS_MAX: usize = 3;
/// The most characters of one line. A server's message can quote a whole object.
const LINE_CHARS_MAX: usize = 400;
const LABEL_WIDTH: usize = 12;

/// One block of a report's text.
#[derive(Clone, Debug)]
pub struct Entry {
    /// A word for the block's effect, such as `PROBLEM` or `moves`.
    pub label: &'static str,
    /// Whether the block is about a problem.
    pub is_problem: bool,
    /// The summary, the chain of causes as a tree, and the details. They have no control characters.
    pub lines: Vec<String>,
}

impl Finding {
    fn label(&self) -> &'static str {
        match self.effect {
            _ if self.severity == Severity::Problem && self.is_certain => "PROBLEM",
            _ if self.severity == Severity::Problem => "MAY HAPPEN",
            Effect::Pending | Effect::Stalled => "shrinks",
            Effect::ConnectionRefused | Effect::DrainsBlocked => "blocks",
            Effect::Deleted => "deletes",
            Effect::Preempted => "preempts",
            Effect::Replaced => "replaces",
            Effect::Moved => "moves",
            Effect::Stopped => "stops",
            Effect::StaleConfiguration => "stale",
            Effect::ChangedInPlace => "in place",
            Effect::Started => "starts",
            _ => "loses",
        }
    }

    fn lines(&self) -> Vec<String> {
        let indent = |depth: usize| "   ".repeat(depth);
        let causes = (self.chain.iter().enumerate())
            .map(|(depth, cause)| format!("{}└─ {}", indent(depth), clean(cause)));
        let details = self
            .details
            .iter()
            .map(|it| format!("{}{}", indent(self.chain.len()), clean(it)));
        [clean(&self.summary)]
            .into_iter()
            .chain(causes)
            .chain(details)
            .collect()
    }
}

impl Report {
    /// The findings as blocks of text, worst first.
    pub fn entries(&self) -> Vec<Entry> {
        let told = Vec::from_iter(self.findings.iter().filter(|it| !it.is_told_elsewhere));
        let mut seen = BTreeMap::<&str, usize>::new();
        let mut entries = Vec::new();
        for finding in &told {
            let label = finding.label();
            let position = seen.entry(label).or_default();
            *position += 1;
            let lines = match position.checked_sub(LISTED_PER_LABEL_MAX + 1) {
                None => finding.lines(),
                Some(0) => {
                    let more =
                        told.iter().filter(|it| it.label() == label).count() - LISTED_PER_LABEL_MAX;
                    vec![format!("and {more} more, which `-o json` lists")]
                }
                Some(_) => continue,
            };
            let is_problem = finding.severity == Severity::Problem;
            entries.push(Entry {
                label,
                is_problem,
                lines,
            });
        }
        let has_finding = |id: &&ObjectRef| self.findings.iter().any(|it| it.object == **id);
        let others = self.writes.iter().filter(|id| !has_finding(id));
        let others = Vec::from_iter(
            others.filter(|id| id.kind != "Pod" && !Release::is_record_name(&id.name)),
        );
        if !others.is_empty() {
            entries.push(Entry {
                label: "writes",
                is_problem: false,
                lines: vec![clean(&list(others))],
            });
        }
        entries
    }

    /// The sentences that follow the findings: warnings, earlier problems, assumptions, and what was not checked.
    pub fn remarks(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(self.warnings.iter().map(|it| format!("Warning: {it}.")));
        if self.problems_before > 0 {
            let problems = count(self.problems_before, "problem");
            lines.push(format!(
                "Before the change: {problems}, which `{} why` explains.",
                corten_why::program()
            ));
        }
        lines.extend(self.assumed.iter().map(|it| format!("Assumed: {it}.")));
        lines.extend(
            self.not_checked
                .iter()
                .map(|it| format!("Not checked: {it}.")),
        );
        lines.iter().map(|line| clean(line)).collect()
    }

    /// The report for a terminal.
    pub fn text(&self) -> String {
        let mut findings = String::new();
        for entry in self.entries() {
            for (position, line) in entry.lines.iter().enumerate() {
                let label = if position == 0 { entry.label } else { "" };
                findings.push_str(&format!("{label:LABEL_WIDTH$}{line}\n"));
            }
        }
        paragraphs([
            format!("{}\n", self.verdict),
            findings,
            lines("", self.remarks()),
        ])
    }

    /// The report for a comment on a pull request.
    pub fn markdown(&self) -> String {
        let mut findings = String::new();
        for entry in self.entries() {
            for (position, line) in entry.lines.iter().enumerate() {
                let text = escape(line.trim_start_matches([' ', '└', '─']));
                findings.push_str(&match position {
                    0 => format!("- **{}** {text}\n", entry.label),
                    _ => format!("  - {text}\n"),
                });
            }
        }
        let remarks = self.remarks().into_iter().map(|it| escape(&it));
        paragraphs([
            format!("### {}\n", self.verdict),
            findings,
            lines("> - ", remarks),
        ])
    }
}

impl Survey {
    /// For each loss with problems, its name and its worst problems.
    fn rows(&self) -> impl Iterator<Item = (String, Vec<String>)> {
        self.losses
            .iter()
            .filter(|it| it.report.has_problems())
            .map(|loss| {
                let findings = loss.report.findings.iter();
                let problems = Vec::from_iter(
                    findings.filter(|it| it.severity == Severity::Problem && !it.is_told_elsewhere),
                );
                let line = |it: &&Finding| {
                    format!(
                        "{}{}",
                        if it.is_certain { "" } else { "perhaps: " },
                        clean(&it.summary)
                    )
                };
                let mut lines = Vec::from_iter(problems.iter().take(LISTED_PER_LOSS_MAX).map(line));
                if let more @ 1.. = problems.len() - lines.len() {
                    lines.push(format!("and {more} more"));
                }
                (clean(&loss.name), lines)
            })
    }

    /// What any of the losses has not checked.
    fn remarks(&self) -> BTreeSet<String> {
        let not_checked = self.losses.iter().flat_map(|it| &it.report.not_checked);
        not_checked
            .map(|it| clean(&format!("Not checked: {it}.")))
            .collect()
    }

    /// The table for a terminal.
    pub fn text(&self) -> String {
        const HEADING: &str = "LOSS OF";
        let width = self
            .rows()
            .map(|(name, _)| name.len())
            .fold(HEADING.len(), usize::max)
            + 3;
        let mut table = String::new();
        for (name, problems) in self.rows() {
            if table.is_empty() {
                table = format!("{HEADING:width$}PROBLEMS\n");
            }
            for (position, problem) in problems.iter().enumerate() {
                table.push_str(&format!(
                    "{:width$}{problem}\n",
                    if position == 0 { &name } else { "" }
                ));
            }
        }
        paragraphs([
            format!("{}\n", self.verdict),
            table,
            lines("", self.remarks()),
        ])
    }

    /// The table for a comment on a pull request.
    pub fn markdown(&self) -> String {
        let mut table = String::new();
        for (name, problems) in self.rows() {
            if table.is_empty() {
                table = "| loss of | problems |\n|---|---|\n".to_owned();
            }
            let problems = Vec::from_iter(problems.iter().map(|it| escape(it))).join("<br>");
            table.push_str(&format!("| {} | {problems} |\n", escape(&name)));
        }
        let remarks = self.remarks().into_iter().map(|it| escape(&it));
        paragraphs([
            format!("### {}\n", self.verdict),
            table,
            lines("> - ", remarks),
        ])
    }
}

/// `text` as one line of a bounded length, without control characters.
fn clean(text: &str) -> String {
    let line = printable(&text.replace(['\n', '\t'], " "));
    match line.char_indices().nth(LINE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

/// `text` as Markdown that shows it literally.
fn escape(text: &str) -> String {
    Vec::from_iter(text.split(' ').map(escape_word)).join(" ")
}

fn escape_word(word: &str) -> String {
    // GitHub makes mentions and links after it has resolved backslashes, but not in code.
    let lowered = word.to_ascii_lowercase();
    if ["@", "#", "://", "www."]
        .iter()
        .any(|it| lowered.contains(it))
    {
        return format!("`{}`", word.replace(['`', '|'], "'"));
    }
    let mut escaped = String::new();
    for character in word.chars() {
        if "\\`*_[]<>|&~".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

fn lines(prefix: &str, all: impl IntoIterator<Item = String>) -> String {
    all.into_iter()
        .map(|line| format!("{prefix}{line}\n"))
        .collect()
}

/// Joins the parts that are not empty with empty lines.
fn paragraphs(parts: [String; 3]) -> String {
    Vec::from_iter(parts.into_iter().filter(|it| !it.is_empty())).join("\n")
}

#[cfg(test)]
mod tests {
    #[test]
    fn text_from_the_cluster_is_no_markup_mention_or_link() {
        assert_eq!(
            super::escape("ask @example at https://example.invalid or <b>`here`"),
            r"ask `@example` at `https://example.invalid` or \<b\>\`here\`"
        );
    }
}
