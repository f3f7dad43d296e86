//! SubjectAccessReview: checks a subject's permission.

use serde_json::Value;

use super::validate_attributes;
use crate::field::{Errors, FieldError};
use crate::strategy::descriptor::CREATE;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `subjectaccessreviews` of authorization.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "authorization.k8s.io",
    version: "v1",
    kind: "SubjectAccessReview",
    list_kind: "",
    resource: "subjectaccessreviews",
    singular: "subjectaccessreview",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "",
    subresources: &[],
    verbs: CREATE,
    columns: &[],
    strategy: &SubjectAccessReview,
};

struct SubjectAccessReview;

impl Strategy for SubjectAccessReview {
    fn properties(&self) -> &KindProperties {
        &KindProperties::CLUSTER
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        validate_attributes(object, true, &mut errors);
        errors.finish()
    }
}
