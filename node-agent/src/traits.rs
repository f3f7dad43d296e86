//! The seams of the node agent: what the pod life cycle asks of images, volumes, the pod network and the API.
//! No implementation lives here and nothing here does IO. Every method must be idempotent: the agent may be
//! killed between any two calls and will ask again with the same arguments.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_api::rules::MetaExt;
use corten_base::command::CommandError;
use corten_client::events::EventKind;
use ipnet::IpNet;
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, PodStatus, Secret, Service};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};

/// Names one pod for logs, directories and clean-up; survives the pod object itself.
#[derive(
    Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct PodRef {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl PodRef {
    /// The reference of an API object; missing metadata becomes empty text, which admission never lets through.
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
    /// No retry helps until somebody changes the pod, another object, the driver or the node.
    #[error("{0}")]
    Invalid(String),
    /// Another component has yet to do its part.
    #[error("{0}")]
    Pending(String),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Api(Arc<corten_client::Error>),
    /// A call to a plugin failed.
    #[error("{call}: {:?}: {}", .status.code(), .status.message())]
    Plugin { call: String, status: tonic::Status },
    /// The host's kernel, a file or a program failed.
    #[error(transparent)]
    Host(Arc<io::Error>),
    #[error("pod network: {0}")]
    Network(Arc<NetworkError>),
    /// Several steps that do not depend on each other failed.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Several(Vec<SetupError>),
}

impl SetupError {
    /// For `map_err`: names the operation that an error of the host belongs to, as in "cannot make /a".
    pub fn host<E: Into<io::Error>>(operation: impl std::fmt::Display) -> impl FnOnce(E) -> Self {
        move |error| {
            let error = error.into();
            io::Error::new(error.kind(), format!("{operation}: {error}")).into()
        }
    }

    /// For `map_err`: names the call that a plugin's error belongs to.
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

// ---------------------------------------------------------------- images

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
            Self::Pull { .. } | Self::Store { .. } => "ErrImagePull",
            Self::RegistryUnavailable { .. } => "RegistryUnavailable",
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

// ---------------------------------------------------------------- volumes

/// A failure to read an object that a pod refers to.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SourceError {
    #[error("{kind} {name:?} not found")]
    NotFound { kind: &'static str, name: String },
    #[error("failed to read {kind} {name:?}: {cause}")]
    Read {
        kind: &'static str,
        name: String,
        cause: String,
    },
}

/// The API objects that pods on this node refer to. Reads may come from a cache; tokens are minted.
#[async_trait]
pub trait ObjectSource: Send + Sync + 'static {
    /// Keeps at hand what a restart of the pod's containers needs, in case the API is away then. Call it regularly.
    fn keep_for(&self, _pod: &Pod) {}
    /// Call it before a new pod reads anything, so that it sees all changes from before its creation.
    fn pod_added(&self) {}
    async fn config_map(&self, namespace: &str, name: &str) -> Result<Arc<ConfigMap>, SourceError>;
    async fn secret(&self, namespace: &str, name: &str) -> Result<Arc<Secret>, SourceError>;
    /// For a periodic refresh, which may miss a change of the last moment.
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
    /// A bound token: the implementation fills `boundObjectRef` with the pod. Caching and renewal are the caller's.
    async fn service_account_token(
        &self,
        pod: &PodRef,
        service_account: &str,
        audiences: &[String],
        expiration_seconds: i64,
    ) -> Result<TokenRequest, SourceError>;
}

/// Everything the volumes of one pod need.
#[derive(Clone)]
pub struct VolumeRequest {
    pub pod: Arc<Pod>,
    pub pod_ref: PodRef,
    /// `<data>/pods/<uid>`; volumes live below `volumes/` in it.
    pub pod_dir: PathBuf,
    /// Known from the second call on (`refresh`), once the network is up.
    pub pod_ips: Vec<IpAddr>,
    pub host_ips: Vec<IpAddr>,
    pub node_name: String,
    /// For downwardAPI `limits.*` of containers without limits: name (`cpu`, `memory`) to base units
    /// (milli-CPU, bytes).
    pub node_allocatable: BTreeMap<String, i64>,
}

/// Where a volume is on the host.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PreparedVolume {
    pub host_path: PathBuf,
    /// The volume itself is read-only (configMap, secret, projected, image): mounts are forced read-only.
    pub read_only: bool,
    /// The host path is a file, socket or device, not a directory.
    pub is_file: bool,
}

