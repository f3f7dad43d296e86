//! Holds the errors in a container's output against its pod's spec: where did each path, address and value come from?
//!
//! Invariant: the rules here see the output only after the values of Secrets have been hidden in it.

mod addresses;
mod arguments;
mod credentials;
mod missing_file;
mod observed_mounts;
mod paths;
mod privileges;
mod sharing;
mod values;
mod variables;

use k8s_openapi::api::core::v1::{Container, Pod};
use serde_json::Value;

use crate::environment::{self, Variable};
use crate::finding::{Cause, Command, Finding, Output, Severity};
use crate::owner::{Case, containers};
use crate::rbac::Denial;
use crate::reason::Reason;
use crate::request::{Call, PodCall};
use crate::snapshot::Snapshot;
use crate::{observed, redact, suspects};

/// How many of the last lines of a container's output are shown.
const SHOWN_MAX: usize = 8;
/// The length in characters up to which a line is searched for a cause.
const SEARCHED_CHARS_MAX: usize = 1000;
/// How log formats mark a warning, in lower case.
const WARNINGS: [&str; 4] = ["[warn", "warning:", "level=warn", "\"level\":\"warn"];
/// How log formats mark a line that only informs, in lower case.
const INFORMATION: [&str; 3] = ["[info", "info:", "level=info"];
/// How often a ready container must have logged an error before it is reported.
const REPEATS_MIN: usize = 3;
/// Words in lower case, of which each error that a rule can explain has one.
const FAILURES: [&str; 25] = [
    "invalid",
    "not set",
    "unable",
    "bad address",
    "can't",
    "cannot",
    "could not",
    "denied",
    "eacces",
    "econnrefused",
    "enospc",
    "enotfound",
    "erofs",
    "err",
    "fail",
    "forbidden",
    "no route",
    "no space",
    "no such host",
    "not known",
    "not permitted",
    "read-only",
    "refused",
    "timed out",
    "timeout",
];
/// The reasons that say only how a container fails. Its output may tell why.
const VAGUE: [Reason; 12] = [
    Reason::BackendErrors,
    Reason::CommandNotExecutable,
    Reason::CommandNotFound,
    Reason::ExitCode,
    Reason::ExitsWithoutError,
    Reason::InitContainerRuns,
    Reason::LivenessProbeFails,
    Reason::MountFailed,
    Reason::NotListening,
    Reason::ReadinessProbeFails,
    Reason::StartError,
    Reason::StartupProbeFails,
];

/// A container that fails, or logs errors.
struct Failure<'a> {
    case: &'a Case<'a>,
    container: &'a Container,
    /// The reason that was found without the output. `None` if the container is ready.
    reason: Option<Reason>,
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
    let pod = snapshot.get::<Pod>(&output.pod.namespace, &output.pod.name);
    let case = pod.as_deref().and_then(|it| Case::of(snapshot, it));
    let case = case.filter(|_| VAGUE.contains(&cause.reason));
    let failure = case.as_ref().and_then(|case| {
        Some(Failure {
            case,
            container: containers(case.spec).find(|it| it.name == output.container)?,
            reason: Some(cause.reason),
        })
    });
    let in_spec = failure.as_ref().and_then(mistake_in_spec);
    let in_line = failure
        .as_ref()
        .filter(|_| in_spec.is_none())
        .and_then(|it| it.search(&lines, true));
    if let Some((line, mut found)) = in_line {
        // A cause that lies in other objects has its own evidence.
        for finding in found.iter_mut().filter(|it| it.symptoms.is_empty()) {
            finding.cause.evidence.insert(0, quoted(line));
        }
        return found;
    }
    let mut found = Vec::from_iter(in_spec.map(Finding::from));
    if found.is_empty() && cause.severity < Severity::Past {
        found.extend(case.iter().flat_map(by_observations));
    }
    if found.is_empty() {
        let suspects = failure
            .iter()
            .flat_map(|it| suspects::causes(it.case, it.container));
        found.push(with_suspects(cause, suspects.collect()).into());
    }
    let mut last = lines;
    last.dedup();
    let last = &last[last.len().saturating_sub(SHOWN_MAX)..];
    found[0].cause.evidence.extend(last.iter().map(quoted));
    found
}

/// Adds `suspects` to the evidence of `cause`. A reference that was not expanded is never meant, so it replaces the cause.
fn with_suspects(cause: Cause, suspects: Vec<Cause>) -> Cause {
    if let Some(certain) = suspects
        .iter()
        .find(|it| it.reason == Reason::UnexpandedVariable)
    {
        return Cause {
            severity: cause.severity,
            ..certain.clone()
        };
    }
    cause.lines(suspects.into_iter().map(|it| {
        let advice = it.next.map(|next| next.advice).unwrap_or_default();
        format!("A possible cause: {}. {advice}", it.summary)
    }))
}

/// Finds a mistake in the spec of a failing container that cannot work, whatever its program then prints.
fn mistake_in_spec(failure: &Failure<'_>) -> Option<Cause> {
    None.or_else(|| arguments::for_absent_shell(failure))
        .or_else(|| arguments::carriage_returns(failure))
        .or_else(|| credentials::in_url(failure))
}

