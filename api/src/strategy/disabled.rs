//! Drops the fields of features that are off, as they are upstream by default.
//!
//! Invariant: an object that already uses a feature keeps it. A newer release may have written it, and dropping a
//! field of an immutable spec would refuse every later update, even the removal of a finalizer.

use corten_json::Value;

use crate::field::FieldError;
use crate::json::{Get, remove};

/// The fields of one feature. In their paths `/` separates steps, `*` is every item of a list or map, and a step that
/// ends in `?` is removed too if that leaves it empty.
pub(crate) type Feature = &'static [&'static str];

/// Removes each feature from `new` that `old` does not use. Paths start at the JSON pointer `root`.
pub(crate) fn drop_unused(new: &mut Value, old: &Value, root: &str, features: &[Feature]) {
    let old = old.pointer(root);
    // Looking first keeps an unchanged part unparsed.
    if new.pointer(root) == old {
        return;
    }
    let Some(new) = new.pointer_mut(root) else {
        return;
    };
    for paths in features {
        if !old.is_some_and(|old| paths.iter().any(|path| has(old, path))) {
            for path in *paths {
                remove_all(new, path);
            }
        }
    }
}

/// Whether an error rejects a value of a disabled feature that `old` already uses.
pub(crate) fn rejects_value_in_use(error: &FieldError, old: &Value) -> bool {
    let is_comparison = |operator: &Value| operator == "Gt" || operator == "Lt";
    let path = &error.path;
    let Some((spec, _)) = path
        .split_once(".tolerations[")
        .filter(|_| path.ends_with("].operator"))
    else {
        return false;
    };
    let before = spec
        .split('.')
        .fold(old, |it, step| it.at(step))
        .list("tolerations");
    error.value.as_ref().is_some_and(is_comparison)
        && before.iter().any(|it| is_comparison(it.at("operator")))
}

fn has(value: &Value, path: &str) -> bool {
    match (path.split_once('/'), value) {
        (None, _) => value.has(path),
        (Some(("*", rest)), Value::Array(items)) => items.iter().any(|item| has(item, rest)),
        (Some(("*", rest)), Value::Object(map)) => map.values().any(|item| has(item, rest)),
        (Some((step, rest)), _) => has(value.at(step.trim_end_matches('?')), rest),
    }
}

/// Returns whether anything was removed.
fn remove_all(value: &mut Value, path: &str) -> bool {
    let Some((step, rest)) = path.split_once('/') else {
        return remove(value, path).is_some();
    };
    let any = |before: bool, item: &mut Value| remove_all(item, rest) || before;
    match (step, value) {
        ("*", Value::Array(items)) => items.iter_mut().fold(false, any),
        ("*", Value::Object(map)) => map.values_mut().fold(false, any),
        (_, value) => {
            let key = step.trim_end_matches('?');
            let removed = value
                .get_mut(key)
                .is_some_and(|child| remove_all(child, rest));
            if removed && key != step && value.is_empty_at(key) {
                remove(value, key);
            }
            removed
        }
    }
}

#[cfg(test)]
mod tests;
