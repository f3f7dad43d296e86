//! Lets an update keep a value that validation rejects in new objects, such as the toleration operators `Gt` and `Lt`.
//! As with fields behind a disabled feature gate, a stored object that already uses such a value may keep it.

use std::collections::BTreeMap;

use corten_json::Value;

use crate::field::{Errors, FieldError};
use crate::json::Get;
use crate::rules::json::{restarting_init_policies, spec_resources};
use crate::rules::resources::limits_above_pod;

/// The start of the error's detail for a container's limit that exceeds the pod-level limit.
pub(crate) const ABOVE_POD_LIMIT: &str = "must be less than or equal to pod limits of";

/// Drops the validation errors for values that new objects may not use, such as the toleration operators `Gt` and `Lt`,
/// if the stored object `old` already uses such a value.
pub(crate) fn allow_values_in_use(errors: &mut Errors, old: &Value) {
    // Caches whether the stored object already uses the value that an error rejects. Errors whose paths differ only in
    // list indexes share one entry, so that `old` is not searched again for each list item.
    let mut is_in_use = BTreeMap::new();
    let mut has_high_init_limit = None;
    errors.retain(|error| {
        if error.detail.starts_with(ABOVE_POD_LIMIT) && error.path.contains(".initContainers[") {
            let spec = spec_before(error, ".initContainers[", old);
            return !*has_high_init_limit.get_or_insert_with(|| init_limit_exceeds_pod(spec));
        }
        let field = error.path.replace(|c: char| c.is_ascii_digit(), "");
        let key = (field, error.value.as_ref().is_some_and(is_comparison));
        !*is_in_use.entry(key).or_insert_with(|| {
            rejects_comparison(error, old) || rejects_legacy_pod_value(error, old)
        })
    });
}

/// The pod spec in the stored object `old` that a validation error is about. It is found by following the part of the
/// error's path that comes before `list`, such as `.volumes[`. Null if `old` has nothing at that path.
fn spec_before<'a>(error: &FieldError, list: &str, old: &'a Value) -> &'a Value {
    let spec = error.path.split_once(list).map_or("", |(spec, _)| spec);
    spec.split('.').fold(old, |it, step| it.at(step))
}

fn rejects_legacy_pod_value(error: &FieldError, old: &Value) -> bool {
    if error.path.ends_with("].image.reference") {
        let volumes = spec_before(error, ".volumes[", old).list("volumes");
        return volumes
            .iter()
            .filter_map(|it| it.opt("image"))
            .any(|it| it.is_empty_at("reference"));
    }
    let init = spec_before(error, ".initContainers[", old).list("initContainers");
    error.path.contains("].resizePolicy[")
        && error.path.ends_with("].restartPolicy")
        && init
            .iter()
            .flat_map(restarting_init_policies)
            .next()
            .is_some()
}

/// Whether an init container of the pod spec has a limit above the pod-level limit.
fn init_limit_exceeds_pod(spec: &Value) -> bool {
    let spec = spec_resources(spec);
    let mut containers = spec.init_containers.iter().flatten();
    containers.any(|container| limits_above_pod(&spec, container).next().is_some())
}

fn is_comparison(operator: &Value) -> bool {
    operator == "Gt" || operator == "Lt"
}

fn rejects_comparison(error: &FieldError, old: &Value) -> bool {
    let before = spec_before(error, ".tolerations[", old).list("tolerations");
    error.path.ends_with("].operator")
        && error.value.as_ref().is_some_and(is_comparison)
        && before.iter().any(|it| is_comparison(it.at("operator")))
}
