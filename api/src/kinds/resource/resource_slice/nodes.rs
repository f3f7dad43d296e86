//! Validation of the fields that say which nodes can access the devices of a ResourceSlice. Either the slice says so in
//! exactly one way, or each of its devices does.

use corten_json::Value;

use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::selectors::validate_node_selector;
use crate::validation::names;

const KEYS: [&str; 4] = [
    "nodeName",
    "nodeSelector",
    "allNodes",
    "perDeviceNodeSelection",
];
const PER_DEVICE: &str = "`perDeviceNodeSelection` is set to true in the ResourceSlice spec";

pub(super) fn validate_for_slice(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let given = ways(
        spec,
        "must be either unset or set to a non-empty string",
        path,
        errors,
    );
    require_one_term(spec, path, errors);
    let one = format!("exactly one of `{}` is required", KEYS.join("`, `"));
    require_one(&given, &one, ", but multiple fields are set", path, errors);
}

pub(super) fn validate_for_device(
    spec: &Value,
    device: &Value,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    if spec.flag("perDeviceNodeSelection") {
        let given = ways(device, "must not be empty", path, errors);
        if Feature::DRAStrictValidation.is_on(errors.level()) {
            require_one_term(device, path, errors);
        }
        let one = format!(
            "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {PER_DEVICE}"
        );
        require_one(&given, &one, "", path, errors);
    } else if KEYS.iter().any(|key| device.has(key)) {
        let detail =
            format!("`nodeName`, `nodeSelector` and `allNodes` can only be set if {PER_DEVICE}");
        errors.invalid(path, &Value::Null, detail);
    }
}

/// Validates the node selection fields (`nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection`) of a
/// ResourceSlice's spec or of a device, and returns the names of the fields that select nodes. `if_empty` is the error
/// for an empty string.
fn ways(holder: &Value, if_empty: &str, path: &Path<'_>, errors: &mut Errors) -> Vec<&'static str> {
    let mut given = Vec::new();
    for key in KEYS.into_iter().filter(|key| holder.has(key)) {
        let value = holder.at(key);
        let at = path.child(key);
        if value == "" {
            errors.invalid(&at, value, if_empty);
        } else if value.as_bool() == Some(false) {
            errors.invalid(&at, value, "must be either unset or set to true");
        } else {
            given.push(key);
            if let Some(name) = value.as_str() {
                errors.invalid_each(&at, name, names::subdomain(name, false));
            } else if value.is_object() {
                validate_node_selector(value, &at, errors);
            }
        }
    }
    given
}

/// Checks that the `nodeSelector` of a ResourceSlice's spec or of a device, if there is one, has exactly one term.
fn require_one_term(holder: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(selector) = holder.opt("nodeSelector")
        && selector.list("nodeSelectorTerms").len() != 1
    {
        errors.invalid(
            &path.child("nodeSelector").child("nodeSelectorTerms"),
            selector.at("nodeSelectorTerms"),
            "must have exactly one node selector term",
        );
    }
}

fn require_one(given: &[&str], rule: &str, if_more: &str, path: &Path<'_>, errors: &mut Errors) {
    match given {
        [] => errors.required(path, rule),
        [_] => {}
        _ => errors.invalid(
            path,
            format!("{{`{}`}}", given.join("`, `")),
            format!("{rule}{if_more}"),
        ),
    }
}
