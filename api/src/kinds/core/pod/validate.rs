//! Validation of the spec of a pod or pod template. Simple fields are checked here; containers, volumes and the rest
//! have a submodule each.

mod affinity;
mod container;
mod env;
mod network;
mod probe;
mod resources;
mod scheduling;
mod security;
mod system;
mod volume;

use std::collections::HashSet;

use corten_json::Value;

pub(crate) use resources::resources as validate_resources;
pub(crate) use scheduling::taint_effect as validate_taint_effect;
pub(crate) use scheduling::tolerations as validate_tolerations;
pub(super) use security::devices_of_pod as validate_devices_of_pod;
pub(super) use volume::of_pod as validate_volumes_of_pod;

use crate::field::{ErrorKind, Errors, FieldError, Path};
use crate::json::Get;
use crate::strategy::object_meta::validate_labels;
use crate::validation::names;

/// The largest value of a 32-bit integer field in the API.
pub(super) const INT32_MAX: i64 = i32::MAX as i64;

/// Validates the spec of a pod or pod template. The defaults must have been applied already.
pub fn validate_spec(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    if !spec.has("terminationGracePeriodSeconds") {
        errors.required(&path.child("terminationGracePeriodSeconds"), "");
    }
    let volumes = volume::volumes(spec.list("volumes"), &path.child("volumes"), errors);
    container::containers(spec, &volumes, path, errors);
    volume::files_of_variables(spec, path, errors);
    let policy = spec.text("restartPolicy");
    errors.one_of(
        &path.child("restartPolicy"),
        policy,
        &["Always", "OnFailure", "Never"],
    );
    network::dns(spec, path, errors);
    validate_labels(spec.at("nodeSelector"), &path.child("nodeSelector"), errors);
    security::pod(spec, path, errors);
    affinity::affinity(spec.at("affinity"), &path.child("affinity"), errors);
    scheduling::readiness_gates(
        spec.list("readinessGates"),
        &path.child("readinessGates"),
        errors,
    );
    let spread = path.child("topologySpreadConstraints");
    scheduling::spread(spec.list("topologySpreadConstraints"), &spread, errors);
    scheduling::gates(
        spec.list("schedulingGates"),
        &path.child("schedulingGates"),
        errors,
    );
    scheduling::group(spec, path, errors);
    for key in [
        "serviceAccountName",
        "nodeName",
        "priorityClassName",
        "runtimeClassName",
    ] {
        let name = spec.text(key);
        if !name.is_empty() {
            errors.invalid_each(&path.child(key), name, names::subdomain(name, false));
        }
    }
    active_deadline(spec, path, errors);
    network::host_names(spec, path, errors);
    network::pod_network(spec, path, errors);
    scheduling::tolerations(spec.list("tolerations"), &path.child("tolerations"), errors);
    network::host_aliases(spec.list("hostAliases"), &path.child("hostAliases"), errors);
    if let Some(policy) = spec.opt_text("preemptionPolicy") {
        errors.one_of(
            &path.child("preemptionPolicy"),
            policy,
            &["PreemptLowerPriority", "Never"],
        );
    }
    resources::overhead(spec, path, errors);
    resources::pod_level(spec, path, errors);
    let claims = path.child("resourceClaims");
    resources::pod_claims(spec.list("resourceClaims"), &claims, errors);
    system::system(spec, path, errors);
}

/// Validates a pod's whole spec if an update changes any part of it. Errors that `old` has too are tolerated, because
/// an earlier release accepted that spec.
pub(super) fn changed_spec(new: &Value, old: &Value, errors: &mut Errors) {
    if new == old {
        return;
    }
    let level = errors.level();
    let errors_of = |spec| {
        let mut found = Errors::at(level);
        validate_spec(spec, &Path::new("spec"), &mut found);
        found.finish()
    };
    let found = errors_of(new);
    if found.is_empty() {
        return;
    }
    let stored: HashSet<FieldError> = errors_of(old).into_iter().collect();
    for error in found {
        // Report the errors that the old spec did not have. An `Internal` error is always reported: it stands for
        // errors that were left out because there were too many, and those cannot be compared with the old spec's
        // errors.
        if error.kind == ErrorKind::Internal || !stored.contains(&error) {
            errors.push(error);
        }
    }
}

fn active_deadline(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(seconds) = spec.int("activeDeadlineSeconds")
        && !(1..=INT32_MAX).contains(&seconds)
    {
        let detail = format!("must be between 1 and {INT32_MAX}, inclusive");
        errors.invalid(&path.child("activeDeadlineSeconds"), seconds, detail);
    }
}

/// Rejects a user or group ID that is negative or does not fit into a signed 32-bit integer.
fn id(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(number) = value.as_i64()
        && !(0..=INT32_MAX).contains(&number)
    {
        errors.invalid(
            path,
            number,
            format!("must be between 0 and {INT32_MAX}, inclusive"),
        );
    }
}
