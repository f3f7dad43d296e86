//! Holds the errors in a container's output against its pod's spec: where did each path, address and value come from?
//!
//! Invariant: the rules here see the output only after the values of Secrets have been hidden in it.

mod addresses;
mod paths;
mod redact;
mod values;

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::finding::{Cause, Finding, Output};
use crate::owner::{Case, containers};
use crate::rbac::Denial;
use crate::reason::Reason;
use crate::snapshot::Snapshot;

/// How many of the last lines of a container's output are shown.
const SHOWN_MAX: usize = 8;
/// The length in characters up to which a line is searched for a cause.
const SEARCHED_CHARS_MAX: usize = 1000;
/// How log formats mark a line that reports no error, in lower case.
const HARMLESS: [&str; 7] = [
    "[warn",
    "warning:",
    "level=warn",
    "\"level\":\"warn",
    "[info",
    "info:",
    "level=info",
];
/// The reasons that say only how a container fails. Its output may tell why.
const VAGUE: [Reason; 9] = [
    Reason::CommandNotExecutable,
    Reason::CommandNotFound,
    Reason::ExitCode,
    Reason::ExitsWithoutError,
    Reason::InitContainerRuns,
    Reason::LivenessProbeFails,
    Reason::ReadinessProbeFails,
    Reason::StartError,
    Reason::StartupProbeFails,
];

/// A container that fails.
struct Failure<'a> {
    case: &'a Case<'a>,
    container: &'a Container,
    /// The reason that was found without the output.
    reason: Reason,
}

/// Reads the output that belongs to `cause`. Returns the findings that replace the cause: more specific ones if the
/// output leads to them, and otherwise the cause itself with the output as evidence.
pub(crate) fn explain(snapshot: &Snapshot, mut cause: Cause) -> Vec<Finding> {
    let Some(output) = cause.output.take() else {
        return vec![cause.into()];
    };
    let Some(lines) = redact::lines(snapshot, &output) else {
        return vec![cause.evidence(redact::LEFT_OUT).into()];
    };
    let quoted = |line: &String| format!("| {line}");
    let found = VAGUE
        .contains(&cause.reason)
        .then(|| search(snapshot, &output, cause.reason, &lines));
    let Some((line, mut found)) = found.flatten() else {
        let last = &lines[lines.len().saturating_sub(SHOWN_MAX)..];
        cause.evidence.extend(last.iter().map(quoted));
        return vec![cause.into()];
    };
    for finding in &mut found {
        // A cause that lies in other objects has its own evidence.
        if finding.symptoms.is_empty() {
            finding.cause.evidence.insert(0, quoted(line));
        }
    }
    found
}

/// Finds the last line that a rule can explain, and returns it with that rule's findings.
fn search<'l>(
    snapshot: &Snapshot,
    output: &Output,
    reason: Reason,
    lines: &'l [String],
) -> Option<(&'l String, Vec<Finding>)> {
    let pod = snapshot.get::<Pod>(&output.pod.namespace, &output.pod.name)?;
    let case = &Case::of(snapshot, &pod)?;
    let container = containers(case.spec).find(|it| it.name == output.container)?;
    let failure = Failure {
        case,
        container,
        reason,
    };
    lines.iter().rev().find_map(|line| {
        // Structured logs escape the quotes of the errors in them.
        let text = format!("{line:.SEARCHED_CHARS_MAX$}").replace("\\\"", "\"");
        let lower = text.to_lowercase();
        if HARMLESS.iter().any(|mark| lower.contains(mark)) {
            return None;
        }
        let cause = None
            .or_else(|| Denial::parse(&text)?.cause(case))
            .or_else(|| values::cause(&failure, &text, &lower))
            .or_else(|| paths::cause(&failure, &text, &lower));
        let found = cause
            .map(|it| vec![it.into()])
            .or_else(|| addresses::findings(&failure, &text, &lower));
        Some((line, found?))
    })
}

impl Failure<'_> {
    fn cause(&self, reason: Reason, summary: String) -> Cause {
        Cause::new(reason, &self.case.owner.object, summary)
    }

    fn namespace(&self) -> &str {
        &self.case.object.namespace
    }
}

fn has_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}
