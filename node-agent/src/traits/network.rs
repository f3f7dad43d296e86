//! The interface between the node agent's pod life cycle and the pod network. This module has no implementation of it.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use corten_base::command::CommandError;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;

use super::PodRef;

/// The addresses of a pod, primary first.
pub type PodIps = Vec<IpAddr>;

/// What the pod network needs in order to connect one sandbox.
#[derive(Clone)]
pub struct NetworkRequest {
    pub sandbox_id: String,
    /// The path of the sandbox's bind-mounted network namespace, in which `lo` is already up.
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

/// The beginning of the Ready condition's message on a node that waits for a CNI provider. containerd uses the same
/// words.
pub const CNI_NOT_INITIALIZED: &str = "cni plugin not initialized";

/// The key of the annotation that limits a pod's traffic in `direction`, which is `ingress` or `egress`.
pub fn bandwidth_key(direction: &str) -> String {
    format!("kubernetes.io/{direction}-bandwidth")
}

/// A failure of the pod network. If it happens during the setup of a sandbox, the setup is retried.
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
    #[error("pod traffic must be encrypted, but {0}")]
    Encryption(String),
    #[error("this host no longer has the node's address {0}")]
    NodeAddress(IpAddr),
    #[error("{CNI_NOT_INITIALIZED}: {0} has no network configuration; install a CNI provider")]
    NoCniConfig(PathBuf),
    #[error("the CNI configuration {file} is invalid: {cause}")]
    CniConfig { file: PathBuf, cause: String },
    #[error("CNI plugin {plugin:?} is not installed in {dirs:?}")]
    NoCniPlugin { plugin: String, dirs: Vec<PathBuf> },
    /// A call of a CNI plugin failed. The plugin may have done a part of its work.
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
    /// Wraps another network error that has lasted long enough to make the node not Ready.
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
    /// Configures the pod network for the Node's pod CIDRs. Called once the Node has pod CIDRs, and again when they
    /// change.
    async fn configure(&self, pod_cidrs: &[IpNet]) -> Result<(), NetworkError>;
    /// Fails for as long as pods cannot be connected to the network. The error becomes the message of the Node's Ready
    /// condition.
    fn ready(&self) -> Result<(), NetworkError>;
    /// Connects a sandbox to the network, sets up its host ports and returns its addresses. Another call with the same
    /// sandbox ID returns the same addresses.
    async fn setup(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError>;
    /// Returns the addresses of a sandbox that an earlier agent process has set up. An error makes the agent rebuild
    /// the sandbox.
    async fn check(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError>;
    /// Frees a sandbox's addresses, links and host ports. Anything that is already gone is not an error, including the
    /// network namespace.
    async fn teardown(&self, sandbox_id: &str) -> Result<(), NetworkError>;
    /// Whether the proxy has put the NetworkPolicy rules for this sandbox and these addresses into the kernel.
    async fn has_policies(&self, sandbox_id: &str, ips: &[IpAddr]) -> bool;
    /// Whether the network is known to ignore a pod's annotations for bandwidth. A CNI provider may read them itself.
    fn ignores_bandwidth(&self) -> bool {
        false
    }
}