/// A volume that could not be prepared; the pod waits and the agent tries again.
#[derive(Debug, Clone, thiserror::Error)]
#[error("MountVolume.SetUp failed for volume {volume:?} : {cause}")]
pub struct VolumeError {
    pub volume: String,
    pub cause: SetupError,
}

/// Volumes of pods on this host.
#[async_trait]
pub trait VolumeService: Send + Sync + 'static {
    /// Makes every volume of the pod ready; the map is by volume name.
    async fn setup(
        &self,
        request: &VolumeRequest,
    ) -> Result<BTreeMap<String, PreparedVolume>, VolumeError>;
    /// Brings changed ConfigMaps, Secrets, downward fields and expiring tokens into running pods.
    async fn refresh(&self, request: &VolumeRequest) -> Result<(), VolumeError>;
    /// Unmounts and deletes; absent is not an error. Called also for pods whose object is long gone.
    async fn teardown(&self, pod: &PodRef, pod_dir: &Path) -> Result<(), VolumeError>;
    /// Reports at once what a deleted Node has taken along: the volumes in use, and the CSINode.
    async fn report_to_new_node(&self) {}
    /// Adds the usage of volumes to the agent's metrics.
    fn register_metrics(&self, _registry: &mut prometheus_client::registry::Registry) {}
}

// ---------------------------------------------------------------- network

/// The addresses of a pod, primary first.
pub type PodIps = Vec<IpAddr>;

/// What a network needs to wire one sandbox.
#[derive(Clone)]
pub struct NetworkRequest {
    pub sandbox_id: String,
    /// A bind-mounted network namespace; `lo` is up in it.
    pub netns: PathBuf,
    pub pod: Arc<Pod>,
    pub pod_ref: PodRef,
    /// The pod's cgroup, as in `/kubepods/pod<uid>`.
    pub cgroup: String,
    pub dns: Resolver,
}

