//! What the pod life cycle asks of images. No implementation lives here.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::mpsc;

use super::PodRef;

/// When a pull may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

impl PullPolicy {
    /// The policy of a container, with the API's rule for an absent value: `:latest` or no tag means Always.
    pub fn of(policy: Option<&str>, image: &str) -> Self {
        match policy {
            Some("Always") => Self::Always,
            Some("Never") => Self::Never,
            Some("IfNotPresent") => Self::IfNotPresent,
            _ => {
                let last = image.rsplit('/').next().unwrap_or(image);
                let untagged = !last.contains(':') && !image.contains('@');
                if untagged || last.ends_with(":latest") {
                    Self::Always
                } else {
                    Self::IfNotPresent
                }
            }
        }
    }
}

/// One imagePullSecret as stored: the image service parses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullSecret {
    pub name: String,
    /// `None` if the Secret cannot be read just now.
    pub uid: Option<String>,
    /// The value of `.dockerconfigjson` or `.dockercfg`.
    pub content: bytes::Bytes,
}

/// What to have on disk before a container is created.
#[derive(Clone, Debug)]
pub struct ImageRequest {
    /// The reference as written in the pod.
    pub image: String,
    pub policy: PullPolicy,
    pub secrets: Vec<PullSecret>,
    pub pod: PodRef,
}

/// Sent while `ensure_present` runs, for events and status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullProgress {
    /// The image is not there (or must be checked): a pull begins now.
    Started,
}

/// The run configuration that an image carries.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ImageConfig {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// `NAME=value` pairs.
    pub env: Vec<String>,
    pub working_dir: String,
    /// `user`, `uid`, `user:group` or `uid:gid`; empty means root.
    pub user: String,
    /// `SIGTERM`, `15` ...; empty means SIGTERM.
    pub stop_signal: String,
    /// The paths of `VOLUME`.
    #[serde(default)]
    pub volumes: Vec<String>,
    /// As in `linux/arm64`, if that is not this host's. The image may run all the same, by emulation or because it is mislabelled.
    #[serde(default)]
    pub foreign_platform: Option<String>,
}

/// One image on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ImageRecord {
    /// The config digest, `sha256:...`.
    pub id: String,
    /// What `status.containerStatuses[].imageID` shows: `repository@sha256:...` when known, else `id`.
    pub image_id: String,
    /// Tags and digests that point at it, normalised (`docker.io/library/busybox:1`).
    pub references: Vec<String>,
    pub size_bytes: u64,
    /// Unpacked layers, lowest first, each usable as an overlayfs lowerdir.
    pub layers: Vec<PathBuf>,
    /// Shared, because each container holds a record.
    pub config: Arc<ImageConfig>,
}

/// The result of `ensure_present`.
#[derive(Clone, Debug)]
pub struct EnsuredImage {
    pub record: ImageRecord,
    /// None when the image was there already.
    pub pulled: Option<PullOutcome>,
}

/// How long a pull took, for the `Pulled` event.
#[derive(Clone, Copy, Debug)]
pub struct PullOutcome {
    pub took: Duration,
    pub took_with_waiting: Duration,
    pub bytes: u64,
}

/// Why an image cannot be used. `reason()` is what the container's waiting state shows.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ImageError {
    #[error(
        "Failed to apply default image tag {image:?}: couldn't parse image name {image:?}: {cause}"
    )]
    InvalidName { image: String, cause: String },
    #[error("Container image {image:?} is not present with pull policy of Never")]
    NeverPull { image: String },
    #[error("failed to pull and unpack image {image:?}: {cause}")]
    Pull { image: String, cause: String },
    #[error("registry is unavailable for image {image:?}: {cause}")]
    RegistryUnavailable { image: String, cause: String },
    #[error("failed to inspect image {image:?}: {cause}")]
    Inspect { image: String, cause: String },
    #[error("image store: {cause}")]
    Store { cause: String },
}

impl ImageError {
    /// The waiting reason of the first failure; later tries show `ImagePullBackOff` where `backs_off()`.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::InvalidName { .. } => "InvalidImageName",
            Self::NeverPull { .. } => "ErrImageNeverPull",
            // Only CRI-O has a reason of its own for an unavailable registry. Alerts are written for containerd's.
            Self::Pull { .. } | Self::RegistryUnavailable { .. } | Self::Store { .. } => {
                "ErrImagePull"
            }
            Self::Inspect { .. } => "ImageInspectError",
        }
    }

    /// Whether the next state is `ImagePullBackOff`.
    pub fn backs_off(&self) -> bool {
        matches!(
            self,
            Self::Pull { .. } | Self::RegistryUnavailable { .. } | Self::Store { .. }
        )
    }
}

/// Images of this host.
#[async_trait]
pub trait ImageService: Send + Sync + 'static {
    /// Pulls when the policy asks for it, or the pod has yet to show that it may have the image. Concurrent calls for one
    /// reference share one pull. Cancel-safe.
    async fn ensure_present(
        &self,
        request: &ImageRequest,
        progress: Option<mpsc::Sender<PullProgress>>,
    ) -> Result<EnsuredImage, ImageError>;
    /// The image by reference, id or digest, without any network.
    async fn find(&self, reference: &str) -> Result<Option<ImageRecord>, ImageError>;
    async fn list(&self) -> Result<Vec<ImageRecord>, ImageError>;
    /// Removes by id or reference; absent is not an error.
    async fn remove(&self, reference: &str) -> Result<(), ImageError>;
}
