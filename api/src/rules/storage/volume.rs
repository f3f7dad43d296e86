//! What a PersistentVolume offers, and which volume a claim gets. The volume binder and the scheduler choose by the
//! same rule.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, ObjectReference, PersistentVolume, PersistentVolumeClaim,
};

use super::{annotation, claim, local};
use crate::rules::keys::{MOUNT_OPTIONS_BETA, STORAGE_CLASS_BETA, VOLUME_GROUP};
use crate::rules::node_affinity::NodeTerm;
use crate::rules::{MetaExt, VolumePhase};
use crate::rules::{quantity, selector};
use crate::selector::Labels;

/// The annotation on a PersistentVolume that has been expanded while its file system has not. It holds the size before
/// the expansion. The resizer sets and removes it.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

/// The size in bytes of the volume's file system, if the volume was expanded and its file system has yet to follow. A
/// claim that is bound to the volume then shows this size, so that the expansion continues.
pub fn size_before_expansion(volume: &PersistentVolume) -> Option<i64> {
    quantity::whole(annotation(&volume.metadata, PRE_RESIZE_CAPACITY)?).filter(|size| *size >= 0)
}

/// A PersistentVolume's node affinity, which says from which nodes the volume can be used. It is compiled once, so that
/// many nodes can be checked against it cheaply.
#[derive(Clone, Debug)]
pub struct NodeAffinity {
    terms: Option<Vec<NodeTerm>>,
    /// The name of the node that holds the volume, if it is a Corten local volume. Nodes are matched by this name,
    /// because the volume's affinity terms use only the hostname label, which any node can set on itself.
    node: Option<String>,
}

impl NodeAffinity {
    /// Compiles a PersistentVolume's `spec.nodeAffinity`. If the volume has no node affinity, every node matches. A
    /// local volume matches only its own node.
    pub fn of(volume: &PersistentVolume) -> Self {
        let required = volume
            .spec
            .as_ref()
            .and_then(|s| s.node_affinity.as_ref()?.required.as_ref());
        let terms = required.map(|selector| {
            selector
                .node_selector_terms
                .iter()
                .map(NodeTerm::compile)
                .collect()
        });
        let node = local::node_of(volume).map(str::to_owned);
        Self { terms, node }
    }

    /// Whether a node with this name and these labels can use the volume.
    pub fn matches(&self, name: &str, labels: &impl Labels) -> bool {
        self.node.as_deref().is_none_or(|node| node == name)
            && self
                .terms
                .as_ref()
                .is_none_or(|terms| terms.iter().any(|term| term.matches(name, labels)))
    }
}

/// The PersistentVolume's `metadata.name`.
pub fn name(volume: &PersistentVolume) -> &str {
    volume.metadata.name()
}

/// The name of the volume's StorageClass. Empty if it has no class.
pub fn class(volume: &PersistentVolume) -> &str {
    annotation(&volume.metadata, STORAGE_CLASS_BETA)
        .or_else(|| volume.spec.as_ref()?.storage_class_name.as_deref())
        .unwrap_or_default()
}

/// The volume's storage capacity, in bytes.
pub fn capacity(volume: &PersistentVolume) -> i64 {
    let capacity = volume.spec.as_ref().and_then(|s| s.capacity.as_ref());
    quantity::of(capacity, "storage").unwrap_or(0)
}

/// The access modes that the volume supports.
pub fn access_modes(volume: &PersistentVolume) -> &[String] {
    volume
        .spec
        .as_ref()
        .and_then(|s| s.access_modes.as_deref())
        .unwrap_or_default()
}

/// Whether pods get a block device instead of a file system.
pub fn is_block(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|s| s.volume_mode.as_deref()) == Some("Block")
}

/// The volume's `spec.csi`, if a CSI driver provides the volume.
pub fn csi(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref()
}

/// The volume's `status.phase`, or `Pending` if it is not set.
pub fn phase(volume: &PersistentVolume) -> VolumePhase {
    volume
        .status
        .as_ref()
        .and_then(|s| s.phase.as_deref())
        .map_or(VolumePhase::Pending, VolumePhase::parse)
}

/// The volume's mount options. The deprecated annotation takes precedence over the field, as in upstream's
/// `MountOptionFromSpec` (`pkg/volume/util/util.go`).
pub fn mount_options(volume: &PersistentVolume) -> Vec<String> {
    if let Some(list) = annotation(&volume.metadata, MOUNT_OPTIONS_BETA) {
        return list.split(',').map(str::to_owned).collect();
    }
    let options = volume.spec.as_ref().and_then(|it| it.mount_options.clone());
    options.unwrap_or_default()
}

/// The supplementary group that the containers of the volume's pods get. The kubelet ignores a value that is no number.
pub fn group(volume: &PersistentVolume) -> Option<u32> {
    annotation(&volume.metadata, VOLUME_GROUP)?.parse().ok()
}

/// The volume's reclaim policy: `Retain`, `Delete` or `Recycle`.
pub fn reclaim_policy(volume: &PersistentVolume) -> &str {
    volume
        .spec
        .as_ref()
        .and_then(|s| s.persistent_volume_reclaim_policy.as_deref())
        .unwrap_or("Retain")
}

