//! Built-in objects as Go's structs serialize them, which is what webhooks and policies are written for.
//!
//! There a by-value struct is always present (`resources: {}`) and an optional zero value never is (`paused: false`).
//! Invariant: both forms of an object mean the same.

use corten_json::{Map, Value};

use super::{Field, Shape, Type};

/// Rewrites an object of type `ty` into Go's form.
pub fn to_go_form(ty: &Type, object: &mut Value) {
    let Some(fields) = object.as_object_mut() else {
        return;
    };
    fields.retain(|name, value| ty.field(name).is_none_or(|field| !is_omitted(field, value)));
    for field in ty.fields() {
        let Some(inner) = field.shape.object() else {
            continue;
        };
        if !fields.contains_key(field.name) && field.is_struct_by_value() {
            fields.insert(field.name.to_owned(), Map::new().into());
        }
        match (&field.shape, fields.get_mut(field.name)) {
            (Shape::Object(_), Some(value)) => to_go_form(inner, value),
            (_, Some(Value::Array(items))) => {
                items.iter_mut().for_each(|item| to_go_form(inner, item))
            }
            (_, Some(Value::Object(map))) => {
                map.values_mut().for_each(|item| to_go_form(inner, item))
            }
            _ => {}
        }
    }
}

fn is_omitted(field: &Field, value: &Value) -> bool {
    let zero = match (&field.shape, value) {
        (_, Value::Null) => return !field.always_written,
        (Shape::Bool, Value::Bool(flag)) => !flag,
        (Shape::Int32 | Shape::Int64, Value::Number(number)) => number.as_i64() == Some(0),
        (Shape::String | Shape::Bytes, Value::String(text)) => text.is_empty(),
        (Shape::List(_), Value::Array(items)) => items.is_empty(),
        (Shape::Map(_), Value::Object(map)) => map.is_empty(),
        _ => false,
    };
    zero && !field.always_written && !field.pointer
}

/// Undoes [`to_go_form`] in the parts of `mutated` that equal `shown`, the Go form of `original`. Otherwise the change
/// of form would count as a change of immutable fields and raise the generation.
pub fn from_go_form(original: &Value, shown: &Value, mutated: &mut Value) {
    if original == shown {
        return;
    }
    match (original, shown, mutated) {
        (_, _, mutated) if *mutated == *shown => mutated.clone_from(original),
        (Value::Object(original), Value::Object(shown), Value::Object(mutated)) => {
            mutated.retain(|name, value| {
                original.contains_key(name) || shown.get(name) != Some(value)
            });
            for (name, value) in original {
                match (shown.get(name), mutated.get_mut(name)) {
                    (Some(shown), Some(mutated)) => from_go_form(value, shown, mutated),
                    (None, None) => drop(mutated.insert(name.clone(), value.clone())),
                    _ => {}
                }
            }
        }
        (Value::Array(original), Value::Array(shown), Value::Array(mutated)) => {
            for ((original, shown), mutated) in original.iter().zip(shown).zip(mutated) {
                if shown["name"] == mutated["name"] {
                    from_go_form(original, shown, mutated);
                }
            }
        }
        _ => {}
    }
}
