//! RuntimeClass: a container runtime handler, with its overhead and scheduling constraints.

use std::collections::BTreeSet;

use corten_json::{Value, json};
use jiff::Timestamp;

use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::core::node_labels;
use crate::kinds::core::pod::{validate_resources, validate_tolerations};
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::object_meta::validate_labels;
use crate::strategy::{
    Column, KindProperties, ResourceDescriptor, Strategy, declared_immutable, duration,
};
use crate::validation::names;

/// `runtimeclasses` of node.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "node.k8s.io",
    version: "v1",
    kind: "RuntimeClass",
    list_kind: "RuntimeClassList",
    resource: "runtimeclasses",
    singular: "runtimeclass",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "runtimeclasses",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("Handler", "What the node's runtime calls it."),
        Column::AGE,
    ],
    strategy: &RuntimeClass,
};

struct RuntimeClass;

static PROPERTIES: KindProperties = KindProperties {
    create_on_update: true,
    unconditional_update: false,
    ..KindProperties::CLUSTER
};

impl Strategy for RuntimeClass {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        let handler = object.text("handler");
        let path = Path::new("handler");
        if handler.is_empty() {
            errors.required(&path, "");
        } else {
            errors.invalid_each(&path, handler, names::label(handler, false));
        }
        if let Some(overhead) = object.opt("overhead") {
            // A RuntimeClass's `overhead.podFixed` is validated like a container's `limits`, and its errors show
            // `limits` in their paths.
            let limits = json!({"limits": overhead.at("podFixed")});
            validate_resources(&limits, &Path::new("overhead"), errors);
        }
        let scheduling = object.at("scheduling");
        let path = Path::new("scheduling");
        let selector = scheduling.at("nodeSelector");
        validate_labels(selector, &path.child("nodeSelector"), errors);
        tolerations(scheduling, &path.child("tolerations"), errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let handler = new.at("handler");
        let before = old.at("handler");
        declared_immutable(handler, before, &Path::new("handler"), errors);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let selector = object.at("scheduling").entries("nodeSelector");
        let notices = selector.filter_map(|(key, _)| node_labels::deprecation(key));
        let warning = |notice: &str| format!("scheduling.nodeSelector: {notice}");
        notices.map(warning).collect()
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        vec![
            meta.text("name").into(),
            object.text("handler").into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }
}

fn tolerations(scheduling: &Value, path: &Path<'_>, errors: &mut Errors) {
    let tolerations = scheduling.list("tolerations");
    validate_tolerations(tolerations, path, errors);
    let mut seen = BTreeSet::new();
    for (i, toleration) in tolerations.iter().enumerate() {
        if !seen.insert(["key", "operator", "value", "effect"].map(|key| toleration.text(key))) {
            errors.duplicate(&path.index(i), toleration);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::errors::testing::{create, update, with};

    fn class() -> Value {
        json!({"metadata": {"name": "sandboxed"}, "handler": "gvisor", "overhead": {"podFixed": {"cpu": "10m"}}})
    }

    #[test]
    fn invalid_fields_are_reported() {
        let none: Vec<String> = vec![];
        assert_eq!(create(&RuntimeClass, class()), none);
        let found = create(&RuntimeClass, with(class(), "/handler", json!("")));
        assert_eq!(found, ["handler: Required value"]);
        let wild = json!({"podFixed": {"tea": "1"}});
        assert_eq!(
            create(&RuntimeClass, with(class(), "/overhead", wild)),
            [
                "overhead.limits[tea]: Invalid value: \"tea\": must be a standard resource type or fully qualified",
                "overhead.limits[tea]: Invalid value: \"tea\": must be a standard resource for containers"
            ]
        );
        let toleration = json!({"key": "a", "operator": "Exists"});
        let scheduling = json!({"tolerations": [toleration, toleration]});
        assert_eq!(
            create(&RuntimeClass, with(class(), "/scheduling", scheduling)),
            ["scheduling.tolerations[1]: Duplicate value: {\"key\":\"a\",\"operator\":\"Exists\"}"]
        );
        assert_eq!(
            update(
                &RuntimeClass,
                with(class(), "/handler", json!("kata")),
                class()
            ),
            ["handler: Invalid value: null: field is immutable"]
        );
    }

    #[test]
    fn rows_and_warnings() {
        let row = RuntimeClass.row(&class(), Timestamp::UNIX_EPOCH);
        assert_eq!(
            Value::Array(row),
            json!(["sandboxed", "gvisor", "<unknown>"])
        );
        let scheduling = json!({"nodeSelector": {"beta.kubernetes.io/arch": "amd64"}});
        assert_eq!(
            RuntimeClass.warnings(&with(class(), "/scheduling", scheduling)),
            ["scheduling.nodeSelector: deprecated since v1.14; use \"kubernetes.io/arch\" instead"]
        );
    }
}
