//! Mounts PersistentVolumes of the types `hostPath` and `local`, which need no CSI driver. Invariant: a device is
//! formatted only if it is readable and `blkid` finds no signature of any kind on it.

use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use corten_api::rules::storage::volume;
use k8s_openapi::api::core::v1::{PersistentVolume, Volume};

use super::{mount_command, ownership, request, run, run_on_file_system};
use crate::fs_calls;
use crate::paths::{kubelet_pod_dir, volume_dir};
use crate::supervisor::record::{boot_id, read_json, write_json};
use crate::traits::{PreparedVolume, VolumeRequest};
use crate::volumes::{directory, host_path, nfs};

/// The result that [`write_record`] has recorded for a pod's volume, if it is from this boot and the volume's path or
/// mount still exists.
///
/// # Errors
/// The file system at the volume's path does not answer.
pub(super) async fn prepared(
    request: &VolumeRequest,
    wanted: &Volume,
) -> io::Result<Option<PreparedVolume>> {
    let Some(prepared) = read_record(request, wanted) else {
        return Ok(None);
    };
    let path = &prepared.host_path;
    let is_of = |plugin| path.starts_with(volume_dir(&request.pod_dir, plugin, ""));
    let is_there = if is_of("local-volume") || is_of(nfs::PLUGIN) {
        crate::host::mounts::is_mounted(path)
    } else {
        fs_calls::probe(path).await?;
        let checked = path.clone();
        fs_calls::run_within(path, move || checked.exists()).await?
    };
    Ok(is_there.then_some(prepared))
}

/// The path on the host that a `hostPath` or `local` PersistentVolume names. Fails for any other type.
pub(super) fn source_path(volume: &PersistentVolume) -> io::Result<PathBuf> {
    let path = volume.spec.as_ref().and_then(|spec| {
        let host_path = spec.host_path.as_ref().map(|source| &source.path);
        host_path.or(spec.local.as_ref().map(|source| &source.path))
    });
    path.map(PathBuf::from).ok_or_else(unsupported)
}

fn unsupported() -> io::Error {
    io::Error::other(
        "only PersistentVolumes of the types csi, nfs, local and hostPath are supported; use a CSI driver",
    )
}

/// Prepares a `hostPath` or `local` PersistentVolume for a pod, and records the result. Blocks. Any mount is in the
/// pod's directory, and is unmounted when that directory is torn down.
pub(super) fn prepare(
    request: &VolumeRequest,
    wanted: &Volume,
    volume: &PersistentVolume,
) -> io::Result<PreparedVolume> {
    let prepared = make(request, wanted, volume)?;
    write_record(request, wanted, &prepared);
    Ok(prepared)
}

/// Where a pod's claim that needs no CSI driver was set up in this boot. The volume may have been unmounted since.
pub(super) fn read_record(request: &VolumeRequest, wanted: &Volume) -> Option<PreparedVolume> {
    let (boot, prepared): (String, _) = read_json(&record(request, wanted)).ok()?;
    (boot == boot_id()).then_some(prepared)
}

/// Records where a pod's claim that needs no CSI driver has been set up.
pub(super) fn write_record(request: &VolumeRequest, wanted: &Volume, prepared: &PreparedVolume) {
    // A failure to write the record is ignored, because a full disk must not keep the pod from its data. Without the
    // record, a restarted agent asks the API server.
    let _ = std::fs::create_dir_all(directory(&request.pod_dir, ""))
        .and_then(|()| write_json(&record(request, wanted), &(boot_id(), prepared)));
}

fn record(request: &VolumeRequest, wanted: &Volume) -> PathBuf {
    directory(&request.pod_dir, &format!(".{}.json", wanted.name))
}

fn make(
    request: &VolumeRequest,
    wanted: &Volume,
    volume: &PersistentVolume,
) -> io::Result<PreparedVolume> {
    let spec = volume.spec.clone().unwrap_or_default();
    if let Some(source) = &spec.host_path {
        return host_path::prepare(source).map_err(io::Error::other);
    }
    let local = spec.local.ok_or_else(unsupported)?;
    let source = PathBuf::from(&local.path);
    let meta = source
        .metadata()
        .map_err(|error| io::Error::other(format!("path {:?}: {error}", local.path)))?;
    if volume::is_block(volume) {
        return Ok(PreparedVolume {
            host_path: source,
            read_only: false,
            is_file: true,
        });
    }
    // As with the kubelet, the mount directory of a `local` volume is named after its PersistentVolume. For a pod that
    // an earlier release of the agent has set up, the directory has the volume's name from the pod's spec instead.
    let name = kubelet_pod_dir(&request.pod_dir).and(volume.metadata.name.as_ref());
    let target = volume_dir(
        &request.pod_dir,
        "local-volume",
        name.unwrap_or(&wanted.name),
    );
    // The marker file is written after `fsGroup` is applied, so that a restarted agent neither skips `fsGroup` nor
    // applies it again under running containers.
    let complete = directory(&request.pod_dir, &format!(".{}.ready", wanted.name));
    if !crate::host::mounts::is_mounted(&target) {
        let mut options = spec.mount_options.unwrap_or_default();
        if meta.file_type().is_block_device() {
            format_if_blank(
                &source,
                local
                    .fs_type
                    .as_deref()
                    .filter(|it| !it.is_empty())
                    .unwrap_or("ext4"),
            )?;
            options.insert(0, "defaults".to_owned());
        } else {
            options.push("bind".to_owned());
        }
        std::fs::create_dir_all(&target)?;
        run(
            mount_command(&options.join(","))?.args([&source, &target]),
            &[0],
        )?;
    }
    if !complete.exists() && !request::is_read_only(wanted) {
        ownership::apply(&request.pod, &target)?;
        std::fs::create_dir_all(directory(&request.pod_dir, ""))?;
        std::fs::write(complete, "")?;
    }
    Ok(PreparedVolume {
        host_path: target,
        read_only: false,
        is_file: false,
    })
}

fn format_if_blank(device: &Path, fs_type: &str) -> io::Result<()> {
    // The device is read first, because `blkid` exits with 2 both for a blank device and for a device that it cannot
    // read.
    std::fs::File::open(device)?.read_exact(&mut vec![0; 128 << 10])?;
    if run(Command::new("blkid").arg("-p").arg(device), &[0, 2])?.is_empty() {
        if !fs_type.chars().all(char::is_alphanumeric) {
            return Err(io::Error::other(format!(
                "{fs_type:?} is no file system type"
            )));
        }
        run_on_file_system(Command::new(format!("mkfs.{fs_type}")).arg(device), &[0])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[tokio::test]
    async fn a_restarted_agent_finds_a_host_volume_without_the_api() {
        let dir = tempfile::tempdir().unwrap();
        let request = crate::volumes::tests::request(&dir.path().join("pod"), json!([]));
        let wanted = from_value(json!({"name": "v"})).unwrap();
        let volume = from_value(json!({"spec": {"local": {"path": dir.path()}}})).unwrap();
        assert_eq!(prepared(&request, &wanted).await.unwrap(), None);
        let first = prepare(&request, &wanted, &volume).unwrap();
        let again = prepared(&request, &wanted).await.unwrap();
        crate::host::mounts::unmount_tree(&first.host_path).unwrap();
        assert_eq!(again, Some(first));
        let unmounted = prepared(&request, &wanted).await.unwrap();
        assert_eq!(unmounted, None);
    }
}
