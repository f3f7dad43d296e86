//! What pods and nodes are to each other: labels that select, taints that are tolerated, resources that are handed out. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Node, NodeSelectorRequirement, NodeSelectorTerm, PodSpec, Taint, Toleration,
};

/// The only field that the terms of a node affinity may ask for.
pub const NAME_FIELD: &str = "metadata.name";

/// Whether a resource is one that operators or device plugins give to nodes, such as `example.com/dongle`.
pub fn is_extended_resource(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
}

/// Whether the node selector and one of the affinity's required terms take the node.
pub fn is_selected(spec: &PodSpec, node: &Node) -> bool {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let none = BTreeMap::new();
    let labels = node.metadata.labels.as_ref().unwrap_or(&none);
    let mut wanted = spec.node_selector.iter().flatten();
    if !wanted.all(|(key, value)| labels.get(key) == Some(value)) {
        return false;
    }
    let affinity = spec
        .affinity
        .as_ref()
        .and_then(|a| a.node_affinity.as_ref());
    let required = affinity.and_then(|a| {
        a.required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    required.is_none_or(|required| {
        let mut terms = required.node_selector_terms.iter();
        terms.any(|term| takes(term, name, labels))
    })
}

/// An empty term takes nothing.
fn takes(term: &NodeSelectorTerm, name: &str, labels: &BTreeMap<String, String>) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    if expressions.is_empty() && fields.is_empty() {
        return false;
    }
    let label = |wanted: &NodeSelectorRequirement| {
        meets(wanted, labels.get(&wanted.key).map(String::as_str))
    };
    // A field has one value, so more than one, or another operator, is a term that takes nothing.
    let field = |wanted: &NodeSelectorRequirement| {
        let values = wanted.values.as_deref().unwrap_or_default();
        let value = (wanted.key == NAME_FIELD).then_some(name);
        values.len() == 1
            && matches!(wanted.operator.as_str(), "In" | "NotIn")
            && meets(wanted, value)
    };
    expressions.iter().all(label) && fields.iter().all(field)
}

fn meets(wanted: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let values = wanted.values.as_deref().unwrap_or_default();
    let listed = |value: &str| values.iter().any(|listed| listed == value);
    let compared = || {
        let (left, right) = (value?.parse::<i64>().ok()?, values.first()?.parse().ok()?);
        Some(left.cmp(&right))
    };
    match wanted.operator.as_str() {
        "In" => value.is_some_and(listed),
        "NotIn" => !value.is_some_and(listed),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => compared().is_some_and(std::cmp::Ordering::is_gt),
        "Lt" => compared().is_some_and(std::cmp::Ordering::is_lt),
        _ => false, // validation lets no other in
    }
}

/// Whether a toleration is about a taint.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let effect = toleration
        .effect
        .as_deref()
        .filter(|effect| !effect.is_empty());
    let key = toleration.key.as_deref().filter(|key| !key.is_empty());
    if effect.is_some_and(|effect| effect != taint.effect)
        || key.is_some_and(|key| key != taint.key)
    {
        return false;
    }
    match toleration
        .operator
        .as_deref()
        .filter(|operator| !operator.is_empty())
        .unwrap_or("Equal")
    {
        "Exists" => true,
        "Equal" => {
            key.is_some()
                && toleration.value.as_deref().unwrap_or_default()
                    == taint.value.as_deref().unwrap_or_default()
        }
        _ => false,
    }
}
