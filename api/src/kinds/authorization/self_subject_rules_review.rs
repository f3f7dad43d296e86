//! SelfSubjectRulesReview: lists the caller's permissions in a namespace.

use crate::strategy::descriptor::CREATE;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `selfsubjectrulesreviews` of authorization.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "authorization.k8s.io",
    version: "v1",
    kind: "SelfSubjectRulesReview",
    list_kind: "",
    resource: "selfsubjectrulesreviews",
    singular: "selfsubjectrulesreview",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "",
    subresources: &[],
    verbs: CREATE,
    columns: &[],
    strategy: &SelfSubjectRulesReview,
};

struct SelfSubjectRulesReview;

impl Strategy for SelfSubjectRulesReview {
    fn properties(&self) -> &KindProperties {
        &KindProperties::VIRTUAL
    }
}