/// The findings for an error that a ready container keeps logging. Its warnings count too if the user `is_asked` about it.
pub(crate) fn of_ready(case: &Case<'_>, container: &Container, is_asked: bool) -> Vec<Finding> {
    let snapshot = case.snapshot;
    let pod = &case.object;
    let log = PodCall::RecentLog(container.name.clone());
    let response = snapshot.call(Call::Pod(
        pod.namespace.clone(),
        pod.name.clone(),
        log.clone(),
    ));
    let raw = Vec::from_iter(response.iter().flat_map(|it| it.body.lines()));
    // The pod's Secrets are read only if there is something to show.
    if !repeated(&raw)
        .iter()
        .any(|it| has_any(&it.to_lowercase(), &FAILURES))
    {
        return Vec::new();
    }
    let output = Output {
        pod: pod.clone(),
        container: container.name.clone(),
        secrets: redact::secrets(case.spec),
        message: String::new(),
        log: Some(log),
    };
    let lines = redact::lines(snapshot, &output).unwrap_or_default();
    let lines = repeated(&lines);
    let failure = Failure {
        case,
        container,
        reason: None,
    };
    let Some((line, mut found)) = failure.search(&lines, is_asked) else {
        return Vec::new();
    };
    for finding in found.iter_mut().filter(|it| it.symptoms.is_empty()) {
        finding.cause.evidence.insert(0, format!("| {line}"));
        let symptom = format!("is ready, but {} keeps logging an error", container.name);
        finding.symptoms.push((pod.clone(), symptom));
    }
    found
}

/// The `lines` that occur several times, apart from their digits.
fn repeated(lines: &[impl AsRef<str>]) -> Vec<String> {
    let shape = |line: &str| line.replace(|it: char| it.is_ascii_hexdigit(), "");
    let shapes = Vec::from_iter(lines.iter().map(|it| shape(it.as_ref())));
    let is_repeated = |own: &String| shapes.iter().filter(|it| *it == own).count() >= REPEATS_MIN;
    let kept = lines.iter().zip(&shapes).filter(|(_, it)| is_repeated(it));
    kept.map(|(line, _)| line.as_ref().to_owned()).collect()
}

/// The failures inside the cluster that others have seen the pod of `case` meet.
fn by_observations(case: &Case<'_>) -> Vec<Finding> {
    let snapshot = case.snapshot;
    snapshot.events(&case.pod.metadata);
    let mut found = snapshot.quietly(|| observed::findings(case, false));
    // Clients that cannot reach the pod are not why it fails.
    found.retain(|it| it.cause.severity == Severity::Problem && !observed::is_about_clients(it));
    found
}

impl Failure<'_> {
    /// Finds the last line that a rule can explain, and returns it with that rule's findings. With `reads_warnings`, the
    /// warnings are searched if no error can be explained.
    fn search<'l>(
        &self,
        lines: &'l [String],
        reads_warnings: bool,
    ) -> Option<(&'l String, Vec<Finding>)> {
        let is_marked = |line: &String, marks: &[&str]| has_any(&line.to_lowercase(), marks);
        let newest_first = lines.iter().rev().filter(|it| !is_marked(it, &INFORMATION));
        let (warnings, errors): (Vec<_>, Vec<_>) =
            newest_first.partition(|it| is_marked(it, &WARNINGS));
        let warnings = warnings.into_iter().filter(|_| reads_warnings);
        let mut searched = errors.into_iter().chain(warnings);
        searched.find_map(|line| Some((line, self.explain_line(line)?)))
    }

    fn explain_line(&self, line: &str) -> Option<Vec<Finding>> {
        // Structured logs escape the quotes of the errors in them.
        let text = format!("{line:.SEARCHED_CHARS_MAX$}").replace("\\\"", "\"");
        let lower = text.to_lowercase();
        let rules = [
            values::cause,
            credentials::cause,
            variables::cause,
            arguments::cause,
            privileges::cause,
            sharing::cause,
            paths::cause,
        ];
        let denial = Denial::parse(&text).and_then(|it| it.cause(self.case));
        let cause = denial.or_else(|| rules.iter().find_map(|rule| rule(self, &text, &lower)));
        cause
            .map(|it| vec![it.into()])
            .or_else(|| addresses::findings(self, &text, &lower))
    }

    fn name(&self) -> &str {
        &self.container.name
    }

    /// The variables that the container would get now.
    fn variables(&self) -> Vec<Variable> {
        environment::variables(self.case.snapshot, self.namespace(), self.container)
    }

    /// The user other than root that the pod's spec gives the container.
    fn user(&self) -> Option<i64> {
        let of_pod = self.case.spec.security_context.as_ref();
        let own = self.container.security_context.as_ref();
        let own = own.and_then(|it| it.run_as_user);
        own.or(of_pod.and_then(|it| it.run_as_user))
            .filter(|it| *it != 0)
    }

    /// A command that changes these fields of the container.
    fn patch(&self, fields: Value) -> Command {
        self.case
            .owner
            .patch_container(self.case.spec, self.container, fields)
    }

    /// Adds `advice` to `cause`, with the command that shows the spec in which the user must make the change.
    fn advise(&self, cause: Cause, advice: impl Into<String>) -> Cause {
        cause.inspect(advice, self.case.owner.object.kubectl("get", "-o yaml"))
    }

    /// Adds `advice` to `cause`, with the command that opens the spec in an editor if the spec can be changed.
    fn edit(&self, cause: Cause, advice: &str) -> Cause {
        let owner = &self.case.owner;
        match owner.edit() {
            Some(command) => cause.fix(advice, command),
            None => {
                let again = format!("Change the manifest, and create {} again.", owner.object);
                self.advise(cause, format!("{advice} {again}"))
            }
        }
    }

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
