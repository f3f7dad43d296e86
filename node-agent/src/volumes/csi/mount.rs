//! Stages and publishes a CSI volume for a pod. Invariant: after a failed call, nothing is undone if the driver may
//! still be working on the call, or if an earlier call may have succeeded. In those cases the volume is unmounted only
//! when the pod ends.

use std::collections::HashMap;
use std::time::Duration;

use corten_api::rules::storage::{attachment_name, claim, local, needs_attachment};
use corten_proto::plugins::csi::node_service_capability::rpc::Type as Capability;
use corten_proto::plugins::csi::{
    NodePublishVolumeRequest, NodeStageVolumeRequest, VolumeCapability,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::SecretReference;
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment};

use super::drivers::{Driver, final_code};
use super::records::{Record, VolumeDir};
use super::request::{Source, service_account};
use super::{Storage, attach_limits, on_path, ownership};
use crate::traits::{ObjectSource, PreparedVolume, SetupError, VolumeRequest};
use crate::volumes::fs_group;

/// The pauses between checks of a VolumeAttachment while the external attacher works, in milliseconds. After the last
/// pause the pod gets an event, and its worker tries again.
const ATTACH_PAUSES_MS: [u64; 6] = [20, 50, 100, 200, 400, 800];
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";
const TOKEN_SECONDS: i64 = 3_600;

type Map = HashMap<String, String>;

/// The inputs of the CSI calls for one volume of one pod.
pub(super) struct Mount<'a> {
    pub(super) request: &'a VolumeRequest,
    pub(super) source: Source,
    pub(super) driver: Driver,
    pub(super) capability: VolumeCapability,
    pub(super) record: Record,
    pub(super) dir: VolumeDir,
    settings: CSIDriverSpec,
}

impl Mount<'_> {
    /// Applies the pod's `fsGroup` to the published volume, unless the driver does that, and records it as published.
    async fn record_as_published(&self) -> Result<(), SetupError> {
        let pod = self
            .source
            .takes_fs_group(&self.settings, &self.driver.capabilities)
            .then(|| self.request.pod.clone());
        let dir = self.dir.clone();
        let record = self.record.clone();
        if pod.is_some() {
            crate::fs_calls::probe(&dir.mount).await?;
        }
        on_path("apply the pod's fsGroup", &self.dir.mount, move || {
            pod.map_or(Ok(()), |pod| ownership::apply(&pod, &dir.mount))?;
            dir.write(&Record {
                published: Some(dir.observe()),
                ..record
            })
        })
        .await
    }
}

impl Storage {
    pub(super) async fn mount(
        &self,
        request: &VolumeRequest,
        source: Source,
    ) -> Result<PreparedVolume, SetupError> {
        let mount = Box::new(self.resolve(request, source).await?);
        self.attachment(&mount).await?;
        let staging = VolumeDir::of_node(self.layout.staging(&mount.record));
        let _lock = self.lock(staging.path.clone()).await;
        let mut others = self.layout.uses();
        others.retain(|(dir, volume)| *dir != mount.dir && volume.as_ref() == Some(&staging.path));
        if !others.is_empty()
            && mount
                .source
                .claim
                .as_deref()
                .is_some_and(claim::is_single_pod)
        {
            return Err(SetupError::Pending(
                "volume uses the ReadWriteOncePod access mode and is already in use by another pod"
                    .to_owned(),
            ));
        }
        if mount
            .dir
            .record()
            .is_some_and(|it| self.layout.staging(&it) != staging.path)
        {
            return Err(SetupError::Invalid(
                "an inline volume of the pod has the name of one of its PersistentVolumes"
                    .to_owned(),
            ));
        }
        let is_first_use = !staging.path.exists();
        let directories = [mount.dir.clone(), staging.clone()];
        let dir = mount.dir.clone();
        let record = mount.record.clone();
        on_path("record a volume", &mount.dir.path, move || {
            dir.write(&record)?;
            if record.claim.is_some() {
                staging.write(&record)?;
                if !crate::host::mounts::is_mounted(&staging.mount) {
                    std::fs::create_dir_all(&staging.mount)?;
                }
            }
            Ok(())
        })
        .await?;
        if mount.record.attached {
            self.report_in_use().await?;
        }
        // The VolumeAttachment is read again, because the attach/detach controller was free to detach the volume until
        // it was reported in `volumesInUse`.
        let publish_context = self.attachment(&mount).await?;
        if !others.iter().any(|(dir, _)| dir.is_published())
            && let Err(error) = self.stage(&mount, &publish_context).await
        {
            // The records of the built-in local driver are kept after a failure, because that driver keeps its loop
            // device until it is told to unstage.
            let is_external = mount.record.driver_name != local::DRIVER;
            if is_external && is_first_use && final_code(&error).is_some() {
                // The driver has refused for good to stage the volume, so the volume's records are removed at once,
                // without an unstage call. Nothing is staged, and such a driver might refuse the unstage call too.
                for dir in directories {
                    dir.unmount_and_remove().await?;
                }
            }
            return Err(error);
        }
        self.publish(&mount, publish_context).await?;
        mount.record_as_published().await?;
        self.expand(&mount).await;
        self.measure(request, &mount.dir, &mount.record).await;
        Ok(mount.record.prepared(&mount.dir))
    }

