//! Validation of the fields that a PodGroup and its template in a Workload share.
//!
//! Invariant: of these fields only `minCount` can change.

use corten_json::Value;

use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::strategy::declared_immutable;
use crate::validation::declarative::{long_name, union};

/// The highest priority of a PodGroup before API level 38, which is the highest value of a user-defined PriorityClass.
const PRIORITY_MAX: i64 = 1_000_000_000;
const POLICIES: [&str; 2] = ["basic", "gang"];
const PREEMPTION_POLICIES: [&str; 2] = ["Never", "PreemptLowerPriority"];

/// Refuses the disruption mode `all` in a new PodGroup or template that is not a gang. Upstream reports this before the
/// errors of [`validate_new`].
pub(super) fn validate_disruption_mode(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    if spec.at("disruptionMode").has("all")
        && !spec.at("schedulingPolicy").has("gang")
        && Feature::PodGroupDisruptionModeValidation.is_on(errors.level())
    {
        errors.invalid_without_value(
            &path.child("disruptionMode"),
            r#"cannot have "all" disruption mode when scheduling policy is other than "gang""#,
        );
    }
}

pub(super) fn validate_new(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let policy = spec.at("schedulingPolicy");
    let at = path.child("schedulingPolicy");
    union(policy, &POLICIES, &at, errors);
    min_count(policy, &at, errors);
    if let Some(mode) = spec.opt("disruptionMode") {
        union(
            mode,
            &["single", "all"],
            &path.child("disruptionMode"),
            errors,
        );
    }
    optional_name(spec, "priorityClassName", path, errors);
    if let Some(priority) = spec.int("priority").filter(|it| *it > PRIORITY_MAX)
        && !Feature::PodGroupUnboundedPriority.is_on(errors.level())
    {
        let detail = format!("must be less than or equal to {PRIORITY_MAX}");
        errors.invalid(&path.child("priority"), priority, detail);
    }
    let key = "preemptionPolicy";
    if spec.has(key) && !PREEMPTION_POLICIES.contains(&spec.text(key)) {
        errors.not_supported(&path.child(key), spec.text(key), &PREEMPTION_POLICIES);
    }
}

pub(super) fn validate_change(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("schedulingPolicy");
    let policy = new.at("schedulingPolicy");
    let before = old.at("schedulingPolicy");
    union(policy, &POLICIES, &at, errors);
    if policy.has("basic") != before.has("basic") {
        errors.invalid(&at.child("basic"), &Value::Null, "field is immutable");
    }
    match (before.has("gang"), policy.has("gang")) {
        (false, true) => errors.invalid(
            &at.child("gang"),
            &Value::Null,
            "field cannot be set once created",
        ),
        (true, false) => errors.invalid(
            &at.child("gang"),
            &Value::Null,
            "field cannot be cleared once set",
        ),
        _ => min_count(policy, &at, errors),
    }
    // Compare these fields exactly. `declared_immutable` would treat a mode, which is an empty object, and an empty
    // policy as absent.
    for key in ["disruptionMode", "preemptionPolicy"] {
        if new.at(key) != old.at(key) {
            errors.invalid(&path.child(key), &Value::Null, "field is immutable");
        }
    }
    for key in ["priorityClassName", "priority"] {
        declared_immutable(new.at(key), old.at(key), &path.child(key), errors);
    }
}

/// Validates the required name in the field `key`. `check` returns the error messages for a malformed name.
pub(super) fn required_name(
    object: &Value,
    key: &str,
    check: fn(&str) -> Vec<String>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    match object.text(key) {
        "" => errors.required(&path.child(key), ""),
        name => errors.invalid_each(&path.child(key), name, check(name)),
    }
}

/// Validates the optional name in the field `key` of `object`. Unless it is empty, the name must be a DNS subdomain.
pub(super) fn optional_name(object: &Value, key: &str, path: &Path<'_>, errors: &mut Errors) {
    let name = object.text(key);
    if !name.is_empty() {
        errors.invalid_each(&path.child(key), name, long_name("", name));
    }
}

fn min_count(policy: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(gang) = policy.opt("gang") else {
        return;
    };
    let at = path.child("gang");
    let at = at.child("minCount");
    match gang.int("minCount").unwrap_or(0) {
        0 => errors.required(&at, ""),
        count @ ..0 => errors.invalid(&at, count, "must be greater than or equal to 1"),
        _ => {}
    }
}
