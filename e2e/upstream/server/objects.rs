//! The same objects to both servers, good and bad ones of every kind: do they answer the same?
//!
//! Objects are created with `dryRun`; where a case has a change, the object is created for real and the change is a merge patch
//! with `dryRun`. Of a success the whole object counts, of a refusal its code, reason, fields and their reasons; sentences and
//! order may differ. Then each is created for real, with its change, and seen as a row of a table. `answers.json` has the
//! objects, `answers-known.tsv` and `rows-known.tsv` the differences that are known.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::alike::{self, differ};
use super::applied;
use super::client::{Call, Connection, Format};
use super::documents;
use super::known::Known;
use super::servers::Side;
use super::talks;

const CASES: &str = include_str!("answers.json");
/// Fields that no two servers have the same.
const OWN: [&str; 6] = [
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "managedFields",
    "controller-uid",
    "batch.kubernetes.io/controller-uid",
];
/// The rest of a name that the server makes up.
const RANDOM_CHARS: usize = 5;

#[derive(Deserialize)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) path: String,
    pub(super) object: Value,
    /// A merge patch of the created object.
    pub(super) change: Option<Value>,
    /// What the patch goes to, with a slash before it; empty for the object itself.
    #[serde(default)]
    pub(super) subresource: String,
}

/// Fails when the sides differ otherwise than is known.
pub(crate) async fn compare(sides: &[Side]) -> Result<()> {
    let [ours, theirs] = sides else {
        anyhow::bail!("answers are compared between two sides");
    };
    let cases: Vec<Case> = serde_json::from_str(CASES).context("answers.json")?;
    let (ours, theirs) = (ours.admin.connect().await?, theirs.admin.connect().await?);
    for side in [&ours, &theirs] {
        // Without it both refuse all pods alike, whatever they look like.
        let account = Bytes::from(r#"{"metadata":{"name":"default"}}"#);
        let path = "/api/v1/namespaces/default/serviceaccounts".to_owned();
        let (code, _) = side.ask(Call::post(path, account)).await?;
        ensure!(code == 201, "the account of the pods: {code}");
    }
    let both = [&ours, &theirs];
    let answers = Known::read(include_str!("answers-known.tsv"));
    let rows = Known::read(include_str!("rows-known.tsv"));
    // All are seen, whatever is wrong with the first.
    [
        documents::compare(&ours, &theirs).await,
        compare_each(&cases, both, answers, "answers to", answer).await,
        compare_each(&cases, both, rows, "tables of", row).await,
        applied::compare(&cases, &ours, &theirs).await,
        talks::compare(&ours, &theirs).await,
    ]
    .into_iter()
    .collect()
}

/// Each object by itself, as `ask` finds it at both servers.
async fn compare_each(
    cases: &[Case],
    sides: [&Connection; 2],
    mut known: Known,
    what: &str,
    ask: impl AsyncFn(&Connection, &Case) -> Result<Value>,
) -> Result<()> {
    for case in cases {
        let (here, there) = (ask(sides[0], case).await?, ask(sides[1], case).await?);
        differ(&there, &here, &mut |place, said| {
            known.note(format!("{}: {place} {said}", case.name));
        });
    }
    known.judge(&format!("{what} {} objects", cases.len()))
}

async fn answer(connection: &Connection, case: &Case) -> Result<Value> {
    let object = Bytes::from(case.object.to_string());
    let Some(change) = &case.change else {
        let path = format!("{}?dryRun=All", case.path);
        return told(case, connection.ask(Call::post(path, object)).await?);
    };
    let created = connection
        .ask(Call::post(case.path.clone(), object))
        .await?;
    if created.0 >= 400 {
        return Ok(json!({"creating": told(case, created)?}));
    }
    let name = case.object["metadata"]["name"].as_str().unwrap_or("");
    let own = format!("{}/{name}", case.path);
    let path = format!("{own}{}?dryRun=All", case.subresource);
    let call = Call::merge_patch(path, Bytes::from(change.to_string()));
    let changed = told(case, connection.ask(call).await?)?;
    // What has a finalizer stays, so no two cases share a name.
    let delete = Call::delete(format!("{own}?gracePeriodSeconds=0"));
    connection.ask(delete).await?;
    Ok(changed)
}

/// The object's row, once it is there with its change; null if it is refused or not kept.
async fn row(connection: &Connection, case: &Case) -> Result<Value> {
    let object = Bytes::from(case.object.to_string());
    let (code, body) = connection
        .ask(Call::post(case.path.clone(), object))
        .await?;
    let created: Value = serde_json::from_slice(&body)?;
    let Some(name) = created["metadata"]["name"].as_str().filter(|_| code < 400) else {
        return Ok(Value::Null);
    };
    let own = format!("{}/{name}", case.path);
    if let Some(change) = &case.change {
        let path = format!("{own}{}", case.subresource);
        connection
            .ask(Call::merge_patch(path, Bytes::from(change.to_string())))
            .await?;
    }
    let (_, table) = connection
        .ask(Call::get(own.clone(), Format::Table))
        .await?;
    // Nobody is there who would take them away.
    let free = Bytes::from(r#"{"metadata":{"finalizers":null}}"#);
    connection
        .ask(Call::delete(format!("{own}?gracePeriodSeconds=0")))
        .await?;
    connection.ask(Call::merge_patch(own, free)).await?;
    let mut table: Value = serde_json::from_slice(&table)?;
    alike::clean(&mut table);
    Ok(table)
}

/// What counts of an answer.
fn told(case: &Case, (code, body): (u16, Bytes)) -> Result<Value> {
    let mut body: Value = serde_json::from_slice(&body).with_context(|| case.name.clone())?;
    if code < 400 {
        let token = token_volume(&body);
        clean(&mut body, token.as_deref());
        return Ok(json!({"code": code, "object": body}));
    }
    let causes = body["details"]["causes"].as_array();
    let causes: BTreeSet<String> = causes
        .into_iter()
        .flatten()
        .map(|cause| format!("{} {}", cause["field"], cause["reason"]))
        .collect();
    Ok(json!({"code": code, "reason": body["reason"], "causes": causes}))
}

/// The name of the volume with the token, of which each server makes up the end.
fn token_volume(pod: &Value) -> Option<String> {
    let volumes = pod["spec"]["volumes"].as_array()?;
    let mut names = volumes.iter().filter_map(|volume| volume["name"].as_str());
    let name = names.find(|name| name.starts_with("kube-api-access-"))?;
    Some(name.to_owned())
}

/// Leaves out what no two servers have the same.
fn clean(value: &mut Value, token: Option<&str>) {
    match value {
        Value::Object(fields) => clean_fields(fields, token),
        Value::Array(items) => items.iter_mut().for_each(|item| clean(item, token)),
        Value::String(text) if Some(text.as_str()) == token => {
            text.truncate(text.len() - RANDOM_CHARS);
        }
        _ => {}
    }
}

fn clean_fields(fields: &mut Map<String, Value>, token: Option<&str>) {
    fields.retain(|key, _| !OWN.contains(&key.as_str()));
    for (key, value) in fields.iter_mut() {
        if key.ends_with("Time") && value.is_string() {
            *value = "some time".into();
        }
        clean(value, token);
    }
}
