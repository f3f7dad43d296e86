//! Configuration of the controllers: a TOML file, overridden by flags. No IO.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use corten_api::rules::ip::{Family, PerFamily};
use corten_base::config::ConfigError;
use corten_client::ClientConfig;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The default lifetime of signed certificates. A signing request can ask for a shorter lifetime, but not for a longer
/// one. The value is upstream's (`pkg/controller/certificates/signer/config/v1alpha1/defaults.go`).
pub const VALID_FOR: Duration = Duration::from_secs(365 * 24 * 3600);
/// The default of kube-controller-manager's `--terminated-pod-gc-threshold`.
const TERMINATED_POD_GC_THRESHOLD: usize = 12_500;

/// The controllers' configuration. Every field is a flag and a key of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize, Args)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// How to reach the API server.
    #[command(flatten)]
    pub client: ClientConfig,
    /// The cluster's pod CIDR, from which each node gets a subnet. For dual stack, give one CIDR per IP family,
    /// separated by a comma. Default: `10.244.0.0/16`.
    #[arg(long)]
    pub cluster_cidr: Option<PerFamily<IpNet>>,
    /// Prefix length of a node's IPv4 pod CIDR. Default: `24`.
    #[arg(long)]
    pub node_cidr_mask_size: Option<u8>,
    /// Prefix length of a node's IPv6 pod CIDR. Default: `64`.
    #[arg(long)]
    pub node_cidr_mask_size_ipv6: Option<u8>,
    /// PEM file of the CA that pods trust. If unset, the ConfigMap `kube-root-ca.crt` is not published.
    #[arg(long)]
    pub root_ca_file: Option<PathBuf>,
    /// PEM file of the CA certificate that signs approved CertificateSigningRequests. If unset, no request is signed.
    #[arg(long)]
    pub cluster_signing_cert_file: Option<PathBuf>,
    /// PEM file with the private key of the CA that signs approved CertificateSigningRequests.
    #[arg(long)]
    pub cluster_signing_key_file: Option<PathBuf>,
    /// PEM file of the CA certificate that signs kubelet serving certificates. Default: the cluster's signing CA.
    #[arg(long)]
    pub cluster_signing_kubelet_serving_cert_file: Option<PathBuf>,
    /// PEM file with the private key of the CA that signs kubelet serving certificates.
    #[arg(long)]
    pub cluster_signing_kubelet_serving_key_file: Option<PathBuf>,
    /// The lifetime of signed certificates in seconds, at most ten years. A request can ask for less. Default: one
    /// year.
    #[arg(long, value_name = "SECONDS")]
    pub cluster_signing_duration: Option<u64>,
    /// PEM file of the key that signs service account tokens. If unset, token Secrets are not populated.
    #[arg(long)]
    pub service_account_private_key_file: Option<PathBuf>,
    /// Seconds without a heartbeat before a node is unreachable, as `50` or `50s`. Default: `50`.
    #[arg(long)]
    pub node_monitor_grace_period: Option<String>,
    /// Seconds that a new node has to report its first status, as `60` or `60s`. Default: `60`.
    #[arg(long)]
    pub node_startup_grace_period: Option<String>,
    /// The rate at which pods are evicted from failed nodes, in nodes per second for each zone. 0 disables eviction.
    /// Default: `0.1`.
    #[arg(long)]
    pub node_eviction_rate: Option<f64>,
    /// The eviction rate of a large zone that is unhealthy, in nodes per second. Default: `0.01`.
    #[arg(long)]
    pub secondary_node_eviction_rate: Option<f64>,
    /// The most nodes that a zone can have and still count as small. In a small zone that is unhealthy, eviction from
    /// failed nodes stops. Default: `50`.
    #[arg(long)]
    pub large_cluster_size_threshold: Option<usize>,
    /// A zone is unhealthy if this fraction of its nodes, and at least three, are not ready. Default: `0.55`.
    #[arg(long)]
    pub unhealthy_zone_threshold: Option<f64>,
    /// How many finished pods the cluster keeps. Beyond that number the oldest are deleted; 0 keeps all. Default:
    /// `12500`.
    #[arg(long)]
    pub terminated_pod_gc_threshold: Option<usize>,
    /// Run the controllers only while this process holds the leader election Lease. May be turned off if there is a
    /// single replica. Default: `true`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub leader_elect: Option<bool>,
    /// Leave LoadBalancer Services without a class to another implementation. Default: `false`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub load_balancer_require_class: Option<bool>,
    /// Give new ports on the nodes' addresses only to the LoadBalancer Services of `kube-system`, and of namespaces with
    /// the label `pod-security.kubernetes.io/enforce=privileged`. Other Services need an address pool. Default: `false`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub load_balancer_restrict_nodes: Option<bool>,
    /// Remove an endpoint of a Service that has lost its selector when the endpoint's pod gives up its address, and delete
    /// orphaned EndpointSlices of pods. Upstream keeps them, so they lead to the pods that get those addresses next. Default: `false`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub prune_leftover_endpoints: Option<bool>,
    /// Run the built-in load balancer for Services of type LoadBalancer. Default: `true`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub load_balancer: Option<bool>,
    /// Write the status of the built-in ingress's Ingresses and Gateways. Default: `true`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub ingress: Option<bool>,
    /// Give the StorageClass `local` the layout `directory` when it is installed, for nodes without loop devices.
    /// Default: `false`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub local_class_of_directories: Option<bool>,
    /// The IP address and port on which health checks and metrics are served. If unset, they are not served.
    #[arg(long)]
    pub bind_address: Option<SocketAddr>,
}

