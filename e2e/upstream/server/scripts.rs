//! Whole talks with both servers, request by request: odd ways to ask, and what one request means for the next.
//!
//! `talks.txt` has them. A line with `==` begins a talk and names it; each other line is a request: method, path, headers as
//! `name=value`, then the body. `$VERSION`, `$UID`, `$CONTINUE` and `$KIND` are those of the newest answer that had one,
//! `$FIRST` is the version of the first. Of an answer
//! count the code, some headers and everything in the body but what no two servers have the same. `talks-known.tsv` has the
//! differences that are known.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use super::alike::{clean, differ, short};
use super::client::Connection;
use super::known::Known;

const TALKS: &str = include_str!("talks.txt");
/// Headers of answers that clients act on.
const HEADERS: [&str; 8] = [
    "content-type",
    "warning",
    "allow",
    "location",
    "retry-after",
    "cache-control",
    "vary",
    "www-authenticate",
];
/// After which an answer that has not ended is none.
const PATIENCE: Duration = Duration::from_secs(20);

pub(super) struct Talk {
    pub(super) name: String,
    pub(super) lines: Vec<String>,
    /// Whether there is nothing more to say once the first request is refused.
    pub(super) conditional: bool,
}

/// Fails when the sides differ otherwise than is known.
pub(crate) async fn compare(ours: &Connection, theirs: &Connection) -> Result<()> {
    let known = Known::read(include_str!("talks-known.tsv"));
    compare_all(&talks(), known, ours, theirs).await
}

pub(super) async fn compare_all(
    talks: &[Talk],
    mut known: Known,
    ours: &Connection,
    theirs: &Connection,
) -> Result<()> {
    let mut requests = 0;
    for talk in talks {
        let (here, there) = (hold(ours, talk).await?, hold(theirs, talk).await?);
        for (at, (here, there)) in here.iter().zip(&there).enumerate() {
            requests += 1;
            let request = format!("{} {}: {}", talk.name, at + 1, short(&talk.lines[at]));
            // Of two different ends, only that is told.
            let (there, here) = match there["code"] == here["code"] {
                true => (there.clone(), here.clone()),
                false => (
                    json!({"code": there["code"]}),
                    json!({"code": here["code"]}),
                ),
            };
            differ(&there, &here, &mut |place, said| {
                known.note(format!("{request}: {place} {said}"));
            });
        }
    }
    let count = talks.len();
    known.judge(&format!("answers to {requests} requests in {count} talks"))
}

fn talks() -> Vec<Talk> {
    let mut talks: Vec<Talk> = Vec::new();
    let lines = TALKS.lines().filter(|line| !line.is_empty());
    for line in lines.filter(|line| !line.starts_with('#')) {
        match (line.strip_prefix("== "), talks.last_mut()) {
            (Some(name), _) => talks.push(Talk {
                name: name.to_owned(),
                lines: Vec::new(),
                conditional: false,
            }),
            (None, Some(talk)) => talk.lines.push(line.to_owned()),
            (None, None) => {}
        }
    }
    talks
}

/// What the server answered to each line.
async fn hold(side: &Connection, talk: &Talk) -> Result<Vec<Value>> {
    let mut found: BTreeMap<&str, String> = BTreeMap::new();
    let mut answers = Vec::new();
    for line in &talk.lines {
        let mut line = line.clone();
        for (name, value) in &found {
            line = line.replace(name, value);
        }
        let request = request(&line).with_context(|| format!("{}: {line}", talk.name))?;
        let answer = match timeout(PATIENCE, side.exact(request)).await {
            Ok(Ok(answer)) => answer,
            // A fault of the connection's is an answer too.
            Ok(Err(error)) => {
                answers.push(format!("{error:#}").into());
                continue;
            }
            Err(_) => {
                answers.push("no answer".into());
                continue;
            }
        };
        let body = body(answer.body());
        for (name, place) in [
            ("$VERSION", "/metadata/resourceVersion"),
            ("$UID", "/metadata/uid"),
            ("$CONTINUE", "/metadata/continue"),
            ("$KIND", "/kind"),
        ] {
            let value = body.pointer(place).and_then(Value::as_str);
            if let Some(value) = value.filter(|value| *value != "Status") {
                if name == "$VERSION" {
                    found.entry("$FIRST").or_insert_with(|| value.to_owned());
                }
                found.insert(name, value.to_owned());
            }
        }
        let refused = answer.status().as_u16() >= 400;
        answers.push(told(&answer, body));
        if talk.conditional && refused && answers.len() == 1 {
            break;
        }
    }
    Ok(answers)
}

/// `METHOD path name=value … body`, where the body begins with the first word that is no header.
fn request(line: &str) -> Result<Request<Full<Bytes>>> {
    let (method, rest) = line.split_once(' ').context("no path")?;
    let (path, mut rest) = rest.split_once(' ').unwrap_or((rest, ""));
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("user-agent", "bench/1");
    while let Some((name, value)) = rest.split(' ').next().and_then(|word| word.split_once('=')) {
        if !name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'-') || name.is_empty() {
            break;
        }
        request = request.header(name, value);
        rest = rest.split_once(' ').map_or("", |(_, rest)| rest);
    }
    let has_type = request
        .headers_ref()
        .is_some_and(|h| h.contains_key("content-type"));
    if !rest.is_empty() && !has_type {
        request = request.header("content-type", "application/json");
    }
    // Lines end where they end: what has more of them says so.
    let body = rest.replace('¶', "\n");
    Ok(request.body(Full::new(Bytes::from(body)))?)
}

/// The body as JSON, several values as a list, or as text.
fn body(bytes: &Bytes) -> Value {
    let values = serde_json::Deserializer::from_slice(bytes).into_iter::<Value>();
    let Ok(mut values) = values.collect::<Result<Vec<_>, _>>() else {
        return String::from_utf8_lossy(bytes).into_owned().into();
    };
    // Bookmarks come at any time, but for the one that ends the initial events.
    values.retain(|value| {
        value["type"] != "BOOKMARK" || value.to_string().contains("initial-events-end")
    });
    match values.len() {
        0 => "".into(),
        1 => values.remove(0),
        _ => Value::Array(values),
    }
}

fn told(answer: &Response<Bytes>, mut body: Value) -> Value {
    clean(&mut body);
    let code = answer.status().as_u16();
    // The code says it all.
    if matches!(code, 405 | 406 | 415) {
        body = Value::Null;
    }
    let mut all = Map::new();
    all.insert("code".to_owned(), code.into());
    for name in HEADERS {
        let values: Vec<&str> = answer
            .headers()
            .get_all(name)
            .iter()
            .filter_map(|v| v.to_str().ok())
            .collect();
        if !values.is_empty() {
            all.insert(name.to_owned(), values.join(", ").into());
        }
    }
    all.insert("body".to_owned(), body);
    Value::Object(all)
}