    /// Expands a mounted CSI volume if that is pending, and publishes it again if its driver has `requiresRepublish`.
    /// The caller must hold the volume's lock.
    pub(super) async fn remount(
        &self,
        request: &VolumeRequest,
        source: Source,
    ) -> Result<(), SetupError> {
        let mount = self.resolve(request, source).await?;
        self.expand(&mount).await;
        if mount.record.republish {
            self.publish(&mount, self.attachment(&mount).await?).await?;
        }
        Ok(())
    }

    /// The `staging_target_path` for CSI calls about a volume. Empty for inline volumes and for drivers that do not
    /// stage.
    pub(super) fn staging_target(&self, driver: &Driver, record: &Record) -> String {
        if record.claim.is_none() || !driver.supports(Capability::StageUnstageVolume) {
            return String::new();
        }
        VolumeDir::of_node(self.layout.staging(record)).target()
    }

    pub(super) async fn secrets(
        &self,
        reference: Option<&SecretReference>,
    ) -> Result<Map, SetupError> {
        let Some(SecretReference {
            name: Some(name),
            namespace: Some(namespace),
        }) = reference
        else {
            return Ok(Map::new());
        };
        let secret = self.api.secret(namespace, name).await?;
        let entries = secret.data.iter().flatten();
        Ok(entries
            .map(|(key, value)| (key.clone(), String::from_utf8_lossy(&value.0).into_owned()))
            .collect())
    }

