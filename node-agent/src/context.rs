//! What every pod worker shares: services, paths, facts of the node, and the API as workers see it. No behaviour.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus, Service};

use crate::cgroup::Cgroups;
use crate::check::ProbeCounts;
use crate::devices::Devices;
use crate::fence::Fence;
use crate::host::Capacity;
use crate::metrics::Metrics;
use crate::pod::types::{Now, Severity};
use crate::runtime::ContainerRuntime;
use crate::sandbox::DnsSettings;
use crate::spec::env::PodFacts;
use crate::spec::generate::HostFacts;
use crate::spec::sysctls::Allowed;
use crate::traits::{ImageService, ObjectSource, PodNetwork, PodRef, VolumeService};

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
        severity: Severity,
        reason: &str,
        message: &str,
    );
    /// Services whose variables pods of this namespace get, `default/kubernetes` included; `None` until they are listed.
    fn services(&self, namespace: &str) -> Option<Vec<Arc<Service>>>;
    fn policies(&self, namespace: &str) -> Policies;
}

/// Settings and services of this node.
pub struct NodeContext {
    pub node_name: String,
    pub host_ips: Vec<IpAddr>,
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub pod_log_dir: PathBuf,
    pub cgroup_prefix: String,
    pub pod_pids_limit: Option<i64>,
    /// For the process that holds a shared PID namespace: the supervisors' binary.
    pub binary: PathBuf,
    pub dns: DnsSettings,
    pub allocatable: Capacity,
    pub host: HostFacts,
    /// The sysctls that pods may set.
    pub sysctls: Allowed,
    pub cgroups: Cgroups,
    pub origin: Instant,
    pub probes: ProbeCounts,
    pub metrics: Metrics,
    pub fence: Arc<Fence>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub images: Arc<dyn ImageService>,
    pub volumes: Arc<dyn VolumeService>,
    /// `None` in tests that have no API server.
    pub devices: Option<Arc<Devices>>,
    pub network: Arc<dyn PodNetwork>,
    pub objects: Arc<dyn ObjectSource>,
    pub api: Arc<dyn PodApi>,
}

impl NodeContext {
    /// Both clocks; the monotonic one starts an hour in, so that "ten minutes ago" is always representable.
    pub fn now(&self) -> Now {
        Now {
            mono: self.origin.elapsed() + Duration::from_secs(3600),
            wall: Timestamp::now(),
        }
    }

    /// `<data>/pods/<uid>`.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(uid)
    }

    /// `<prefix>/pod<uid>`.
    pub fn pod_cgroup(&self, uid: &str) -> String {
        format!("{}/pod{uid}", self.cgroup_prefix.trim_end_matches('/'))
    }

    /// `<logs>/<namespace>_<name>_<uid>`.
    pub fn pod_logs(&self, pod: &PodRef) -> PathBuf {
        self.pod_log_dir
            .join(format!("{}_{}_{}", pod.namespace, pod.name, pod.uid))
    }

    /// The log of one attempt of a container.
    pub fn log_path(&self, pod: &PodRef, container: &str, attempt: u32) -> PathBuf {
        self.pod_logs(pod)
            .join(container)
            .join(format!("{attempt}.log"))
    }

    /// The node and address values for the downward API.
    pub fn pod_facts(&self, pod_ips: Vec<IpAddr>) -> PodFacts {
        PodFacts {
            node_name: self.node_name.clone(),
            host_ips: self.host_ips.clone(),
            pod_ips,
            allocatable: self.allocatable.clone(),
        }
    }
}
