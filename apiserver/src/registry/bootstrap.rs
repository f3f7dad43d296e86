//! Creates the system namespaces and system priority classes.
//!
//! Invariant: existing objects are left unchanged, so servers can run this concurrently and operators' edits stay.

use corten_api::status::{Reason, Status};
use corten_json::{Value, json};

use super::{Context, Registry, Target};

/// Namespaces that exist in every cluster.
pub(super) const SYSTEM_NAMESPACES: [&str; 4] =
    ["default", "kube-system", "kube-public", "kube-node-lease"];

/// The name, value and description of each PriorityClass that exists in every cluster.
const SYSTEM_PRIORITY_CLASSES: [(&str, i32, &str); 2] = [
    (
        "system-cluster-critical",
        2_000_000_000,
        "For pods without which the cluster does not work; they may run on any node.",
    ),
    (
        "system-node-critical",
        2_000_001_000,
        "For pods without which their node does not work.",
    ),
];

/// Creates the system namespaces and system PriorityClasses that do not exist yet.
pub async fn create_system_objects(registry: &Registry) -> Result<(), Status> {
    let namespaces = SYSTEM_NAMESPACES.map(|name| {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        ensure(registry, "", "namespaces", object)
    });
    let classes = SYSTEM_PRIORITY_CLASSES.map(|(name, value, description)| {
        let object = json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
            "metadata": {"name": name}, "value": value, "description": description,
        });
        ensure(registry, "scheduling.k8s.io", "priorityclasses", object)
    });
    // Concurrent writes reach the store in one batch.
    let writes = namespaces.into_iter().chain(classes);
    futures::future::try_join_all(writes).await.map(drop)
}

async fn ensure(
    registry: &Registry,
    group: &str,
    resource: &str,
    object: Value,
) -> Result<(), Status> {
    let name = corten_api::meta::name(&object).to_owned();
    let target = Target::of(group, resource, "", &name)?;
    if registry.cache(&target)?.snapshot().get("", &name).is_some() {
        return Ok(());
    }
    match Box::pin(registry.create(&Context::internal(), &target, object)).await {
        Err(status) if !status.is(&Reason::AlreadyExists) => Err(status),
        _ => Ok(()),
    }
}
