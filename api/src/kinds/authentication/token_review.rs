//! TokenReview: authenticates a token.

use crate::strategy::descriptor::CREATE;
use crate::strategy::{KindProperties, ResourceDescriptor, Strategy};

/// `tokenreviews` of authentication.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "authentication.k8s.io",
    version: "v1",
    kind: "TokenReview",
    list_kind: "",
    resource: "tokenreviews",
    singular: "tokenreview",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "",
    subresources: &[],
    verbs: CREATE,
    columns: &[],
    strategy: &TokenReview,
};

struct TokenReview;

impl Strategy for TokenReview {
    fn properties(&self) -> &KindProperties {
        &KindProperties::VIRTUAL
    }
}
