//! Server-side apply: merges an applied configuration into the live object.
//!
//! Invariant: without force, no field owned by another manager changes its value.

use corten_json::{Map, Value};

use super::compare::compare;
use super::entries::{Managers, Operation, Writer};
use super::set::Set;
use super::versions::{VersionedChanges, owned_of};
use super::walk::{View, fields_of, with_parents, without};
use super::{ObjectType, merge, without_untracked};
use crate::rules::keys::LAST_APPLIED;

use crate::status::{Cause, Status};

/// The field manager that owns the existing fields of an object that had no managedFields before its first server-side
/// apply.
const BEFORE: &str = "before-first-apply";
/// The field manager name of client-side `kubectl apply`.
const CLIENT_SIDE: &str = "kubectl-client-side-apply";
/// The number of conflicts that one server-side apply reports.
///
/// Beyond this limit, the apply fails as for any conflict, but further conflicts are neither listed nor counted.
const CONFLICTS_MAX: usize = 1_000;
/// The maximum total size of the conflicts that one server-side apply reports. Each conflict repeats its manager's name
/// and the keys above its field, and both can be long.
const CONFLICTS_BYTES_MAX: usize = 256 << 10;

/// The result of a server-side apply.
#[derive(Debug, Clone, PartialEq)]
pub struct Applied {
    /// The new object, without `metadata.managedFields`.
    pub object: Value,
    /// The new managedFields.
    pub managers: Managers,
    /// Whether the apply changed anything: the object itself, or the ownership of its fields.
    pub changed: bool,
}

/// A server-side apply conflict: the apply would change a field that another manager owns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    /// The field manager that owns the conflicting field, formatted for the error message.
    pub manager: String,
    /// The path of the conflicting field.
    pub path: String,
}

/// Performs a server-side apply: merges `config` into the live object, prunes the fields that the writer no longer
/// applies, and updates field ownership. Without `force`, fails with the conflicts if a field of another manager would
/// change. `config` must be decoded and contain only fields that the writer may set.
pub fn apply<'a>(
    ty: impl Into<ObjectType<'a>>,
    live: &Value,
    config: &Value,
    managers: Managers,
    writer: &Writer,
    force: bool,
    now: &str,
) -> Result<Applied, Vec<Conflict>> {
    let ty = ty.into();
    let view = View::of(ty);
    let mut managers = managers;
    let before = managers.clone();
    let live_set = if managers.is_empty() {
        made_before(ty, live, writer)
    } else {
        Set::default()
    };
    if !live_set.is_empty() {
        let unknown = Writer {
            manager: BEFORE.to_owned(),
            operation: Operation::Update,
            subresource: String::new(),
            ..writer.clone()
        };
        managers.add(&unknown, &live_set, now);
    }
    let applied_fields = without_untracked(fields_of(view, config));
    let merged = merge::merge(view, live.clone(), config);
    let last = owned_of(ty, &merged, &writer.api_version, managers.entry_of(writer));
    let first = last.is_empty();
    managers.replace(writer, &applied_fields, now);
    let all = owned_of(ty, &merged, &writer.api_version, managers.entries());
    let object = prune(view, &merged, &last, &all);

    let seen = VersionedChanges::new(ty, (live, &object), &managers, writer);
    let forgiven = forgiven(view, live, writer, first);
    let mut conflicts = Vec::new();
    let mut bytes = 0;
    for entry in managers.others(writer).filter(|_| !force) {
        let done = seen.by(&entry.writer.api_version);
        let theirs = entry.set().intersection(&done.changed);
        let theirs = match entry.writer.manager.as_str() {
            CLIENT_SIDE => theirs.difference(&forgiven),
            _ => theirs,
        };
        let manager = entry.writer.described();
        let has_room = theirs.visit(&mut String::new(), &mut |path: &str| {
            bytes += manager.len() + path.len();
            conflicts.push(Conflict {
                manager: manager.clone(),
                path: path.to_owned(),
            });
            conflicts.len() < CONFLICTS_MAX && bytes < CONFLICTS_BYTES_MAX
        });
        if !has_room {
            break;
        }
    }
    if !conflicts.is_empty() {
        conflicts.sort();
        return Err(conflicts);
    }
    managers.take_from_others(writer, &seen);
    let same = seen.own().is_nothing() && managers.owns_the_same(&before);
    Ok(Applied {
        object,
        managers: if same { before } else { managers },
        changed: !same,
    })
}

