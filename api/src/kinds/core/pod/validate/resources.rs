//! Validation of the resource requests, limits and claims of a pod and its containers.

use std::collections::{BTreeMap, BTreeSet};

use corten_json::Value;

use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::quantity::Quantity;
use crate::rules::resources::{Field, is_limit_only, limits_above_pod, of_containers};
use crate::rules::{json, quota};
use crate::strategy::disabled::ABOVE_POD_LIMIT;
use crate::validation::names;
use crate::validation::resources::{
    HUGE_PAGES, PIDS, may_overcommit, validate_container_name, validate_name, validate_quantity,
};

/// Checks the `resources` of a container.
pub(crate) fn resources(resources: &Value, path: &Path<'_>, errors: &mut Errors) {
    requirements(resources, validate_container_name, path, errors);
}

/// Checks the `resources` of a container or of a whole pod. `check_name` says which resource names are allowed there.
fn requirements(
    resources: &Value,
    check_name: fn(&str, &Path<'_>, &mut Errors),
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let limits_path = path.child("limits");
    let requests_path = path.child("requests");
    let mut huge_pages = false;
    let mut ordinary = false;
    for (key, at) in [("limits", &limits_path), ("requests", &requests_path)] {
        for (name, raw) in resources.entries(key) {
            let found = errors.len();
            check_name(name, &at.key(name), errors);
            let is_allowed = errors.len() == found;
            quantity(name, raw, &at.key(name), errors);
            if key == "requests" && is_limit_only(name) && is_allowed {
                let detail = format!("{name} may only be specified in limits, not requests");
                errors.forbidden(&at.key(name), detail);
            }
            huge_pages |= name.starts_with(HUGE_PAGES);
            ordinary |= matches!(name, "cpu" | "memory");
        }
    }
    let requests = resources.entries("requests");
    for (name, request) in requests.filter(|(name, _)| !is_limit_only(name)) {
        let limit = resources.at("limits").opt(name);
        request_within_limit(name, request, limit, &limits_path, &requests_path, errors);
    }
    if huge_pages && !ordinary {
        errors.forbidden(path, "HugePages require cpu or memory");
    }
}

/// Validates a container's `resizePolicy`.
pub(super) fn resize_policy(
    policies: &[Value],
    pod_restart_policy: &str,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let mut seen = BTreeSet::new();
    for (i, policy) in policies.iter().enumerate() {
        let name = policy.text("resourceName");
        let restart = policy.text("restartPolicy");
        if !seen.insert(name) {
            errors.duplicate(&path.index(i), name);
        }
        errors.one_of(path, name, &["cpu", "memory"]);
        errors.one_of(path, restart, &["NotRequired", "RestartContainer"]);
        if pod_restart_policy == "Never" && restart != "NotRequired" {
            let detail = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            errors.invalid(path, restart, detail);
        }
    }
}

/// Validates a pod's `spec.overhead`, which comes from its RuntimeClass.
pub(super) fn overhead(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let path = path.child("overhead");
    for (name, raw) in spec.entries("overhead") {
        validate_container_name(name, &path.key(name), errors);
        quantity(name, raw, &path.key(name), errors);
    }
}

fn request_within_limit(
    name: &str,
    request: &Value,
    limit: Option<&Value>,
    limits_path: &Path<'_>,
    requests_path: &Path<'_>,
    errors: &mut Errors,
) {
    let Some(limit) = limit else {
        if !may_overcommit(name) {
            errors.required(
                limits_path,
                "Limit must be set for non overcommitable resources",
            );
        }
        return;
    };
    let (Ok(wanted), Ok(limit)) = (Quantity::from_json(request), Quantity::from_json(limit)) else {
        return;
    };
    if wanted != limit && !may_overcommit(name) {
        let detail = format!("must be equal to {name} limit of {limit}");
        errors.invalid(requests_path, wanted.to_string(), detail);
    } else if wanted > limit {
        let detail = format!("must be less than or equal to {name} limit of {limit}");
        errors.invalid(requests_path, wanted.to_string(), detail);
    }
}

/// Checks the name of a resource in a pod's pod-level `spec.resources`.
fn pod_resource_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    if name == PIDS {
        return;
    }
    let found = errors.len();
    validate_name(name, path, errors);
    let is_supported = matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES);
    if errors.len() == found && !is_supported {
        errors.not_supported(path, name, &["cpu", HUGE_PAGES, "memory"]);
    }
}

