//! Mounts PersistentVolumes of the type `nfs`. `volumes::nfs` does the mounting, and also serves inline volumes.

use corten_api::rules::storage::volume;
use k8s_openapi::api::core::v1::{
    NFSVolumeSource, PersistentVolume, PersistentVolumeClaim, Volume,
};

use super::{host_volume, request};
use crate::traits::{PreparedVolume, SetupError, VolumeRequest};
use crate::volumes::nfs::{Mounter, Share};

/// A pod's claim that is bound to an NFS PersistentVolume.
pub(super) struct Bound<'a> {
    pub(super) claim: &'a PersistentVolumeClaim,
    pub(super) volume: &'a PersistentVolume,
    pub(super) source: &'a NFSVolumeSource,
}

/// Mounts the volume for the pod's entry `wanted`, and records the result for a restart of the agent.
pub(super) async fn prepare(
    mounter: &Mounter,
    request: &VolumeRequest,
    wanted: &Volume,
    bound: Bound<'_>,
) -> Result<PreparedVolume, SetupError> {
    if volume::is_block(bound.volume) {
        let cause = "an NFS volume cannot have `volumeMode: Block`";
        return Err(SetupError::Invalid(cause.to_owned()));
    }
    let read_only = request::is_only_read(&request.pod, bound.claim);
    let options = volume::mount_options(bound.volume);
    let share = Share::new(bound.source, &options, read_only)?;
    // As with the kubelet, the mount's directory is named after the PersistentVolume. If an inline NFS volume of the pod
    // has that name, a suffix keeps the two shares apart. No name in the API has a tilde.
    let mut name = volume::name(bound.volume).to_owned();
    if crate::volumes::volumes(&request.pod).any(|it| it.nfs.is_some() && it.name == name) {
        name.push_str("~pv");
    }
    let prepared = mounter.prepare(request, &name, &share).await?;
    host_volume::write_record(request, wanted, &prepared);
    Ok(prepared)
}