/// The fields that the manager `before-first-apply` gets at the first apply to an object without managedFields. They
/// exclude `status` if the write goes to the main resource.
fn made_before(ty: ObjectType<'_>, live: &Value, writer: &Writer) -> Set {
    let mut made = live.clone();
    if let Some(fields) = made
        .as_object_mut()
        .filter(|_| writer.subresource.is_empty())
    {
        fields.remove("status");
    }
    let changes = compare(ty, &Value::Object(Map::new()), &made);
    without_untracked(changes.added.union(&changes.modified))
}

/// Restores the top-level structs, such as `spec`, that a server-side apply has pruned completely, by adding them back
/// as empty objects. In upstream's Go types such structs are not pointers, so they always exist.
pub fn keep_parts<'a>(ty: impl Into<ObjectType<'a>>, live: &Value, object: &mut Value) {
    let (ObjectType::BuiltIn(ty), Some(fields)) = (ty.into(), object.as_object_mut()) else {
        return;
    };
    let is_gone = |name: &str| live.get(name).is_some() && !fields.contains_key(name);
    let parts = ty
        .fields()
        .iter()
        .filter(|field| field.is_struct_by_value());
    let gone: Vec<&str> = parts
        .map(|field| field.name)
        .filter(|name| is_gone(name))
        .collect();
    for name in gone {
        fields.insert(name, Value::Object(Map::new()));
    }
}

/// The fields that kubectl's first server-side apply may take over without force, when migrating from client-side
/// apply. They are the fields in the object's last-applied annotation. Empty for other writers and for later applies.
fn forgiven(view: View, live: &Value, writer: &Writer, first: bool) -> Set {
    if !first || writer.manager != "kubectl" {
        return Set::default();
    }
    let annotation = live["metadata"]["annotations"][LAST_APPLIED].as_str();
    let applied: Option<Value> = annotation.and_then(|text| serde_json::from_str(text).ok());
    applied.map_or_else(Set::default, |applied| fields_of(view, &applied))
}

/// Removes from `merged` the fields that the applying manager applied before and now omits, unless another manager owns
/// them. `last` is that manager's previous field set, and `owned` is what all managers own now.
fn prune(view: View, merged: &Value, last: &Set, owned: &Set) -> Value {
    if last.is_empty() {
        return merged.clone();
    }
    let fields = fields_of(view, merged);
    // Fields whose ownership is never tracked, such as `metadata.name` and `metadata.uid`, are treated as owned, so
    // that they survive when their parent is pruned.
    let untracked = fields.difference(&without_untracked(fields.clone()));
    let last = with_parents(view, last);
    let owned = with_parents(view, &untracked.union(owned));
    let present = with_parents(view, &fields);
    // Removing a struct or list item also removes everything in it, so pruning takes three passes. The first tries
    // removing all that the applying manager applied before. The second puts back what any manager owns now. The third
    // puts back what the applying manager never owned.
    let gone = |pruned: &Value| present.difference(&with_parents(view, &fields_of(view, pruned)));
    let empty = || Value::Object(corten_json::Map::new());
    let pruned = without(view, merged, &last).unwrap_or_else(empty);
    let without_owned = gone(&pruned).difference(&owned);
    let pruned = without(view, merged, &without_owned).unwrap_or_else(empty);
    // An owned struct that the second pass has emptied must stay, because it may also hold fields that nobody owns.
    let without_foreign = gone(&pruned).intersection(&last).difference(&owned);
    without(view, merged, &without_foreign).unwrap_or_else(empty)
}

/// Builds the 409 Conflict response of a server-side apply, which names the conflicting fields and their owners.
pub fn conflicts_status(conflicts: &[Conflict]) -> Status {
    let message = match conflicts {
        [only] => format!(
            "Apply failed with 1 conflict: conflict with {}: {}",
            only.manager, only.path
        ),
        all => {
            let mut lines = Vec::new();
            let mut last = "";
            for conflict in all {
                if conflict.manager != last {
                    lines.push(format!("conflicts with {}:", conflict.manager));
                    last = &conflict.manager;
                }
                lines.push(format!("- {}", conflict.path));
            }
            format!(
                "Apply failed with {} conflicts: {}",
                all.len(),
                lines.join("\n")
            )
        }
    };
    let causes = conflicts.iter().map(|conflict| Cause {
        kind: "FieldManagerConflict".to_owned(),
        message: format!("conflict with {}", conflict.manager),
        field: conflict.path.clone(),
    });
    Status::apply_conflict(message, causes.collect())
}
