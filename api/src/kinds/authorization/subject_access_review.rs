//! SubjectAccessReview: checks a subject's permission.

use corten_json::Value;

use super::{Scope, validate_review};
use crate::field::Errors;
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
        &KindProperties::VIRTUAL
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        validate_review(object, Scope::Any, errors);
    }
}
