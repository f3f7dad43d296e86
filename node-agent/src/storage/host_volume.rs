//! PersistentVolumes of the types `hostPath` and `local`, which need no driver. Invariant: a device is formatted only
//! if it is readable and has no signature of any kind.

use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use corten_api::rules::storage::volume;
use k8s_openapi::api::core::v1::{PersistentVolume, Volume};

use super::{ownership, request, run};
use crate::traits::{PreparedVolume, VolumeRequest};
use crate::volumes::{directory, host_path};

/// Blocks. What it mounts is in the pod's directory, and is unmounted with that.
pub(super) fn prepare(
    request: &VolumeRequest,
    wanted: &Volume,
    volume: &PersistentVolume,
) -> io::Result<PreparedVolume> {
    let spec = volume.spec.clone().unwrap_or_default();
    if let Some(source) = &spec.host_path {
        return host_path::prepare(source).map_err(io::Error::other);
    }
    let local = spec.local.ok_or_else(|| io::Error::other("only PersistentVolumes of the types csi, local and hostPath are supported; use a CSI driver"))?;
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
    let target = directory(&request.pod_dir, &wanted.name);
    // Written last, so that a restarted agent neither skips fsGroup nor applies it under running containers.
    let complete = directory(&request.pod_dir, &format!(".{}.ready", wanted.name));
    if !crate::mounts::is_mounted(&target) {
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
            Command::new("mount")
                .args(["-o", &options.join(",")])
                .args([&source, &target]),
            &[0],
        )?;
    }
    if !complete.exists() && !request::is_read_only(wanted) {
        ownership::apply(&request.pod, &target)?;
        std::fs::write(complete, "")?;
    }
    Ok(PreparedVolume {
        host_path: target,
        read_only: false,
        is_file: false,
    })
}

fn format_if_blank(device: &Path, fs_type: &str) -> io::Result<()> {
    // blkid exits with 2 both for a blank device and for one that it cannot read.
    std::fs::File::open(device)?.read_exact(&mut vec![0; 128 << 10])?;
    if run(Command::new("blkid").arg("-p").arg(device), &[0, 2])?.is_empty() {
        if !fs_type.chars().all(char::is_alphanumeric) {
            return Err(io::Error::other(format!(
                "{fs_type:?} is no file system type"
            )));
        }
        run(Command::new(format!("mkfs.{fs_type}")).arg(device), &[0])?;
    }
    Ok(())
}