/// The controllers' configuration after defaults have been applied and the values validated.
#[derive(Clone, Debug, PartialEq)]
pub struct ValidatedConfig {
    /// The cluster's pod CIDRs, primary first, each with the prefix length of a node's subnet.
    pub pod_cidrs: Vec<(IpNet, u8)>,
    /// Time without a heartbeat before a node is unreachable.
    pub grace: Duration,
    /// The grace period of a node that has never reported its status.
    pub startup_grace: Duration,
    /// How fast pods are evicted from failed nodes.
    pub eviction: EvictionLimits,
    /// How many finished pods the cluster keeps, for their logs and status.
    pub terminated_pods_max: usize,
    /// Default and maximum lifetime of signed certificates.
    pub signing_duration: Duration,
    /// Whether leader election is enabled.
    pub leader_elect: bool,
    /// Whether LoadBalancer Services without a class are left alone.
    pub load_balancer_require_class: bool,
    /// Whether only the LoadBalancer Services of privileged namespaces get new ports on the nodes' addresses.
    pub load_balancer_restrict_nodes: bool,
    /// Whether endpoints that no selector keeps up to date end with their pods.
    pub prune_leftover_endpoints: bool,
    /// Whether the built-in load balancer is switched on.
    pub load_balancer: bool,
    /// Whether the built-in ingress is switched on.
    pub ingress: bool,
    /// Whether the StorageClass `local` is installed with the layout `directory`.
    pub local_class_of_directories: bool,
}

/// How fast pods are evicted from the failed nodes of one zone.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct EvictionLimits {
    /// The time between starting evictions on one failed node and on the next, unless the zone is unhealthy. `None`
    /// means that nothing is evicted.
    pub interval: Option<Duration>,
    /// The time between starting evictions on one failed node and on the next, in a large zone that is unhealthy.
    /// `None` means that nothing is evicted.
    pub secondary_interval: Option<Duration>,
    /// The most nodes that a zone can have and still count as small. Eviction stops in a small zone that is unhealthy.
    pub small_zone_max: usize,
    /// A zone counts as unhealthy when at least this fraction of its nodes is not ready.
    pub unhealthy_fraction: f64,
}

/// Parses the setting `name`, which is written as `50` or `50s`.
fn seconds(name: &str, text: &str, errors: &mut Vec<String>) -> Duration {
    let seconds = text.trim_end_matches('s').parse().unwrap_or(0);
    if seconds == 0 {
        errors.push(format!(
            "{name} {text:?} is not a number of seconds above 0"
        ));
    }
    Duration::from_secs(seconds)
}

impl Config {
    fn eviction_limits(&self, errors: &mut Vec<String>) -> EvictionLimits {
        let mut number = |name: &str, value: Option<f64>, default: f64| {
            let value = value.unwrap_or(default);
            if !value.is_finite() || value < 0.0 {
                errors.push(format!("{name} {value} is not a number from 0 up"));
            }
            value
        };
        let interval = |rate: f64| Duration::try_from_secs_f64(rate.recip()).ok();
        EvictionLimits {
            interval: interval(number("node_eviction_rate", self.node_eviction_rate, 0.1)),
            secondary_interval: interval(number(
                "secondary_node_eviction_rate",
                self.secondary_node_eviction_rate,
                0.01,
            )),
            small_zone_max: self.large_cluster_size_threshold.unwrap_or(50),
            unhealthy_fraction: number(
                "unhealthy_zone_threshold",
                self.unhealthy_zone_threshold,
                0.55,
            ),
        }
    }

