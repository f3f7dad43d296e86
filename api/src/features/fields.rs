//! Drops the fields of disabled features from API objects. The schema says where such fields can occur.
//!
//! Invariant: an object that already uses a feature keeps the feature's fields. Another API server that saw the API
//! level rise earlier may have written them. Dropping a field of an immutable spec would make every later update fail,
//! even the removal of a finalizer.

use std::collections::HashSet;
use std::sync::{LazyLock, OnceLock};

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

/// The fields of `ty` that belong to a gated feature or contain such a field. They are found on first use.
fn gated_fields(ty: &Type) -> &'static [Gated] {
    static BY_INDEX: LazyLock<Vec<OnceLock<Vec<Gated>>>> =
        LazyLock::new(|| schema::types().iter().map(|_| OnceLock::new()).collect());
    BY_INDEX[ty.index].get_or_init(|| {
        let fields = schema::types()[ty.index].fields().iter();
        let all = fields.map(|field| Gated {
            field,
            own: feature_of(ty, field),
            below: field.shape.object().map_or(0, features_within),
        });
        all.filter(|gated| gated.own | gated.below != 0).collect()
    })
}

/// The features that add a field to the type `root`, or to a type that it contains at any depth.
fn features_within(root: &'static Type) -> FeatureSet {
    let mut features = 0;
    // Types can be recursive, so each is visited only once.
    let mut seen = HashSet::from([root.index]);
    let mut waiting = vec![root];
    while let Some(ty) = waiting.pop() {
        for field in ty.fields() {
            features |= feature_of(ty, field);
            let inner = field.shape.object();
            waiting.extend(inner.filter(|inner| seen.insert(inner.index)));
        }
    }
    features
}

/// The feature that adds `field` to the type `ty`. The set is empty if every API level has the field.
fn feature_of(ty: &Type, field: &Field) -> FeatureSet {
    Feature::adding(&[ty.go_name(), field.name].join(".")).map_or(0, bit)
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
    for gated in gated_fields(ty)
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

/// Whether the field `name` of a disabled feature stays in `object`, so that validation refuses it. A pod that asks for
/// an isolated network must not silently get the default one.
fn is_left_to_validation(object: &Value, name: &str) -> bool {
    name == "podNetwork" && object.text(name) != "Default"
}

fn remove_all(ty: &Type, object: &mut Value, features: FeatureSet) {
    for Gated { field, own, below } in gated_fields(ty) {
        if own & features != 0 && !is_left_to_validation(object, field.name) {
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
