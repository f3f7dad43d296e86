//! The spec of a ResourceClaim or its template: device requests, constraints and configuration.

use corten_json::Value;

use super::checks::{
    bounded, capacities, configuration, fully_qualified_name, label, selectors, unique,
};
use super::taints::{default_tolerations, validate_tolerations};
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, default_to, items_at, set};
use crate::rules::devices::selector::Compiler;
use crate::validation::declarative::unique_by;
use crate::validation::names;

/// The maximum number of requests in a ResourceClaim. It is also the maximum number of devices that can be allocated to
/// a claim.
pub(super) const REQUESTS_MAX: usize = 32;
pub(super) const CONFIGS_MAX: usize = 32;
const CONSTRAINTS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
/// The error for a device constraint that names no attribute. The text is upstream's
/// (`pkg/apis/resource/validation/validation.go`), and speaks of multiple fields although none is set.
const NO_ATTRIBUTE: &str = r#"exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields are set"#;
const REFERENCE: &str = "must be the name of a request in the claim or the name of a request and a subrequest \
    separated by '/'";

/// Fills in the defaults of each device request in a ResourceClaim's spec: the allocation mode, the device count and
/// the operators of tolerations.
pub(super) fn default_spec(spec: &mut Value) {
    let Some(devices) = spec.get_mut("devices") else {
        return;
    };
    for request in items_at(devices, "requests") {
        if let Some(exactly) = request.get_mut("exactly") {
            default_request(exactly);
        }
        items_at(request, "firstAvailable").for_each(default_request);
    }
}

fn default_request(request: &mut Value) {
    if !request.is_object() {
        return;
    }
    default_tolerations(request);
    default_to(request, "allocationMode", "ExactCount");
    let none = request.int("count").unwrap_or(0) == 0;
    if request.text("allocationMode") == "ExactCount" && none {
        set(request, "count", 1);
    }
}

/// The names of a ResourceClaim's requests, each with the names of its subrequests. Constraints, configurations and
/// allocation results refer to requests by these names.
pub(super) struct RequestNames<'a>(Vec<(&'a str, Vec<&'a str>)>);

impl<'a> RequestNames<'a> {
    /// Collects the names of the requests and subrequests in a ResourceClaim's spec.
    pub(super) fn of(spec: &'a Value) -> Self {
        let requests = spec.at("devices").list("requests").iter();
        let names = requests.map(|request| {
            let alternatives = request.list("firstAvailable").iter();
            let alternatives = alternatives.map(|alternative| alternative.text("name"));
            (request.text("name"), alternatives.collect())
        });
        Self(names.collect())
    }

    fn contains(&self, reference: &str) -> bool {
        let (name, alternative) = match reference.split_once('/') {
            None => (reference, None),
            Some((name, alternative)) => (name, Some(alternative)),
        };
        let mut requests = self.0.iter().filter(|(known, _)| *known == name);
        requests.any(|(_, known)| alternative.is_none_or(|name| known.contains(&name)))
    }

    /// Checks that `reference` names one of the ResourceClaim's requests, as `request` or `request/subrequest`.
    pub(super) fn check(&self, reference: &str, path: &Path<'_>, errors: &mut Errors) {
        let segments: Vec<&str> = reference.split('/').collect();
        if segments.len() > 2 {
            errors.invalid(path, reference, REFERENCE);
            return;
        }
        for segment in segments {
            label(segment, path, errors);
        }
        if !self.contains(reference) {
            errors.invalid(path, reference, REFERENCE);
        }
    }

    /// Checks that each of `references` names one of the ResourceClaim's requests, and that none is repeated.
    pub(super) fn check_all(&self, references: &[Value], path: &Path<'_>, errors: &mut Errors) {
        let references = bounded(references, REQUESTS_MAX, path, errors);
        let texts = || references.iter().map(|r| r.as_str().unwrap_or(""));
        for (i, reference) in texts().enumerate() {
            self.check(reference, &path.index(i), errors);
        }
        unique(texts(), path, errors);
    }
}

