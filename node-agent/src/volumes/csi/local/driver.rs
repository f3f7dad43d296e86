//! The CSI node service of local volumes. It knows nothing of the Kubernetes API. Invariant: one operation per volume
//! runs at a time, and it runs to its end even if the caller gives up.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use corten_api::rules::storage::local::{POOL, SOURCE, THIN, is_directory, size_for};
use corten_proto::plugins::csi;
use csi::node_service_capability::{Rpc, rpc};
use csi::volume_capability::AccessType;
use csi::volume_usage::Unit;
use parking_lot::Mutex;
use rustix::mount::{MountFlags, mount_bind, mount_remount};
use tokio::net::UnixListener;
use tonic::{Code, Request, Response, Status};

use super::loop_device::LoopDevice;
use super::pool::{Pool, Volume};
use crate::fs_calls;
use crate::host::mounts;

pub(super) type Reply<T> = Result<Response<T>, Status>;

/// The CSI driver for the local volumes in one directory. Clones of this value share the locks on the volumes.
#[derive(Clone)]
pub struct Driver {
    pub(super) name: String,
    node: String,
    pub(super) pool: Pool,
    busy: Arc<Mutex<HashSet<String>>>,
}

/// An exclusive lock on one local volume. No other operation can use the volume until this is dropped.
pub(super) struct Locked {
    volume: Volume,
    busy: Arc<Mutex<HashSet<String>>>,
}

impl Locked {
    pub(super) fn volume(&self) -> &Volume {
        &self.volume
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        self.busy.lock().remove(&self.volume.name);
    }
}

impl Driver {
    /// A driver for the volumes in `dir`, which leaves `headroom_percent` of the disk free.
    pub fn new(name: &str, node: &str, dir: &Path, headroom_percent: i64) -> Self {
        Self {
            name: name.to_owned(),
            node: node.to_owned(),
            pool: Pool {
                dir: dir.to_owned(),
                headroom_percent,
            },
            busy: Arc::default(),
        }
    }

    /// Serves CSI's identity, controller and node services until the future is dropped.
    pub async fn serve(self, listener: UnixListener) {
        let routes =
            tonic::service::Routes::new(csi::identity_server::IdentityServer::new(self.clone()))
                .add_service(csi::controller_server::ControllerServer::new(self.clone()))
                .add_service(csi::node_server::NodeServer::new(self));
        crate::plugins::serve(listener, routes).await;
    }

    /// Locks the local volume `id` for one operation. Fails with `Aborted` while another operation holds the lock.
    pub(super) fn lock(&self, id: &str) -> tonic::Result<Locked> {
        if id.is_empty() || id.contains('/') {
            return Err(Status::invalid_argument(
                "the volume ID must be a file name",
            ));
        }
        if !self.busy.lock().insert(id.to_owned()) {
            return Err(Status::aborted(
                "an earlier operation on the volume is still running",
            ));
        }
        Ok(Locked {
            volume: Volume {
                pool: self.pool.clone(),
                name: id.to_owned(),
            },
            busy: self.busy.clone(),
        })
    }

    /// Locks the local volume `id`, runs `work` on a thread of its own, and converts an I/O error to a gRPC status.
    pub(super) async fn on_volume<T: Send + 'static>(
        &self,
        id: &str,
        work: impl FnOnce(&Volume) -> io::Result<T> + Send + 'static,
    ) -> Reply<T> {
        let answered = fs_calls::probe(&self.pool.dir).await;
        answered.map_err(|error| Status::unavailable(error.to_string()))?;
        let locked = self.lock(id)?;
        let path = self.pool.dir.join(id);
        let work = move || work(locked.volume());
        fs_calls::run("work on a local volume", &path, work)
            .await?
            .map(Response::new)
            .map_err(|error| {
                let code = match error.kind() {
                    ErrorKind::NotFound => Code::NotFound,
                    ErrorKind::AlreadyExists => Code::AlreadyExists,
                    ErrorKind::InvalidInput => Code::InvalidArgument,
                    ErrorKind::ResourceBusy => Code::FailedPrecondition,
                    ErrorKind::StorageFull => Code::ResourceExhausted,
                    _ => Code::Internal,
                };
                Status::new(code, error.to_string())
            })
    }
}

