//! Explains errors that come from the value of a variable or an argument.

use std::sync::Arc;

use corten_api::rules::MetaExt;
use k8s_openapi::api::core::v1::Service;
use serde_json::json;

use super::{FAILURES, Failure, has_any};
use crate::environment;
use crate::finding::Cause;
use crate::reason::Reason;
use crate::text::{or_empty, words};

/// Words in lower case with which programs refuse a value that should be a number.
const NO_NUMBER: [&str; 9] = [
    "convert",
    "deprecated",
    "integer",
    "invalid",
    "(nan",
    " nan",
    "not a valid",
    "number",
    "pars",
];

/// Finds the value that `line` complains about. `lower` is that line in lower case.
pub(super) fn cause(failure: &Failure<'_>, line: &str, lower: &str) -> Option<Cause> {
    None.or_else(|| service_link(failure, line, lower))
        .or_else(|| unexpanded(failure, line))
        .or_else(|| has_any(lower, &FAILURES).then(|| quoted(failure, line))?)
}

/// Returns a cause if `line` is about a variable that the node derives from a Service's name, such as `REDIS_PORT`.
fn service_link(failure: &Failure<'_>, line: &str, lower: &str) -> Option<Cause> {
    let is_bad_port = words(lower).any(|(_, it)| it.split(['.', '_']).any(|part| part == "port"))
        && has_any(lower, &NO_NUMBER);
    if !(line.contains("tcp://") || is_bad_port)
        || failure.case.spec.enable_service_links == Some(false)
    {
        return None;
    }
    let variable_of = |name: &str| format!("{}_PORT", name.to_uppercase().replace('-', "_"));
    let own = failure.variables();
    let image = or_empty(&failure.container.image).rsplit('/').next();
    let program = image.and_then(|it| it.split([':', '@']).next());
    let is_meant = |service: &&Arc<Service>| {
        let address = service
            .spec
            .as_ref()
            .map_or("", |it| or_empty(&it.cluster_ip));
        let name = service.metadata.name();
        let variable = variable_of(name);
        // A program that does not name the variable reads the one with its own name.
        let is_named = line.contains(&variable) || name == failure.name() || Some(name) == program;
        let is_set = !matches!(address, "" | "None") && own.iter().all(|it| it.name != variable);
        line.contains(&format!("tcp://{address}:")) || (is_bad_port && is_named && is_set)
    };
    let services = failure.case.snapshot.list::<Service>(failure.namespace())?;
    let name = services.iter().find(is_meant)?.metadata.name();
    let variable = variable_of(name);
    let summary = format!(
        "the Service {name} gives {} the variable {variable}, whose value is a URL",
        failure.container.name
    );
    let patch = failure
        .case
        .owner
        .patch(json!({"enableServiceLinks": false}));
    Some(failure.cause(Reason::ServiceLink, summary).fix(
        "Turn these variables off. The Services keep their DNS names.",
        patch,
    ))
}

/// Returns a cause if `line` has a reference to a variable that stands in the container's spec and was not expanded.
fn unexpanded(failure: &Failure<'_>, line: &str) -> Option<Cause> {
    let container = failure.container;
    let arguments = Vec::from_iter(container.command.iter().chain(&container.args).flatten());
    let has_shell = arguments
        .iter()
        .any(|it| it.starts_with('-') && it.ends_with('c') && !it.starts_with("--"));
    let values = container
        .env
        .iter()
        .flatten()
        .filter_map(|it| it.value.as_ref());
    let mut written = values.chain(arguments.into_iter().filter(|_| !has_shell));
    let reference =
        written.find_map(|text| environment::references_in(text).find(|it| line.contains(it)))?;
    let name = reference.trim_matches(['$', '(', ')', '{', '}']);
    let is_set = container.env.iter().flatten().any(|it| it.name == name)
        || failure.variables().iter().any(|it| it.name == name);
    let (evidence, advice) = match (reference.starts_with("$("), is_set) {
        (true, true) => (
            "A variable can refer only to variables that stand before it in `env`.",
            format!("Move {name} up."),
        ),
        (true, false) => (
            "A reference to a variable that is not set stays as it is.",
            format!("Set {name}, or correct the reference."),
        ),
        (false, _) => (
            "No shell reads `env`, `command` and `args`.",
            format!("Write $({name}) instead."),
        ),
    };
    let summary = format!(
        "{} gets the text {reference}, and not the variable's value",
        container.name
    );
    let cause = failure.cause(Reason::UnexpandedVariable, summary);
    Some(failure.edit(cause.evidence(evidence), &advice))
}

/// Returns a cause if `line` has a value that stands between quotes in a variable or an argument.
fn quoted(failure: &Failure<'_>, line: &str) -> Option<Cause> {
    let is_in_line = |value: &str| {
        let is_quoted =
            |quote| value.len() > 3 && value.starts_with(quote) && value.ends_with(quote);
        (is_quoted('"') || is_quoted('\'')) && line.contains(&value[1..value.len() - 1])
    };
    let variables = failure.variables();
    let in_variable = variables.iter().find(|it| is_in_line(&it.value));
    let origin = in_variable.map(|it| it.origin("That value")).or_else(|| {
        let arguments = environment::arguments(failure.container).into_iter();
        let mut flags = arguments
            .filter(|it| it.starts_with('-'))
            .filter_map(|it| it.split_once('='));
        let (flag, _) = flags.find(|(_, value)| is_in_line(value))?;
        Some(format!("That value is in the argument {flag}."))
    })?;
    let summary = format!("{} gets a value with the quotes around it", failure.name());
    let cause = failure.cause(Reason::QuotedValue, summary).evidence(origin);
    Some(failure.advise(
        cause,
        "Remove the quotes. No shell reads variables and arguments, so they stay.",
    ))
}