/// The claim that the volume is bound to, or reserved for.
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// The UID of the claim in the volume's `claimRef`. `None` while the volume is free, or is only reserved for a claim's
/// name.
pub fn claim_uid(volume: &PersistentVolume) -> Option<&str> {
    claim_ref(volume)?
        .uid
        .as_deref()
        .filter(|uid| !uid.is_empty())
}

/// Whether the volume's `claimRef` refers to this claim: by namespace and name, and also by UID if the reference has a
/// UID.
pub fn refers_to(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let meta = &claim.metadata;
    claim_ref(volume).is_some_and(|it| it.name == meta.name && it.namespace == meta.namespace)
        && claim_uid(volume).is_none_or(|uid| Some(uid) == meta.uid.as_deref())
}

/// The reason why the volume cannot be bound to the claim, in upstream's wording
/// (`pkg/controller/volume/persistentvolume/pv_controller.go`). `None` if the volume fits. The storage class is not
/// compared if the volume is reserved for this claim.
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let offered = volume.spec.as_ref()?;
    let asked = claim.spec.as_ref()?;
    let attributes = [
        &offered.volume_attributes_class_name,
        &asked.volume_attributes_class_name,
    ]
    .map(|name| name.as_deref().unwrap_or_default());
    if volume.metadata.deletion_timestamp.is_some() {
        Some("the volume is marked for deletion")
    } else if capacity(volume) < claim::requested(claim) {
        Some("requested PV is too small")
    } else if class(volume) != claim::class(claim).unwrap_or_default() && !refers_to(volume, claim)
    {
        Some("storageClassName does not match")
    } else if attributes[0] != attributes[1] {
        Some("volumeAttributesClassName does not match")
    } else if is_block(volume) != (asked.volume_mode.as_deref() == Some("Block")) {
        Some("incompatible volumeMode")
    } else if !claim::access_modes(claim)
        .iter()
        .all(|mode| access_modes(volume).contains(mode))
    {
        Some("incompatible accessMode")
    } else {
        None
    }
}

/// A sort key for choosing the best PersistentVolume for a claim that is bound immediately, without waiting for a pod.
/// Unlike [`rank`], it compares the number of access modes before the size, so that volumes with more access modes are
/// left for the claims that need them.
pub fn rank_immediate(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<(bool, usize, i64, u64)> {
    rank(volume, claim).map(|(free, capacity, modes, tie)| (free, modes, capacity, tie))
}

/// A sort key for how well the volume fits a claim that names no volume. Lower is better, and `None` means that the
/// volume does not fit. Volumes reserved for the claim come first, then small volumes, then those with few access
/// modes. Each claim breaks ties in its own order, so that claims that are bound concurrently rarely pick the same
/// volume.
pub fn rank(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<(bool, i64, usize, u64)> {
    let reserved = refers_to(volume, claim);
    let wanted = claim.spec.as_ref()?.selector.as_ref();
    let free = claim_ref(volume).is_none()
        && phase(volume) == VolumePhase::Available
        && wanted.is_none_or(|wanted| selector::selects(wanted, volume.metadata.labels.as_ref()));
    ((reserved || free) && mismatch(volume, claim).is_none()).then(|| {
        let tie = BuildHasherDefault::<DefaultHasher>::default()
            .hash_one((&claim.metadata.uid, name(volume)));
        (!reserved, capacity(volume), access_modes(volume).len(), tie)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn immediate_binding_prefers_few_access_modes_and_the_scheduler_a_small_volume() {
        let volume = |size: &str, modes: &[&str]| -> PersistentVolume {
            let spec = json!({"capacity": {"storage": size}, "accessModes": modes});
            from_value(json!({"spec": spec, "status": {"phase": "Available"}})).expect("a volume")
        };
        let claim =
            from_value(json!({"spec": {"accessModes": ["ReadWriteOnce"]}})).expect("a claim");
        let large = volume("5Gi", &["ReadWriteOnce"]);
        let shared = volume("1Gi", &["ReadWriteOnce", "ReadWriteMany"]);
        assert!(rank_immediate(&large, &claim) < rank_immediate(&shared, &claim));
        assert!(rank(&shared, &claim) < rank(&large, &claim));
    }

    #[test]
    fn a_local_volume_excludes_another_node_with_the_same_hostname_label() {
        let labels = selector::LabelMap::from([("hostname".to_owned(), "a".to_owned())]);
        for (driver, is_shared) in [(local::DRIVER, false), ("example.com", true)] {
            let term = json!({"matchExpressions": [{"key": "hostname", "operator": "In", "values": ["a"]}]});
            let volume = json!({"metadata": {"labels": {local::NODE_LABEL: "a"}}, "spec": {
                "csi": {"driver": driver, "volumeHandle": "v"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            }});
            let volume: PersistentVolume = from_value(volume).expect("a volume");
            let affinity = NodeAffinity::of(&volume);
            assert!(affinity.matches("a", &labels));
            assert_eq!(affinity.matches("b", &labels), is_shared);
        }
    }
}