    fn pod_cidrs(&self, errors: &mut Vec<String>) -> Vec<(IpNet, u8)> {
        let default = PerFamily::single(IpNet::new_assert([10, 244, 0, 0].into(), 16));
        let with_prefix = |cidr: &IpNet| {
            let (name, prefix) = Family::of(*cidr).choose(
                (
                    "node_cidr_mask_size",
                    self.node_cidr_mask_size.unwrap_or(24),
                ),
                (
                    "node_cidr_mask_size_ipv6",
                    self.node_cidr_mask_size_ipv6.unwrap_or(64),
                ),
            );
            // A node's subnet needs at least two host bits to hold a pod. Its prefix may be at most 16 bits longer than
            // the cluster's, which already allows more nodes than a cluster can have.
            let longest = (cidr.max_prefix_len() - 2).min(cidr.prefix_len() + 16);
            if !(cidr.prefix_len()..=longest).contains(&prefix) {
                errors.push(format!("{name} {prefix} does not fit into {cidr}"));
            }
            (cidr.trunc(), prefix)
        };
        self.cluster_cidr
            .unwrap_or(default)
            .iter()
            .map(with_prefix)
            .collect()
    }

    /// Applies defaults and reports all validation errors at once.
    pub fn check(&self) -> Result<ValidatedConfig, ConfigError> {
        let mut errors = Vec::new();
        let pod_cidrs = self.pod_cidrs(&mut errors);
        let grace = self.node_monitor_grace_period.as_deref().unwrap_or("50s");
        let grace = seconds("node_monitor_grace_period", grace, &mut errors);
        let startup_grace = self.node_startup_grace_period.as_deref().unwrap_or("60s");
        let startup_grace = seconds("node_startup_grace_period", startup_grace, &mut errors);
        let eviction = self.eviction_limits(&mut errors);
        if self.cluster_signing_cert_file.is_some() != self.cluster_signing_key_file.is_some() {
            errors.push(
                "cluster_signing_cert_file and cluster_signing_key_file go together".to_owned(),
            );
        }
        if self.cluster_signing_kubelet_serving_cert_file.is_some()
            != self.cluster_signing_kubelet_serving_key_file.is_some()
        {
            errors.push("the kubelet serving CA needs both its certificate and its key".to_owned());
        }
        let signing_duration = self
            .cluster_signing_duration
            .map_or(VALID_FOR, Duration::from_secs);
        if signing_duration.is_zero() || signing_duration > 10 * VALID_FOR {
            errors.push("cluster_signing_duration must be from one second to ten years".to_owned());
        }
        if !errors.is_empty() {
            return Err(ConfigError::Invalid(errors));
        }
        Ok(ValidatedConfig {
            pod_cidrs,
            grace,
            startup_grace,
            eviction,
            terminated_pods_max: match self.terminated_pod_gc_threshold {
                None => TERMINATED_POD_GC_THRESHOLD,
                Some(0) => usize::MAX,
                Some(threshold) => threshold,
            },
            signing_duration,
            load_balancer_require_class: self.load_balancer_require_class.unwrap_or(false),
            load_balancer_restrict_nodes: self.load_balancer_restrict_nodes.unwrap_or(false),
            prune_leftover_endpoints: self.prune_leftover_endpoints.unwrap_or(false),
            load_balancer: self.load_balancer.unwrap_or(true),
            ingress: self.ingress.unwrap_or(true),
            local_class_of_directories: self.local_class_of_directories.unwrap_or(false),
            leader_elect: self.leader_elect.unwrap_or(true),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_validation_errors_are_reported_together() {
        let config = Config {
            node_cidr_mask_size: Some(8),
            node_monitor_grace_period: Some("soon".to_owned()),
            node_eviction_rate: Some(-1.0),
            cluster_signing_key_file: Some("ca.key".into()),
            ..Config::default()
        };
        let Err(ConfigError::Invalid(errors)) = config.check() else {
            panic!("it must fail")
        };
        assert_eq!(errors.len(), 4);
    }

    #[test]
    fn a_threshold_of_zero_keeps_all_finished_pods() {
        let kept = |threshold| {
            let config = Config {
                terminated_pod_gc_threshold: threshold,
                ..Config::default()
            };
            config.check().unwrap().terminated_pods_max
        };
        assert_eq!(kept(Some(100)), 100);
        assert_eq!(kept(Some(0)), usize::MAX);
    }

    #[test]
    fn flags_win() {
        let file = Config {
            leader_elect: Some(true),
            ..Config::default()
        };
        let flags = Config {
            leader_elect: Some(false),
            ..Config::default()
        };
        let checked = corten_base::config::with_flags(&file, &flags)
            .unwrap()
            .check()
            .expect("valid");
        assert_eq!(
            (
                checked.leader_elect,
                checked.pod_cidrs[0].1,
                checked.grace.as_secs()
            ),
            (false, 24, 50)
        );
    }
}