/// Validates the spec of a new ResourceClaim or ResourceClaimTemplate.
pub(super) fn validate_spec(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let path = path.child("devices");
    let devices = spec.at("devices");
    let known = RequestNames::of(spec);
    let at = path.child("requests");
    let requests = bounded(devices.list("requests"), REQUESTS_MAX, &at, errors);
    let compiler = &mut Compiler::new(errors.level());
    for (i, request) in requests.iter().enumerate() {
        validate_request(request, compiler, &at.index(i), errors);
    }
    unique_by(requests, &["name"], &at, errors);
    let at = path.child("constraints");
    let constraints = bounded(devices.list("constraints"), CONSTRAINTS_MAX, &at, errors);
    for (i, constraint) in constraints.iter().enumerate() {
        let at = at.index(i);
        known.check_all(constraint.list("requests"), &at.child("requests"), errors);
        validate_attribute_names(constraint, &at, errors);
    }
    let at = path.child("config");
    let configs = bounded(devices.list("config"), CONFIGS_MAX, &at, errors);
    for (i, config) in configs.iter().enumerate() {
        let at = at.index(i);
        known.check_all(config.list("requests"), &at.child("requests"), errors);
        configuration(config, false, &at, errors);
    }
}

fn validate_attribute_names(constraint: &Value, path: &Path<'_>, errors: &mut Errors) {
    let keys = ["matchAttribute", "distinctAttribute"];
    for key in keys.into_iter().filter(|key| constraint.has(key)) {
        fully_qualified_name(constraint.text(key), &path.child(key), errors);
    }
    if keys.iter().any(|key| constraint.has(key)) {
        return;
    }
    if Feature::DRAConsumableCapacity.is_on(errors.level()) {
        errors.required(path, NO_ATTRIBUTE)
    } else {
        errors.required(&path.child("matchAttribute"), "")
    }
}

fn validate_request(
    request: &Value,
    compiler: &mut Compiler,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    label(request.text("name"), &path.child("name"), errors);
    let either = "exactly one of `exactly` or `firstAvailable` is required";
    let alternatives = request.list("firstAvailable");
    match (request.opt("exactly"), alternatives.is_empty()) {
        (None, true) => errors.required(path, either),
        (Some(_), false) => {
            let detail = format!("{either}, but multiple fields are set");
            errors.invalid(path, &Value::Null, detail);
        }
        (Some(exactly), true) => {
            validate_devices(exactly, compiler, &path.child("exactly"), errors)
        }
        (None, false) => {
            let at = path.child("firstAvailable");
            let alternatives = bounded(alternatives, ALTERNATIVES_MAX, &at, errors);
            for (i, alternative) in alternatives.iter().enumerate() {
                let at = at.index(i);
                label(alternative.text("name"), &at.child("name"), errors);
                validate_devices(alternative, compiler, &at, errors);
            }
            unique_by(alternatives, &["name"], &at, errors);
        }
    }
}

fn validate_devices(
    request: &Value,
    compiler: &mut Compiler,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let class = request.text("deviceClassName");
    let at = path.child("deviceClassName");
    if class.is_empty() {
        errors.required(&at, "");
    } else {
        errors.invalid_each(&at, class, names::subdomain(class, false));
    }
    selectors(
        request.list("selectors"),
        compiler,
        &path.child("selectors"),
        errors,
    );
    let count = request.int("count").unwrap_or(0);
    let at = path.child("count");
    match request.text("allocationMode") {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.invalid(&at, count, detail);
        }
        "ExactCount" if count <= 0 => errors.invalid(&at, count, "must be greater than zero"),
        "All" | "ExactCount" => {}
        mode => errors.not_supported(&path.child("allocationMode"), mode, &["All", "ExactCount"]),
    }
    validate_tolerations(request, path, errors);
    let at = path.child("capacity");
    capacities(request.at("capacity"), "requests", &at, errors);
}