#[async_trait]
impl csi::node_server::Node for Driver {
    async fn node_stage_volume(
        &self,
        call: Request<csi::NodeStageVolumeRequest>,
    ) -> Reply<csi::NodeStageVolumeResponse> {
        let call = call.into_inner();
        let target = path(&call.staging_target_path)?;
        let options = mount_options(call.volume_capability.as_ref())?;
        let context: BTreeMap<_, _> = call.volume_context.into_iter().collect();
        self.on_volume(&call.volume_id, move |volume| {
            context
                .get(POOL)
                .map_or(Ok(()), |pool| volume.check_pool(pool))?;
            if is_directory(Some(&context)) {
                let options = options.ok_or(ErrorKind::InvalidInput)?;
                return volume
                    .mount_directory(&target, &options)
                    .map(|()| csi::NodeStageVolumeResponse {});
            }
            if crate::supervisor::user_namespace::is_entered() {
                return Err(io::Error::other(
                    "a rootless node has no loop devices: use a StorageClass with the parameter `layout: directory`",
                ));
            }
            if let Some(bytes) = context.get(super::SIZE).and_then(|it| it.parse().ok()) {
                // The volume's file is created here only for a provisioned volume that has no source. A hand-written
                // PersistentVolume has no pool ID and adopts an existing file. A clone or a restored snapshot must
                // never be created empty.
                if context.contains_key(POOL) && !context.contains_key(SOURCE) {
                    volume.check_not_deleted()?;
                    volume.create(
                        bytes,
                        options.is_none(),
                        context.get(THIN).is_some_and(|it| it == "true"),
                    )?;
                }
                // A failure to grow is ignored, because the volume is usable at its old size. `NodeExpandVolume`
                // reports the failure.
                let _ = volume.grow(bytes);
            }
            volume.size()?;
            options.map_or(Ok(()), |options| volume.mount(&target, &options))?;
            Ok(csi::NodeStageVolumeResponse {})
        })
        .await
    }

    async fn node_unstage_volume(
        &self,
        call: Request<csi::NodeUnstageVolumeRequest>,
    ) -> Reply<csi::NodeUnstageVolumeResponse> {
        let target = path(&call.get_ref().staging_target_path)?;
        self.on_volume(&call.get_ref().volume_id, move |volume| {
            volume
                .unmount(&target)
                .map(|()| csi::NodeUnstageVolumeResponse {})
        })
        .await
    }

    async fn node_publish_volume(
        &self,
        call: Request<csi::NodePublishVolumeRequest>,
    ) -> Reply<csi::NodePublishVolumeResponse> {
        let call = call.into_inner();
        let target = path(&call.target_path)?;
        let staging = path(&call.staging_target_path)?;
        let block = mount_options(call.volume_capability.as_ref())?.is_none();
        self.on_volume(&call.volume_id, move |volume| {
            if !mounts::is_mounted(&target) {
                volume.check_thawed()?;
                if block {
                    bind_device(volume, &target)
                } else {
                    bind_directory(&staging, &target)
                }?;
            }
            if call.readonly {
                // The current mount flags are passed again, because a remount drops the flags that it does not repeat.
                let shown = rustix::fs::statvfs(&target)?.f_flag.bits() as u32;
                let kept = MountFlags::from_bits_retain(shown)
                    & (MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC);
                mount_remount(&target, MountFlags::BIND | MountFlags::RDONLY | kept, "")?;
            }
            Ok(csi::NodePublishVolumeResponse {})
        })
        .await
    }

    async fn node_unpublish_volume(
        &self,
        call: Request<csi::NodeUnpublishVolumeRequest>,
    ) -> Reply<csi::NodeUnpublishVolumeResponse> {
        let target = path(&call.get_ref().target_path)?;
        self.on_volume(&call.get_ref().volume_id, move |_| {
            mounts::remove_point(&target).map(|()| csi::NodeUnpublishVolumeResponse {})
        })
        .await
    }

    async fn node_get_volume_stats(
        &self,
        call: Request<csi::NodeGetVolumeStatsRequest>,
    ) -> Reply<csi::NodeGetVolumeStatsResponse> {
        let target = path(&call.get_ref().volume_path)?;
        self.on_volume(&call.get_ref().volume_id, move |volume| {
            let usage = |unit: Unit, amounts: [u64; 3]| {
                let [total, free, available] = amounts.map(u64::cast_signed);
                csi::VolumeUsage {
                    unit: unit.into(),
                    total,
                    used: total - free,
                    available,
                }
            };
            if !volume.directory().exists() {
                volume.size()?;
            }
            let disk = rustix::fs::statvfs(&target)?;
            let usage = if target.is_dir() {
                let bytes =
                    [disk.f_blocks, disk.f_bfree, disk.f_bavail].map(|it| it * disk.f_frsize);
                vec![
                    usage(Unit::Bytes, bytes),
                    usage(Unit::Inodes, [disk.f_files, disk.f_ffree, disk.f_ffree]),
                ]
            } else {
                vec![usage(Unit::Bytes, [volume.size()?, volume.size()?, 0])]
            };
            Ok(csi::NodeGetVolumeStatsResponse { usage })
        })
        .await
    }

