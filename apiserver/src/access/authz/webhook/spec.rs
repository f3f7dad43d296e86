//! The `spec` of the SubjectAccessReview that describes a request to an authorization webhook and its match conditions.
//!
//! Invariant: a selector, or a requirement of one, that a review cannot express is left out. The review then asks about
//! more objects than the request does, never about fewer.

use corten_api::selector::{FieldSelector, LabelSelector, Operator};
use corten_json::{Value, json};

use crate::access::authz::Attributes;

/// The `spec` of a SubjectAccessReview (v1) for a request. Empty strings and lists are kept, because upstream's match
/// conditions can read them without `has()` (`k8s.io/apiserver/pkg/authorization/cel/compile.go`).
pub(super) fn of(attributes: &Attributes<'_>) -> Value {
    let user = attributes.user;
    let verb = attributes.verb.as_str();
    let mut spec =
        json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
    if !attributes.is_resource_request {
        spec["nonResourceAttributes"] = json!({"verb": verb, "path": attributes.path});
        return spec;
    }
    let mut resource = json!({
        "verb": verb,
        "group": attributes.group,
        "version": attributes.version,
        "resource": attributes.resource,
        "subresource": attributes.subresource,
        "namespace": attributes.namespace,
        "name": attributes.name,
    });
    let fields = attributes.field_selector.and_then(field_requirements);
    let labels = attributes.label_selector.and_then(label_requirements);
    for (key, requirements) in [("fieldSelector", fields), ("labelSelector", labels)] {
        if let Some(requirements) = requirements.filter(|list| !list.is_empty()) {
            resource[key] = json!({"requirements": requirements});
        }
    }
    spec["resourceAttributes"] = resource;
    spec
}

/// Removes the empty fields of `spec`, which upstream does not send. A webhook may test whether a field such as
/// `namespace` is present. The user's `extra` stays as it is, because its keys are data.
pub(super) fn omit_empty(spec: &mut Value) {
    match spec {
        Value::Array(items) => items.iter_mut().for_each(omit_empty),
        Value::Object(fields) => fields.retain(|key, value| {
            if key.as_str() != "extra" {
                omit_empty(value);
            }
            match value {
                Value::String(text) => !text.is_empty(),
                Value::Array(items) => !items.is_empty(),
                Value::Object(fields) => !fields.is_empty() || key.as_str().ends_with("Attributes"),
                _ => true,
            }
        }),
        _ => {}
    }
}

fn field_requirements(text: &str) -> Option<Vec<Value>> {
    let selector = FieldSelector::parse(text).ok()?;
    let requirements = selector.requirements().iter().map(|requirement| {
        let operator = if requirement.equal { "In" } else { "NotIn" };
        json!({"key": requirement.field, "operator": operator, "values": [requirement.value]})
    });
    Some(requirements.collect())
}

fn label_requirements(text: &str) -> Option<Vec<Value>> {
    let selector = LabelSelector::parse(text).ok()?;
    let requirements = selector.requirements().iter().filter_map(|requirement| {
        let operator = match requirement.operator {
            Operator::Equals | Operator::In => "In",
            Operator::NotEquals | Operator::NotIn => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(json!({"key": requirement.key, "operator": operator, "values": requirement.values}))
    });
    Some(requirements.collect())
}
