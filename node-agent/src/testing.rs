//! Simple working implementations of the node agent's services, for tests and standalone experiments: an unpacked
//! directory as the only image, plain directories as volumes, loopback as the network, and an API that only records
//! what it is sent. The agent itself uses none of them.

mod hung_mount;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use corten_client::events::EventKind;
use corten_client::object::Revision;
use ipnet::IpNet;
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, PodStatus, Secret, Service};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::traits::{
    ApiFailure, EnsuredImage, ImageError, ImageRecord, ImageRequest, ImageService, NetworkError,
    NetworkRequest, ObjectSource, PodApi, PodIps, PodNetwork, PodRef, Policies, PreparedVolume,
    PullProgress, SourceError, VolumeError, VolumeRequest, VolumeService,
};

pub use hung_mount::HungMount;

/// An image service for tests that resolves every image reference to this one root directory. References that contain
/// `missing` fail to pull.
pub struct DirectoryImage(pub PathBuf);

#[async_trait]
impl ImageService for DirectoryImage {
    async fn ensure_present(
        &self,
        request: &ImageRequest,
        progress: Option<mpsc::Sender<PullProgress>>,
    ) -> Result<EnsuredImage, ImageError> {
        if request.image.contains("missing") {
            if let Some(progress) = progress {
                let _ = progress.send(PullProgress::Started).await;
            }
            let cause = "not found".to_owned();
            return Err(ImageError::Pull {
                image: request.image.clone(),
                cause,
            });
        }
        let record = ImageRecord {
            id: "sha256:test".to_owned(),
            image_id: "sha256:test".to_owned(),
            references: vec![request.image.clone()],
            layers: vec![self.0.clone()],
            ..ImageRecord::default()
        };
        Ok(EnsuredImage {
            record,
            pulled: None,
        })
    }
    async fn find(&self, _: &str) -> Result<Option<ImageRecord>, ImageError> {
        Ok(None)
    }
    async fn list(&self) -> Result<Vec<ImageRecord>, ImageError> {
        Ok(Vec::new())
    }
    async fn remove(&self, _: &str) -> Result<(), ImageError> {
        Ok(())
    }
}

/// A volume service for tests that creates an empty directory for each volume, whatever its source.
pub struct PlainVolumes;

#[async_trait]
impl VolumeService for PlainVolumes {
    async fn setup(
        &self,
        request: &VolumeRequest,
    ) -> Result<BTreeMap<String, PreparedVolume>, VolumeError> {
        let volumes = request
            .pod
            .spec
            .as_ref()
            .and_then(|s| s.volumes.clone())
            .unwrap_or_default();
        let mut ready = BTreeMap::new();
        for volume in volumes {
            let host_path = request.pod_dir.join("volumes").join(&volume.name);
            std::fs::create_dir_all(&host_path).map_err(|error| VolumeError {
                volume: volume.name.clone(),
                cause: error.into(),
            })?;
            ready.insert(
                volume.name,
                PreparedVolume {
                    host_path,
                    read_only: false,
                    is_file: false,
                },
            );
        }
        Ok(ready)
    }
    async fn refresh(&self, _: &VolumeRequest) -> Result<(), VolumeError> {
        Ok(())
    }
    async fn teardown(&self, _: &PodRef, _: &Path) -> Result<(), VolumeError> {
        Ok(())
    }
}

/// A pod network for tests in which each pod has only its own loopback interface.
pub struct LoopbackNetwork;

#[async_trait]
impl PodNetwork for LoopbackNetwork {
    async fn has_policies(&self, _: &str, _: &[IpAddr]) -> bool {
        false
    }
    async fn configure(&self, _: &[IpNet]) -> Result<(), NetworkError> {
        Ok(())
    }
    fn ready(&self) -> Result<(), NetworkError> {
        Ok(())
    }
    async fn setup(&self, _: &NetworkRequest) -> Result<PodIps, NetworkError> {
        Ok(vec![IpAddr::from([127, 0, 0, 1])])
    }
    async fn check(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError> {
        self.setup(request).await
    }
    async fn teardown(&self, _: &str) -> Result<(), NetworkError> {
        Ok(())
    }
}

/// An `ObjectSource` for tests in which every lookup fails with `NotFound`.
pub struct NoObjects;

#[async_trait]
impl ObjectSource for NoObjects {
    async fn runtime_handler(&self, class: &str) -> Result<String, SourceError> {
        Err(SourceError::NotFound {
            kind: "runtimeclass",
            name: class.to_owned(),
        })
    }

    async fn config_map(&self, _: &str, name: &str) -> Result<Arc<ConfigMap>, SourceError> {
        Err(SourceError::NotFound {
            kind: "configmap",
            name: name.to_owned(),
        })
    }
    async fn secret(&self, _: &str, name: &str) -> Result<Arc<Secret>, SourceError> {
        Err(SourceError::NotFound {
            kind: "secret",
            name: name.to_owned(),
        })
    }
    async fn service_account_token(
        &self,
        _: &PodRef,
        name: &str,
        _: &[String],
        _: i64,
    ) -> Result<TokenRequest, SourceError> {
        Err(SourceError::NotFound {
            kind: "serviceaccount",
            name: name.to_owned(),
        })
    }
}

/// A Kubernetes Event that a pod worker has reported, recorded for tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenEvent {
    pub severity: EventKind,
    pub reason: String,
    pub message: String,
}

/// A `PodApi` for tests that records pod statuses, events and deletions in memory.
#[derive(Default)]
pub struct MemoryApi {
    pub statuses: Mutex<BTreeMap<String, PodStatus>>,
    pub events: Mutex<Vec<SeenEvent>>,
    pub deleted: Mutex<Vec<PodRef>>,
    /// While this is set, every write of a pod's status fails with this error.
    pub failure: Mutex<Option<ApiFailure>>,
}

#[async_trait]
impl PodApi for MemoryApi {
    fn policies(&self, _namespace: &str) -> Policies {
        Policies::None
    }

    async fn write_status(
        &self,
        pod: &Pod,
        status: &PodStatus,
        _: Option<&str>,
    ) -> Result<Pod, ApiFailure> {
        if let Some(failure) = self.failure.lock().clone() {
            return Err(failure);
        }
        self.statuses
            .lock()
            .insert(PodRef::of(pod).uid, status.clone());
        let mut stored = pod.clone();
        stored.metadata.resource_version = Some((Revision::of(&pod.metadata).0 + 1).to_string());
        stored.status = Some(status.clone());
        Ok(stored)
    }
    async fn delete(&self, pod: &PodRef) -> Result<(), ApiFailure> {
        self.deleted.lock().push(pod.clone());
        Ok(())
    }
    fn event(&self, _: &Pod, _: Option<&str>, severity: EventKind, reason: &str, message: &str) {
        let reason = reason.to_owned();
        let message = message.to_owned();
        self.events.lock().push(SeenEvent {
            severity,
            reason,
            message,
        });
    }
    fn services(&self, _: &str) -> Option<Vec<Arc<Service>>> {
        Some(Vec::new())
    }
}
