//! Records the groups that a pod gets from its PersistentVolumes. Provisioners of NFS volumes give a share to a group
//! and name it in an annotation, because `fsGroup` does not apply to NFS.
//!
//! Each group is an empty file among the records of the pod's volumes, so that a container can restart without the API.

use std::io;
use std::path::{Path, PathBuf};

use corten_api::rules::storage::volume;
use k8s_openapi::api::core::v1::PersistentVolume;

/// Records the group of `volume`, if it has one, for the pod with the directory `pod_dir`.
pub(super) fn record(pod_dir: &Path, volume: &PersistentVolume) -> io::Result<()> {
    let Some(group) = volume::group(volume) else {
        return Ok(());
    };
    std::fs::create_dir_all(records(pod_dir))?;
    std::fs::write(records(pod_dir).join(group.to_string()), "")
}

/// The supplementary groups that the containers of the pod with the directory `pod_dir` get from its volumes.
pub(crate) fn of_pod(pod_dir: &Path) -> Vec<u32> {
    let files = std::fs::read_dir(records(pod_dir)).into_iter().flatten();
    files
        .filter_map(|file| file.ok()?.file_name().to_str()?.parse().ok())
        .collect()
}

/// The directory of the records. It cannot collide with a volume, because no volume's name begins with a dot.
fn records(pod_dir: &Path) -> PathBuf {
    super::directory(pod_dir, ".groups")
}
