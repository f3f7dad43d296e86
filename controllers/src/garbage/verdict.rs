//! Decides from the state of its owners whether to keep, patch or delete an object. Pure.

use corten_client::options::Propagation;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use super::{FOREGROUND, ORPHAN};

/// An owner as found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Present,
    /// Being deleted, and waits for its dependents to go first.
    Waiting,
    Absent,
}

/// What to do.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    Keep,
    /// Only these owners stay.
    KeepOnly(Vec<OwnerReference>),
    Delete(Propagation),
}

/// `owners` must be in the order of the object's owner references.
pub(super) fn of(meta: &ObjectMeta, owners: &[Owner], has_dependents: bool) -> Verdict {
    let references = meta.owner_references.iter().flatten();
    let any = |wanted: Owner| owners.contains(&wanted);
    if owners.is_empty() {
        return Verdict::Keep;
    }
    if any(Owner::Present) {
        if owners.iter().all(|owner| *owner == Owner::Present) {
            return Verdict::Keep;
        }
        let kept = references
            .zip(owners)
            .filter(|(_, owner)| **owner == Owner::Present);
        return Verdict::KeepOnly(kept.map(|(reference, _)| reference.clone()).collect());
    }
    if any(Owner::Waiting) && has_dependents {
        // Foreground deletion applies to the whole tree.
        return Verdict::Delete(Propagation::Foreground);
    }
    let has_finalizer = |finalizer: &str| {
        meta.finalizers
            .iter()
            .flatten()
            .any(|name| name == finalizer)
    };
    Verdict::Delete(if has_finalizer(ORPHAN) {
        Propagation::Orphan
    } else if has_finalizer(FOREGROUND) {
        Propagation::Foreground
    } else {
        Propagation::Background
    })
}

/// The owner references with `blockOwnerDeletion` cleared; `None` if none had it set.
pub(super) fn unblocked(meta: &ObjectMeta) -> Option<Vec<OwnerReference>> {
    let mut references = meta.owner_references.clone()?;
    let mut changed = false;
    for reference in &mut references {
        changed |= reference.block_owner_deletion == Some(true);
        reference.block_owner_deletion = Some(false);
    }
    changed.then_some(references)
}
