//! The traits between the node agent's layers: what the pod life cycle needs from images, volumes, the pod network and
//! the API. This module has no implementations and does no I/O. Every method must be idempotent, because the agent may
//! be killed between any two calls and will call again with the same arguments.

mod images;
mod network;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use corten_api::messages::references::{MountFailed, NotFound};
use corten_api::rules::MetaExt;
use corten_client::events::EventKind;
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, PodStatus, Secret, Service};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};

pub use images::{
    EnsuredImage, ImageConfig, ImageError, ImageRecord, ImageRequest, ImageService, PullOutcome,
    PullPolicy, PullProgress, PullSecret,
};
pub use network::{
    CNI_NOT_INITIALIZED, NetworkError, NetworkRequest, PodIps, PodNetwork, Resolver, bandwidth_key,
};

/// Identifies one pod for logs, directories and clean-up, even after the Pod object is gone.
#[derive(
    Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct PodRef {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl PodRef {
    /// The reference to a Pod object. A missing namespace, name or UID becomes an empty string, but admission never
    /// lets such a pod through.
    pub fn of(pod: &Pod) -> Self {
        Self {
            namespace: pod.metadata.namespace().to_owned(),
            name: pod.metadata.name().to_owned(),
            uid: pod.metadata.uid().to_owned(),
        }
    }
}

impl std::fmt::Display for PodRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}_{}({})", self.name, self.namespace, self.uid)
    }
}

/// Why a pod's sandbox, volume or device, or a plugin for them, cannot be set up or torn down. The text goes into events.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SetupError {
    /// The setup cannot succeed on a retry until somebody changes the pod, another object, the driver or the node.
    #[error("{0}")]
    Invalid(String),
    /// The setup waits for another component to do its part.
    #[error("{0}")]
    Pending(String),
    /// A CSI driver cannot attach one more volume. The pod fails, unlike after any other error.
    #[error("Node has reached its volume attachment limit")]
    AttachLimit,
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Api(Arc<corten_client::Error>),
    /// A call to a plugin failed.
    #[error("{call}: {:?}: {}", .status.code(), .status.message())]
    Plugin { call: String, status: tonic::Status },
    /// A system call, a file operation or a program on the host failed.
    #[error(transparent)]
    Host(Arc<io::Error>),
    #[error("pod network: {0}")]
    Network(Arc<NetworkError>),
    /// Several steps that do not depend on each other failed.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Several(Vec<SetupError>),
}

impl SetupError {
    /// Returns a function for `map_err` that prefixes an I/O error with the failed `operation`, such as "cannot make
    /// /a".
    pub fn host<E: Into<io::Error>>(operation: impl std::fmt::Display) -> impl FnOnce(E) -> Self {
        move |error| {
            let error = error.into();
            io::Error::new(error.kind(), format!("{operation}: {error}")).into()
        }
    }

    /// Returns a function for `map_err` that wraps a plugin's gRPC error together with the name of the failed `call`.
    pub fn plugin(call: impl Into<String>) -> impl FnOnce(tonic::Status) -> Self {
        move |status| Self::Plugin {
            call: call.into(),
            status,
        }
    }
}

impl From<io::Error> for SetupError {
    fn from(error: io::Error) -> Self {
        Self::Host(Arc::new(error))
    }
}

impl From<tokio::task::JoinError> for SetupError {
    fn from(error: tokio::task::JoinError) -> Self {
        io::Error::from(error).into()
    }
}

impl From<corten_client::Error> for SetupError {
    fn from(error: corten_client::Error) -> Self {
        Self::Api(Arc::new(error))
    }
}

impl From<NetworkError> for SetupError {
    fn from(error: NetworkError) -> Self {
        Self::Network(Arc::new(error))
    }
}

// ---------------------------------------------------------------- volumes

/// A failure to read an object that a pod refers to.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SourceError {
    #[error("{}", NotFound::new(.kind, .name))]
    NotFound { kind: &'static str, name: String },
    #[error("failed to read {kind} {name:?}: {cause}")]
    Read {
        kind: &'static str,
        name: String,
        cause: String,
    },
}

