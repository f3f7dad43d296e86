//! What the node agent, the scheduler and the volume binder agree on about Corten's local volumes. See
//! docs/decisions/0023.
//!
//! A node publishes the size of its volume pool, which does not change as volumes come and go. The free space is that
//! size minus the sizes of the pool's volumes in the API, so it is never stale.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSINode, StorageClass};

use super::{annotation, claim, volume};
use crate::rules::quantity;
use crate::rules::selector::LabelMap;
use crate::rules::{MetaExt, VolumePhase};

/// The name of the CSI driver and provisioner of Corten's local volumes.
pub const DRIVER: &str = "local.corten.dev";
/// A label that Corten sets on the PersistentVolumes of its local storage. Its value is the name of the node that has
/// the data. A node may watch only the volumes with its own name in this label.
pub const NODE_LABEL: &str = "local.corten.dev/node";
/// An annotation that the node agent sets on its CSINode, and a volume attribute that Corten sets in each local
/// PersistentVolume that it provisions. Its value is the ID of the node's pool of local volumes.
pub const POOL: &str = "local.corten.dev/pool";
/// An annotation that the node agent sets on its CSINode. Its value is the size of the node's pool of local volumes, as
/// a quantity such as `100Gi`.
pub const POOL_SIZE: &str = "local.corten.dev/pool-size";
/// A finalizer that Corten sets on a local PersistentVolume. It keeps the object until the volume's node has deleted
/// the data.
pub const FINALIZER: &str = "local.corten.dev/delete-data";
/// The StorageClass parameter and volume attribute that, if `true`, turns off the reservation of disk space for a local
/// volume.
pub const THIN: &str = "thin";
/// The StorageClass parameter and volume attribute that says how long a local volume's data is kept after its claim is
/// deleted, such as `24h` or `0`.
pub const KEEP_DELETED: &str = "keepDeleted";
/// The StorageClass parameter and volume attribute that, if `directory`, makes a local volume a plain directory without
/// a size limit.
pub const LAYOUT: &str = "layout";
/// The StorageClass parameter that chooses a volume's file system. It is the same for all CSI drivers.
const FS_TYPE: &str = "csi.storage.k8s.io/fstype";
/// A volume attribute that Corten sets in a local PersistentVolume that is a clone, a snapshot or a restored snapshot.
/// Its value is the `volumeHandle` of the volume from which the data is copied.
pub const SOURCE: &str = "local.corten.dev/source";
/// An annotation that the node agent sets on a local PersistentVolume that is a copy of another. Its value is the time
/// at which the data was copied.
pub const COPIED_AT: &str = "local.corten.dev/copied-at";
/// An annotation that the node agent sets on a local PersistentVolume that is to be a copy of another. Its value is the
/// last error in copying the data. It is removed when the copy succeeds.
pub const COPY_ERROR: &str = "local.corten.dev/copy-error";

/// How long a local volume's data is kept after its claim is deleted, unless the StorageClass says otherwise. By
/// default, the history behind `corten undo` reaches back just as far.
const KEEP_DELETED_DEFAULT: SignedDuration = SignedDuration::from_hours(24);
const MIB: i64 = 1 << 20;
/// The minimum size of a local volume, in bytes. It leaves room for data beside ext4's smallest journal, which takes 4
/// MiB.
const SIZE_MIN: i64 = 16 * MIB;

/// The ID and the size in bytes of a node's pool of local volumes. `None` if the node offers no local volumes.
pub fn pool(node: &CSINode) -> Option<(&str, i64)> {
    let size = quantity::whole(annotation(&node.metadata, POOL_SIZE)?)?;
    Some((annotation(&node.metadata, POOL)?, size))
}

/// The size in bytes of the local volume for a request of `requested` bytes. It is rounded up to whole MiB, and is at
/// least 16 MiB.
pub fn size_for(requested: i64) -> i64 {
    requested.max(SIZE_MIN).saturating_add(MIB - 1) / MIB * MIB
}

/// Whether a local volume with these StorageClass parameters or volume attributes reserves no disk space.
pub fn is_thin(parameters: Option<&LabelMap>) -> bool {
    is_directory(parameters)
        || parameters
            .and_then(|it| it.get(THIN))
            .is_some_and(|value| value == "true")
}

