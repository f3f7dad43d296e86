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

fn patch<K: Object>(object: &K, key: &str, finalizer: &str) -> Action {
    Action::patch(
        object,
        Patch::Strategic(json!({"metadata": {key: [finalizer]}})),
    )
}
