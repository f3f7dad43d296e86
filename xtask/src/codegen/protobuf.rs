//! Reads upstream's `generated.proto` files for the API schema table: the protobuf tags and the markers in comments,
//! but no descriptions. Invariant: a message is keyed by the name of its OpenAPI definition, such as
//! `io.k8s.api.apps.v1.Deployment`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;

use super::go::{self, Declaration};

/// A protobuf message of the Kubernetes API, with the field declarations of its Go struct.
#[derive(Debug)]
pub(crate) struct Message {
    /// The name of the message, which is also the name of its Go struct.
    pub(crate) name: String,
    /// The message's protobuf fields, keyed by their name as normalized by [`flat`].
    pub(crate) fields: BTreeMap<String, Field>,
    pub(crate) markers: Markers,
    /// The declarations of the fields in the message's Go struct, keyed by JSON name.
    pub(crate) declarations: BTreeMap<String, Declaration>,
}

/// A field of a protobuf message: its tag, its type and its markers.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) tag: u32,
    /// The OpenAPI definition name of the field's type. It is meaningful only if that type is a message.
    pub(crate) message: String,
    pub(crate) markers: Markers,
}

/// The `+key=value` markers in the comment of a protobuf message or field, as pairs of key and value.
pub(crate) type Markers = Vec<(String, String)>;

/// Reads all protobuf messages of the Go module in the directory `module`, keyed by OpenAPI definition name.
pub(crate) fn read(module: &Path) -> anyhow::Result<BTreeMap<String, Message>> {
    let mut out = BTreeMap::new();
    for path in super::files(module, "generated.proto")? {
        out.extend(read_file(&path).with_context(|| path.display().to_string())?);
    }
    Ok(out)
}

/// Reads the messages of one `generated.proto`, each with its OpenAPI definition name. The file is generated, so each
/// statement has a line of its own and messages are not nested.
fn read_file(path: &Path) -> anyhow::Result<Vec<(String, Message)>> {
    let mut structs = go::read(path.parent().context("a file lies in a folder")?)?;
    let mut package = String::new();
    let mut markers = Markers::new();
    let mut messages: Vec<(String, Message)> = Vec::new();
    for line in std::fs::read_to_string(path)?.lines().map(str::trim) {
        if let Some(comment) = line.strip_prefix("//") {
            let marker = comment
                .trim()
                .strip_prefix('+')
                .and_then(|it| it.split_once('='));
            markers.extend(marker.map(|(key, value)| (key.trim().into(), value.trim().into())));
            continue;
        }
        let markers = std::mem::take(&mut markers);
        let words: Vec<&str> = line.trim_end_matches(';').split(' ').collect();
        match (words.as_slice(), messages.last_mut()) {
            (["package", name], _) => package = definition(name),
            (["message", name, "{"], _) => {
                let message = Message {
                    name: (*name).to_owned(),
                    fields: BTreeMap::new(),
                    markers,
                    declarations: structs.remove(*name).unwrap_or_default(),
                };
                messages.push((format!("{package}.{name}"), message));
            }
            ([_, ty, name, "=", tag], Some((_, holder))) => {
                let message = ty
                    .strip_prefix('.')
                    .map_or_else(|| format!("{package}.{ty}"), definition);
                let tag = tag.parse().with_context(|| line.to_owned())?;
                holder.fields.insert(
                    flat(name),
                    Field {
                        tag,
                        message,
                        markers,
                    },
                );
            }
            _ => {}
        }
    }
    Ok(messages)
}

fn definition(protobuf_name: &str) -> String {
    protobuf_name
        .replacen("k8s.io", "io.k8s", 1)
        .replace('_', "-")
        // The types of CRDs have moved to a module of their own, but kept their OpenAPI names.
        .replacen(".apiextensions-api.", ".apiextensions-apiserver.", 1)
}

/// Normalizes a field name for comparison: lower case, without hyphens and underscores. For example,
/// `x-kubernetes-list-type` in JSON is `xKubernetesListType` in protobuf.
pub(crate) fn flat(name: &str) -> String {
    name.replace(['_', '-'], "").to_ascii_lowercase()
}