/// Whether these StorageClass parameters or volume attributes make a local volume a plain directory instead of a file.
pub fn is_directory(parameters: Option<&LabelMap>) -> bool {
    parameters
        .and_then(|it| it.get(LAYOUT))
        .is_some_and(|value| value == "directory")
}

/// The handle of the source volume from which this local volume is copied. `None` if the volume is not a local copy.
pub fn source_of(volume: &PersistentVolume) -> Option<&str> {
    let source = volume::csi(volume).filter(|source| source.driver == DRIVER)?;
    source
        .volume_attributes
        .as_ref()?
        .get(SOURCE)
        .map(String::as_str)
}

/// When the local volume's node copied the source volume. `None` if it has not done so.
pub fn copied_at(volume: &PersistentVolume) -> Option<Timestamp> {
    annotation(&volume.metadata, COPIED_AT)?.parse().ok()
}

/// The last error that the local volume's node had in copying the source volume.
pub fn copy_error(volume: &PersistentVolume) -> Option<&str> {
    annotation(&volume.metadata, COPY_ERROR)
}

/// Whether this local volume is still waiting to be copied from its source. Until the copy is taken, the volume is not
/// bound and the source's data is not deleted.
pub fn awaits_copy(volume: &PersistentVolume) -> bool {
    source_of(volume).is_some()
        && copied_at(volume).is_none()
        && volume::phase(volume) != VolumePhase::Released
}

/// Returns a predicate that tells whether a volume's data is still needed, because a local volume in `all` has yet to
/// be copied from it. `all` is scanned only once, however often the predicate is called.
pub fn being_copied(
    all: &[std::sync::Arc<PersistentVolume>],
) -> impl Fn(&PersistentVolume) -> bool {
    let copies = all.iter().filter(|it| awaits_copy(it));
    let sources = std::collections::BTreeSet::from_iter(copies.filter_map(|it| source_of(it)));
    move |it| volume::csi(it).is_some_and(|csi| sources.contains(csi.volume_handle.as_str()))
}

/// Whether this local PersistentVolume holds a snapshot, and so belongs to no claim.
pub fn is_snapshot(volume: &PersistentVolume) -> bool {
    source_of(volume).is_some()
        && volume::claim_ref(volume)
            .is_some_and(|it| it.kind.as_deref() == Some("VolumeSnapshotContent"))
}

/// The reason why no snapshot or clone can be made of this volume. `None` if it is a local volume that can be copied.
pub fn cannot_be_copied(volume: &PersistentVolume) -> Option<&'static str> {
    if node_of(volume).is_none() || reservation(volume).is_none() {
        Some("it was not provisioned as a local volume")
    } else if is_directory(volume::csi(volume)?.volume_attributes.as_ref()) {
        Some("a volume with the layout directory cannot be copied at one moment")
    } else {
        None
    }
}

/// The bytes of a node's pool that a new local volume for the claim would reserve. 0 if the StorageClass reserves no
/// space.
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

/// The ID of a local volume's pool, and the bytes that the volume reserves in that pool. `None` for other volumes.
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

/// The time until which a node keeps the data of a local volume whose claim was deleted (see [`is_reclaimed`]). The
/// data may be deleted sooner if its disk space is needed.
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

/// The time at which a local volume lost its claim, taken from the volume's last phase change. It is meaningful only
/// for a volume for which [`is_reclaimed`] is true.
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

/// Whether a local volume's data is to be deleted, at once or after its retention period. That is so if the volume's
/// claim is gone and its reclaim policy is `Delete`.
pub fn is_reclaimed(volume: &PersistentVolume) -> bool {
    volume::phase(volume) == VolumePhase::Released
        && volume::reclaim_policy(volume) == "Delete"
        && volume::claim_uid(volume).is_some()
}

/// The reason why no local volume can be provisioned for this claim and StorageClass on any node. `None` if local
/// volumes support everything that they ask for. They support every access mode, because their node affinity keeps all
/// pods of a volume on one node.
pub fn unsupported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    let mut parameters = class.parameters.iter().flatten();
    if claim::data_source(claim).is_some_and(|it| it.0 == claim::SourceKind::Other) {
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
