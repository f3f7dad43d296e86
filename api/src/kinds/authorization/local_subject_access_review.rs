//! LocalSubjectAccessReview: checks a subject's permission in one namespace.

use corten_json::Value;

use super::{Scope, validate_review};
use crate::field::Errors;
use crate::strategy::descriptor::CREATE;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `localsubjectaccessreviews` of authorization.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "authorization.k8s.io",
    version: "v1",
    kind: "LocalSubjectAccessReview",
    list_kind: "",
    resource: "localsubjectaccessreviews",
    singular: "localsubjectaccessreview",
    short_names: &[],
    categories: &[],
    namespaced: true,
    storage_prefix: "",
    subresources: &[],
    verbs: CREATE,
    columns: &[],
    strategy: &LocalSubjectAccessReview,
};

struct LocalSubjectAccessReview;

impl Strategy for LocalSubjectAccessReview {
    fn properties(&self) -> &KindProperties {
        &KindProperties {
            namespaced: true,
            ..KindProperties::VIRTUAL
        }
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        validate_review(object, Scope::Local, errors);
    }
}
