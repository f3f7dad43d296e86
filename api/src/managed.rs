//! Who owns which fields of an object: `metadata.managedFields`, and what follows from it.
//!
//! Every write notes which fields its manager set; server-side apply merges a manager's wishes into the object, takes out what it
//! no longer wishes, and refuses to overwrite what others own. Pure functions over trees and the schema; who writes and when
//! is told from outside. Invariant: a field is taken out only when the applying manager owned it and nobody else does.
//!
//! ```text
//!  update:  old ─┐                        apply:  live ──┬─ merge ─▶ prune ─▶ new object
//!  new ──────────┴─ compare ─▶ changed            config ┘   ▲         ▲
//!  changed fields go to the writer,                   wishes, as a set of fields
//!  and are taken from all others                      changed fields that others own: conflict, or force
//! ```

use serde_json::Value;

use crate::schema::Type;

mod apply;
mod compare;
mod entries;
mod merge;
#[cfg(test)]
mod properties;
mod set;
#[cfg(test)]
mod tests;
mod versions;
mod walk;

pub use apply::{Applied, Conflict, apply, conflicts_status, keep_parts};
pub use entries::{Managers, Operation, Writer};
pub use set::{Element, Set};
use versions::VersionedChanges;

/// Fields that the server owns, and that no manager is named for.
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

/// What an object names more than once in lists that merge item by item, in upstream's words. An apply may not: nobody could say which
/// of them its manager means later.
pub fn repeated(ty: &'static Type, object: &Value) -> Vec<String> {
    walk::repeated(walk::View::of_type(ty), object)
}

/// Takes note of a write that is no apply. `managers` is what is known of the object before it; the answer is what is known
/// after it, and is the same when nothing changed that anybody tracks.
pub fn update(
    ty: &'static Type,
    old: &Value,
    new: &Value,
    mut managers: Managers,
    writer: &Writer,
    now: &str,
) -> Managers {
    let is_new = old["metadata"]["uid"].is_null();
    if managers.is_empty() && !is_new {
        // Whom nobody owned anything of when it was made is only tracked again from its first apply on.
        return managers;
    }
    let seen = VersionedChanges::new(ty, (old, new), &managers, writer);
    managers.take_from_others(None, &seen);
    let set = &seen.own().changed;
    if !set.is_empty() {
        managers.add(writer, set, now);
    }
    managers.cap();
    managers
}
