//! What a CSI driver is told about a volume: its capability and context, and who applies `fsGroup`. Pure.

use std::collections::HashMap;

use corten_api::rules::storage::{local, pod_claims, volume};
use corten_proto::plugins::csi::VolumeCapability;
use corten_proto::plugins::csi::node_service_capability::rpc::Type as Capability;
use corten_proto::plugins::csi::volume_capability::access_mode::Mode;
use corten_proto::plugins::csi::volume_capability::{
    AccessMode, AccessType, BlockVolume, MountVolume,
};
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeClaim, Pod, SecretReference,
    Volume,
};
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use sha2::{Digest, Sha256};

use crate::traits::{SetupError, VolumeRequest};

/// A persistent or inline CSI volume, as one pod uses it.
#[derive(Default)]
pub(super) struct Source {
    /// The name of the PersistentVolume, or of the inline volume in the pod.
    pub(super) name: String,
    pub(super) csi: CSIPersistentVolumeSource,
    /// The volume's PersistentVolumeClaim. `None` for an inline volume.
    pub(super) claim: Option<Box<PersistentVolumeClaim>>,
    pub(super) size_bytes: i64,
    pub(super) block: bool,
    pub(super) read_only: bool,
    access_modes: Vec<String>,
    mount_options: Vec<String>,
}

impl Source {
    /// Describes a PersistentVolume as the pod in `request` uses it through `claim`. `None` if the volume has no CSI
    /// source.
    pub(super) fn persistent(
        request: &VolumeRequest,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
    ) -> Option<Self> {
        let csi = volume::csi(volume)?.clone();
        Some(Self {
            name: volume::name(volume).to_owned(),
            claim: Some(Box::new(claim.clone())),
            size_bytes: volume::capacity(volume),
            block: volume::is_block(volume),
            read_only: csi.read_only == Some(true) || is_only_read(&request.pod, claim),
            access_modes: volume::access_modes(volume).to_vec(),
            mount_options: volume
                .spec
                .as_ref()?
                .mount_options
                .clone()
                .unwrap_or_default(),
            csi,
        })
    }

    /// Describes the pod's inline CSI volume `wanted`. `None` if the volume has no CSI source.
    pub(super) fn inline(request: &VolumeRequest, wanted: &Volume) -> Option<Self> {
        let inline = wanted.csi.clone()?;
        let pod = &request.pod_ref;
        let csi = CSIPersistentVolumeSource {
            driver: inline.driver,
            volume_handle: format!(
                "csi-{:x}",
                Sha256::digest(format!("{}{}", pod.uid, wanted.name))
            ),
            fs_type: inline.fs_type,
            volume_attributes: inline.volume_attributes,
            node_publish_secret_ref: inline.node_publish_secret_ref.map(|reference| {
                SecretReference {
                    name: Some(reference.name),
                    namespace: Some(pod.namespace.clone()),
                }
            }),
            ..CSIPersistentVolumeSource::default()
        };
        Some(Self {
            name: wanted.name.clone(),
            csi,
            read_only: inline.read_only == Some(true),
            ..Self::default()
        })
    }

    /// Fails unless the driver's `volumeLifecycleModes` allow this kind of volume. A driver must opt in to inline
    /// volumes, because whoever may create a pod chooses their attributes.
    pub(super) fn check_lifecycle(&self, driver: &CSIDriverSpec) -> Result<(), SetupError> {
        let mode = if self.claim.is_some() {
            "Persistent"
        } else {
            "Ephemeral"
        };
        let supported = driver
            .volume_lifecycle_modes
            .as_ref()
            .map_or(self.claim.is_some(), |modes| {
                modes.iter().any(|supported| supported == mode)
            });
        supported.then_some(()).ok_or_else(|| {
            SetupError::Invalid(format!(
                "volume mode {mode:?} not supported by driver {}",
                self.csi.driver
            ))
        })
    }

    pub(super) fn capability(
        &self,
        capabilities: &[Capability],
        fs_group: Option<u32>,
    ) -> VolumeCapability {
        let counts_writers = capabilities.contains(&Capability::SingleNodeMultiWriter);
        let mode = match self.access_modes.first().map(String::as_str) {
            Some("ReadOnlyMany") => Mode::MultiNodeReaderOnly,
            Some("ReadWriteMany") => Mode::MultiNodeMultiWriter,
            Some("ReadWriteOncePod") if counts_writers => Mode::SingleNodeSingleWriter,
            _ if counts_writers => Mode::SingleNodeMultiWriter,
            _ => Mode::SingleNodeWriter,
        };
        let group = fs_group.filter(|_| capabilities.contains(&Capability::VolumeMountGroup));
        let mount = MountVolume {
            fs_type: self.csi.fs_type.clone().unwrap_or_default(),
            mount_flags: self.mount_options.clone(),
            volume_mount_group: group.map(|it| it.to_string()).unwrap_or_default(),
        };
        VolumeCapability {
            access_mode: Some(AccessMode { mode: mode.into() }),
            access_type: Some(if self.block {
                AccessType::Block(BlockVolume {})
            } else {
                AccessType::Mount(mount)
            }),
        }
    }

