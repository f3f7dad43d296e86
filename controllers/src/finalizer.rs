//! Patches that add or remove one finalizer and preserve the others.

use corten_client::object::Object;
use corten_client::options::Patch;
use corten_client::runner::Action;
use serde_json::json;

/// Whether the object has this finalizer.
pub(crate) fn contains<K: Object>(object: &K, finalizer: &str) -> bool {
    let held = object.metadata().finalizers.iter().flatten();
    held.into_iter().any(|name| name == finalizer)
}

/// Adds the finalizer.
pub(crate) fn add<K: Object>(object: &K, finalizer: &str) -> Action {
    patch(object, "finalizers", finalizer)
}

/// Removes the finalizer.
pub(crate) fn remove<K: Object>(object: &K, finalizer: &str) -> Action {
    patch(object, "$deleteFromPrimitiveList/finalizers", finalizer)
}

/// Adds or removes the finalizer of a custom resource, which takes no strategic merge patch. It conflicts with any other write.
pub(crate) fn set_on_custom<K: Object>(object: &K, finalizer: &str, is_held: bool) -> Action {
    let meta = object.metadata();
    let others = meta
        .finalizers
        .iter()
        .flatten()
        .map(String::as_str)
        .filter(|it| *it != finalizer);
    let all = Vec::from_iter(others.chain(is_held.then_some(finalizer)));
    Action::merge(
        object,
        json!({"metadata": {"resourceVersion": meta.resource_version, "finalizers": all}}),
    )
}

fn patch<K: Object>(object: &K, key: &str, finalizer: &str) -> Action {
    Action::patch(
        object,
        Patch::Strategic(json!({"metadata": {key: [finalizer]}})),
    )
}
