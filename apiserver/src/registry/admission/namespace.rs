//! The NamespaceLifecycle admission plugin.
//!
//! Invariant: a namespace is reported as missing only after a consistent read, because the cache may lag.

use corten_api::meta;
use corten_api::status::Status;

use crate::registry::{Registry, Target};
use crate::storage::Revision;

/// Rejects a create in a missing or terminating namespace.
pub(super) async fn require_active(registry: &Registry, target: &Target) -> Result<(), Status> {
    if target.namespace.is_empty() {
        return Ok(());
    }
    let namespace = Target::of("", "namespaces", "", &target.namespace)?;
    let cached = {
        registry.caches().wait_for(Revision::ZERO).await?;
        let cache = registry.caches().of(&namespace.descriptor);
        cache.and_then(|cache| cache.snapshot().get("", &target.namespace).cloned())
    };
    let item = match cached {
        Some(item) => item,
        None => registry.item(&namespace, None).await?,
    };
    let object = item.value();
    let terminating = meta::is_deleting(&object) || object["status"]["phase"] == "Terminating";
    if !terminating {
        return Ok(());
    }
    let why = format!(
        "unable to create new content in namespace {} because it is being terminated",
        target.namespace
    );
    Err(target.forbidden(&why).cause(
        "NamespaceTerminating",
        "metadata.namespace",
        format!("namespace {} is being terminated", target.namespace),
    ))
}
