//! SelfSubjectAccessReview: checks the caller's permission.

use corten_json::Value;

use super::{Scope, validate_review};
use crate::field::Errors;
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
        &KindProperties::VIRTUAL
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        validate_review(object, Scope::Sender, errors);
    }
}
