//! Server-side apply with the results of upstream's algorithm that [`apply`] avoids, because they only make requests fail.
//! Test clusters use this module, so that no test passes on them and fails on upstream.
//!
//! Invariant: for a built-in kind, an apply that succeeds here has the same result as with [`apply`].

use std::collections::BTreeSet;

use corten_json::{Map, Value};

use super::ObjectType;
use super::apply::{Applied, Conflict, apply};
use super::compare::is_bare;
use super::entries::{Managers, Writer};
use super::set::{Element, Set, SetBuilder};
use super::walk::{View, fields_of, is_leaf};
use crate::custom::CustomKind;
use crate::status::{Reason, Status};
use crate::structural::prune::{Pruner, Source};

/// Performs a server-side apply as [`apply`] does, with two additions:
///
/// - In a built-in kind, a zero value such as `hostNetwork: false` conflicts with the other managers of its field.
/// - In a custom kind, an object or list that the apply empties becomes null if it still has a manager. Validation then
///   refuses it, unless it is nullable or has a default.
pub fn apply_strictly<'a>(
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
    let mut applied = apply(ty, live, config, managers.clone(), writer, force, now)?;
    let others = managers
        .others(writer)
        .filter(|entry| entry.writer.api_version == writer.api_version);
    if !matches!(ty, ObjectType::BuiltIn(_)) {
        let owned = others.fold(fields_of(view, config), |owned, entry| {
            owned.union(&entry.set())
        });
        restore_emptied(view, live, &mut applied.object, &owned);
        return Ok(applied);
    }
    let zeros = omitted_zeros(view, live, config);
    let mut conflicts = Vec::new();
    for entry in others.filter(|_| !force) {
        for path in entry.set().intersection(&zeros).paths() {
            let manager = entry.writer.described();
            conflicts.push(Conflict { manager, path });
        }
    }
    if conflicts.is_empty() {
        Ok(applied)
    } else {
        conflicts.sort();
        Err(conflicts)
    }
}

/// Fails with 500 unless the custom object `object` can be read in the API version of each of `managers`, as upstream does
/// for an apply.
///
/// That is impossible if the version has been removed from the CRD. Without a conversion webhook, it is also impossible
/// if the version's schema lacks a field of the object, because upstream then changes nothing but `apiVersion`.
pub fn check_versions_of_managers(
    kind: &CustomKind,
    object: &Value,
    managers: &Managers,
) -> Result<(), Status> {
    let refuse = |message: String| Err(Status::with_code(500, Reason::Unknown, message));
    let definition = kind.definition();
    let api_versions = managers.entries().map(|entry| &entry.writer.api_version);
    for api_version in BTreeSet::from_iter(api_versions) {
        let Some(version) = definition.version(api_version) else {
            return refuse(format!(
                "request to convert CR to an invalid group/version: {api_version}"
            ));
        };
        if definition.webhook.is_none() && version.name != kind.version().name {
            let pruned = Pruner::run(version.schema(), &mut object.clone(), Source::Store);
            if let Some(path) = pruned.unknown.first() {
                return refuse(format!(".{path}: field not declared in schema"));
            }
        }
    }
    Ok(())
}

/// The scalar fields to which `config` gives Go's zero value, and which Go therefore omits from `live`. Upstream compares
/// the two as JSON, so it takes each of these fields for an addition.
fn omitted_zeros(view: View, live: &Value, config: &Value) -> Set {
    let mut zeros = SetBuilder::default();
    match (config, live) {
        (Value::Object(fields), _) if !is_leaf(view, config) => {
            for (name, value) in fields {
                let is_omitted = live.get(name).is_none() && !view.always_has(name);
                let is_zero = !value.is_object() && view.is_unset(name, value);
                let below = omitted_zeros(view.child(name), &live[name.as_str()], value);
                zeros.put(Element::Field(name.clone()), is_zero && is_omitted, below);
            }
        }
        (Value::Array(items), Value::Array(live_items)) => {
            let live_items = view.groups(live_items);
            for (element, items) in view.groups(items) {
                if let Some(live_item) = live_items.get(&element) {
                    let below = omitted_zeros(view.item(), live_item[0], items[0]);
                    zeros.put(element, false, below);
                }
            }
        }
        _ => {}
    }
    zeros.build()
}

/// Writes null into `new` for each object or list of `live` that the apply has emptied and removed, although it is in the
/// set `owned`. Upstream's merge library leaves such a null (`typed/remove.go` in structured-merge-diff).
fn restore_emptied(view: View, live: &Value, new: &mut Value, owned: &Set) {
    match (view, live, new) {
        (View::Custom(_) | View::Deduced, Value::Object(live), Value::Object(new)) => {
            for (name, before) in live {
                let child = view.child(name);
                if is_leaf(child, before) || is_bare(Some(before)) {
                    continue;
                }
                let element = Element::Field(name.clone());
                let nothing = Set::default();
                let below = owned.below(&element).unwrap_or(&nothing);
                if let Some(kept) = new.get_mut(name) {
                    restore_emptied(child, before, kept, below);
                    continue;
                }
                let mut nulls = Value::Object(Map::new());
                restore_emptied(child, before, &mut nulls, below);
                if !is_bare(Some(&nulls)) {
                    new.insert(name.clone(), nulls);
                } else if owned.has(&element) {
                    new.insert(name.clone(), Value::Null);
                }
            }
        }
        (View::CustomKeyed(_), Value::Array(live), Value::Array(new)) => {
            let live = view.groups(live);
            for item in new {
                if let Some(element) = view.element(item)
                    && let Some((before, below)) = live.get(&element).zip(owned.below(&element))
                {
                    restore_emptied(view.item(), before[0], item, below);
                }
            }
        }
        _ => {}
    }
}