/// The content of a resolv.conf.
#[derive(Clone, Debug, Default)]
pub struct Resolver {
    pub servers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

/// How the Ready condition begins on a node that waits for a CNI provider. These are containerd's words.
pub const CNI_NOT_INITIALIZED: &str = "cni plugin not initialized";

/// A failure of the pod network; the sandbox is retried.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("the Node has no pod CIDR yet")]
    NoPodCidr,
    #[error(
        "the kernel module br_netfilter is not loaded (modprobe br_netfilter): pods of this node could not reach each other \
         through Services"
    )]
    NoBridgeFilter,
    #[error(
        "a firewall of this host drops the traffic of pods: let it forward from and to {0}; `corten check` shows how"
    )]
    Blocked(IpNet),
    #[error("the node's proxy does not answer at {0}, so pods have no DNS and Services are stale")]
    NoProxy(std::net::SocketAddr),
    #[error("the node's proxy cannot write the rules for Services and DNS; its log says why")]
    NoProxyRules,
    #[error("this host no longer has the node's address {0}")]
    NodeAddress(IpAddr),
    #[error("{CNI_NOT_INITIALIZED}: {0} has no network configuration; install a CNI provider")]
    NoCniConfig(PathBuf),
    #[error("the CNI configuration {file} is invalid: {cause}")]
    CniConfig { file: PathBuf, cause: String },
    #[error("CNI plugin {plugin:?} is not installed in {dirs:?}")]
    NoCniPlugin { plugin: String, dirs: Vec<PathBuf> },
    /// The plugin was started, and may have done a part of its work.
    #[error("CNI plugin {plugin:?} failed ({command}): {message}")]
    Cni {
        plugin: String,
        command: &'static str,
        message: String,
    },
    #[error(
        "the annotation {key} is {value:?}, and must be a quantity from 1k to 1P bits per second"
    )]
    Bandwidth { key: String, value: String },
    /// One of the others, which has lasted.
    #[error(transparent)]
    Lasting(Arc<NetworkError>),
    #[error("host port {port}/{protocol} belongs to another pod")]
    HostPortTaken { port: u16, protocol: String },
    #[error("no address was handed out to this sandbox")]
    NoAddress,
    #[error("the CNI plugins have not removed all pods within {} s", .0.as_secs())]
    CniTooSlow(std::time::Duration),
    #[error("the sandbox has lost its interface")]
    NoInterface,
    /// The pod CIDR has no free address, or its leases cannot be read or written.
    #[error(transparent)]
    Addresses(Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot write {0}: {1}")]
    Write(PathBuf, io::Error),
    #[error(transparent)]
    Netlink(#[from] io::Error),
    #[error(transparent)]
    Nft(#[from] CommandError),
}

/// The network of pods on this host (never called for hostNetwork pods).
#[async_trait]
pub trait PodNetwork: Send + Sync + 'static {
    /// Called once the Node has pod CIDRs, and again when they change.
    async fn configure(&self, pod_cidrs: &[IpNet]) -> Result<(), NetworkError>;
    /// Err with the reason while pods cannot be wired; becomes the message of the Node's Ready condition.
    fn ready(&self) -> Result<(), NetworkError>;
    /// Wires the sandbox (host ports included); again with the same id gives the same addresses.
    async fn setup(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError>;
    /// The addresses of a sandbox that was set up by an earlier process; Err makes the agent rebuild it.
    async fn check(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError>;
    /// Frees addresses, links and host ports; absent is not an error. The namespace may be gone already.
    async fn teardown(&self, sandbox_id: &str) -> Result<(), NetworkError>;
    /// Whether the proxy has put the NetworkPolicy rules for this sandbox and these addresses into the kernel.
    async fn has_policies(&self, sandbox_id: &str, ips: &[IpAddr]) -> bool;
}

// ---------------------------------------------------------------- streams (for the HTTP server)

/// Terminal size in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TerminalSize {
    pub width: u16,
    pub height: u16,
}

/// Which streams a client wants.
#[derive(Clone, Debug, Default)]
pub struct StreamRequest {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// How a process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamExit {
    /// The exit code; a signal shows as 128 + number.
    Code(i32),
    /// The stream ended without an exit code (attach: the supervisor went away).
    Detached,
    Failed(String),
}

/// One exec or attach: bytes in, bytes out, one exit. Dropping it ends an exec'd process and detaches an attach.
pub struct StreamSession {
    pub stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// With a terminal everything comes here.
    pub stdout: Option<Box<dyn AsyncRead + Send + Unpin>>,
    pub stderr: Option<Box<dyn AsyncRead + Send + Unpin>>,
    pub resize: Option<mpsc::Sender<TerminalSize>>,
    pub exit: oneshot::Receiver<StreamExit>,
}

/// One container as the server needs it.
#[derive(Clone, Debug)]
pub struct ContainerView {
    pub name: String,
    /// Runtime id; empty when never created.
    pub id: String,
    pub running: bool,
    pub tty: bool,
    pub stdin: bool,
    /// CRI-format log of this attempt; rotated siblings are `<path>.<timestamp>`.
    pub log_path: PathBuf,
    /// The log of the attempt before, when it is still kept (`logs --previous`).
    pub previous_log_path: Option<PathBuf>,
    pub restart_count: i32,
    /// Set while waiting or terminated, for messages such as "container is waiting to start: ImagePullBackOff".
    pub reason: Option<String>,
}

/// One pod as the server needs it.
#[derive(Clone, Debug)]
pub struct PodView {
    pub pod_ref: PodRef,
    /// The object with the newest status of this agent.
    pub pod: Arc<Pod>,
    pub host_network: bool,
    /// None for hostNetwork pods and before the sandbox exists.
    pub netns: Option<PathBuf>,
    pub pod_ips: PodIps,
    /// Init, ephemeral and app containers.
    pub containers: Vec<ContainerView>,
}

/// Why a write to the API did not happen.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ApiFailure {
    #[error("the pod is gone from the API")]
    Gone,
    /// The same request may succeed later.
    #[error("{0}")]
    Refused(String),
    /// Validation, admission or authorization is against it.
    #[error("{0}")]
    Denied(String),
}

/// Where the cluster has NetworkPolicies, seen from one namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policies {
    /// They have not been listed yet.
    Unknown,
    None,
    InOtherNamespaces,
    InThisNamespace,
}

/// The API as pod workers need it.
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
    /// Deletes the object with grace 0, if it still is the same one.
    async fn delete(&self, pod: &PodRef) -> Result<(), ApiFailure>;
    fn event(
        &self,
        pod: &Pod,
        container: Option<&str>,
        severity: EventKind,
        reason: &str,
        message: &str,
    );
    /// Services whose variables pods of this namespace get, `default/kubernetes` included; `None` until they are listed.
    fn services(&self, namespace: &str) -> Option<Vec<Arc<Service>>>;
    fn policies(&self, namespace: &str) -> Policies;
}
