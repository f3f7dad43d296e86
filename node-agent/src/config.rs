//! The agent's configuration: raw values from file and flags. Nothing is opened here.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use corten_api::rules::ip::PerFamily;
use corten_base::command::{in_path, packaged};
use corten_base::telemetry::TelemetryConfig;
use corten_client::ClientConfig;
use serde::{Deserialize, Serialize};

/// Everything that can be set.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Name of this node in the cluster; the host's name when empty.
    pub node_name: String,
    /// IP addresses of the node; detected when empty.
    pub node_ips: Vec<IpAddr>,
    /// Labels put on the node when it registers.
    pub node_labels: BTreeMap<String, String>,
    /// Taints put on the node when it first registers, as `key=value:Effect`.
    pub register_taints: Vec<String>,
    /// Pods, containers, images: what survives a reboot.
    pub data_dir: PathBuf,
    /// Namespaces and runtime state, which do not survive a reboot.
    pub run_dir: PathBuf,
    /// Container logs, in the layout that log collectors expect. Links to them are in `containers` beside it.
    pub pod_log_dir: PathBuf,
    /// Plugin sockets and the mounts of CSI volumes; see [`Config::resolved_kubelet_dir`].
    pub kubelet_dir: Option<PathBuf>,
    /// Where device drivers put their CDI spec files. Later directories take precedence.
    pub cdi_spec_dirs: Vec<PathBuf>,
    /// The files of local volumes.
    pub volume_dir: PathBuf,
    pub client: ClientConfig,
    /// OCI runtime executable; empty means [`default_runtime`].
    pub runtime: PathBuf,
    /// A call of the OCI runtime that takes longer is killed. The kubelet calls this `runtimeRequestTimeout`.
    pub runtime_request_timeout_seconds: std::num::NonZeroU32,
    /// RuntimeClass handler to executable.
    pub runtime_handlers: BTreeMap<String, PathBuf>,
    /// The supervisor binary; empty means the embedded one.
    pub supervisor: PathBuf,
    /// Hosts that share one kernel need one each, and have their `kubepods` below it.
    pub cgroup_prefix: String,
    /// Address of the HTTPS server (logs, exec, port-forward).
    pub listen: SocketAddr,
    /// Address of /livez, /readyz and /metrics.
    pub admin_listen: SocketAddr,
    /// Certificate authority of clients, and our serving certificate; without them one is made in memory.
    pub tls_ca: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// Pod CIDRs used when the Node object has none (standalone use).
    pub pod_cidrs: Vec<ipnet::IpNet>,
    /// The addresses of all pods, one CIDR per IP family. Other nodes' pod CIDRs outside of them get no route.
    pub cluster_cidr: Option<PerFamily<ipnet::IpNet>>,
    /// Whether CNI plugins make the pod network. The next four settings are of the built-in one, and then have no effect.
    pub cni: bool,
    /// MTU of pod interfaces. By default it is that of the node's link, less the headers of VXLAN.
    pub pod_mtu: Option<u32>,
    /// It must be the same on all nodes. Networks that check source addresses, as in most clouds, need `vxlan`.
    pub overlay: Overlay,
    /// Whether firewalls that drop by default get rules that let pods through.
    pub open_firewall: bool,
    /// Whether the node is not Ready while a firewall drops a UDP packet to port 9 within the pod network.
    pub probe_firewall: bool,
    /// Where a CNI provider puts its configuration.
    pub cni_conf_dir: PathBuf,
    /// Where CNI plugins are searched, in order.
    pub cni_bin_dirs: Vec<PathBuf>,
    /// A CNI plugin that runs longer is killed.
    pub cni_timeout_seconds: u64,
    /// Where CNI plugins find the network namespaces of pods.
    pub netns_dir: PathBuf,
    /// Whether containers wait until the node's proxy has applied their NetworkPolicies.
    pub wait_for_policies: bool,
    /// The admin port of this node's proxy. The node is not Ready while that does not answer.
    pub proxy_health: Option<SocketAddr>,
    /// The resolver settings that pods inherit.
    pub resolv_conf: PathBuf,
    /// Another image store on this machine, from which images are imported on demand.
    pub additional_image_store: Option<PathBuf>,
    /// Directory with `<registry>/hosts.toml`, as containerd's `config_path`.
    pub registries: Option<PathBuf>,
    /// The kubelet's `CredentialProviderConfig`, or a directory of them.
    pub image_credential_provider_config: Option<PathBuf>,
    /// Where the programs of those providers are.
    pub image_credential_provider_bin_dir: PathBuf,
    /// Which images on the node a pod may use without credentials for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_pull_credentials_verification_policy: Option<VerificationPolicy>,
    /// The images that the policy `NeverVerifyAllowlistedImages` exempts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preloaded_images_verification_allowlist: Vec<String>,
    /// Disk usage in percent at which image garbage collection starts (100: never) and stops.
    pub image_gc_high_threshold: u8,
    pub image_gc_low_threshold: u8,
    /// An image that was used within this time stays.
    pub image_age_min_seconds: u64,
    pub max_pods: u32,
    /// Processes per pod; 0 means unlimited.
    pub pod_pids_limit: u32,
    /// RuntimeDefault seccomp for pods that say nothing.
    pub seccomp_default: bool,
    /// Unsafe sysctls that pods may set; a trailing `*` is a wildcard.
    pub allowed_unsafe_sysctls: Vec<String>,
    pub log_max_bytes: u64,
    pub log_max_files: usize,
    /// Reserved for the system, in milli-CPU and bytes.
    pub reserved_cpu_milli: i64,
    pub reserved_memory_bytes: i64,
    /// With less memory available the node is under pressure and evicts pods.
    pub eviction_memory_bytes: i64,
    /// With less left of the disk, its inodes, or the process ids, in percent, the node is under pressure.
    pub pressure_disk_percent: i64,
    pub pressure_inodes_percent: i64,
    pub pressure_pids_percent: i64,
    /// How long a pressure condition stays true after the pressure stops.
    pub pressure_hold_seconds: u64,
    /// The longest grace period at a shutdown of the host, and then that of critical pods and DaemonSets.
    pub shutdown_grace_seconds: u32,
    pub shutdown_grace_critical_seconds: u32,
    /// Archives in this directory are imported at the start, and when they change.
    pub image_import_dir: Option<PathBuf>,
    pub telemetry: TelemetryConfig,
}