    /// The `volume_context` for CSI calls. The built-in local driver also gets the volume's size there, because it
    /// creates a volume when the volume is first staged.
    pub(super) fn context(&self) -> HashMap<String, String> {
        let mut context: HashMap<_, _> = self
            .csi
            .volume_attributes
            .clone()
            .into_iter()
            .flatten()
            .collect();
        if self.csi.driver == local::DRIVER {
            context.insert(
                crate::volumes::csi::local::SIZE.to_owned(),
                self.size_bytes.to_string(),
            );
        }
        context
    }

    /// The context entries for drivers with `podInfoOnMount`.
    pub(super) fn pod_info(&self, request: &VolumeRequest) -> [(String, String); 5] {
        let pod = &request.pod_ref;
        [
            ("pod.name", pod.name.as_str()),
            ("pod.namespace", &pod.namespace),
            ("pod.uid", &pod.uid),
            ("serviceAccount.name", service_account(&request.pod)),
            (
                "ephemeral",
                if self.claim.is_none() {
                    "true"
                } else {
                    "false"
                },
            ),
        ]
        .map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned()))
    }

    /// Whether the agent changes the group of the volume's files.
    pub(super) fn takes_fs_group(
        &self,
        driver: &CSIDriverSpec,
        capabilities: &[Capability],
    ) -> bool {
        // A volume of the built-in local driver is on one node, whatever its access modes are.
        let single_node = self.claim.is_none()
            || self.csi.driver == local::DRIVER
            || self
                .access_modes
                .iter()
                .any(|it| it.starts_with("ReadWriteOnce"));
        let by_policy = match driver.fs_group_policy.as_deref() {
            Some("None") => false,
            Some("File") => true,
            _ => single_node && self.csi.fs_type.as_ref().is_some_and(|it| !it.is_empty()),
        };
        by_policy
            && !self.block
            && !self.read_only
            && !capabilities.contains(&Capability::VolumeMountGroup)
    }
}

pub(super) fn service_account(pod: &Pod) -> &str {
    pod.spec
        .as_ref()
        .and_then(|it| it.service_account_name.as_deref())
        .unwrap_or("default")
}

pub(super) fn is_read_only(wanted: &Volume) -> bool {
    wanted
        .persistent_volume_claim
        .as_ref()
        .is_some_and(|it| it.read_only == Some(true))
}

/// Whether all uses of `claim` by `pod` are read-only. A claim that a pod names twice is mounted only once.
pub(super) fn is_only_read(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    pod_claims(pod)
        .filter(|(_, name)| Some(name) == claim.metadata.name.as_ref())
        .all(|(wanted, _)| is_read_only(wanted))
}

/// Checks that the containers use the volume `name` in `volumeMounts` if it is a file system, and in `volumeDevices` if
/// it is a block device. The error messages are upstream's.
pub(super) fn check_mode(pod: &Pod, name: &str, block: bool) -> Result<(), SetupError> {
    for container in crate::container::spec::container_refs(pod) {
        if block && container.volume_mounts.iter().any(|it| it.name == name) {
            return Err(SetupError::Invalid(format!(
                "volume {name} has volumeMode Block, but is specified in volumeMounts"
            )));
        }
        if !block && container.volume_devices.iter().any(|it| it.name == name) {
            return Err(SetupError::Invalid(format!(
                "volume {name} has volumeMode Filesystem, but is specified in volumeDevices"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_mode_and_fs_group_follow_what_the_driver_supports() {
        for (asked, supported, policy, mode, chown) in [
            (
                "ReadWriteOnce",
                Capability::Unknown,
                None,
                Mode::SingleNodeWriter,
                true,
            ),
            (
                "ReadWriteOnce",
                Capability::VolumeMountGroup,
                Some("File"),
                Mode::SingleNodeWriter,
                false,
            ),
            (
                "ReadWriteOnce",
                Capability::SingleNodeMultiWriter,
                Some("None"),
                Mode::SingleNodeMultiWriter,
                false,
            ),
            (
                "ReadWriteOncePod",
                Capability::SingleNodeMultiWriter,
                None,
                Mode::SingleNodeSingleWriter,
                true,
            ),
            (
                "ReadWriteMany",
                Capability::Unknown,
                None,
                Mode::MultiNodeMultiWriter,
                false,
            ),
            (
                "ReadOnlyMany",
                Capability::Unknown,
                Some("File"),
                Mode::MultiNodeReaderOnly,
                true,
            ),
        ] {
            let mut source = Source {
                access_modes: vec![asked.to_owned()],
                claim: Some(Box::default()),
                ..Source::default()
            };
            source.csi.fs_type = Some("ext4".to_owned());
            let driver = CSIDriverSpec {
                fs_group_policy: policy.map(str::to_owned),
                ..CSIDriverSpec::default()
            };
            assert_eq!(
                source
                    .capability(&[supported], None)
                    .access_mode
                    .unwrap()
                    .mode(),
                mode
            );
            assert_eq!(
                source.takes_fs_group(&driver, &[supported]),
                chown,
                "{asked} {supported:?}"
            );
        }
    }

    #[test]
    fn an_inline_volume_needs_a_driver_that_opted_in() {
        let mut driver = CSIDriverSpec::default();
        assert!(Source::default().check_lifecycle(&driver).is_err());
        driver.volume_lifecycle_modes = Some(vec!["Ephemeral".to_owned()]);
        assert!(Source::default().check_lifecycle(&driver).is_ok());
    }
}
