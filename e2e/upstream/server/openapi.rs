//! Do both servers describe the same API? Their OpenAPI v3 documents, taken apart into facts: what each operation is called, takes and
//! answers, and what each field of each type is. Sentences do not count, nor where a document says a thing.
//!
//! `documents-known.tsv` has what is known to differ.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::Value;

use super::client::{Call, Connection, Format};
use super::known::Known;

const METHODS: [&str; 7] = ["get", "put", "post", "delete", "options", "head", "patch"];

/// Fails when the documents differ otherwise than is known.
pub(super) async fn compare(ours: &Connection, theirs: &Connection) -> Result<()> {
    let (ours, theirs) = (facts(ours).await?, facts(theirs).await?);
    let mut known = Known::read(include_str!("documents-known.tsv"));
    let sides = [
        ("upstream", theirs.difference(&ours)),
        ("corten", ours.difference(&theirs)),
    ];
    for (side, facts) in sides {
        for fact in facts {
            known.note(format!("only {side}: {fact}"));
        }
    }
    known.judge(&format!("{} facts of the API's description", theirs.len()))
}

async fn facts(connection: &Connection) -> Result<BTreeSet<String>> {
    let get = async |path: &str| -> Result<Value> {
        let body = connection
            .call(Call::get(path.to_owned(), Format::Json))
            .await?;
        Ok(serde_json::from_slice(&body)?)
    };
    let index = get("/openapi/v3").await?;
    let mut facts = BTreeSet::new();
    for (name, entry) in index["paths"].as_object().into_iter().flatten() {
        let document = get(entry["serverRelativeURL"].as_str().unwrap_or_default()).await?;
        facts.insert(format!("document {name}"));
        for (path, item) in document["paths"].as_object().into_iter().flatten() {
            operations(path, item, &mut facts);
        }
        let types = document["components"]["schemas"].as_object();
        for (name, ty) in types.into_iter().flatten() {
            describe(name, ty, &mut facts);
        }
    }
    Ok(facts)
}

fn operations(path: &str, item: &Value, facts: &mut BTreeSet<String>) {
    let names = |holder: &Value| -> Vec<String> {
        let parameters = holder["parameters"].as_array().into_iter().flatten();
        parameters
            .map(|one| format!("{} in {}", one["name"], one["in"]))
            .collect()
    };
    for method in METHODS {
        let operation = &item[method];
        if operation.is_null() {
            continue;
        }
        let place = format!("{method} {path}");
        let kind = &operation["x-kubernetes-group-version-kind"];
        let kind = ["group", "version", "kind"].map(|part| kind[part].as_str().unwrap_or("none"));
        facts.insert(format!("{place}: is of {}", kind.join("/")));
        for part in ["operationId", "tags", "x-kubernetes-action"] {
            facts.insert(format!("{place}: {part} is {}", operation[part]));
        }
        for parameter in names(item).into_iter().chain(names(operation)) {
            facts.insert(format!("{place}: takes {parameter}"));
        }
        contents(&place, "takes", &operation["requestBody"], facts);
        for (code, answer) in operation["responses"].as_object().into_iter().flatten() {
            contents(&place, &format!("answers {code}"), answer, facts);
        }
    }
}

fn contents(place: &str, what: &str, holder: &Value, facts: &mut BTreeSet<String>) {
    for (media_type, content) in holder["content"].as_object().into_iter().flatten() {
        facts.insert(format!(
            "{place}: {what} {media_type} {}",
            content["schema"]
        ));
    }
}

/// Each leaf of a type's schema is a fact; of lists of words, the words in order.
fn describe(place: &str, value: &Value, facts: &mut BTreeSet<String>) {
    match value {
        Value::Object(parts) if parts.is_empty() => drop(facts.insert(format!("{place} is {{}}"))),
        Value::Object(parts) => {
            for (name, part) in parts {
                // A field may have any name, also this one.
                if name != "description" || !part.is_string() {
                    describe(&format!("{place}.{name}"), part, facts);
                }
            }
        }
        Value::Array(items) if items.iter().all(Value::is_string) => {
            let mut words: Vec<&str> = items.iter().filter_map(Value::as_str).collect();
            words.sort_unstable();
            facts.insert(format!("{place} is {words:?}"));
        }
        Value::Array(items) => items.iter().for_each(|item| describe(place, item, facts)),
        leaf => drop(facts.insert(format!("{place} is {leaf}"))),
    }
}
