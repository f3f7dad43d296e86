//! CustomResourceDefinition: a read-only, always empty resource, because custom resources are not implemented.
//!
//! Writes are rejected with an explanation. Invariant: no definition is ever stored.

use serde_json::Value;

use crate::field::FieldError;
use crate::kinds::{Column, ResourceDescriptor, Rules, Strategy};

/// `customresourcedefinitions` of apiextensions.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "apiextensions.k8s.io",
    version: "v1",
    kind: "CustomResourceDefinition",
    list_kind: "CustomResourceDefinitionList",
    resource: "customresourcedefinitions",
    singular: "customresourcedefinition",
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    namespaced: false,
    storage_prefix: "",
    subresources: &[],
    verbs: &["get", "list"],
    columns: &[Column::NAME, Column::CREATED_AT],
    strategy: &CustomResourceDefinition,
};

struct CustomResourceDefinition;

impl Strategy for CustomResourceDefinition {
    fn rules(&self) -> &Rules {
        &Rules::CLUSTER
    }

    fn validate_create(&self, _object: &Value) -> Vec<FieldError> {
        Vec::new()
    }
}
