//! SelfSubjectReview: returns the caller's identity.

use crate::strategy::descriptor::CREATE;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `selfsubjectreviews` of authentication.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "authentication.k8s.io",
    version: "v1",
    kind: "SelfSubjectReview",
    list_kind: "",
    resource: "selfsubjectreviews",
    singular: "selfsubjectreview",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "",
    subresources: &[],
    verbs: CREATE,
    columns: &[],
    strategy: &SelfSubjectReview,
};

struct SelfSubjectReview;

impl Strategy for SelfSubjectReview {
    fn properties(&self) -> &KindProperties {
        &KindProperties::VIRTUAL
    }
}
