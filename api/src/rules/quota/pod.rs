//! The quota usage and scopes of a pod.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Quantities, one};
use crate::kinds::value::Get;
use crate::rules::json;
use crate::rules::qos::QosClass;
use crate::rules::resources::{Field, in_use};
use crate::selector::Operator;

/// The pod's quota usage; empty if it is terminal.
pub(super) fn usage(pod: &Value) -> Quantities {
    if json::is_terminal(pod) {
        return Quantities::new();
    }
    let mut quantities = Quantities::from([("pods".to_owned(), one())]);
    let pod = json::pod_resources(pod);
    for (name, quantity) in in_use(&pod, Field::Requests) {
        if is_native(name) {
            quantities.insert(name.to_owned(), quantity);
        }
        // Extended resources are tracked only under `requests.`.
        quantities.insert(format!("requests.{name}"), quantity);
    }
    for (name, quantity) in in_use(&pod, Field::Limits) {
        if is_native(name) && !name.starts_with("hugepages-") {
            quantities.insert(format!("limits.{name}"), quantity);
        }
    }
    quantities
}

fn is_native(name: &str) -> bool {
    matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-")
}

/// Lists the CPU and memory quota names that some containers do not specify, with those containers. Empty if there are
/// none.
pub fn missing<'a>(pod: &Value, names: impl Iterator<Item = &'a String>) -> String {
    let spec = pod.at("spec");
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
        if !matches!(plain, "cpu" | "memory") || spec.at("resources").at(which).has(plain) {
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
    let term = |(name, containers): (&&str, &BTreeSet<&str>)| {
        let containers: Vec<&str> = containers.iter().copied().collect();
        format!("{name} for: {}", containers.join(","))
    };
    missing.iter().map(term).collect::<Vec<_>>().join("; ")
}

/// Whether a pod is in a scope.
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
