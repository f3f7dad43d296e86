//! The admission of a hardened cluster. It closes the ways by which upstream lets the administrator of one namespace act on
//! the whole cluster: privileged pods, the system's priority classes, and the field `externalIPs` of a Service.
//!
//! Invariant: all three stay open in exactly the namespaces where Pod Security allows privileged pods, because such a pod can
//! do all of that anyway. Only who may label a Namespace can make it one of those.

use corten_api::json::Get;
use corten_api::kinds::scheduling::priority_class::SYSTEM_CLASSES;
use corten_api::status::Status;
use corten_json::Value;

use super::nodes::TRUSTED;
use super::pods::TOPOLOGY;
use super::{Review, pod_security};
use crate::registry::Registry;

/// Fails with 403 if a write adds something that is reserved for privileged namespaces. What an object already has stays.
pub(super) fn validate(
    registry: &Registry,
    review: &Review<'_>,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let reserved = if review.is("", "pods") || review.is("scheduling.k8s.io", "podgroups") {
        system_class(new).filter(|_| old.is_none())
    } else if review.is("", "services") {
        new_external_ip(new, old)
    } else {
        None
    };
    match reserved {
        Some(what) if !pod_security::allows_privileged(registry, review) => {
            Err(review.target.forbidden(&format!(
                "this cluster is hardened, and allows {what} only in namespaces with the label \
                 pod-security.kubernetes.io/enforce=privileged"
            )))
        }
        _ => Ok(()),
    }
}

/// Fails with 403 if a worker's mirror pod could count as a pod of a tenant or of an application. A node chooses the
/// namespace and the labels of its mirror pods freely, and Services and NetworkPolicies select pods by those.
pub(super) fn validate_mirror_pod(
    registry: &Registry,
    review: &Review<'_>,
    pod: &Value,
) -> Result<(), Status> {
    let labels = pod.at("metadata").at("labels").as_object();
    let mut keys = labels.into_iter().flat_map(|labels| labels.keys());
    if keys.all(|key| TOPOLOGY.contains(&&**key))
        && pod_security::allows_privileged(registry, review)
    {
        return Ok(());
    }
    Err(review.target.forbidden(&format!(
        "this cluster is hardened, and allows a mirror pod only without labels and in a privileged namespace, unless \
         its Node has the label {TRUSTED}"
    )))
}

fn system_class(pod: &Value) -> Option<String> {
    let class = pod.at("spec").text("priorityClassName");
    let is_system = SYSTEM_CLASSES.iter().any(|(name, _)| *name == class);
    is_system.then(|| format!("the priority class {class}"))
}

fn new_external_ip(service: &Value, old: Option<&Value>) -> Option<String> {
    let addresses = |service: &Value| -> std::collections::BTreeSet<String> {
        let list = service.at("spec").list("externalIPs").iter();
        list.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let known = old.map(addresses).unwrap_or_default();
    let is_new = !addresses(service).is_subset(&known);
    is_new.then(|| "new addresses in spec.externalIPs".to_owned())
}
