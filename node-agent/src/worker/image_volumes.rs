//! Volumes of type `image`: a read-only overlay of the image's layers in the pod's volume directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ImageVolumeSource, Pod};
use nix::mount::{MsFlags, mount};

use super::Shared;
use crate::supervisor::mounts::lower_directories;
use crate::supervisor::record::write_atomic;
use crate::traits::{
    ImageRecord, ImageRequest, PreparedVolume, PullPolicy, SetupError, VolumeError,
};
use crate::volumes::{directory, directory_of, volumes};

/// Holds the image ID of each volume, which keeps the image from garbage collection.
const RECORDS: &str = "image-volumes";
/// Volumes are retried every two seconds, which is too often for a registry.
const PULL_RETRY: Duration = Duration::from_secs(30);

/// Pulls and mounts the pod's image volumes, and adds them to `prepared`.
pub(super) async fn setup(
    shared: &Shared,
    pod: &Pod,
    prepared: &mut BTreeMap<String, PreparedVolume>,
) -> Result<(), VolumeError> {
    if let Some((at, error)) = shared.image_volume_failure.lock().clone()
        && at.elapsed() < PULL_RETRY
    {
        return Err(error);
    }
    for volume in volumes(pod) {
        let Some(source) = &volume.image else {
            continue;
        };
        let host_path = directory_of(&shared.pod_dir(), volume);
        if !crate::host::mounts::is_mounted(&host_path)
            && let Err(cause) = pull_and_mount(shared, pod, &volume.name, source).await
        {
            let error = VolumeError {
                volume: volume.name.clone(),
                cause,
            };
            *shared.image_volume_failure.lock() = Some((Instant::now(), error.clone()));
            return Err(error);
        }
        prepared.insert(
            volume.name.clone(),
            PreparedVolume {
                host_path,
                read_only: true,
                is_file: false,
            },
        );
    }
    Ok(())
}

/// The IDs of the images that a pod has as volumes.
pub(super) fn in_use(pod_dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(pod_dir.join(RECORDS))
        .into_iter()
        .flatten()
        .map(|entry| fs::read_to_string(entry?.path()))
        .collect()
}

async fn pull_and_mount(
    shared: &Shared,
    pod: &Pod,
    name: &str,
    source: &ImageVolumeSource,
) -> Result<(), SetupError> {
    let image = source.reference.clone().unwrap_or_default();
    let request = ImageRequest {
        policy: PullPolicy::of(source.pull_policy.as_deref(), &image),
        secrets: super::effects::pull_secrets(shared, pod).await,
        pod: shared.pod_ref.clone(),
        image,
    };
    // The worker cannot end before the setup of volumes has, so this pull is cancelled as soon as the pod stops.
    let pulling = shared.context.images.ensure_present(&request, None);
    let pulled = shared.stopping.run_until_cancelled(pulling).await;
    let pulled = pulled.ok_or_else(|| SetupError::Invalid("the pod is stopping".to_owned()))??;
    mount_layers(&shared.pod_dir(), name, &pulled.record)
        .map_err(SetupError::host("cannot mount the image"))
}

fn mount_layers(pod_dir: &Path, name: &str, image: &ImageRecord) -> io::Result<()> {
    // An overlay without an upper directory needs two lower ones.
    let (target, empty) = (
        crate::paths::volume_dir(pod_dir, "image", name),
        directory(pod_dir, ".empty"),
    );
    [&target, &empty, &pod_dir.join(RECORDS)]
        .into_iter()
        .try_for_each(fs::create_dir_all)?;
    write_atomic(&pod_dir.join(RECORDS).join(name), image.id.as_bytes())?;
    // Descriptors give short names: mount options must fit one page.
    let layers: Vec<File> = lower_directories(&image.layers)
        .into_iter()
        .chain([empty.as_path()])
        .map(File::open)
        .collect::<io::Result<_>>()?;
    let names: Vec<String> = layers
        .iter()
        .map(|it| format!("/proc/self/fd/{}", it.as_raw_fd()))
        .collect();
    let options = format!("lowerdir={}", names.join(":"));
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NODEV | MsFlags::MS_NOSUID;
    Ok(mount(
        Some("overlay"),
        &target,
        Some("overlay"),
        flags,
        Some(options.as_str()),
    )?)
}
