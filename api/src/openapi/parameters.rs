//! The path and query parameters of OpenAPI operations, with Corten's own descriptions. Invariant: `dryRun`,
//! `fieldManager` and `fieldValidation` are listed, because kubectl looks for them in the document before it sends
//! them.

use corten_json::{Value, json};

use super::Dialect;

/// A query parameter of an OpenAPI operation: its name, type and description.
pub(super) type Spec = (&'static str, &'static str, &'static str);

const LIST: &[Spec] = &[
    (
        "allowWatchBookmarks",
        "boolean",
        "Ask for bookmark events in a watch.",
    ),
    (
        "continue",
        "string",
        "Where the previous page of a list ended, as the server said.",
    ),
    (
        "fieldSelector",
        "string",
        "Restricts the objects by their fields.",
    ),
    (
        "labelSelector",
        "string",
        "Restricts the objects by their labels.",
    ),
    ("limit", "integer", "How many objects a page may hold."),
    (
        "resourceVersion",
        "string",
        "The revision to read at, or to watch from.",
    ),
    (
        "resourceVersionMatch",
        "string",
        "How resourceVersion constrains a list.",
    ),
    (
        "sendInitialEvents",
        "boolean",
        "Begin a watch with the objects that exist.",
    ),
    (
        "shardSelector",
        "string",
        "Restricts the objects to ranges of the hash of their UID or namespace.",
    ),
    ("timeoutSeconds", "integer", "How long the call may take."),
    ("watch", "boolean", "Watch for changes instead of listing."),
];

const WRITE: &[Spec] = &[
    (
        "dryRun",
        "string",
        "With `All`, everything is checked and nothing is stored.",
    ),
    (
        "fieldManager",
        "string",
        "The name of who makes the change.",
    ),
    (
        "fieldValidation",
        "string",
        "What unknown and duplicate fields cause: Ignore, Warn or Strict.",
    ),
];

const FORCE: &[Spec] = &[(
    "force",
    "boolean",
    "Take over fields of other managers in server-side apply.",
)];

const DELETE: &[Spec] = &[
    (
        "dryRun",
        "string",
        "With `All`, everything is checked and nothing is deleted.",
    ),
    (
        "gracePeriodSeconds",
        "integer",
        "How long the object may take to go.",
    ),
    (
        "orphanDependents",
        "boolean",
        "Deprecated: use propagationPolicy.",
    ),
    (
        "propagationPolicy",
        "string",
        "What becomes of dependents: Orphan, Background or Foreground.",
    ),
];

const PRETTY: Spec = ("pretty", "string", "With `true`, the response is indented.");

/// The OpenAPI query parameters of an operation with this `x-kubernetes-action`, such as `list` or `patch`.
pub(super) fn of_action(dialect: Dialect, action: &str) -> Vec<Value> {
    let specs: Vec<&Spec> = match action {
        "list" | "watch" | "watchlist" => LIST.iter().collect(),
        "post" | "put" => WRITE.iter().collect(),
        "patch" => WRITE.iter().chain(FORCE).collect(),
        "delete" => DELETE.iter().collect(),
        "deletecollection" => {
            let list = LIST
                .iter()
                .filter(|(name, ..)| !matches!(*name, "allowWatchBookmarks" | "watch"));
            DELETE.iter().chain(list).collect()
        }
        _ => Vec::new(),
    };
    specs.into_iter().map(|spec| query(dialect, spec)).collect()
}

/// The OpenAPI parameters that all operations on a URL path share. `connects` is set for streaming paths such as
/// `exec`. Those lack `pretty`, because they have no response that could be indented.
pub(super) fn of_path(dialect: Dialect, path: &str, connects: bool) -> Vec<Value> {
    let mut out = Vec::new();
    for (name, description) in [
        ("name", "The object's name."),
        ("namespace", "The object's namespace."),
        ("path", "The path behind it."),
    ] {
        if path.contains(&format!("{{{name}}}")) {
            out.push(parameter(
                dialect,
                name,
                "path",
                "string",
                description,
                true,
            ));
        }
    }
    if !connects {
        out.push(query(dialect, &PRETTY));
    }
    out
}

pub(super) fn query(dialect: Dialect, (name, kind, description): &Spec) -> Value {
    parameter(dialect, name, "query", kind, description, false)
}

fn parameter(
    dialect: Dialect,
    name: &str,
    place: &str,
    kind: &str,
    description: &str,
    required: bool,
) -> Value {
    let mut out = json!({"name": name, "in": place, "description": description});
    let mut schema = json!({"type": kind});
    if place == "query" {
        schema["uniqueItems"] = json!(true);
    }
    match (dialect, schema) {
        (Dialect::V3, schema) => out["schema"] = schema,
        (Dialect::V2, Value::Object(schema)) => {
            schema.into_iter().for_each(|(key, value)| out[key] = value)
        }
        _ => {}
    }
    if required {
        out["required"] = json!(true);
    }
    out
}
