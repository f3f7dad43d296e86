//! Decodes the configurations that clients send for server-side apply. They must match the schema exactly, because
//! ownership of an unknown field or of a repeated list key would be ambiguous.

use corten_json::Value;

use super::{ObjectType, repeated};
use crate::custom::CustomKind;
use crate::custom::decode::{coerce, report};
use crate::decode::patched::parse_applied;
use crate::decode::untyped::parse_yaml;
use crate::decode::{Decoded, FieldValidation};
use crate::meta::{self, GroupVersionKind};
use crate::schema;
use crate::status::{Reason, Status};
use crate::structural::prune::Source;

/// Decodes a server-side apply configuration from YAML or JSON. Unknown fields and duplicate list keys are rejected
/// regardless of `fieldValidation`, with the message and status code that upstream returns when it merges the
/// configuration (`k8s.io/apimachinery/pkg/util/managedfields/internal/structuredmerge.go`).
pub fn decode_applied(
    bytes: &[u8],
    gvk: &GroupVersionKind,
    validation: FieldValidation,
) -> Result<Decoded, Status> {
    let (decoded, unknown) = parse_applied(bytes, gvk, validation)?;
    let repeated = schema::lookup(gvk).map(|ty| repeated(ty, &decoded.object));
    refuse_untyped(&decoded.object, gvk, unknown, repeated.unwrap_or_default())?;
    Ok(decoded)
}

/// Decodes a server-side apply configuration of a custom kind. Like [`decode_applied`], it rejects unknown fields and
/// duplicate list keys.
pub fn decode_applied_custom(
    bytes: &[u8],
    kind: &CustomKind,
    validation: FieldValidation,
) -> Result<Decoded, Status> {
    let (mut object, duplicates) = parse_yaml(bytes)?;
    if validation == FieldValidation::Strict && !duplicates.is_empty() {
        return Err(Status::bad_request(format!(
            "error strict decoding YAML: {}",
            duplicates.join(", ")
        )));
    }
    let unknown = coerce(&mut object, kind, Source::Apply)?;
    let repeated = repeated(ObjectType::Custom(kind.schema()), &object);
    refuse_untyped(&object, &kind.gvk(), unknown, repeated)?;
    report(object, validation, duplicates).map_err(Status::bad_request)
}

/// Checks the custom object that [`super::apply_strictly`] has produced. Unlike after any other write, upstream does not
/// prune the nulls of this object before it validates it, so they are kept.
pub fn check_merged_custom(mut object: Value, kind: &CustomKind) -> Result<Value, Status> {
    coerce(&mut object, kind, Source::Merged)?;
    Ok(object)
}

/// Rejects a server-side apply configuration that has unknown fields or duplicate list keys. `unknown` holds the paths
/// of the unknown fields, and `repeated` holds the messages about the duplicates.
fn refuse_untyped(
    object: &Value,
    gvk: &GroupVersionKind,
    unknown: Vec<String>,
    repeated: Vec<String>,
) -> Result<(), Status> {
    let undeclared = |path| format!(".{path}: field not declared in schema");
    let errors: Vec<String> = unknown
        .into_iter()
        .map(undeclared)
        .chain(repeated)
        .collect();
    if errors.is_empty() {
        return Ok(());
    }
    let errors = match &*errors {
        [one] => one.clone(),
        several => format!("errors:\n  {}", several.join("\n  ")),
    };
    let namespace = meta::namespace(object);
    let name = meta::name(object);
    let message = format!(
        "failed to create typed patch object ({namespace}/{name}; {}/{}, Kind={}): {errors}",
        gvk.group, gvk.version, gvk.kind
    );
    Err(Status::with_code(500, Reason::Unknown, message))
}
