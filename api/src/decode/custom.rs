//! Decodes objects of custom kinds: parses without a schema, then prunes by the structural schema.
//!
//! Wrong types are left to validation, as upstream. Invariant: a decoded object has well-formed metadata.

use serde::de::DeserializeSeed;
use serde_json::Value;

use super::patched::{refuse_patch, refuse_untyped};
use super::walk::{self, AnyVisitor, Context, Fault};
use super::{
    DEPTH_MAX, Decoded, Encoding, FieldValidation, cannot_be_handled, parse_with_duplicates,
    strict_error, syntax_error, unrecognized, yaml,
};
use crate::custom::CustomKind;
use crate::custom::prune::{Pruner, Source};
use crate::field::{FieldError, FieldPath};
use crate::kinds::value::Get;
use crate::managed::{self, ObjectType};
use crate::quote::quote;
use crate::status::Status;
use crate::{meta, schema};

/// The levels that `metadata.managedFields[].fieldsV1` adds to the fields that it names.
const MANAGED_FIELDS_DEPTH: usize = 5;

/// Like [`super::decode`].
pub fn decode(
    bytes: &[u8],
    encoding: Encoding,
    kind: &CustomKind,
    validation: FieldValidation,
) -> Result<Decoded, Status> {
    let (object, duplicates) = match encoding {
        Encoding::Yaml => parse_yaml(bytes)?,
        Encoding::Json => {
            let repaired = super::repair_json(bytes);
            let (mut json, context) = (
                serde_json::Deserializer::from_slice(&repaired),
                Context::default(),
            );
            let object = AnyVisitor::reporting_duplicates(&context)
                .deserialize(&mut json)
                .and_then(|object| json.end().map(|()| object))
                .map_err(|error| unrecognized(&kind.gvk(), &syntax_error(&error), Some(bytes)))?;
            (
                object,
                context.finish().1.iter().map(Fault::to_string).collect(),
            )
        }
    };
    check(object, kind, validation, duplicates)
}

/// Like [`super::check`]. `faults` are the duplicate fields that parsing found.
pub fn check(
    mut object: Value,
    kind: &CustomKind,
    validation: FieldValidation,
    mut faults: Vec<String>,
) -> Result<Decoded, Status> {
    let unknown = coerce(&mut object, kind, Source::Request)?;
    faults.extend(
        unknown
            .iter()
            .map(|path| format!("unknown field {}", quote(path))),
    );
    report(object, validation, faults)
        .map_err(|why| cannot_be_handled(&kind.gvk(), &kind.gvk(), &why))
}

/// Like [`super::check_patched`].
pub fn check_patched(
    object: Value,
    kind: &CustomKind,
    validation: FieldValidation,
    faults: Vec<String>,
) -> Result<Decoded, Status> {
    check(object, kind, FieldValidation::Warn, faults)
        .map_err(|status| status.message)
        .and_then(|decoded| report(decoded.object, validation, decoded.warnings))
        .map_err(|why| refuse_patch(String::new(), why))
}

/// Like [`super::decode_applied`].
pub fn decode_applied(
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
    let repeated = managed::repeated(ObjectType::Custom(kind.schema()), &object);
    refuse_untyped(&object, &kind.gvk(), unknown, repeated)?;
    report(object, validation, duplicates).map_err(Status::bad_request)
}

/// Decodes ObjectMeta, and returns it with the paths of its unknown fields.
pub(crate) fn object_meta(
    metadata: Value,
    keeps_nulls: bool,
) -> Result<(Value, Vec<String>), String> {
    if !metadata.is_object() && !metadata.is_null() {
        return Err("must be an object".to_owned());
    }
    let context = if keeps_nulls {
        Context::for_apply()
    } else {
        Context::default()
    };
    let result = walk::typed(schema::object_meta(), &context).deserialize(metadata);
    let (failure, faults) = context.finish();
    let metadata = result.map_err(|error| failure.unwrap_or_else(|| error.to_string()))?;
    Ok((
        metadata,
        faults.into_iter().map(|fault| fault.path).collect(),
    ))
}

/// Writes whole floats as integers, as Go's encoder does, and returns the value's depth.
pub(crate) fn normalize_numbers(value: &mut Value) -> usize {
    let deepest = match value {
        Value::Object(fields) => fields.values_mut().map(normalize_numbers).max(),
        Value::Array(items) => items.iter_mut().map(normalize_numbers).max(),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().and_then(walk::whole) {
                *number = whole.into();
            }
            None
        }
        _ => None,
    };
    deepest.map_or(0, |depth| depth + 1)
}

fn parse_yaml(bytes: &[u8]) -> Result<(Value, Vec<String>), Status> {
    let (object, mut duplicates) = parse_with_duplicates(bytes)?;
    if let Some(first) = duplicates.first_mut()
        && let Some(located) = yaml::first_duplicate(bytes)
    {
        *first = located;
    }
    Ok((object, duplicates))
}

/// Checks the object's type and metadata, prunes it, and returns the paths of the unknown fields.
fn coerce(object: &mut Value, kind: &CustomKind, source: Source) -> Result<Vec<String>, Status> {
    let gvk = kind.gvk();
    let refuse = |why: &str| Err(cannot_be_handled(&gvk, &gvk, why));
    if !object.is_object() {
        return refuse("the body must be an object");
    }
    // managedFields mirrors the object a few levels down, and the cache must still be able to parse the result.
    let managers = object
        .pointer_mut("/metadata/managedFields")
        .map(Value::take);
    if normalize_numbers(object) > DEPTH_MAX - MANAGED_FIELDS_DEPTH {
        return refuse("exceeded max depth");
    }
    object.sort_all_objects();
    if let Some(managers) = managers {
        object["metadata"]["managedFields"] = managers;
    }
    let (found, expected) = (object.text("apiVersion"), gvk.api_version());
    if !found.is_empty() && found != expected {
        return Err(Status::bad_request(format!(
            "the API version in the data ({found}) does not match the expected API version ({expected})"
        )));
    }
    let found = object.text("kind");
    if !found.is_empty() && found != gvk.kind {
        let error = FieldError::invalid(
            &FieldPath::new("kind"),
            found,
            format!("must be {}", gvk.kind),
        );
        return Err(Status::invalid(
            &gvk.group_kind(),
            meta::name(object),
            &[error],
        ));
    }
    meta::set_gvk(object, &gvk);
    let pruned = Pruner::run(kind.schema(), object, source);
    pruned
        .failure
        .map_or(Ok(pruned.unknown), |why| refuse(&why))
}

fn report(
    object: Value,
    validation: FieldValidation,
    mut warnings: Vec<String>,
) -> Result<Decoded, String> {
    match validation {
        FieldValidation::Strict if !warnings.is_empty() => return Err(strict_error(&warnings)),
        FieldValidation::Warn => {}
        _ => warnings.clear(),
    }
    Ok(Decoded { object, warnings })
}
