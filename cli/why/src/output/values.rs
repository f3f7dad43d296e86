//! Explains errors that come from the value of a variable or an argument.

use corten_api::rules::MetaExt;
use k8s_openapi::api::core::v1::{Secret, Service};
use serde_json::json;

use super::{Failure, has_any};
use crate::environment::{self, Variable};
use crate::finding::{Cause, Command, ObjectRef};
use crate::reason::Reason;
use crate::text::{or_empty, quote};

/// Words with which programs report refused credentials or a stray control character, in lower case.
const REFUSED: [&str; 12] = [
    "access denied",
    "auth",
    "control character",
    "credential",
    "invalid header",
    "login",
    "password",
    "signature",
    "token",
    "wrongpass",
    "\\n",
    "%0a",
];

/// Finds the value that `line` complains about. `lower` is that line in lower case.
pub(super) fn cause(failure: &Failure<'_>, line: &str, lower: &str) -> Option<Cause> {
    None.or_else(|| service_link(failure, line))
        .or_else(|| unexpanded(failure, line))
        .or_else(|| has_any(lower, &REFUSED).then(|| line_feed(failure))?)
}

fn variables(failure: &Failure<'_>) -> Vec<Variable> {
    environment::variables(
        failure.case.snapshot,
        failure.namespace(),
        failure.container,
    )
}

/// Returns a cause if a variable from a Secret ends with a line feed.
fn line_feed(failure: &Failure<'_>) -> Option<Cause> {
    let (name, object, key) = variables(failure).into_iter().find_map(|variable| {
        let (object, key) = variable
            .source
            .filter(|(it, _)| variable.ends_with_line_feed && it.is::<Secret>())?;
        Some((variable.name, object, key))
    })?;
    let summary = format!(
        "the key {key} of the Secret {} ends with a line feed",
        object.name
    );
    // The value passes only through pipes, so that neither the terminal nor the list of processes shows it.
    let get = object.kubectl(
        "get",
        &format!(
            "-o {}",
            quote(&format!(
                "go-template={{{{index .data \"{key}\" | base64decode}}}}"
            ))
        ),
    );
    let patch = quote(&json!({"data": {&key: "%s"}}).to_string());
    let text = format!(
        "value=$({get}) && printf {patch} \"$(printf %s \"$value\" | tr -d '\\r' | base64 | tr -d '\\n')\" | {}",
        object.kubectl("patch", "--patch-file /dev/stdin")
    );
    let cause = Cause::new(Reason::TrailingLineFeed, &object, summary).evidence(format!(
        "The variable {name} has it too. `echo` adds a line feed, and `printf %s` does not."
    ));
    let advice = "Remove it, unless the server was set up with the same value.";
    Some(cause.fix(advice, Command::from(text).changing(&object)))
}

/// Returns a cause if `line` has the value of a variable that the node derives from a Service's name, such as `REDIS_PORT`.
fn service_link(failure: &Failure<'_>, line: &str) -> Option<Cause> {
    if !line.contains("tcp://") || failure.case.spec.enable_service_links == Some(false) {
        return None;
    }
    let services = failure.case.snapshot.list::<Service>(failure.namespace())?;
    let is_quoted = |service: &&std::sync::Arc<Service>| {
        service
            .spec
            .as_ref()
            .is_some_and(|spec| line.contains(&format!("tcp://{}:", or_empty(&spec.cluster_ip))))
    };
    let name = services.iter().find(is_quoted)?.metadata.name();
    let variable = format!("{}_PORT", name.to_uppercase().replace('-', "_"));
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
    let reference = written.find_map(|text| references(text).find(|it| line.contains(it)))?;
    let name = reference.trim_matches(['$', '(', ')', '{', '}']);
    let is_set = container.env.iter().flatten().any(|it| it.name == name)
        || variables(failure).iter().any(|it| it.name == name);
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
    let object: &ObjectRef = &failure.case.owner.object;
    Some(
        failure
            .cause(Reason::UnexpandedVariable, summary)
            .evidence(evidence)
            .fix(advice, object.change("edit", "")),
    )
}

/// The references in `text` of the forms `$(NAME)`, `${NAME}` and `$NAME`, with a name in upper case.
fn references(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices('$').filter_map(|(at, _)| {
        let rest = &text[at + 1..];
        let opening = usize::from(rest.starts_with(['(', '{']));
        let name = rest[opening..]
            .split(|it: char| !it.is_ascii_uppercase() && !it.is_ascii_digit() && it != '_')
            .next()?;
        let is_name = name.len() > 1 && name.starts_with(|it: char| it.is_ascii_uppercase());
        text.get(at..at + 1 + name.len() + 2 * opening)
            .filter(|_| is_name)
    })
}
