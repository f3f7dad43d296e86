//! Unpublishes and unstages CSI volumes from their records alone, and reports `volumesInUse`. Invariant: a volume is
//! reported as in use from before it is staged until after it is unstaged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::storage::unique_name;
use corten_client::options::Patch;
use corten_proto::plugins::csi::{NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use super::records::{Record, VolumeDir};
use super::{Storage, on_path};
use crate::traits::SetupError;

/// How often the agent looks for CSI volumes that are still mounted or staged although their pod is gone.
const CLEANUP: Duration = Duration::from_secs(30);

impl VolumeDir {
    /// Does [`Self::remove`] on a thread of its own, because the mount that a driver has left may hang.
    pub(super) async fn unmount_and_remove(self) -> Result<(), SetupError> {
        let mount = self.mount.clone();
        on_path("unmount a volume", &mount, move || self.remove()).await
    }
}

impl Storage {
    /// Unmounts all CSI volumes of the pod `uid`. If one volume fails, the rest are still unmounted.
    pub(crate) async fn teardown(&self, uid: &str) -> Result<(), SetupError> {
        self.stats.forget_shares(uid);
        let mut result = Ok(());
        for dir in self.layout.of_pod(uid) {
            result = result.and(Box::pin(self.unpublish(dir)).await);
        }
        for parent in self.layout.pod_volumes(uid).ancestors().take(3) {
            let _ = std::fs::remove_dir(parent);
        }
        result
    }

    /// Periodically unmounts the CSI volumes that crashes and lost records have left behind, and repeats failed updates
    /// of the Node's `volumesInUse`. Never returns.
    pub(super) async fn keep_clean(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CLEANUP).await;
            let mut result = Ok(());
            for uid in self.layout.pod_uids() {
                if self
                    .pods_dir
                    .join(&uid)
                    .try_exists()
                    .is_ok_and(|exists| !exists)
                {
                    result = result.and(self.teardown(&uid).await);
                }
            }
            result = result.and(self.unstage_unused().await);
            if let Err(error) = result.and(self.report_in_use().await) {
                tracing::warn!(%error, "unused volumes are not cleaned up yet");
            }
        }
    }

    pub(super) async fn report_in_use(&self) -> Result<(), SetupError> {
        let _reporting = self.reporting.lock().await;
        let records = self
            .layout
            .staged()
            .into_iter()
            .filter_map(|dir| dir.record());
        let names: BTreeSet<String> = records
            .filter(|it| it.attached)
            .map(|it| unique_name(&it.driver_name, &it.volume_handle))
            .collect();
        // The Node is read each time, because a restore of the store or a new registration of the Node can change
        // `volumesInUse` without this agent knowing.
        let node: Node = self.client.get("", &self.node).await?;
        let shown = node.status.and_then(|status| status.volumes_in_use);
        if BTreeSet::from_iter(shown.unwrap_or_default()) != names {
            let patch = Patch::Merge(json!({"status": {"volumesInUse": names}}));
            self.client
                .patch_status::<Node>("", &self.node, &patch)
                .await?;
        }
        Ok(())
    }

    async fn unpublish(&self, dir: VolumeDir) -> Result<(), SetupError> {
        let Some(record) = dir.record() else {
            tracing::warn!(dir = %dir.path.display(), "a volume's record is lost; unmounting it without its driver");
            self.stats.forget(&dir);
            dir.unmount_and_remove().await?;
            return self.unstage_unused().await;
        };
        let staging = VolumeDir::of_node(self.layout.staging(&record));
        let _lock = self.lock(staging.path.clone()).await;
        self.stats.forget(&dir);
        let call = NodeUnpublishVolumeRequest {
            volume_id: record.volume_handle.clone(),
            target_path: dir.target(),
        };
        let response = self
            .drivers
            .get(&record.driver_name)?
            .node()
            .node_unpublish_volume(call)
            .await;
        done_or_gone(response).map_err(SetupError::plugin("NodeUnpublishVolume"))?;
        // The pod's record is removed before the volume is unstaged, because a staged volume belongs to the node. A
        // failed unstage is then reported once, does not keep the pod from being deleted, and is repeated by
        // `keep_clean`.
        dir.unmount_and_remove().await?;
        if may_be_used(&staging, &self.layout.uses()) {
            return Ok(());
        }
        self.unstage(staging, Some(record)).await
    }

    async fn unstage_unused(&self) -> Result<(), SetupError> {
        let mut result = Ok(());
        let uses = self.layout.uses();
        let mut unused = self.layout.staged();
        unused.retain(|staging| !may_be_used(staging, &uses));
        for staging in unused {
            let _lock = self.lock(staging.path.clone()).await;
            if !may_be_used(&staging, &self.layout.uses()) {
                let record = staging.record();
                result = result.and(self.unstage(staging, record).await);
            }
        }
        result
    }

    async fn unstage(&self, staging: VolumeDir, record: Option<Record>) -> Result<(), SetupError> {
        if let Some(record) = &record {
            let driver = self.drivers.get(&record.driver_name)?;
            let call = NodeUnstageVolumeRequest {
                volume_id: record.volume_handle.clone(),
                staging_target_path: self.staging_target(&driver, record),
            };
            if !call.staging_target_path.is_empty() {
                done_or_gone(driver.node().node_unstage_volume(call).await)
                    .map_err(SetupError::plugin("NodeUnstageVolume"))?;
            }
        }
        staging.unmount_and_remove().await?;
        if record.is_some_and(|it| it.attached) {
            self.report_in_use().await?;
        }
        Ok(())
    }
}

/// Whether any pod may be using the volume that is staged at `staging`. A pod's mount whose record is lost counts as a
/// use, because it could be of any volume.
fn may_be_used(staging: &VolumeDir, uses: &[(VolumeDir, Option<std::path::PathBuf>)]) -> bool {
    uses.iter().any(|(dir, volume)| match volume {
        Some(volume) => *volume == staging.path,
        None => crate::host::mounts::is_mounted(&dir.mount),
    })
}

/// Treats a CSI driver's `NotFound` as success, because a volume that no longer exists must not keep its pod from being
/// deleted.
fn done_or_gone<T>(response: tonic::Result<T>) -> tonic::Result<()> {
    match response {
        Err(status) if status.code() != tonic::Code::NotFound => Err(status),
        _ => Ok(()),
    }
}
