//! A kind, built in, custom or aggregated, with a cache of its objects' metadata that is indexed by their owners.

use std::sync::Arc;

use corten_client::PartialObject;
use corten_client::cache::MetaCache;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

/// Index of objects by the uids of their owners.
pub(crate) const BY_OWNER: &str = "owner";

/// Index of objects by the groups of those owners that may be of a custom or an aggregated kind.
pub(crate) const BY_OWNER_GROUP: &str = "owner-group";

/// A collected kind with its metadata cache.
pub struct Kind {
    /// Unique within the process. For a built-in kind, its index in the graph.
    pub id: usize,
    /// The kind's name. Group and resource are in the cache's target.
    pub kind: String,
    /// Whether objects live in a namespace.
    pub namespaced: bool,
    /// The objects.
    pub cache: MetaCache,
}

impl Kind {
    pub(crate) fn new(id: usize, kind: &str, namespaced: bool, cache: MetaCache) -> Arc<Self> {
        let cache = cache
            .with_index(BY_OWNER, owners_of)
            .with_index(BY_OWNER_GROUP, owner_groups_of);
        Arc::new(Self {
            id,
            kind: kind.to_owned(),
            namespaced,
            cache,
        })
    }
}

pub(crate) fn group_of(reference: &OwnerReference) -> &str {
    reference
        .api_version
        .split_once('/')
        .map_or("", |(group, _)| group)
}

/// The keys of [`BY_OWNER_GROUP`]. The built-in groups of nearly all owners are left out, to save memory.
fn owner_groups_of(object: &PartialObject) -> Vec<String> {
    let groups = object
        .metadata
        .owner_references
        .iter()
        .flatten()
        .map(group_of);
    groups
        .filter(|group| !matches!(*group, "" | "apps" | "batch"))
        .map(str::to_owned)
        .collect()
}

/// The keys of [`BY_OWNER`].
fn owners_of(object: &PartialObject) -> Vec<String> {
    object
        .metadata
        .owner_references
        .iter()
        .flatten()
        .map(|owner| owner.uid.clone())
        .collect()
}
