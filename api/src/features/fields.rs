//! Drops the fields of disabled features from API objects. The schema says where such fields can occur.
//!
//! Invariant: an object that already uses a feature keeps the feature's fields. Another API server that saw the API
//! level rise earlier may have written them. Dropping a field of an immutable spec would make every later update fail,
//! even the removal of a finalizer.

use std::sync::LazyLock;

use corten_json::Value;

use super::{Feature, TABLE};
use crate::json::{Get, remove};
use crate::level::ApiLevel;
use crate::schema::{self, Field, Shape, Type};

/// A set of features, with one bit for each row of the feature table.
type FeatureSet = u128;
const _: () = assert!(TABLE.len() <= FeatureSet::BITS as usize);

/// A field that belongs to a gated feature, or that contains such a field at some depth.
struct Gated {
    field: &'static Field,
    own: FeatureSet,
    below: FeatureSet,
}

/// For each type of the schema, by its index, the fields that belong to a gated feature or contain such a field.
static GATED: LazyLock<Vec<Vec<Gated>>> = LazyLock::new(|| {
    let mut types: Vec<Vec<Gated>> = schema::types().iter().map(own_features).collect();
    let mut within: Vec<FeatureSet> = Vec::new();
    // Types can be recursive, so the sets of features below each field are recomputed until they stop growing.
    loop {
        let union = |fields: &Vec<Gated>| fields.iter().fold(0, |set, it| set | it.own | it.below);
        let grown: Vec<FeatureSet> = types.iter().map(union).collect();
        if grown == within {
            break;
        }
        within = grown;
        for gated in types.iter_mut().flatten() {
            gated.below = gated.field.shape.object().map_or(0, |ty| within[ty.index]);
        }
    }
    for fields in &mut types {
        fields.retain(|gated| gated.own | gated.below != 0);
        fields.shrink_to_fit();
    }
    types
});

fn own_features(ty: &'static Type) -> Vec<Gated> {
    let go_name = ty.go_name();
    let gated = |field: &'static Field| Gated {
        field,
        own: Feature::adding(&[go_name, field.name].join(".")).map_or(0, bit),
        below: 0,
    };
    ty.fields().iter().map(gated).collect()
}

fn bit(feature: Feature) -> FeatureSet {
    1 << (feature as usize)
}

/// Removes from `new`, an object of type `ty`, each feature that is off at `level` and that `old` does not use.
/// `old` is null for a new object.
pub fn drop_disabled(ty: &Type, new: &mut Value, old: &Value, level: ApiLevel) {
    let off = TABLE.iter().filter(|row| !row.feature.is_on(level));
    let added = used(ty, new, old, off.fold(0, |set, row| set | bit(row.feature)));
    if added != 0 {
        remove_all(ty, new, added & !used(ty, old, &Value::Null, added));
    }
}

/// Returns those of the `wanted` features for which `object` sets at least one field. Parts of `object` that equal the
/// same part of `except` are skipped, so that they need not be parsed.
fn used(ty: &Type, object: &Value, except: &Value, wanted: FeatureSet) -> FeatureSet {
    let mut found = 0;
    for gated in GATED[ty.index]
        .iter()
        .filter(|it| (it.own | it.below) & wanted != 0)
    {
        let value = object.at(gated.field.name);
        let except = except.at(gated.field.name);
        if value.is_null() || value == except {
            continue;
        }
        found |= gated.own & wanted;
        let Some(inner) = gated.field.shape.object() else {
            continue;
        };
        let add = |set, item| set | used(inner, item, &Value::Null, wanted);
        found |= match (&gated.field.shape, value) {
            (Shape::List(_), Value::Array(items)) => items.iter().fold(0, add),
            (Shape::Map(_), Value::Object(map)) => map.values().fold(0, add),
            _ => used(inner, value, except, wanted),
        };
    }
    found
}

fn remove_all(ty: &Type, object: &mut Value, features: FeatureSet) {
    for Gated { field, own, below } in &GATED[ty.index] {
        if own & features != 0 {
            remove(object, field.name);
        }
        if below & features == 0 || object.is_empty_at(field.name) {
            continue;
        }
        let (Some(inner), Some(value)) = (field.shape.object(), object.get_mut(field.name)) else {
            continue;
        };
        let clear = |item: &mut Value| remove_all(inner, item, features);
        match (&field.shape, value) {
            (Shape::List(_), Value::Array(items)) => items.iter_mut().for_each(clear),
            (Shape::Map(_), Value::Object(map)) => map.values_mut().for_each(clear),
            (_, value) => clear(value),
        }
        // An init container may not have a `lifecycle`, even an empty one, so remove a `lifecycle` that dropping its
        // fields has left empty.
        if field.name == "lifecycle" && object.is_empty_at(field.name) {
            remove(object, field.name);
        }
    }
}
