//! The quota usage and scopes of a pod.

use std::collections::{BTreeMap, BTreeSet};

use corten_json::Value;
use jiff::{SignedDuration, Timestamp};

use super::{Quantities, one};
use crate::features::Feature;
use crate::json::Get;
use crate::level::ApiLevel;
use crate::messages::quota::Unspecified;
use crate::meta;
use crate::rules::devices::extended::is_device_resource;
use crate::rules::json;
use crate::rules::qos::QosClass;
use crate::rules::resources::{Field, in_use};
use crate::selector::Operator;

/// The pod's quota usage at the time `now`. Empty if the pod is terminal, or was deleted so long ago that `released_at`
/// has passed.
pub(super) fn usage(pod: &Value, now: Timestamp) -> Quantities {
    if json::is_terminal(pod) || released_at(pod).is_some_and(|time| time <= now) {
        return Quantities::new();
    }
    let mut quantities = Quantities::new();
    let pod = json::pod_resources(pod);
    for (name, quantity) in in_use(&pod, Field::Requests) {
        quantities.insert(name.to_owned(), quantity);
        quantities.insert(format!("requests.{name}"), quantity);
    }
    for (name, quantity) in in_use(&pod, Field::Limits) {
        quantities.insert(format!("limits.{name}"), quantity);
    }
    quantities.retain(|name, _| is_tracked(name));
    quantities.insert("pods".to_owned(), one());
    quantities
}

/// The time at which a pod that is being deleted stops counting against quota even if it still exists, for example
/// because its node is unreachable. This is one grace period after the pod's `deletionTimestamp`. `None` if the pod is
/// not being deleted.
pub fn released_at(pod: &Value) -> Option<Timestamp> {
    let grace = SignedDuration::from_secs(meta::deletion_grace_seconds(pod)?);
    meta::parse_time(meta::deletion_timestamp(pod))?
        .checked_add(grace)
        .ok()
}

/// Whether the ResourceQuota resource `name` is one whose usage is the sum of the pods' requests or limits.
pub(super) fn is_tracked(name: &str) -> bool {
    let overcommitted = |name: &str| matches!(name, "cpu" | "memory" | "ephemeral-storage");
    let native = |name: &str| overcommitted(name) || name.starts_with("hugepages-");
    match name.split_once('.') {
        Some(("requests", name)) => native(name) || is_device_resource(name),
        Some(("limits", name)) => overcommitted(name),
        _ => native(name),
    }
}

/// Finds the CPU and memory resources among a quota's `names` that some of the pod's containers do not specify. Returns
/// a message that lists each such resource with those containers, or an empty string if nothing is missing.
///
/// The containers need not specify a request or limit that the pod has at the pod level. Below API level 38, any
/// pod-level request or limit excuses them from all.
pub fn missing<'a>(
    pod: &Value,
    names: impl Iterator<Item = &'a String>,
    level: ApiLevel,
) -> String {
    let spec = pod.at("spec");
    let pod_level = spec.at("resources");
    let has_pod_level = !pod_level.is_empty_at("requests") || !pod_level.is_empty_at("limits");
    if has_pod_level && !Feature::PodLevelQuotaConstraints.is_on(level) {
        return String::new();
    }
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let containers = || {
        let init = spec.list("initContainers").iter();
        spec.list("containers").iter().chain(init)
    };
    for name in names {
        let (which, plain) = match name.split_once('.') {
            Some((which @ ("requests" | "limits"), plain)) => (which, plain),
            None => ("requests", name.as_str()),
            Some(_) => continue,
        };
        if !matches!(plain, "cpu" | "memory") || pod_level.at(which).has(plain) {
            continue;
        }
        let without =
            containers().filter(|container| !container.at("resources").at(which).has(plain));
        for container in without {
            missing
                .entry(name)
                .or_default()
                .insert(container.text("name"));
        }
    }
    Unspecified::list(&missing)
}

/// Whether a pod matches a ResourceQuota's scope, such as `BestEffort`. `operator` and `values` are used only by the
/// scope `PriorityClass`.
pub(super) fn in_scope(pod: &Value, scope: &str, operator: Operator, values: &[&str]) -> bool {
    let spec = pod.at("spec");
    match scope {
        "BestEffort" => json::qos_class(spec) == QosClass::BestEffort,
        "NotBestEffort" => json::qos_class(spec) != QosClass::BestEffort,
        "Terminating" => spec.has("activeDeadlineSeconds"),
        "NotTerminating" => !spec.has("activeDeadlineSeconds"),
        "PriorityClass" => {
            let class = spec.text("priorityClassName");
            operator.accepts(values, (!class.is_empty()).then_some(class))
        }
        "CrossNamespacePodAffinity" => reaches_other_namespaces(spec),
        _ => false,
    }
}

fn reaches_other_namespaces(spec: &Value) -> bool {
    let affinity = spec.at("affinity");
    let reaches = |term: &Value| {
        !term.list("namespaces").is_empty() || !term.at("namespaceSelector").is_null()
    };
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let kind = affinity.at(kind);
        let required = kind
            .list("requiredDuringSchedulingIgnoredDuringExecution")
            .iter();
        let preferred = kind
            .list("preferredDuringSchedulingIgnoredDuringExecution")
            .iter();
        required.into_iter().any(reaches)
            || preferred
                .into_iter()
                .any(|weighted| reaches(weighted.at("podAffinityTerm")))
    })
}