/// The kubelet's `imagePullCredentialsVerificationPolicy`: which images on the node are open to all its pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerificationPolicy {
    /// All.
    NeverVerify,
    /// Those that were imported.
    #[default]
    NeverVerifyPreloadedImages,
    /// Those of the allowlist.
    NeverVerifyAllowlistedImages,
    /// Only those that were pulled without a pod's credentials, as under each policy.
    AlwaysVerify,
}

/// How pods of other hosts are reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Overlay {
    /// Directly where the peer is on a segment of ours, by VXLAN elsewhere.
    #[default]
    Auto,
    /// By VXLAN always.
    Vxlan,
    /// Always directly: the underlay routes pod CIDRs.
    Direct,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            node_ips: Vec::new(),
            node_labels: BTreeMap::new(),
            register_taints: Vec::new(),
            data_dir: "/var/lib/corten/node".into(),
            run_dir: "/run/corten/node".into(),
            pod_log_dir: "/var/log/pods".into(),
            kubelet_dir: None,
            cdi_spec_dirs: vec!["/etc/cdi".into(), "/var/run/cdi".into()],
            volume_dir: "/var/lib/corten/volumes".into(),
            client: ClientConfig::default(),
            runtime: PathBuf::new(),
            runtime_handlers: BTreeMap::new(),
            supervisor: PathBuf::new(),
            cgroup_prefix: crate::paths::CGROUP_PREFIX.to_owned(),
            listen: SocketAddr::from(([0, 0, 0, 0], 10250)),
            admin_listen: SocketAddr::from(([127, 0, 0, 1], 10248)),
            tls_ca: None,
            tls_cert: None,
            tls_key: None,
            cluster_dns: vec![IpAddr::from([10, 96, 0, 10])],
            cluster_domain: "cluster.local".to_owned(),
            pod_cidrs: Vec::new(),
            cluster_cidr: None,
            pod_mtu: None,
            overlay: Overlay::Auto,
            open_firewall: true,
            probe_firewall: true,
            cni: false,
            cni_conf_dir: "/etc/cni/net.d".into(),
            // The second has Debian's containernetworking-plugins.
            cni_bin_dirs: vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()],
            cni_timeout_seconds: 120,
            runtime_request_timeout_seconds: std::num::NonZeroU32::new(120).expect("not zero"),
            netns_dir: "/var/run/netns".into(),
            wait_for_policies: true,
            proxy_health: None,
            resolv_conf: "/etc/resolv.conf".into(),
            additional_image_store: None,
            registries: None,
            image_credential_provider_config: None,
            image_credential_provider_bin_dir: "/usr/local/bin".into(),
            image_pull_credentials_verification_policy: None,
            preloaded_images_verification_allowlist: Vec::new(),
            image_gc_high_threshold: 85,
            image_gc_low_threshold: 80,
            image_age_min_seconds: 120,
            max_pods: 110,
            pod_pids_limit: 0,
            seccomp_default: false,
            allowed_unsafe_sysctls: Vec::new(),
            log_max_bytes: 10 << 20,
            log_max_files: 5,
            reserved_cpu_milli: 0,
            reserved_memory_bytes: 0,
            eviction_memory_bytes: 100 << 20,
            pressure_disk_percent: 10,
            pressure_inodes_percent: 5,
            pressure_pids_percent: 5,
            pressure_hold_seconds: 300,
            shutdown_grace_seconds: 60,
            shutdown_grace_critical_seconds: 30,
            image_import_dir: None,
            telemetry: TelemetryConfig::default(),
        }
    }
}