/// Access to the API objects that this node's pods refer to. Reads may come from a cache. Service account tokens are
/// newly issued at each request.
#[async_trait]
pub trait ObjectSource: Send + Sync + 'static {
    /// Keeps the API objects in the cache that a restart of the pod's containers would need, so that they can restart
    /// while the API server is unreachable. Must be called regularly.
    fn keep_for(&self, _pod: &Pod) {}
    /// Tells the object source that a pod is new on this node. Call it before the pod reads any object, so that the pod
    /// sees all changes from before its creation.
    fn pod_added(&self) {}
    async fn config_map(&self, namespace: &str, name: &str) -> Result<Arc<ConfigMap>, SourceError>;
    async fn secret(&self, namespace: &str, name: &str) -> Result<Arc<Secret>, SourceError>;
    /// Reads a ConfigMap for the periodic refresh of a volume. Unlike `config_map`, this may miss a very recent change.
    async fn config_map_again(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<ConfigMap>, SourceError> {
        self.config_map(namespace, name).await
    }
    async fn secret_again(&self, namespace: &str, name: &str) -> Result<Arc<Secret>, SourceError> {
        self.secret(namespace, name).await
    }
    /// The handler of a RuntimeClass.
    async fn runtime_handler(&self, class: &str) -> Result<String, SourceError>;
    /// Requests a service account token that is bound to `pod`. The implementation sets `boundObjectRef`. The caller is
    /// responsible for caching and renewal.
    async fn service_account_token(
        &self,
        pod: &PodRef,
        service_account: &str,
        audiences: &[String],
        expiration_seconds: i64,
    ) -> Result<TokenRequest, SourceError>;
}

/// Everything that is needed to set up or refresh the volumes of one pod.
#[derive(Clone)]
pub struct VolumeRequest {
    pub pod: Arc<Pod>,
    pub pod_ref: PodRef,
    /// The agent's own directory for the pod, `<data>/pods/<uid>`, from which the paths of the pod's volumes are
    /// derived.
    pub pod_dir: PathBuf,
    /// The pod's IP addresses. They are known only once the pod's network is up, so they are empty at the first setup
    /// and filled for `refresh`.
    pub pod_ips: Vec<IpAddr>,
    pub host_ips: Vec<IpAddr>,
    pub node_name: String,
    /// The node's allocatable `cpu` in millicores and `memory` in bytes. The downward API reports these as the
    /// `limits.*` of containers that have no limits.
    pub node_allocatable: BTreeMap<String, i64>,
    /// Cancelled once the pod begins to stop. A setup that waits for a server then gives up.
    pub stopping: tokio_util::sync::CancellationToken,
}

/// Where a volume is on the host.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PreparedVolume {
    pub host_path: PathBuf,
    /// Whether the volume itself is read-only (configMap, secret, projected, image), so that all its mounts are forced
    /// to be read-only.
    pub read_only: bool,
    /// The host path is a file, socket or device, not a directory.
    pub is_file: bool,
}

/// A volume that could not be prepared; the pod waits and the agent tries again.
#[derive(Debug, Clone, thiserror::Error)]
pub struct VolumeError {
    pub volume: String,
    pub cause: SetupError,
}

impl fmt::Display for VolumeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = self.cause.to_string();
        let message = MountFailed {
            volume: &self.volume,
            cause: &cause,
        };
        write!(f, "{message}")
    }
}

/// Volumes of pods on this host.
#[async_trait]
pub trait VolumeService: Send + Sync + 'static {
    /// Sets up every volume of the pod. Returns the prepared volumes by volume name.
    async fn setup(
        &self,
        request: &VolumeRequest,
    ) -> Result<BTreeMap<String, PreparedVolume>, VolumeError>;
    /// Brings changed ConfigMaps, Secrets, downward fields and expiring tokens into running pods.
    async fn refresh(&self, request: &VolumeRequest) -> Result<(), VolumeError>;
    /// Unmounts and deletes a pod's volumes. A volume that is already gone is not an error. Also called for pods whose
    /// Pod object is long gone.
    async fn teardown(&self, pod: &PodRef, pod_dir: &Path) -> Result<(), VolumeError>;
    /// Reports the volumes in use and the CSINode again at once. Called after the Node was deleted and registered
    /// again, because both were lost with the old Node.
    async fn report_to_new_node(&self) {}
    /// Adds the usage of volumes to the agent's metrics.
    fn register_metrics(&self, _registry: &mut corten_base::admin::Registry) {}
    /// The latest measurement of each claim that `pod` has mounted. It asks no driver and no server.
    fn claim_usage(&self, _pod: &Pod) -> Vec<ClaimUsage> {
        Vec::new()
    }
}

/// How full the volume of a PersistentVolumeClaim is.
#[derive(Clone, Debug)]
pub struct ClaimUsage {
    /// The volume's name in the pod.
    pub volume: String,
    pub claim: String,
    pub bytes: Option<Fill>,
    pub inodes: Option<Fill>,
}

/// The size of a file system in one unit, and how much of it is used and free.
#[derive(Clone, Copy, Debug)]
pub struct Fill {
    pub total: i64,
    pub used: i64,
    /// What an ordinary user may still take. A file system may keep more than that in reserve.
    pub available: i64,
}

