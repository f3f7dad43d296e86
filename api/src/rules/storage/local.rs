//! The contract of Corten's local volumes between node agent, scheduler and binder: decision 0023.
//!
//! A node publishes the size of its volume pool, which does not change as volumes come and go. Free space is that size
//! minus the volumes in the API, so it is never stale.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSINode, StorageClass};

use super::{annotation, claim, volume};
use crate::rules::MetaExt;
use crate::rules::quantity;
use crate::rules::selector::LabelMap;

/// The name of the CSI driver and provisioner.
pub const DRIVER: &str = "local.corten.dev";
/// The label of a volume that names its node. A node may watch the volumes that have its name.
pub const NODE_LABEL: &str = "local.corten.dev/node";
/// The ID of a volume pool: an annotation of the CSINode, and an attribute of each volume in the pool.
pub const POOL: &str = "local.corten.dev/pool";
/// The annotation of a CSINode with the size of its pool, as a quantity.
pub const POOL_SIZE: &str = "local.corten.dev/pool-size";
/// Keeps a volume's object until its node has deleted the data.
pub const FINALIZER: &str = "local.corten.dev/delete-data";
/// The class parameter and volume attribute that, set to `true`, turns the reservation of disk space off.
pub const THIN: &str = "thin";
/// The class parameter and volume attribute with the time for which data outlives its claim, as in `24h` or `0`.
pub const KEEP_DELETED: &str = "keepDeleted";
/// The class parameter and volume attribute that, set to `directory`, makes a volume a plain directory without a limit.
pub const LAYOUT: &str = "layout";
/// The class parameter with which the classes of all CSI drivers choose a file system.
const FS_TYPE: &str = "csi.storage.k8s.io/fstype";
/// The volume attribute with the handle of the volume that this one starts as a copy of.
pub const SOURCE: &str = "local.corten.dev/source";
/// The annotation in which a volume's node says when it has taken that copy.
pub const COPIED_AT: &str = "local.corten.dev/copied-at";
/// The annotation in which it says why it could not, so far.
pub const COPY_ERROR: &str = "local.corten.dev/copy-error";

/// As long as the history's default window.
const KEEP_DELETED_DEFAULT: SignedDuration = SignedDuration::from_hours(24);
const MIB: i64 = 1 << 20;
/// Leaves room for data beside ext4's smallest journal, which takes 4 MiB.
const SIZE_MIN: i64 = 16 * MIB;

/// The ID and size of a node's pool. `None` if the node offers no local volumes.
pub fn pool(node: &CSINode) -> Option<(&str, i64)> {
    let size = quantity::whole(annotation(&node.metadata, POOL_SIZE)?)?;
    Some((annotation(&node.metadata, POOL)?, size))
}

/// The size of the volume for a request: whole MiB, at least 16.
pub fn size_for(requested: i64) -> i64 {
    requested.max(SIZE_MIN).saturating_add(MIB - 1) / MIB * MIB
}

/// Whether these class parameters or volume attributes reserve no space.
pub fn is_thin(parameters: Option<&LabelMap>) -> bool {
    is_directory(parameters)
        || parameters
            .and_then(|it| it.get(THIN))
            .is_some_and(|value| value == "true")
}

/// Whether these class parameters or volume attributes ask for a directory in place of a file.
pub fn is_directory(parameters: Option<&LabelMap>) -> bool {
    parameters
        .and_then(|it| it.get(LAYOUT))
        .is_some_and(|value| value == "directory")
}

/// The handle of the volume that a local volume starts as a copy of.
pub fn source_of(volume: &PersistentVolume) -> Option<&str> {
    let source = volume::csi(volume).filter(|source| source.driver == DRIVER)?;
    source
        .volume_attributes
        .as_ref()?
        .get(SOURCE)
        .map(String::as_str)
}

/// When its node has taken the copy.
pub fn copied_at(volume: &PersistentVolume) -> Option<Timestamp> {
    annotation(&volume.metadata, COPIED_AT)?.parse().ok()
}

/// Why its node has not taken the copy so far.
pub fn copy_error(volume: &PersistentVolume) -> Option<&str> {
    annotation(&volume.metadata, COPY_ERROR)
}

/// Whether the copy is still to be taken. Until then the volume is not bound, and the data of its source is not deleted.
pub fn awaits_copy(volume: &PersistentVolume) -> bool {
    source_of(volume).is_some()
        && copied_at(volume).is_none()
        && volume::phase(volume) != "Released"
}

/// Tells whether one of `all` still needs a volume's data for its copy. `all` is read once, however often it is asked.
pub fn being_copied(
    all: &[std::sync::Arc<PersistentVolume>],
) -> impl Fn(&PersistentVolume) -> bool {
    let copies = all.iter().filter(|it| awaits_copy(it));
    let sources = std::collections::BTreeSet::from_iter(copies.filter_map(|it| source_of(it)));
    move |it| volume::csi(it).is_some_and(|csi| sources.contains(csi.volume_handle.as_str()))
}

