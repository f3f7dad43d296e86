//! Validation of resource names, such as `cpu` or `example.com/dongle`, and of the quantities that go with them.
//!
//! Invariant: this module alone says which names are standard or extended, which of them quotas and containers
//! may use, and which resources are counted in integers. Upstream has these lists in `pkg/apis/core/helper/helpers.go`.

use crate::field::errors::NOT_NEGATIVE;
use crate::field::{Errors, Path};
use crate::quantity::Quantity;
use crate::validation::names;

/// The prefix of the resource names for huge pages. The page size follows it, as in `hugepages-2Mi`.
pub(crate) const HUGE_PAGES: &str = "hugepages-";

/// The resource that limits the number of a pod's processes.
pub(crate) const PIDS: &str = "pids";

/// The resources that every container uses. A quota may also name them after `requests.` and `limits.`.
const COMPUTE: [&str; 3] = ["cpu", "ephemeral-storage", "memory"];

/// The names without a domain by which a quota limits a number of objects or ports.
const COUNTS: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// Checks that a resource name is well formed, and that it is a standard name or has a domain.
pub(crate) fn validate_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    let details = names::qualified_name(name);
    if !details.is_empty() {
        errors.invalid_each(path, name, details);
    } else if !name.contains('/') && !is_standard(name) {
        let detail = "must be a standard resource type or fully qualified";
        errors.invalid(path, name, detail);
    }
}

/// Checks the name of a resource that a container asks for.
pub(crate) fn validate_container_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    validate_name(name, path, errors);
    if !name.contains('/') && !is_standard_for_containers(name) {
        errors.invalid(path, name, "must be a standard resource for containers");
    } else if !is_native(name) && !is_extended_resource(name) {
        errors.invalid(path, name, "doesn't follow extended resource name standard");
    }
}

/// Checks the name of a resource that a quota limits.
pub(crate) fn validate_quota_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    validate_name(name, path, errors);
    if !name.contains('/') && !is_standard_for_quotas(name) {
        errors.invalid(path, name, "must be a standard resource for quota");
    }
}

/// Checks that a quantity of the resource `name` is not negative, and is an integer if the resource cannot be divided.
pub(crate) fn validate_quantity(
    name: &str,
    quantity: Quantity,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    if quantity.is_negative() {
        errors.invalid(path, quantity.to_string(), NOT_NEGATIVE);
    }
    if is_indivisible(name) && !quantity.is_integer() {
        errors.invalid(path, quantity.to_string(), "must be an integer");
    }
}

/// Whether `name` is one of the names without a domain that a quota may use.
pub(crate) fn is_standard_for_quotas(name: &str) -> bool {
    if let Some(requested) = name.strip_prefix("requests.") {
        return requested == "storage" || is_standard_for_containers(requested);
    }
    if let Some(limited) = name.strip_prefix("limits.") {
        return COMPUTE.contains(&limited);
    }
    COUNTS.contains(&name) || is_standard_for_containers(name)
}

/// Whether `name` is an extended resource, which operators or device plugins advertise, such as `example.com/dongle`.
pub fn is_extended_resource(name: &str) -> bool {
    !is_native(name) && !name.starts_with("requests.")
}

/// Whether Kubernetes owns the resource name `name`: it has no domain, or one that ends in `kubernetes.io`.
pub(crate) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether a container's request for the resource `name` may be lower than its limit.
pub(crate) fn may_overcommit(name: &str) -> bool {
    is_native(name) && !name.starts_with(HUGE_PAGES)
}

fn is_standard(name: &str) -> bool {
    name == "storage" || is_standard_for_quotas(name)
}

fn is_standard_for_containers(name: &str) -> bool {
    COMPUTE.contains(&name) || name.starts_with(HUGE_PAGES)
}

/// Whether the resource `name` is counted in integers. A quota's `count/jobs.batch` has the form of an extended resource.
fn is_indivisible(name: &str) -> bool {
    COUNTS.contains(&name) || name == PIDS || is_extended_resource(name)
}
