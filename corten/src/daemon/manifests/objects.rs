//! Applies one manifest to the API, and prunes the object that it has made.
//!
//! Invariant: unless an object's annotation asks for it, pruning deletes neither data nor what something else created.

use anyhow::Result;
use corten_client::Client;
use corten_client::options::{DeleteOptions, Patch, Propagation};
use serde_json::Value;

use super::directory::{Manifest, ObjectId};
use super::inventory::{Entry, Inventory, Made};
use crate::dev::apply::{FIELD_MANAGER, Resources};

/// An annotation that you set on an object from a server's manifests. With `false`, the object stays when its manifest
/// is removed. With `true`, it is deleted even if it holds data, like a Namespace, or existed before its manifest.
pub(super) const PRUNE: &str = "corten.dev/prune";

/// The API groups and kinds whose deletion destroys data that no manifest brings back.
const KINDS_WITH_DATA: [(&str, &str); 6] = [
    ("", "Namespace"),
    ("", "PersistentVolume"),
    ("", "PersistentVolumeClaim"),
    ("apiextensions.k8s.io", "CustomResourceDefinition"),
    ("snapshot.storage.k8s.io", "VolumeSnapshot"),
    ("snapshot.storage.k8s.io", "VolumeSnapshotContent"),
];

/// What became of an object whose manifest was removed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Pruned {
    /// There was nothing to delete.
    Absent,
    Deleted,
    /// The object stays, for this reason.
    Kept(String),
}

pub(super) fn holds_data(id: &ObjectId) -> bool {
    KINDS_WITH_DATA.contains(&(id.group(), id.kind.as_str()))
}

/// Applies the manifest, and returns what it has made. `earlier` is what it had made before.
pub(super) async fn apply(
    client: &Client,
    resources: &mut Resources,
    manifest: &Manifest,
    earlier: &Made,
) -> Result<Made> {
    let target = resources.target(&manifest.object).await?;
    let is_new = match client.get_raw(&target).await {
        Err(error) if error.is_not_found() => true,
        found => is_from_manifest(&serde_json::from_slice(&found?)?, earlier),
    };
    let patch = Patch::Apply {
        object: manifest.object.clone(),
        force: true,
    };
    let client = client.clone().with_field_manager(FIELD_MANAGER);
    let applied: Value = serde_json::from_slice(&client.patch_raw(&target, &patch).await?)?;
    Ok(match applied["metadata"]["uid"].as_str() {
        Some(uid) if is_new => Made::Object {
            uid: uid.to_owned(),
        },
        _ => Made::Change,
    })
}

/// Whether a manifest has created the `live` object. If the inventory does not know, as for the objects of release 0.2,
/// the object counts as such if nothing else has written it, apart from its status and scale.
fn is_from_manifest(live: &Value, earlier: &Made) -> bool {
    match earlier {
        Made::Object { uid } if live["metadata"]["uid"] == *uid => true,
        Made::Change => false,
        _ => {
            let entries = live["metadata"]["managedFields"].as_array();
            let entries = entries.into_iter().flatten();
            let mut writers = entries
                .filter(|entry| entry["subresource"].is_null())
                .peekable();
            writers.peek().is_some() && writers.all(|entry| entry["manager"] == FIELD_MANAGER)
        }
    }
}

/// Deletes the object of `entry`, unless it is to be kept.
pub(super) async fn prune(
    client: &Client,
    resources: &mut Resources,
    inventory: &Inventory,
    entry: &Entry,
) -> Result<Pruned> {
    let id = &entry.id;
    let Some(resource) = resources.find_served(&id.api_version, &id.kind).await? else {
        return Ok(Pruned::Absent);
    };
    if !resource.is_namespaced && inventory.has_namesake(id) {
        return Ok(Pruned::Absent);
    }
    let target = resource.object(&id.namespace, &id.name);
    let live: Value = match client.get_raw(&target).await {
        Err(error) if error.is_not_found() && !error.is_unknown_resource() => {
            return Ok(Pruned::Absent);
        }
        found => serde_json::from_slice(&found?)?,
    };
    if let Some(reason) = reason_to_keep(entry, &live) {
        return Ok(Pruned::Kept(reason));
    }
    let uid = live["metadata"]["uid"].as_str().unwrap_or_default();
    // Without a policy, a Job would leave its pods behind.
    let options = DeleteOptions::uid(uid).propagation(Propagation::Background);
    client.delete_raw(&target, &options).await?;
    Ok(Pruned::Deleted)
}

fn reason_to_keep(entry: &Entry, live: &Value) -> Option<String> {
    let is_made = matches!(&entry.made, Made::Object { uid } if live["metadata"]["uid"] == *uid);
    match live["metadata"]["annotations"][PRUNE].as_str() {
        Some("true") => None,
        Some(value) => Some(format!("it has the annotation {PRUNE}: {value:?}")),
        None if !is_made => Some("the manifest did not create it".to_owned()),
        None if holds_data(&entry.id) => {
            Some("it may hold data; delete it with kubectl".to_owned())
        }
        None => None,
    }
}
