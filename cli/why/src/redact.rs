//! Reads a container's output, and hides the current values of its pod's Secrets in it. A value that is very short, or
//! that the program has encoded, is not recognized.

use corten_api::references::{Referent, references_of};
use k8s_openapi::api::core::v1::{PodSpec, Secret};
use serde_json::json;

use crate::finding::{ObjectRef, Output};
use crate::request::{Call, PodCall};
use crate::snapshot::{Lookup, Snapshot};

/// The minimum length in bytes of a Secret value that is redacted from container output. Redacting shorter values, such
/// as `1` or `yes`, would hide every other word of a log.
const SECRET_BYTES_MIN: usize = 4;
/// The limit on the work of redacting container output: the number of Secret values times the bytes of output. Beyond
/// it, the output is left out.
const SEARCHED_BYTES_MAX: usize = 1 << 28;
pub(crate) const LEFT_OUT: &str = "Its output is left out, because it may hold values of Secrets.";

/// The lines of a container's output, with the values of the pod's Secrets hidden. `None` if one of
/// those Secrets cannot be read, because its values then cannot be hidden.
pub(crate) fn lines(snapshot: &Snapshot, output: &Output) -> Option<Vec<String>> {
    let ObjectRef {
        namespace, name, ..
    } = &output.pod;
    let log = output
        .log
        .clone()
        .and_then(|call| snapshot.call(Call::Pod(namespace.clone(), name.clone(), call)));
    let secrets = Vec::from_iter(
        output
            .secrets
            .iter()
            .map(|name| snapshot.lookup::<Secret>(namespace, name)),
    );
    let secrets = secrets.into_iter().collect::<Option<Vec<_>>>()?;
    let mut values = Vec::new();
    for secret in secrets {
        let Lookup::Found(secret) = secret else {
            continue;
        };
        for value in secret.data.iter().flat_map(|it| it.values()) {
            // Each line of a Secret's value is searched for separately, because the tail of a log may hold only the
            // last lines of the value.
            values.extend(
                String::from_utf8_lossy(&value.0)
                    .lines()
                    .map(|it| it.trim().to_owned()),
            );
        }
    }
    values.retain(|it| it.len() >= SECRET_BYTES_MIN);
    values.sort();
    values.dedup();
    let tail = log.filter(|it| it.is_success()).map_or("", |it| &it.body);
    let message = if tail.contains(output.message.trim()) {
        ""
    } else {
        &output.message
    };
    if values.len() * (message.len() + tail.len()) > SEARCHED_BYTES_MAX {
        return None;
    }
    let lines = tail
        .lines()
        .chain(message.lines())
        .filter(|it| !it.trim().is_empty());
    Some(lines.map(|line| hide(line, &values)).collect())
}

impl Output {
    /// The end of the log of a running `container`.
    pub(crate) fn log_of(pod: &ObjectRef, spec: &PodSpec, container: &str) -> Self {
        Self {
            pod: pod.clone(),
            container: container.to_owned(),
            secrets: secrets(spec),
            message: String::new(),
            log: Some(PodCall::Log {
                container: container.to_owned(),
                previous: false,
            }),
        }
    }
}

/// The names of the Secrets that a pod's containers can read.
pub(crate) fn secrets(spec: &PodSpec) -> Vec<String> {
    let spec = PodSpec {
        image_pull_secrets: None,
        ..spec.clone()
    };
    let spec: corten_api::json::Value = serde_json::from_value(json!(spec)).unwrap_or_default();
    let secrets = references_of(&spec)
        .into_iter()
        .filter(|(kind, _)| *kind == Referent::Secret);
    secrets.map(|(_, name)| name.to_owned()).collect()
}

/// `text` with the values of the pod's Secrets hidden, if those can be read.
pub(crate) fn text(snapshot: &Snapshot, pod: &ObjectRef, spec: &PodSpec, text: &str) -> String {
    let output = Output {
        pod: pod.clone(),
        container: String::new(),
        secrets: secrets(spec),
        message: text.to_owned(),
        log: None,
    };
    let hidden = snapshot.quietly(|| lines(snapshot, &output));
    hidden.map_or_else(|| text.to_owned(), |lines| lines.join(" "))
}

/// Replaces each occurrence of `values` in `line` with the marker `[secret]`. Only the original line is searched,
/// because a value may also occur in the marker. Case is ignored, because DNS and many programs change it.
fn hide(line: &str, values: &[String]) -> String {
    let mut is_secret = vec![false; line.len()];
    let lowered = line.to_ascii_lowercase();
    for value in values {
        for (at, found) in lowered.match_indices(&value.to_ascii_lowercase()) {
            is_secret[at..at + found.len()].fill(true);
        }
    }
    let mut shown = String::new();
    for (at, character) in line.char_indices() {
        if !is_secret[at] {
            shown.push(character);
        } else if at == 0 || !is_secret[at - 1] {
            shown.push_str("[secret]");
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_secret_is_hidden_in_any_case() {
        let values = ["Hidden-Peer".to_owned()];
        assert_eq!(
            super::hide("no hidden-peer.shop", &values),
            "no [secret].shop"
        );
    }

    #[test]
    fn a_marker_is_not_searched_for_secrets() {
        let values = ["hunter2", "secret", "ter22"].map(str::to_owned);
        assert_eq!(
            super::hide("é hunter22 secret", &values),
            "é [secret] [secret]"
        );
    }
}
