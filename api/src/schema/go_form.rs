//! Rewrites built-in objects to have the zero values that upstream's Go structs have when they are serialized. See
//! docs/decisions/0054.
//!
//! Go cannot tell an absent field from its zero value, unless the field is a pointer. It always writes some zero values
//! (`resources: {}`, `divisor: "0"`) and never writes the others (`paused: false`). Invariant: no function here changes
//! what an object means.

use corten_json::{Map, Value};

use super::{Field, POD_TEMPLATE, Shape, Type, json_schema};
use crate::json::{Get, NULL};

#[cfg(test)]
mod tests;

/// How fields with Go's zero value, such as `false`, 0 or an empty string, are represented in the JSON of those parts
/// of an object that a request changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Form {
    /// Zero values are kept as the client sent them, which is what Corten 0.2 stores.
    #[default]
    AsSent,
    /// Zero values are written as Go writes them, except that no nulls are added.
    Go,
}

/// Rewrites an object of type `ty` to have exactly the zero values that Go would write, as in [`Form::Go`].
pub fn to_go_form(ty: &Type, object: &mut Value) {
    normalize(ty, object, &NULL, Form::Go);
}

/// Normalizes how the object `new` represents zero values, such as `false` versus an absent field. Each part of `new`
/// that would decode to the same Go value as that part of `old` is made identical to the part in `old`. The other parts
/// get the representation `form`.
///
/// `old` is null for a new object. Parts that are already identical are not visited. Returns whether all of `new` now
/// equals `old`.
pub fn normalize(ty: &Type, new: &mut Value, old: &Value, form: Form) -> bool {
    let sent_template = (ty.name == POD_TEMPLATE && !old.is_null()).then(|| new.clone());
    let Some(fields) = new.as_object_mut() else {
        return false;
    };
    let mut is_same = old.is_object();
    // A struct sets few of its fields, such as 3 of the 44 in a node of a CRD's schema. A field is absent from both
    // objects if no key has the length of its name, which is much quicker to check than a lookup in each.
    let lengths = key_lengths(Some(fields)) | key_lengths(old.as_object());
    for field in ty.fields() {
        if lengths & length_bit(field.name) != 0 || is_written(field) {
            is_same &= normalize_field(ty, field, fields, old, form);
        }
    }
    if is_same {
        new.clone_from(old);
    } else if let Some(template) = sent_template {
        // A changed pod template is normalized again from scratch, without reference to the old template. Controllers
        // hash pod templates, so a template's JSON must not depend on the template that it replaces.
        *new = template;
        normalize(ty, new, &NULL, form);
    }
    is_same
}

/// The lengths of the keys in `object`, as a set of bits.
fn key_lengths(object: Option<&Map>) -> u64 {
    let keys = object.into_iter().flat_map(Map::keys);
    keys.fold(0, |lengths, key| lengths | length_bit(key))
}

fn length_bit(name: &str) -> u64 {
    1 << (name.len() % 64)
}

/// Normalizes the zero values in one field of the struct `new`. Returns whether the field means the same as in the
/// struct `old`.
fn normalize_field(ty: &Type, field: &Field, new: &mut Map, old: &Value, form: Form) -> bool {
    let before = old.at(field.name);
    match new.get_mut(field.name) {
        None if before.is_null() && !is_written(field) => return true,
        Some(value) if !before.is_null() && value == before => return true,
        Some(value) if !is_zero(ty, field, value) => {
            return normalize_value(&field.shape, value, before, form);
        }
        _ => {}
    }
    // From here on the field is absent or zero in `new`.
    let was_zero = is_zero(ty, field, before);
    if was_zero && !before.is_null() {
        new.insert(field.name, before.clone());
    } else if !is_written(field) {
        if form == Form::Go || (was_zero && old.is_object()) {
            new.remove(field.name);
        }
    } else if form == Form::Go
        && let Some(zero) = zero_of(field)
    {
        new.insert(field.name, zero);
    }
    was_zero
}