impl Config {
    /// The node's name: as set, else the host's.
    pub fn resolved_node_name(&self) -> String {
        if !self.node_name.is_empty() {
            return self.node_name.clone();
        }
        let name = nix::unistd::gethostname().unwrap_or_default();
        name.to_string_lossy().to_lowercase()
    }

    /// As set, else `/var/lib/kubelet`, which the charts of drivers expect. An agent with its own data directory may
    /// share the machine with others, and uses `kubelet` in there.
    pub fn resolved_kubelet_dir(&self) -> PathBuf {
        match &self.kubelet_dir {
            Some(dir) => dir.clone(),
            None if self.data_dir == Self::default().data_dir => "/var/lib/kubelet".into(),
            None => self.data_dir.join("kubelet"),
        }
    }

    /// The grace periods at a shutdown: of ordinary pods, and of critical ones.
    pub fn shutdown_grace(&self) -> [std::time::Duration; 2] {
        [
            self.shutdown_grace_seconds,
            self.shutdown_grace_critical_seconds,
        ]
        .map(|it| std::time::Duration::from_secs(it.into()))
    }

    /// The executables by RuntimeClass handler; "" is the default.
    pub fn resolved_runtimes(&self) -> BTreeMap<String, PathBuf> {
        let mut runtimes = self.runtime_handlers.clone();
        let default = if self.runtime.as_os_str().is_empty() {
            default_runtime()
        } else {
            Some(self.runtime.clone())
        };
        if let Some(default) = default {
            if let Some(name) = default.file_name().and_then(|name| name.to_str()) {
                runtimes
                    .entry(name.to_owned())
                    .or_insert_with(|| default.clone());
            }
            runtimes.insert(String::new(), default);
        }
        // RuntimeClasses from release 0.1 may name it, as it was the default then.
        if let Some(crun) = in_path("crun") {
            runtimes.entry("crun".to_owned()).or_insert(crun);
        }
        runtimes
    }
}

/// The file name of the OCI runtime in a release.
pub const PACKAGED_RUNTIME: &str = "runc";

/// The release's runc: docs/decisions/0052. A build without one takes the host's crun, else its runc.
pub fn default_runtime() -> Option<PathBuf> {
    packaged(PACKAGED_RUNTIME).or_else(|| ["crun", "runc"].into_iter().find_map(in_path))
}
