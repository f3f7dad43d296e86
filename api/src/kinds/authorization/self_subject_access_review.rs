//! SelfSubjectAccessReview: checks the caller's permission.

use serde_json::Value;

use super::validate_attributes;
use crate::field::{Errors, FieldError};
use crate::strategy::descriptor::CREATE;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `selfsubjectaccessreviews` of authorization.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "authorization.k8s.io",
    version: "v1",
    kind: "SelfSubjectAccessReview",
    list_kind: "",
    resource: "selfsubjectaccessreviews",
    singular: "selfsubjectaccessreview",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "",
    subresources: &[],
    verbs: CREATE,
    columns: &[],
    strategy: &SelfSubjectAccessReview,
};

struct SelfSubjectAccessReview;

impl Strategy for SelfSubjectAccessReview {
    fn properties(&self) -> &KindProperties {
        &KindProperties::CLUSTER
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        validate_attributes(object, false, &mut errors);
        errors.finish()
    }
}