/// Whether the volume holds a snapshot, and so belongs to no claim.
pub fn is_snapshot(volume: &PersistentVolume) -> bool {
    source_of(volume).is_some()
        && volume::claim_ref(volume)
            .is_some_and(|it| it.kind.as_deref() == Some("VolumeSnapshotContent"))
}

/// Why a volume can have neither a snapshot nor a clone.
pub fn cannot_be_copied(volume: &PersistentVolume) -> Option<&'static str> {
    if node_of(volume).is_none() || reservation(volume).is_none() {
        Some("it was not provisioned as a local volume")
    } else if is_directory(volume::csi(volume)?.volume_attributes.as_ref()) {
        Some("a volume with the layout directory cannot be copied at one moment")
    } else {
        None
    }
}

/// The bytes of a pool that a new volume for the claim would take.
pub fn needed(claim: &PersistentVolumeClaim, class: &StorageClass) -> i64 {
    if is_thin(class.parameters.as_ref()) {
        0
    } else {
        size_for(claim::requested(claim))
    }
}

/// The node of a local volume. `None` for all other volumes.
pub fn node_of(volume: &PersistentVolume) -> Option<&str> {
    volume::csi(volume).filter(|source| source.driver == DRIVER)?;
    volume.metadata.label(NODE_LABEL)
}

/// The pool of a local volume, and the bytes that it takes of it.
pub fn reservation(volume: &PersistentVolume) -> Option<(&str, i64)> {
    let attributes = volume::csi(volume)
        .filter(|source| source.driver == DRIVER)?
        .volume_attributes
        .as_ref()?;
    let bytes = if is_thin(Some(attributes)) {
        0
    } else {
        volume::capacity(volume)
    };
    Some((attributes.get(POOL)?, bytes))
}

/// Until when a volume that [`is_reclaimed`] stays in the trash, unless its space is needed.
pub fn kept_until(volume: &PersistentVolume) -> Timestamp {
    let attribute =
        volume::csi(volume).and_then(|it| it.volume_attributes.as_ref()?.get(KEEP_DELETED));
    let time = attribute
        .and_then(|it| parse_keep_deleted(it))
        .unwrap_or(KEEP_DELETED_DEFAULT);
    released_at(volume)
        .checked_add(time)
        .unwrap_or(Timestamp::MAX)
}

/// When a volume that [`is_reclaimed`] lost its claim.
pub fn released_at(volume: &PersistentVolume) -> Timestamp {
    let time = volume
        .status
        .as_ref()
        .and_then(|it| it.last_phase_transition_time.as_ref());
    time.map_or(Timestamp::MIN, |it| it.0)
}

fn parse_keep_deleted(text: &str) -> Option<SignedDuration> {
    corten_syntax::duration::parse(text)
        .ok()
        .filter(|it| !it.is_negative())
}

/// Whether the volume's data is to be deleted, now or from the trash: its claim is gone, and its reclaim policy says so.
pub fn is_reclaimed(volume: &PersistentVolume) -> bool {
    volume::phase(volume) == "Released"
        && volume::reclaim_policy(volume) == "Delete"
        && volume::claim_uid(volume).is_some()
}

/// Why no local volume can be provisioned for the claim, on any node.
pub fn unsupported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    let mut parameters = class.parameters.iter().flatten();
    if claim::access_modes(claim)
        .iter()
        .any(|mode| mode.ends_with("Many"))
    {
        Some(
            "a local volume is on one node: ask for ReadWriteOnce, or use a class with network storage",
        )
    } else if claim::data_source(claim).is_some_and(|it| it.0 == claim::SourceKind::Other) {
        Some("a local volume can be filled only from a claim or a VolumeSnapshot")
    } else if is_directory(class.parameters.as_ref())
        && (claim::data_source(claim).is_some() || spec.volume_mode.as_deref() == Some("Block"))
    {
        Some("a volume with the layout directory has no data source, and is no block device")
    } else if spec.selector.is_some() {
        Some("a claim with a selector is only bound to existing volumes")
    } else if spec
        .volume_attributes_class_name
        .as_ref()
        .is_some_and(|name| !name.is_empty())
    {
        Some("local volumes do not support a VolumeAttributesClass")
    } else if !parameters.all(|(key, value)| match key.as_str() {
        THIN => value.parse::<bool>().is_ok(),
        KEEP_DELETED => parse_keep_deleted(value).is_some(),
        LAYOUT => ["file", "directory"].contains(&value.as_str()),
        FS_TYPE => ["", "ext4"].contains(&value.as_str()),
        _ => false,
    }) {
        Some(
            "the parameters of a local StorageClass are thin (true or false), keepDeleted (a time as in 24h), \
             layout (file or directory) and csi.storage.k8s.io/fstype (ext4)",
        )
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_may_name_the_file_system_that_local_volumes_have() {
        let claim = serde_json::from_value(serde_json::json!({"spec": {}})).unwrap();
        for (file_system, is_refused) in [("ext4", false), ("xfs", true)] {
            let class =
                serde_json::json!({"provisioner": "", "parameters": {FS_TYPE: file_system}});
            let class = serde_json::from_value(class).unwrap();
            assert_eq!(unsupported(&claim, &class).is_some(), is_refused);
        }
    }
}
