//! Reads a CustomResourceDefinition in `v1beta1`, which kube-apiserver no longer serves but still stores.
//!
//! There, what all versions have in common stands once in `spec` (apiextensions-apiserver, pkg/apis/apiextensions/v1beta1).
//! Invariant: the conversion loses nothing that decides how the definition's objects are pruned or converted.

use corten_json::{Value, json};

use crate::json::{Get, items_at, object_at, remove, set};

/// The `apiVersion` of a definition that kube-apiserver has stored.
pub const API_VERSION: &str = "apiextensions.k8s.io/v1beta1";

/// What versions may share: its name in `spec`, and its name in a version.
const SHARED: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// The definition keeps unknown fields in all its objects, as only one from before Kubernetes 1.22 can. We would prune them.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "it is a CustomResourceDefinition with spec.preserveUnknownFields, which Corten does not support"
)]
pub struct PreservesUnknownFields;

/// Moves the fields of a definition to their places in `v1`. The caller sets `apiVersion`.
pub fn to_v1(definition: &mut Value) -> Result<(), PreservesUnknownFields> {
    // In v1beta1 the default of this field is true.
    let spec = object_at(definition, "spec")
        .filter(|spec| spec["preserveUnknownFields"] == false)
        .ok_or(PreservesUnknownFields)?;
    remove(spec, "preserveUnknownFields");
    if let Some(name) = remove(spec, "version")
        && spec.is_empty_at("versions")
    {
        set(
            spec,
            "versions",
            json!([{"name": name, "served": true, "storage": true}]),
        );
    }
    for (in_spec, in_version) in SHARED {
        if let Some(shared) = remove(spec, in_spec) {
            for version in items_at(spec, "versions") {
                set(version, in_version, shared.clone());
            }
        }
    }
    for version in items_at(spec, "versions") {
        for column in items_at(version, "additionalPrinterColumns") {
            if let Some(path) = remove(column, "JSONPath") {
                set(column, "jsonPath", path);
            }
        }
    }
    if let Some(conversion) = spec.get_mut("conversion")
        && let Some(client) = remove(conversion, "webhookClientConfig")
    {
        let versions =
            remove(conversion, "conversionReviewVersions").unwrap_or_else(|| json!(["v1beta1"]));
        let webhook = json!({"clientConfig": client, "conversionReviewVersions": versions});
        set(conversion, "webhook", webhook);
    }
    Ok(())
}
