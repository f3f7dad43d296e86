//! Field ownership (`metadata.managedFields`) and server-side apply.
//!
//! Every write records the fields that its manager set. An apply merges the applied configuration into the live object,
//! prunes fields that the manager no longer applies, and reports conflicts with other managers. All functions are pure;
//! the caller supplies the writer and the time. Invariant: a field is pruned only if the applying manager was its only
//! owner.
//!
//! ```text
//!  update:  old ─┐                        apply:  live ──┬─ merge ─▶ prune ─▶ new object
//!  new ──────────┴─ compare ─▶ changed            config ┘   ▲         ▲
//!  changed fields go to the writer,                   config, as a set of fields
//!  and are taken from all others                      changed fields that others own: conflict, or force
//! ```

use corten_json::Value;

use crate::custom::Conversions;
use crate::schema::Type;
use crate::structural::Schema;

mod apply;
mod compare;
mod decode;
mod entries;
mod merge;
mod mutation;
#[cfg(test)]
mod properties;
mod set;
mod strict;
#[cfg(test)]
mod tests;
mod validate;
mod versions;
mod walk;

pub use apply::{Applied, Conflict, apply, conflicts_status, keep_parts};
pub use decode::{check_merged_custom, decode_applied, decode_applied_custom};
pub use entries::{Managers, Operation, Writer};
pub use mutation::merge_mutation;
pub use set::{Element, Set};
pub use strict::{apply_strictly, check_versions_of_managers};
pub use validate::{MANAGER_MAX, manager_error, validate_given};
use versions::VersionedChanges;

/// The schema that decides how server-side apply merges an object and tracks its fields.
#[derive(Debug, Clone, Copy)]
pub enum ObjectType<'a> {
    /// The generated schema type of a built-in kind.
    BuiltIn(&'static Type),
    /// The structural schema of a custom kind.
    Custom(&'a Schema),
    /// The schema of a custom kind with a conversion webhook, whose API versions may have their fields at different
    /// paths. It comes with the conversions between those versions.
    Converted(&'a Conversions),
}

impl From<&'static Type> for ObjectType<'_> {
    fn from(ty: &'static Type) -> Self {
        Self::BuiltIn(ty)
    }
}

/// Server-owned fields, which never appear in managedFields.
const UNTRACKED: [&[&str]; 11] = [
    &["apiVersion"],
    &["kind"],
    &["metadata"],
    &["metadata", "name"],
    &["metadata", "namespace"],
    &["metadata", "creationTimestamp"],
    &["metadata", "selfLink"],
    &["metadata", "uid"],
    &["metadata", "generation"],
    &["metadata", "resourceVersion"],
    &["metadata", "managedFields"],
];

fn without_untracked(mut set: Set) -> Set {
    for path in UNTRACKED {
        set.remove(path);
    }
    set
}

/// Returns one error message, in upstream's wording, for each duplicate key in the object's associative lists. An
/// applied configuration must have no such duplicates, because ownership would be ambiguous.
pub fn repeated<'a>(ty: impl Into<ObjectType<'a>>, object: &Value) -> Vec<String> {
    walk::repeated(walk::View::of(ty.into()), object)
}

/// Computes an object's managedFields after an update, which is any write other than a server-side apply. `managers` is
/// the state before the update, and is returned unchanged if no tracked field changed.
pub fn update<'a>(
    ty: impl Into<ObjectType<'a>>,
    old: &Value,
    new: &Value,
    mut managers: Managers,
    writer: &Writer,
    now: &str,
) -> Managers {
    let is_new = old["metadata"]["uid"].is_null();
    if managers.is_empty() && !is_new {
        // If an existing object has no managedFields, updates do not start tracking field ownership. Tracking starts
        // with the object's first server-side apply.
        return managers;
    }
    let seen = VersionedChanges::new(ty.into(), (old, new), &managers, writer);
    managers.take_from_others(writer, &seen);
    let set = &seen.own().changed;
    if !set.is_empty() {
        managers.add(writer, set, now);
    }
    managers.cap();
    managers
}
