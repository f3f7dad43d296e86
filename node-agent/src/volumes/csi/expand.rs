//! The node's half of a volume expansion. A failure is an event and is retried; it never keeps a pod from starting.

use corten_api::rules::storage::{claim, format_size};
use corten_client::ObjectName;
use corten_client::events::EventKind;
use corten_client::options::Patch;
use corten_proto::plugins::csi::node_service_capability::rpc::Type as Capability;
use corten_proto::plugins::csi::{CapacityRange, NodeExpandVolumeRequest};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use serde_json::json;

use super::Storage;
use super::mount::Mount;
use crate::traits::{PodApi, SetupError};

const PENDING: &str = "FileSystemResizePending";
const CONDITIONS: [&str; 4] = [
    PENDING,
    "Resizing",
    "ControllerResizeError",
    "NodeResizeError",
];

/// Whether the resizer has finished and waits for a node. Older resizers only set the condition.
pub(super) fn is_pending(claim: &PersistentVolumeClaim) -> bool {
    match claim::resize_status(claim) {
        Some(status) => matches!(status, "NodeResizePending" | "NodeResizeInProgress"),
        None => conditions(claim).any(|it| it.type_ == PENDING),
    }
}

fn conditions(
    claim: &PersistentVolumeClaim,
) -> impl Iterator<Item = &PersistentVolumeClaimCondition> {
    claim
        .status
        .iter()
        .flat_map(|it| it.conditions.iter().flatten())
}

impl Storage {
    pub(super) async fn expand(&self, mount: &Mount<'_>) {
        let Some(claim) = mount.source.claim.as_deref().filter(|it| is_pending(it)) else {
            return;
        };
        let (name, size) = (&mount.source.name, format_size(mount.source.size_bytes));
        let (severity, reason, message) = match self.try_expand(mount, claim).await {
            Ok(()) => (
                EventKind::Normal,
                "FileSystemResizeSuccessful",
                format!("volume {name} has grown to {size}"),
            ),
            Err(cause) => (
                EventKind::Warning,
                "VolumeResizeFailed",
                format!("volume {name} has not grown to {size}: {cause}"),
            ),
        };
        self.api
            .event(&mount.request.pod, None, severity, reason, &message);
    }

    async fn try_expand(
        &self,
        mount: &Mount<'_>,
        claim: &PersistentVolumeClaim,
    ) -> Result<(), SetupError> {
        if !mount.driver.supports(Capability::ExpandVolume) {
            return Err(SetupError::Invalid(
                "the driver cannot expand volumes on a node".to_owned(),
            ));
        }
        let call = NodeExpandVolumeRequest {
            volume_id: mount.record.volume_handle.clone(),
            volume_path: mount.dir.target(),
            capacity_range: Some(CapacityRange {
                required_bytes: mount.source.size_bytes,
                limit_bytes: 0,
            }),
            staging_target_path: self.staging_target(&mount.driver, &mount.record),
            volume_capability: Some(mount.capability.clone()),
            secrets: self
                .secrets(mount.source.csi.node_expand_secret_ref.as_ref())
                .await?,
        };
        mount
            .driver
            .node()
            .node_expand_volume(call)
            .await
            .map_err(SetupError::plugin("NodeExpandVolume"))?;
        let others: Vec<_> = conditions(claim)
            .filter(|it| !CONDITIONS.contains(&it.type_.as_str()))
            .collect();
        let patch = Patch::Merge(json!({
            "metadata": {"resourceVersion": claim.metadata.resource_version},
            "status": {"capacity": {"storage": format_size(mount.source.size_bytes)}, "conditions": others, "allocatedResourceStatuses": null},
        }));
        let name = ObjectName::of(claim);
        self.client
            .patch_status::<PersistentVolumeClaim>(&name.namespace, &name.name, &patch)
            .await
            .map(drop)
            .map_err(SetupError::from)
    }
}
