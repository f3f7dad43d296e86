//! Each object of `answers.json` applied on the server, by two managers: who owns what, what they fight for, and what goes when one
//! of them lets go. `applied-known.tsv` has the differences that are known.

use anyhow::Result;
use serde_json::{Value, json};

use super::answers::Case;
use super::client::Connection;
use super::known::Known;
use super::talks::{Talk, compare_all};

/// Fails when the sides differ otherwise than is known.
pub(super) async fn compare(cases: &[Case], ours: &Connection, theirs: &Connection) -> Result<()> {
    let talks: Vec<Talk> = cases.iter().filter_map(talk).collect();
    let known = Known::read(include_str!("applied-known.tsv"));
    compare_all(&talks, known, ours, theirs).await
}

/// None for what has no name.
fn talk(case: &Case) -> Option<Talk> {
    let name = case.object["metadata"]["name"].as_str()?;
    let (path, object) = (&case.path, &case.object);
    let own = format!("{path}/{name}");
    let version: Vec<&str> = path.split('/').skip(2).collect();
    let version = match path.starts_with("/api/") {
        true => version[0].to_owned(),
        false => version[..2].join("/"),
    };
    let apply = |manager: &str, wishes: &Value| {
        let mut wishes = wishes.clone();
        wishes["apiVersion"] = version.as_str().into();
        wishes["kind"] = "$KIND".into();
        wishes["metadata"]["name"] = name.into();
        format!(
            "PATCH {own}?fieldManager={manager} content-type=application/apply-patch+yaml {wishes}"
        )
    };
    let mut lines = vec![
        format!("POST {path}?dryRun=All {object}"),
        apply("one", object),
        apply("one", object),
    ];
    if let Some(change) = case.change.as_ref().filter(|_| case.subresource.is_empty()) {
        lines.push(apply("two", change));
        lines.push(apply("two&force=true", change));
    }
    lines.extend([
        apply("one", &json!({})),
        format!("GET {own}"),
        format!("DELETE {own}?gracePeriodSeconds=0"),
        format!(r#"PATCH {own} content-type=application/merge-patch+json {{"metadata":{{"finalizers":null}}}}"#),
    ]);
    Some(Talk {
        name: case.name.clone(),
        lines,
        conditional: true,
    })
}
