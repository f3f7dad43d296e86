//! Decodes patches and patched objects, with the same checks as request bodies but different error responses.
//!
//! Invariant: errors are attributed to the patch, never to the live object.

use serde::Deserializer;
use serde::de::DeserializeSeed;
use serde_json::Value;

use super::walk::{self, StrictError};
use super::yaml::from_yaml;
use super::{Decoded, FieldValidation, apply_field_validation, check_kind, strict_error};
use crate::field::{FieldError, Path};
use crate::meta::{self, GroupKind, GroupVersionKind};
use crate::status::Status;

/// Parses YAML or JSON without a schema. Also returns one message per duplicate field.
pub fn parse_with_duplicates(bytes: &[u8]) -> Result<(Value, Vec<String>), Status> {
    let context = walk::Context::of_yaml();
    let result = from_yaml(bytes, |yaml| {
        yaml.deserialize_any(walk::AnyVisitor::reporting_duplicates(&context))
    });
    let value = result.map_err(Status::bad_request)?;
    let (_, errors) = context.finish();
    Ok((value, errors.iter().map(StrictError::to_string).collect()))
}

/// Like [`parse_with_duplicates`], but tries JSON first: YAML forbids some characters and long keys that JSON allows.
pub fn parse_patch(bytes: &[u8]) -> Result<(Value, Vec<String>), Status> {
    // Upstream encodes a patched object again, which like YAML turns 2.0 into 2.
    let (repaired, context) = (super::repair_json(bytes), walk::Context::of_yaml());
    let mut json = serde_json::Deserializer::from_slice(&repaired);
    let value = walk::AnyVisitor::reporting_duplicates(&context).deserialize(&mut json);
    match value.and_then(|value| json.end().map(|()| value)) {
        Ok(value) => Ok((
            value,
            context
                .finish()
                .1
                .iter()
                .map(StrictError::to_string)
                .collect(),
        )),
        Err(_) => parse_with_duplicates(bytes),
    }
}

/// Checks a patched object against the schema. `errors` are the unknown and duplicate fields of the patch itself.
/// Errors are 422, as upstream.
pub fn check_patched(
    object: Value,
    gvk: &GroupVersionKind,
    validation: FieldValidation,
    mut errors: Vec<String>,
) -> Result<Decoded, Status> {
    let refuse = |why: String| refuse_patch(object.to_string(), why);
    let context = walk::Context::default();
    let result: Result<Value, serde_json::Error> = walk::root(gvk, &context).deserialize(&object);
    let (failure, found) = context.finish();
    if let Some(failure) = failure {
        return Err(refuse(failure));
    }
    let mut checked = result.map_err(|error| refuse(error.to_string()))?;
    check_kind(&checked, gvk).map_err(|status| refuse(status.message))?;
    meta::set_gvk(&mut checked, gvk);
    errors.extend(found.iter().map(StrictError::to_string));
    match validation {
        FieldValidation::Strict if !errors.is_empty() => Err(refuse(strict_error(&errors))),
        FieldValidation::Warn => Ok(Decoded {
            object: checked,
            warnings: errors,
        }),
        _ => Ok(Decoded {
            object: checked,
            warnings: Vec::new(),
        }),
    }
}

/// Decodes an applied configuration from YAML or JSON. Also returns the paths of its unknown fields.
pub(crate) fn parse_applied(
    bytes: &[u8],
    gvk: &GroupVersionKind,
    validation: FieldValidation,
) -> Result<(Decoded, Vec<String>), Status> {
    let context = walk::Context::for_apply();
    let result = from_yaml(bytes, |yaml| walk::root(gvk, &context).deserialize(yaml));
    let (failure, errors) = context.finish();
    let (unknown, duplicates): (Vec<_>, Vec<_>) = errors
        .into_iter()
        .partition(|error| error.what == "unknown");
    let decoded =
        apply_field_validation(result, failure, duplicates, Some(bytes), gvk, validation)?;
    let unknown = unknown.into_iter().map(|error| error.path).collect();
    Ok((decoded, unknown))
}

pub(crate) fn refuse_patch(patched: String, why: String) -> Status {
    let error = FieldError::invalid(&Path::new("patch"), patched, why);
    Status::invalid(&GroupKind::new("", ""), "", &[error])
}