/// Validates a quantity that a pod asks for. An amount of huge pages must be a multiple of the page size.
fn quantity(name: &str, raw: &Value, path: &Path<'_>, errors: &mut Errors) {
    let quantity = match Quantity::from_json(raw) {
        Ok(quantity) => quantity,
        Err(error) => return errors.invalid(path, raw, error.to_string()),
    };
    validate_quantity(name, quantity, path, errors);
    let page = name.strip_prefix(HUGE_PAGES).map(Value::from);
    let page = page.and_then(|size| Quantity::from_json(&size).ok());
    if page.is_some_and(|page| page.value() > 0 && quantity.value() % page.value() != 0) {
        let detail = format!("{quantity} is not positive integer multiple of {name}");
        errors.invalid(path, quantity.to_string(), detail);
    }
}

/// Validates a container's `resources.claims`. Each entry must name one of the pod's `resourceClaims`, which `of_pod`
/// holds by name, and must not overlap with another entry.
pub(super) fn claims(
    container: &Value,
    of_pod: &BTreeMap<&str, &Value>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let claims = container.at("resources").list("claims");
    let at = path.child("resources");
    let at = at.child("claims");
    let mut requests_of: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (i, claim) in claims.iter().enumerate() {
        let name = claim.text("name");
        let request = claim.text("request");
        if name.is_empty() {
            errors.required(&at.index(i), "");
            continue;
        }
        // An entry without `request` uses all requests of the resource claim, so it overlaps with any other entry for
        // that claim.
        let before = requests_of.entry(name).or_default();
        let overlaps = before.contains("") || (request.is_empty() && !before.is_empty());
        if !before.insert(request) || overlaps {
            errors.duplicate(&at.index(i), name);
        }
        if !of_pod.contains_key(name) {
            errors.not_found(&at.index(i), name);
        }
    }
}

/// Validates a pod's `spec.resourceClaims`, with which it claims devices.
pub(super) fn pod_claims(claims: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (i, claim) in claims.iter().enumerate() {
        let at = path.index(i);
        let name = claim.text("name");
        if name.is_empty() {
            errors.required(&at.child("name"), "");
        } else if !seen.insert(name) {
            errors.duplicate(&at.child("name"), name);
        } else {
            errors.invalid_each(&at.child("name"), name, names::label(name, false));
        }
        let sources = ["resourceClaimName", "resourceClaimTemplateName"];
        let given = sources.iter().filter(|key| claim.has(key));
        match given.count() {
            0 => {
                let detail =
                    "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
                errors.invalid(&at, claim, detail);
            }
            1 => {}
            _ => {
                let detail = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified";
                errors.invalid(&at, claim, detail);
            }
        }
        for key in sources {
            if let Some(name) = claim.opt_text(key) {
                errors.invalid_each(&at.child(key), name, names::subdomain(name, false));
            }
        }
    }
}

/// Validates pod-level resources (KEP-2837): requests must cover the containers' total, and limits each container's
/// limit.
pub(super) fn pod_level(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(pod_level) = spec.opt("resources") else {
        return;
    };
    let at = path.child("resources");
    if pod_level.has("claims") {
        let detail = "claims may not be set for Resources at pod-level";
        errors.forbidden(&at.child("claims"), detail);
    }
    requirements(pod_level, pod_resource_name, &at, errors);
    if pod_level.at("limits").has(PIDS) {
        let detail = "requires the PerPodPIDLimit feature gate";
        errors.forbidden(&at.child("limits").key(PIDS), detail);
    }
    let typed = json::spec_resources(spec);
    let requests = quota::quantities(pod_level.at("requests"));
    let list = at.child("requests");
    for (name, sum) in of_containers(&typed, Field::Requests) {
        if let Some(own) = requests.get(name).filter(|own| **own < sum) {
            let detail =
                format!("must be greater than or equal to aggregate container requests of {sum}");
            errors.invalid(&list.key(name), own.to_string(), detail);
        }
    }
    let list = at.child("containers");
    for (i, container) in typed.containers.iter().enumerate() {
        for (name, limit, of_pod) in limits_above_pod(&typed, container) {
            let detail = format!("{ABOVE_POD_LIMIT} {of_pod}");
            let item = list.index(i);
            errors.invalid(&item.key(name).child("limits"), limit.to_string(), detail);
        }
    }
    if !Feature::PodLevelResourcesFixInitContainerLimits.is_on(errors.level()) {
        return;
    }
    let list = path.child("initContainers");
    for (i, container) in typed.init_containers.iter().flatten().enumerate() {
        for (name, limit, of_pod) in limits_above_pod(&typed, container) {
            let detail = format!("{ABOVE_POD_LIMIT} {of_pod}");
            let item = list.index(i);
            let limits = item.child("resources.limits");
            errors.invalid(&limits.key(name), limit.to_string(), detail);
        }
    }
}
