//! Persistent storage: which claims a pod uses, which volume fits a claim, and how attachments are named.
//!
//! Annotations and names are upstream's, because CSI sidecars read and write them. Sizes are in bytes.

pub mod claim;
pub mod local;
pub mod snapshot;
pub mod volume;
pub mod zone;

use corten_json::Value;
use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sha2::{Digest, Sha256};

use super::selector::LabelMap;
use crate::json::Get;
use crate::quantity::{Format, Quantity};
use crate::rules::MetaExt;
use crate::rules::keys::{DEFAULT_STORAGE_CLASS, DEFAULT_STORAGE_CLASS_BETA, STORAGE_CLASS_BETA};

/// The annotation on a PersistentVolumeClaim that says that its binding is complete: the claim and the volume both
/// refer to each other.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The annotation on a PersistentVolumeClaim or PersistentVolume that says that the control plane, and not a user,
/// wrote its reference to the other side of the binding. The control plane may then undo that reference.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// The annotation on a PersistentVolume that names the provisioner which created the volume and will delete it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The annotation on a PersistentVolumeClaim that names the node to provision a volume for. A provisioner removes the
/// annotation to ask for another node.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The current and the beta annotation that mark a StorageClass as the default. Either suffices, with the value `true`.
pub const DEFAULT_CLASS: [&str; 2] = [DEFAULT_STORAGE_CLASS, DEFAULT_STORAGE_CLASS_BETA];
/// The `provisioner` of a StorageClass whose volumes are created by hand.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The value of an annotation.
pub fn annotation<'a>(meta: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    meta.annotation(key)
}

/// Whether the files of a pod's volume lie on a file system that the node agent does not make itself, and which may
/// therefore hang or go away.
pub fn is_external(volume: &Volume) -> bool {
    volume.host_path.is_some()
        || volume.nfs.is_some()
        || volume.csi.is_some()
        || volume.persistent_volume_claim.is_some()
        || volume.ephemeral.is_some()
}

/// Formats a number of bytes as a quantity, such as `10Gi`.
pub fn format_size(bytes: i64) -> String {
    Quantity::new(bytes, Format::BinarySi).to_string()
}

/// The name of the PersistentVolumeClaim behind a pod's volume. The claim of a generic ephemeral volume is named
/// `<pod>-<volume>`. `None` for a volume that has no claim.
pub fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some(source.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", pod.metadata.name.as_ref()?, volume.name)),
        (None, None) => None,
    }
}

/// The volumes of a pod that are backed by claims, each with the claim's name.
pub fn pod_claims(pod: &Pod) -> impl Iterator<Item = (&Volume, String)> {
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    volumes.filter_map(|volume| Some((volume, claim_name(pod, volume)?)))
}

/// Whether binding `claim`, whose StorageClass is `class`, waits until a pod that uses the claim is scheduled
/// (`WaitForFirstConsumer`). A claim for a Corten local volume that is copied from a data source does not wait, because
/// its node is already determined by the source.
pub fn waits_for_consumer(claim: &PersistentVolumeClaim, class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
        && (class.provisioner != local::DRIVER || claim::data_source(claim).is_none())
}

/// Whether the StorageClass is marked as a default.
pub fn is_default(class: &StorageClass) -> bool {
    DEFAULT_CLASS
        .iter()
        .any(|key| annotation(&class.metadata, key) == Some("true"))
}

/// Whether the class's `allowedTopologies` include a node with these labels.
pub fn allows_topology(class: &StorageClass, labels: &LabelMap) -> bool {
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    terms.is_empty()
        || terms.iter().any(|term| {
            let required = term.match_label_expressions.as_deref().unwrap_or_default();
            !required.is_empty()
                && required.iter().all(|requirement| {
                    labels
                        .get(&requirement.key)
                        .is_some_and(|value| requirement.values.contains(value))
                })
        })
}

/// Whether volumes of the driver `name` need a VolumeAttachment. Without a CSIDriver object they do.
pub fn needs_attachment(name: &str, driver: Option<&CSIDriver>) -> bool {
    name != local::DRIVER && driver.is_none_or(|driver| driver.spec.attach_required != Some(false))
}

/// The name of the VolumeAttachment of a volume on a node.
pub fn attachment_name(source: &CSIPersistentVolumeSource, node: &str) -> String {
    let identity = format!("{}{}{node}", source.volume_handle, source.driver);
    format!("csi-{:x}", Sha256::digest(identity))
}

/// A CSI volume's entry in a Node's `volumesInUse` and `volumesAttached`.
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// The name of the StorageClass of a PersistentVolume or PersistentVolumeClaim that is given as JSON. The beta
/// annotation wins over `spec.storageClassName`. Empty if there is no class.
pub fn class(object: &Value) -> &str {
    let annotation = object.at("metadata").at("annotations");
    let annotation = annotation.opt_text(STORAGE_CLASS_BETA);
    annotation.unwrap_or_else(|| object.at("spec").text("storageClassName"))
}