    async fn node_expand_volume(
        &self,
        call: Request<csi::NodeExpandVolumeRequest>,
    ) -> Reply<csi::NodeExpandVolumeResponse> {
        let target = path(&call.get_ref().volume_path)?;
        let bytes = size(call.get_ref().capacity_range)?;
        self.on_volume(&call.get_ref().volume_id, move |volume| {
            // A volume that is a plain directory has no size limit to raise.
            if volume.directory().exists() {
                return Ok(csi::NodeExpandVolumeResponse {
                    capacity_bytes: bytes.cast_signed(),
                });
            }
            volume.grow(bytes)?;
            if target.metadata()?.is_dir() {
                volume.resize_mounted()?;
            }
            Ok(csi::NodeExpandVolumeResponse {
                capacity_bytes: volume.size()?.cast_signed(),
            })
        })
        .await
    }

    async fn node_get_capabilities(
        &self,
        _: Request<csi::NodeGetCapabilitiesRequest>,
    ) -> Reply<csi::NodeGetCapabilitiesResponse> {
        let supported = [
            rpc::Type::StageUnstageVolume,
            rpc::Type::GetVolumeStats,
            rpc::Type::ExpandVolume,
        ];
        let capabilities = supported
            .map(|capability| csi::NodeServiceCapability {
                rpc: Some(Rpc {
                    r#type: capability.into(),
                }),
            })
            .into();
        Ok(Response::new(csi::NodeGetCapabilitiesResponse {
            capabilities,
        }))
    }

    async fn node_get_info(
        &self,
        _: Request<csi::NodeGetInfoRequest>,
    ) -> Reply<csi::NodeGetInfoResponse> {
        Ok(Response::new(csi::NodeGetInfoResponse {
            node_id: self.node.clone(),
            ..Default::default()
        }))
    }
}

/// The mount options that a CSI volume capability asks for, or `None` for a block volume. Fails unless the capability
/// is a block device or ext4.
pub(super) fn mount_options(
    capability: Option<&csi::VolumeCapability>,
) -> Result<Option<Vec<String>>, Status> {
    match capability.and_then(|it| it.access_type.as_ref()) {
        Some(AccessType::Block(_)) => Ok(None),
        Some(AccessType::Mount(it)) if matches!(it.fs_type.as_str(), "" | "ext4") => {
            Ok(Some(it.mount_flags.clone()))
        }
        _ => Err(Status::invalid_argument(
            "the capability must be a block device or ext4",
        )),
    }
}

/// The size in bytes of a local volume for the requested CSI capacity range. Fails with `OutOfRange` if the next
/// possible size exceeds the range's limit.
pub(super) fn size(range: Option<csi::CapacityRange>) -> Result<u64, Status> {
    let range = range.unwrap_or_default();
    let size = size_for(range.required_bytes);
    if (1..size).contains(&range.limit_bytes) {
        return Err(Status::out_of_range(format!(
            "the next possible size is {size} bytes"
        )));
    }
    Ok(size.unsigned_abs())
}

fn path(text: &str) -> Result<PathBuf, Status> {
    if text.is_empty() {
        Err(Status::invalid_argument("a required path is missing"))
    } else {
        Ok(text.into())
    }
}

fn bind_device(volume: &Volume, target: &Path) -> io::Result<()> {
    let device = LoopDevice::attach(&volume.image())?;
    // A loop device that is about to detach is refused. A device file does not keep the device attached, so its number
    // could come to mean another volume.
    if device.detaching {
        return Err(io::Error::new(
            ErrorKind::ResourceBusy,
            "an earlier user still has the device open",
        ));
    }
    device.pin()?;
    std::fs::File::create(target)?;
    Ok(mount_bind(&device.path, target)?)
}

fn bind_directory(staging: &Path, target: &Path) -> io::Result<()> {
    if !mounts::is_mounted(staging) {
        return Err(io::Error::new(
            ErrorKind::ResourceBusy,
            "the volume is not staged",
        ));
    }
    std::fs::create_dir_all(target)?;
    Ok(mount_bind(staging, target)?)
}
