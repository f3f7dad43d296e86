//! The fields of upstream's VolumeSnapshot API that Corten reads. Upstream's snapshot controller binds the two kinds.
//!
//! Other fields are dropped, so these objects must be patched and never updated.

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::rules::custom_kind::custom_kind;

/// The API group.
pub const GROUP: &str = "snapshot.storage.k8s.io";
/// Keeps a content until its driver has let go of the snapshot.
pub const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
/// The annotation of a content whose VolumeSnapshot is being deleted.
const BEING_DELETED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted";

custom_kind! { VolumeSnapshot, Value, "snapshot.storage.k8s.io", "VolumeSnapshot", "v1", "volumesnapshots", NamespaceResourceScope }
custom_kind! { Content, ContentSpec, "snapshot.storage.k8s.io", "VolumeSnapshotContent", "v1", "volumesnapshotcontents", ClusterResourceScope }

/// A snapshot as its driver knows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentSpec {
    /// The CSI driver.
    pub driver: String,
    /// `Delete` or `Retain`.
    pub deletion_policy: String,
    /// Exactly one of its fields is set.
    pub source: ContentSource,
    /// It has a UID once the two are bound.
    pub volume_snapshot_ref: ObjectReference,
}

/// Where a content comes from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentSource {
    /// The volume to take a snapshot of.
    pub volume_handle: Option<String>,
    /// A snapshot that exists already.
    pub snapshot_handle: Option<String>,
}

impl VolumeSnapshot {
    /// The name of its content, once there is one.
    pub fn content_name(&self) -> Option<&str> {
        self.status["boundVolumeSnapshotContentName"].as_str()
    }
}

impl Content {
    /// Whether it names this snapshot. A snapshot can name any content, so only this direction grants access.
    pub fn belongs_to(&self, snapshot: &VolumeSnapshot) -> bool {
        self.spec.volume_snapshot_ref.uid.is_some()
            && self.spec.volume_snapshot_ref.uid == snapshot.metadata.uid
    }

    /// Whether it is being deleted, and no VolumeSnapshot holds it any more.
    pub fn is_released(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
            && (self.spec.volume_snapshot_ref.uid.is_none()
                || super::annotation(&self.metadata, BEING_DELETED).is_some())
    }
}
