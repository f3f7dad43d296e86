//! Volumes of type `image`: a read-only overlay of the image's layers in the pod's volume directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::{Duration, Instant};

use corten_base::tasks::blocking;
use k8s_openapi::api::core::v1::{ImageVolumeSource, Pod};
use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};

use super::Shared;
use crate::supervisor::mount_options;
use crate::supervisor::mounts::lower_directories;
use crate::supervisor::record::write_atomic;
use crate::traits::{
    ImageRecord, ImageRequest, PreparedVolume, PullPolicy, SetupError, VolumeError,
};
use crate::volumes::{directory, directory_of, volumes};

/// The name of the subdirectory of a pod's directory that records the image ID of each image volume. The records
/// protect those images from garbage collection.
const RECORDS: &str = "image-volumes";
/// How long to wait before a failed pull for an image volume is tried again. The setup of volumes is retried every two
/// seconds, which is too often for a registry.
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
    let (secrets, missing_secrets) = super::effects::pull_secrets(shared, pod).await;
    let request = ImageRequest {
        policy: PullPolicy::of(source.pull_policy.as_deref(), &image),
        secrets,
        pod: shared.pod_ref.clone(),
        image,
    };
    // The worker cannot end before the setup of volumes has, so this pull is cancelled as soon as the pod stops.
    let pulling = shared.context.images.ensure_present(&request, None);
    let pulled = shared.stopping.run_until_cancelled(pulling).await;
    if let Some(Err(error)) = &pulled {
        super::effects::report_missing_secrets(shared, &missing_secrets, error).await;
    }
    let pulled = pulled.ok_or_else(|| SetupError::Invalid("the pod is stopping".to_owned()))??;
    let pod_dir = shared.pod_dir();
    let name = name.to_owned();
    let label = super::selinux::file_label_of_pod(shared, pod);
    let label = label.map_err(|error| SetupError::Invalid(error.to_string()))?;
    blocking(move || mount_layers(&pod_dir, &name, &pulled.record, label.as_deref()))
        .await?
        .map_err(SetupError::host("cannot mount the image"))
}

/// Mounts the layers of `image` as the read-only overlay for the pod's volume `name`, and records the image as in use.
/// Blocks on file I/O.
fn mount_layers(
    pod_dir: &Path,
    name: &str,
    image: &ImageRecord,
    label: Option<&str>,
) -> io::Result<()> {
    let target = std::path::absolute(crate::paths::volume_dir(pod_dir, "image", name))?;
    let empty = [".empty", ".empty-2"].map(|it| directory(pod_dir, it));
    [&target, &empty[0], &empty[1], &pod_dir.join(RECORDS)]
        .into_iter()
        .try_for_each(fs::create_dir_all)?;
    write_atomic(&pod_dir.join(RECORDS).join(name), image.id.as_bytes())?;
    // An overlay without an upper directory needs at least two lower directories. Empty directories are added only as
    // needed, because an image may already have as many layers as an overlay allows.
    let mut lower = lower_directories(&image.layers);
    lower.extend(empty.iter().skip(lower.len()).map(|it| it.as_path()));
    let layers: Vec<File> = lower
        .into_iter()
        .map(File::open)
        .collect::<io::Result<_>>()?;
    // The layers are named by the numbers of their descriptors, because mount options must fit one page.
    let names: Vec<String> = layers.iter().map(|it| it.as_raw_fd().to_string()).collect();
    let options = format!(
        "lowerdir={}{}{}",
        names.join(":"),
        crate::supervisor::user_namespace::overlay_options(),
        mount_options::context(label)
    );
    // The mount runs on a new thread with its own working directory, `/proc/self/fd`, where the descriptor numbers
    // resolve. So the agent's working directory does not change.
    let mounting = std::thread::Builder::new().spawn(move || -> io::Result<()> {
        unshare(CloneFlags::CLONE_FS)?;
        std::env::set_current_dir("/proc/self/fd")?;
        let flags = MsFlags::MS_RDONLY | MsFlags::MS_NODEV | MsFlags::MS_NOSUID;
        mount_options::mount("overlay", &target, "overlay", flags, &options)
    })?;
    mounting
        .join()
        .map_err(|_| io::Error::other("the thread panicked"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_shows_all_layers_of_any_image_that_can_be_pulled() {
        let before = std::env::current_dir().unwrap();
        for count in [0, 1, 500] {
            let dir = tempfile::tempdir().unwrap();
            let mut image = ImageRecord::default();
            for index in 0..count {
                let layer = dir.path().join(index.to_string());
                fs::create_dir(&layer).unwrap();
                fs::write(layer.join(index.to_string()), "").unwrap();
                image.layers.push(layer);
            }
            let pod_dir = dir.path().join("pod");
            mount_layers(&pod_dir, "v", &image, None).expect("tests run as root");
            let shown = fs::read_dir(directory(&pod_dir, "v")).map(Iterator::count);
            crate::host::mounts::unmount_tree(&pod_dir).unwrap();
            assert_eq!(shown.unwrap(), count);
        }
        assert_eq!(std::env::current_dir().unwrap(), before);
    }
}