    async fn resolve<'a>(
        &self,
        request: &'a VolumeRequest,
        source: Source,
    ) -> Result<Mount<'a>, SetupError> {
        let name = &source.csi.driver;
        let driver = self.drivers.get(name)?;
        let object = self.client.get_opt::<CSIDriver>("", name).await?;
        let attached = source.claim.is_some() && needs_attachment(name, object.as_ref());
        let settings = object.unwrap_or_default().spec;
        source.check_lifecycle(&settings)?;
        let record = Record {
            driver_name: name.clone(),
            volume_handle: source.csi.volume_handle.clone(),
            claim: source
                .claim
                .as_ref()
                .and_then(|it| it.metadata.name.clone()),
            attached,
            block: source.block,
            read_only: source.read_only,
            republish: settings.requires_republish == Some(true),
            published: None,
        };
        Ok(Mount {
            capability: source.capability(&driver.capabilities, fs_group(&request.pod)),
            dir: VolumeDir::of_pod(
                self.layout
                    .pod_volumes(&request.pod_ref.uid)
                    .join(&source.name),
            ),
            request,
            source,
            driver,
            record,
            settings,
        })
    }

    /// Waits briefly until the volume's VolumeAttachment shows that it is attached to this node, and returns the
    /// `publish_context` for the CSI calls.
    async fn attachment(&self, mount: &Mount<'_>) -> Result<Map, SetupError> {
        if !mount.record.attached {
            return Ok(Map::new());
        }
        let name = attachment_name(&mount.source.csi, &self.node);
        let pod = &mount.request.pod.metadata;
        let mut cause = String::new();
        for pause in ATTACH_PAUSES_MS {
            cause = match self.client.get::<VolumeAttachment>("", &name).await {
                Ok(it) if it.metadata.deletion_timestamp.is_some() => {
                    "it is being detached".to_owned()
                }
                Ok(VolumeAttachment {
                    status: Some(status),
                    ..
                }) if status.attached => {
                    return Ok(status.attachment_metadata.into_iter().flatten().collect());
                }
                Ok(it)
                    if attach_limits::is_exceeded(&it, &mount.settings, pod, Timestamp::now()) =>
                {
                    self.drivers.update_limit(&mount.record.driver_name).await;
                    return Err(SetupError::AttachLimit);
                }
                Ok(it) => it
                    .status
                    .and_then(|it| it.attach_error?.message)
                    .unwrap_or("the driver's attacher has not answered".to_owned()),
                // The node authorizer answers Forbidden, not NotFound, for a VolumeAttachment that it does not know.
                Err(corten_client::Error::Forbidden(_)) => "it has no VolumeAttachment".to_owned(),
                Err(error) => error.to_string(),
            };
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        Err(SetupError::Pending(format!(
            "the volume is not attached to this node yet: {cause}"
        )))
    }

    async fn stage(&self, mount: &Mount<'_>, publish_context: &Map) -> Result<(), SetupError> {
        let staging_target_path = self.staging_target(&mount.driver, &mount.record);
        if staging_target_path.is_empty() {
            return Ok(());
        }
        let call = NodeStageVolumeRequest {
            volume_id: mount.record.volume_handle.clone(),
            publish_context: publish_context.clone(),
            staging_target_path,
            volume_capability: Some(mount.capability.clone()),
            secrets: self
                .secrets(mount.source.csi.node_stage_secret_ref.as_ref())
                .await?,
            volume_context: mount.source.context(),
        };
        mount
            .driver
            .node()
            .node_stage_volume(call)
            .await
            .map(drop)
            .map_err(SetupError::plugin("NodeStageVolume"))
    }

    async fn publish(&self, mount: &Mount<'_>, publish_context: Map) -> Result<(), SetupError> {
        let mut call = NodePublishVolumeRequest {
            volume_id: mount.record.volume_handle.clone(),
            publish_context,
            staging_target_path: self.staging_target(&mount.driver, &mount.record),
            target_path: mount.dir.target(),
            volume_capability: Some(mount.capability.clone()),
            readonly: mount.source.read_only,
            secrets: self
                .secrets(mount.source.csi.node_publish_secret_ref.as_ref())
                .await?,
            volume_context: mount.source.context(),
        };
        if mount.settings.pod_info_on_mount == Some(true) {
            call.volume_context
                .extend(mount.source.pod_info(mount.request));
        }
        let mut tokens = HashMap::new();
        for asked in mount.settings.token_requests.iter().flatten() {
            let audiences =
                Vec::from_iter(Some(asked.audience.clone()).filter(|it| !it.is_empty()));
            let request = mount.request;
            let seconds = asked.expiration_seconds.unwrap_or(TOKEN_SECONDS);
            let minted = self.api.service_account_token(
                &request.pod_ref,
                service_account(&request.pod),
                &audiences,
                seconds,
            );
            tokens.insert(&asked.audience, minted.await?.status);
        }
        if !tokens.is_empty() {
            let in_secrets = mount.settings.service_account_token_in_secrets == Some(true);
            let field = if in_secrets {
                &mut call.secrets
            } else {
                &mut call.volume_context
            };
            field.insert(TOKENS.to_owned(), serde_json::json!(tokens).to_string());
        }
        mount
            .driver
            .node()
            .node_publish_volume(call)
            .await
            .map(drop)
            .map_err(SetupError::plugin("NodePublishVolume"))
    }
}
