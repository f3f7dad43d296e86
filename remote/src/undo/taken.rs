//! What a deletion took with it, and in which order it comes back.
//!
//! Invariant: what holds data comes before what runs, so that no controller puts an empty one in its place.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::account_token::ACCOUNT_UID;
use corten_api::history::{Change, Operation};
use corten_api::json::Get;
use corten_api::{kinds, meta};

use crate::history::{CLAIMS, DEFINITIONS, NAMESPACES};
use crate::object::Address;

pub(super) const RBAC_SUFFIX: &str = ".rbac.authorization.k8s.io";

/// The stages of an undo. Objects of one stage do not need each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Definitions,
    Namespaces,
    Accounts,
    Bindings,
    Configuration,
    Claims,
    Services,
    Workloads,
    Custom,
}

/// What has happened to an object's name since its deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Since {
    /// No undo has touched it.
    Nothing,
    /// An undo has created it.
    Restored,
    /// An undo has created it, and somebody has deleted that one.
    DeletedAgain,
    /// It does not matter: it grants rights, and only an owner reference ties it to the deletion. Its author chose that
    /// reference, and may have lost these rights since.
    LeftOut,
}

pub(super) fn stage(address: &Address) -> Stage {
    let (plural, group) = address.plural_and_group();
    match (address.resource.as_str(), plural) {
        (DEFINITIONS, _) => Stage::Definitions,
        (NAMESPACES, _) => Stage::Namespaces,
        _ if kinds::registry().preferred(group, plural).is_none() => Stage::Custom,
        (_, "serviceaccounts" | "roles" | "clusterroles") => Stage::Accounts,
        (_, "rolebindings" | "clusterrolebindings") => Stage::Bindings,
        (CLAIMS, _) => Stage::Claims,
        (_, "services" | "ingresses") => Stage::Services,
        (_, "pods" | "replicationcontrollers" | "horizontalpodautoscalers") => Stage::Workloads,
        _ if matches!(group, "apps" | "batch") => Stage::Workloads,
        _ => Stage::Configuration,
    }
}

/// Where the content and the dependents of an object can be; empty for all namespaces.
pub(super) fn content_namespace(root: &Change) -> &str {
    match root.object.resource.as_str() {
        NAMESPACES => &root.object.name,
        _ => &root.metadata.namespace,
    }
}

/// The deletions that followed from `root`, itself first. `later` has the creations and deletions since, newest first.
pub(super) fn taken<'a>(root: &'a Change, later: &'a [Change]) -> Vec<(&'a Change, Since)> {
    let mut by_name = BTreeMap::<_, Vec<&Change>>::new();
    for change in later
        .iter()
        .rev()
        .filter(|it| it.revision() > root.revision())
    {
        by_name.entry(key(change)).or_default().push(change);
    }
    // What was deleted in a later namespace of the same name is none of this deletion's doing.
    let again = by_name
        .get(&key(root))
        .and_then(|it| it.iter().find(|it| it.operation == Operation::Create));
    let end = again.map_or(u64::MAX, |it| it.revision());
    let created = namespaces_created(root, later);
    let (mut found, mut uids) = (vec![root], BTreeSet::from([root.object.uid.as_str()]));
    let mut left_out = BTreeSet::new();
    // A dependent is deleted after its owner, so one pass finds those of any depth.
    for change in later
        .iter()
        .rev()
        .filter(|it| it.operation == Operation::Delete && it.revision() > root.revision())
    {
        // A later namespace may be another tenant's, whatever owners its objects claim.
        if created
            .get(&change.metadata.namespace)
            .is_some_and(|at| change.revision() > *at)
        {
            continue;
        }
        let owners = change
            .before
            .iter()
            .flat_map(|it| it.at("metadata").list("ownerReferences"));
        // An owner in a namespace has no dependents outside it, whatever they claim.
        let namespace = &root.metadata.namespace;
        let is_dependent = (namespace.is_empty() || change.metadata.namespace == *namespace)
            && owners.into_iter().any(|it| uids.contains(it.text("uid")));
        let is_content = contains(root, change) && change.revision() < end;
        if (is_dependent || is_content) && uids.insert(&change.object.uid) {
            found.push(change);
            if !is_content && change.object.resource.ends_with(RBAC_SUFFIX) {
                left_out.insert(change.revision());
            }
        }
    }
    let since = |deletion: &Change| {
        if left_out.contains(&deletion.revision()) {
            return Since::LeftOut;
        }
        let after = by_name
            .get(&key(deletion))
            .into_iter()
            .flatten()
            .filter(|it| it.revision() > deletion.revision());
        after.fold(Since::Nothing, |since, it| match (it.operation, since) {
            (Operation::Create, _) if it.is_by_undo() => Since::Restored,
            (Operation::Delete, Since::Restored) => Since::DeletedAgain,
            _ => since,
        })
    };
    found.into_iter().map(|it| (it, since(it))).collect()
}

/// The revision at which each namespace was first created after `root`. `later` has the newest change first.
fn namespaces_created<'a>(root: &Change, later: &'a [Change]) -> BTreeMap<&'a String, u64> {
    later
        .iter()
        .filter(|it| it.object.resource == NAMESPACES && it.operation == Operation::Create)
        .filter(|it| it.revision() > root.revision())
        .map(|it| (&it.object.name, it.revision()))
        .collect()
}

/// Whether the object of `change` goes with that of `root`, though it has no owner reference.
fn contains(root: &Change, change: &Change) -> bool {
    let object = &change.object;
    match root.object.resource.as_str() {
        NAMESPACES => change.metadata.namespace == root.object.name,
        DEFINITIONS => object.resource == root.object.name,
        "services" => object.resource == "endpoints" && object.name == root.object.name,
        "serviceaccounts" => {
            let account = change
                .before
                .as_ref()
                .and_then(|it| meta::annotation(it, ACCOUNT_UID));
            object.resource == "secrets" && account == Some(&root.object.uid)
        }
        _ => false,
    }
}

fn key(change: &Change) -> (&str, &str, &str) {
    (
        &change.metadata.namespace,
        &change.object.resource,
        &change.object.name,
    )
}