// ---------------------------------------------------------------- streams (for the HTTP server)

/// Terminal size in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TerminalSize {
    pub width: u16,
    pub height: u16,
}

/// Which streams an exec or attach client wants.
#[derive(Clone, Debug, Default)]
pub struct StreamRequest {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// How an exec or attach session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamExit {
    /// The process's exit code. Death by a signal shows as 128 plus the signal's number.
    Code(i32),
    /// The stream ended without an exit code. That happens to an attach session when the container's supervisor goes
    /// away.
    Detached,
    Failed(String),
}

/// The streams and the exit of one exec or attach session. Dropping the session ends a process that exec has started,
/// or detaches from the container.
pub struct StreamSession {
    pub stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// The process's stdout. With a terminal, stderr comes here too.
    pub stdout: Option<Box<dyn AsyncRead + Send + Unpin>>,
    pub stderr: Option<Box<dyn AsyncRead + Send + Unpin>>,
    pub resize: Option<mpsc::Sender<TerminalSize>>,
    pub exit: oneshot::Receiver<StreamExit>,
}

/// The facts about one container that the node agent's HTTPS server needs.
#[derive(Clone, Debug)]
pub struct ContainerView {
    pub name: String,
    /// The container's ID in the runtime. Empty if the container was never created.
    pub id: String,
    pub running: bool,
    pub tty: bool,
    pub stdin: bool,
    /// The CRI-format log of the latest run, if there was one; rotated siblings are `<path>.<timestamp>`.
    pub log_path: Option<PathBuf>,
    /// The log of the run in the status's `lastState`, when it is still kept (`logs --previous`).
    pub previous_log_path: Option<PathBuf>,
    pub restart_count: i32,
    /// The reason of the container's waiting or terminated state, for messages such as "container is waiting to start:
    /// ImagePullBackOff".
    pub reason: Option<String>,
}

/// The facts about one pod that the node agent's HTTPS server needs.
#[derive(Clone, Debug)]
pub struct PodView {
    pub pod_ref: PodRef,
    /// The Pod object, with the newest status that this agent has produced.
    pub pod: Arc<Pod>,
    pub host_network: bool,
    /// The path of the pod's network namespace. `None` for `hostNetwork` pods and before the sandbox exists.
    pub netns: Option<PathBuf>,
    /// The directory of the pod's pause container, if the pod runs in a gVisor sandbox.
    pub gvisor: Option<PathBuf>,
    pub pod_ips: PodIps,
    /// Init, ephemeral and app containers.
    pub containers: Vec<ContainerView>,
}

impl PodView {
    /// Whether the pod's network and addresses are its own at this moment. A pod that has ended keeps its addresses in
    /// its status, although another pod may have got them since.
    pub(crate) fn has_network(&self) -> bool {
        let has_container = self.containers.iter().any(|container| container.running);
        self.netns.is_some() || (self.host_network && has_container)
    }
}

/// Why a write to the API did not happen.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ApiFailure {
    #[error("the pod is gone from the API")]
    Gone,
    /// The write to the API failed, but the same request may succeed later.
    #[error("{0}")]
    Refused(String),
    /// The API server rejected the write in validation, admission or authorization.
    #[error("{0}")]
    Denied(String),
}

/// Whether the cluster has any NetworkPolicies, and if so, whether any of them is in a given namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policies {
    /// The NetworkPolicies have not been listed yet.
    Unknown,
    None,
    InOtherNamespaces,
    InThisNamespace,
}

/// The operations on the Kubernetes API that pod workers need.
#[async_trait]
pub trait PodApi: Send + Sync + 'static {
    /// Writes the status and returns the stored pod; retries belong to the caller. With a `version`, the write is
    /// refused unless the pod has that resourceVersion.
    async fn write_status(
        &self,
        pod: &Pod,
        status: &PodStatus,
        version: Option<&str>,
    ) -> Result<Pod, ApiFailure>;
    /// Deletes the Pod object with a grace period of 0, if the object still has this pod's UID.
    async fn delete(&self, pod: &PodRef) -> Result<(), ApiFailure>;
    fn event(
        &self,
        pod: &Pod,
        container: Option<&str>,
        severity: EventKind,
        reason: &str,
        message: &str,
    );
    /// The Services for which pods of this namespace get environment variables, including `default/kubernetes`. `None`
    /// until the Services have been listed.
    fn services(&self, namespace: &str) -> Option<Vec<Arc<Service>>>;
    fn policies(&self, namespace: &str) -> Policies;
}
