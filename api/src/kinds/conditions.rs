//! Validation of status conditions in the form that most kinds use: type, status, reason, message and the time of the
//! last change.

use corten_json::Value;

use crate::field::{Errors, Path};
use crate::json::{Get, remove, set};
use crate::names::condition_reason;
use crate::validation::declarative::unique_by;
use crate::validation::names;

const REASON_BYTES_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// Validates a list of conditions: each is complete and types are unique.
pub(crate) fn validate_conditions(conditions: &[Value], path: &Path<'_>, errors: &mut Errors) {
    for (i, condition) in conditions.iter().enumerate() {
        let at = path.index(i);
        validate_texts(condition, &at, errors);
        errors.declarative(|errors| validate_complete(condition, &at, errors));
    }
    errors.declarative(|errors| unique_by(conditions, &["type"], path, errors));
}

/// Removes the condition of type `type_` from the status of `new`, unless `old` has that condition too. Used for
/// conditions that belong to a disabled feature.
pub(crate) fn drop_condition(new: &mut Value, old: &Value, type_: &str) {
    let is_it = |condition: &Value| condition.text("type") == type_;
    let has_it = |object: &Value| object.at("status").list("conditions").iter().any(is_it);
    if !has_it(new) || has_it(old) {
        return;
    }
    let status = &mut new["status"];
    let mut others = status.list("conditions").to_vec();
    others.retain(|condition| !is_it(condition));
    if others.is_empty() {
        remove(status, "conditions");
    } else {
        set(status, "conditions", others);
    }
}

/// Validates the form and length of a condition's type, reason and message, where they are given.
fn validate_texts(condition: &Value, path: &Path<'_>, errors: &mut Errors) {
    let kind = condition.text("type");
    if !kind.is_empty() {
        errors.invalid_each(&path.child("type"), kind, names::qualified_name(kind));
    }
    let reason = condition.text("reason");
    if !reason.is_empty() {
        errors.invalid_each(&path.child("reason"), reason, condition_reason(reason));
    }
    for (key, bytes_max) in [("reason", REASON_BYTES_MAX), ("message", MESSAGE_BYTES_MAX)] {
        if condition.text(key).len() > bytes_max {
            errors.too_long(&path.child(key), bytes_max);
        }
    }
}

/// Checks that a condition has its required fields, a known status and no negative generation.
fn validate_complete(condition: &Value, path: &Path<'_>, errors: &mut Errors) {
    if condition.is_empty_at("type") {
        errors.required(&path.child("type"), "");
    }
    let statuses = ["False", "True", "Unknown"];
    errors.one_of(&path.child("status"), condition.text("status"), &statuses);
    let generation = condition.int("observedGeneration");
    errors.non_negative(&path.child("observedGeneration"), generation);
    for key in ["lastTransitionTime", "reason"] {
        if condition.is_empty_at(key) {
            errors.required(&path.child(key), "");
        }
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    fn check(conditions: &[Value]) -> Vec<String> {
        let mut errors = Errors::new();
        validate_conditions(conditions, &Path::new("c"), &mut errors);
        errors.finish().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn missing_fields_are_reported_after_malformed_ones() {
        let errors = check(&[json!({"observedGeneration": -1, "reason": "9"})]);
        assert!(errors[0].starts_with("c[0].reason: Invalid value"));
        assert_eq!(
            errors[1..],
            [
                "c[0].type: Required value",
                "c[0].status: Required value",
                "c[0].observedGeneration: Invalid value: -1: must be greater than or equal to 0",
                "c[0].lastTransitionTime: Required value",
            ]
        );
    }

    #[test]
    fn a_repeated_type_shows_the_whole_condition() {
        let condition = json!({"type": "A", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z", "reason": "R"});
        let expected = format!("c[1]: Duplicate value: {condition}");
        assert_eq!(check(&[condition.clone(), condition]), [expected]);
    }
}