fn normalize_value(shape: &Shape, new: &mut Value, old: &Value, form: Form) -> bool {
    let normalize_item = |shape: &Shape, new: &mut Value, old: &Value| {
        new == old || normalize_value(shape, new, old, form)
    };
    match (shape, new) {
        (Shape::Object(id), new) => normalize(id.get(), new, old, form),
        (Shape::SchemaOrArray | Shape::SchemaOrBool, new) => {
            normalize(json_schema(), new, old, form)
        }
        (Shape::List(shape), Value::Array(items)) => {
            let mut is_same = old.as_array().map(Vec::len) == Some(items.len());
            for (index, item) in items.iter_mut().enumerate() {
                is_same &= normalize_item(shape, item, &old[index]);
            }
            is_same
        }
        (Shape::Map(shape), Value::Object(entries)) if shape.object().is_some() => {
            let mut is_same = old.as_object().map(Map::len) == Some(entries.len());
            for (key, item) in entries {
                is_same &= normalize_item(shape, item, old.at(key));
            }
            is_same
        }
        // The callers have already found the two values unequal, and a scalar has nothing to normalize.
        _ => false,
    }
}

/// Whether Go would decode `value` in `field` to the same Go value as if the field were absent.
fn is_zero(ty: &Type, field: &Field, value: &Value) -> bool {
    match (&field.shape, value) {
        (_, Value::Null) => true,
        _ if field.has_distinct_zero() => false,
        (Shape::Object(id), Value::Object(fields)) => fields.iter().all(|(name, value)| {
            let inner = id.get().field(name);
            inner.is_some_and(|inner| is_zero(id.get(), inner, value))
        }),
        (Shape::List(_), Value::Array(items)) => items.is_empty() && !ty.keeps_empty(field),
        (Shape::Map(_), Value::Object(entries)) => entries.is_empty(),
        (shape, value) => shape.scalar_zero().as_ref() == Some(value),
    }
}

/// Whether Go serializes the field even if it is zero. `omitempty` has no effect on a struct, and quantities, times and
/// int-or-string values are structs in Go.
fn is_written(field: &Field) -> bool {
    let is_struct = matches!(
        field.shape,
        Shape::Object(_) | Shape::Quantity | Shape::IntOrString | Shape::Time | Shape::MicroTime
    );
    field.always_written || (is_struct && !field.pointer) || field.defaults_to_false()
}

/// The zero value of a field that Go always serializes. `None` if Go would write null.
fn zero_of(field: &Field) -> Option<Value> {
    match &field.shape {
        _ if field.has_distinct_zero() => None,
        Shape::Bytes => None,
        Shape::Object(id) => {
            let mut object = Value::Object(Map::new());
            to_go_form(id.get(), &mut object);
            Some(object)
        }
        shape => shape.scalar_zero(),
    }
}

/// Adds the nulls that Go writes for nil pointers and lists without `omitempty`, to an object in [`Form::Go`].
pub(crate) fn add_nulls(ty: &Type, object: &mut Value) {
    let Some(fields) = object.as_object_mut() else {
        return;
    };
    for field in ty.fields() {
        if field.always_written {
            fields.get_or_insert(field.name, Value::Null);
        }
        match (
            &field.shape,
            field.shape.object(),
            fields.get_mut(field.name),
        ) {
            (Shape::Object(_), Some(inner), Some(value)) => add_nulls(inner, value),
            (_, Some(inner), Some(Value::Array(items))) => {
                items.iter_mut().for_each(|item| add_nulls(inner, item));
            }
            _ => {}
        }
    }
}

/// Undoes [`to_go_form`] in the object `mutated`, which a mutating admission webhook returned.
///
/// The webhook was sent `shown`, which is `original` with its zero values written as Go writes them. The parts that the
/// webhook left unchanged are restored from `original`. Otherwise, calling a webhook would change the zero values of an
/// object that is to be stored in [`Form::AsSent`].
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
