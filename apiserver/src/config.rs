//! The API server's configuration, which comes from a file, environment variables and flags.
//!
//! Invariant: [`Config::check`] reports all errors together, and its result needs no further validation.

mod front_proxy;
mod security;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use corten_api::level::ApiLevel;
use corten_api::rules::ip::{self, PerFamily};
use corten_base::config::ConfigError;
use corten_base::tls::TlsFiles;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use front_proxy::FrontProxy;
pub use security::Security;

use crate::access::tokens::JWKS_PATH;
use crate::dial::TunnelUse;
use crate::fairness::max_in_flight::InFlight;
use crate::registry::allocators::PortRange;
use crate::storage::{Raise, cache, history};

const PORT: u16 = 6443;
const SERVICE_CIDR: &str = "10.96.0.0/16";
/// Minimum watch cache budget in MiB: enough for several objects of the maximum size.
const BUDGET_MIN: usize = 16;
/// The maximum total number of API Priority and Fairness seats. It is more than any machine needs, and low enough that
/// sums of seats cannot overflow.
const SEATS_MAX: u32 = 1_000_000;
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// The API server's settings, before validation. All settings have defaults, except those that name files.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// IP address on which the API server listens. Default: `0.0.0.0`.
    #[arg(long)]
    pub bind_address: Option<IpAddr>,
    /// Port on which the API server serves REST and gRPC over TLS. Default: `6443`.
    #[arg(long)]
    pub secure_port: Option<u16>,
    /// IP address at which nodes and pods reach this API server. It becomes an endpoint of the `kubernetes` Service.
    /// Default: `bind_address`, unless that stands for all addresses; then this or `advertise_file` is required.
    #[arg(long)]
    pub advertise_address: Option<IpAddr>,
    /// File with an `IP:port` to advertise in place of the advertise address, such as a load balancer's address. The
    /// file is read every 5 s and need not exist at startup.
    #[arg(long)]
    pub advertise_file: Option<PathBuf>,
    /// Name of the Node on this API server's host, if there is one. The API server gives that Node the control-plane
    /// label.
    #[arg(long)]
    pub node_name: Option<String>,
    /// Whether to create the IngressClass of the built-in ingress controller as the cluster's default class. Default:
    /// `true`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub ingress_class: Option<bool>,
    /// Raises the cluster's API level, the Kubernetes minor version that it behaves as, to 35, 37 or 38. Older
    /// Corten releases cannot run the cluster afterwards. If unset, a new cluster gets the latest level, and an
    /// existing cluster keeps its level until an upgrade is finalized.
    #[arg(long)]
    pub api_level: Option<ApiLevel>,
    /// Finalizes an upgrade at startup: enables everything that older releases do not support, including the latest API
    /// level. Meant for clusters that neither `corten upgrade` nor the Helm chart manages. Use it only when no older
    /// release is running or will run again. Default: `false`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub finalize_upgrade: Option<bool>,
    /// Client URLs of the store's members, such as `https://10.0.0.1:2379`. An etcd cluster can be used in place of
    /// Corten's store.
    #[arg(long, value_delimiter = ',')]
    pub store_endpoints: Vec<String>,
    /// File with the CA certificate that verifies the store's serving certificates. Required for `https` endpoints.
    #[arg(long)]
    pub store_cafile: Option<PathBuf>,
    /// File with the client certificate that the API server presents to the store. Required for `https` endpoints.
    #[arg(long)]
    pub store_certfile: Option<PathBuf>,
    /// File with the private key of the API server's client certificate for the store. Required for `https` endpoints.
    #[arg(long)]
    pub store_keyfile: Option<PathBuf>,
    /// PEM file with the API server's serving certificate. Required.
    #[arg(long)]
    pub tls_cert_file: Option<PathBuf>,
    /// File with the private key of the API server's serving certificate. Required.
    #[arg(long)]
    pub tls_private_key_file: Option<PathBuf>,
    /// File with the CA certificate that verifies the certificates of the API server's clients. Required.
    #[arg(long)]
    pub client_ca_file: Option<PathBuf>,
    /// File with the client certificate that the API server presents to node agents. If unset, requests for logs, exec,
    /// port-forward and resource metrics fail with 503.
    #[arg(long)]
    pub kubelet_client_certificate: Option<PathBuf>,
    /// File with the private key of the API server's client certificate for node agents.
    #[arg(long)]
    pub kubelet_client_key: Option<PathBuf>,
    /// File with the CA certificate that verifies the node agents' serving certificates. Default: `client_ca_file`.
    #[arg(long)]
    pub kubelet_certificate_authority: Option<PathBuf>,
    /// When the API server reaches a node and its pods through the tunnel that the node's agent holds open: `auto` if
    /// it cannot dial the agent, `always` whenever the node has a tunnel, or `never`. Default: `auto`.
    #[arg(long)]
    pub node_tunnels: Option<TunnelUse>,
    /// Aggregation and request-header authentication.
    #[command(flatten)]
    pub front_proxy: FrontProxy,
    /// PEM files with additional keys that verify service account tokens. They may hold public keys, certificates or
    /// private keys. The signing key always verifies tokens and need not be listed.
    #[arg(long)]
    pub service_account_key_file: Vec<PathBuf>,
    /// PEM file with the private key that signs service account tokens: ECDSA on P-256, P-384 or P-521, or RSA of 2,048
    /// bits or more.
    #[arg(long)]
    pub service_account_signing_key_file: Option<PathBuf>,
    /// The issuer (`iss` claim) of service account tokens. Default: `https://kubernetes.default.svc.cluster.local`.
    #[arg(long)]
    pub service_account_issuer: Option<String>,
    /// The `https` URL at which verifiers of service account tokens find the public keys. Default: `/openid/v1/jwks` at
    /// the advertised address, or none if `advertise_file` is set.
    #[arg(long)]
    pub service_account_jwks_uri: Option<String>,
    /// Audiences for which the API server accepts tokens. If empty, the service account issuer is the audience.
    #[arg(long, value_delimiter = ',')]
    pub api_audiences: Vec<String>,
    /// CIDR from which the cluster IPs of Services are allocated. For dual stack, give one CIDR per IP family,
    /// separated by a comma. Default: `10.96.0.0/16`.
    #[arg(long)]
    pub service_cluster_ip_range: Option<PerFamily<IpNet>>,
    /// Range from which the node ports of Services are allocated. Default: `30000-32767`.
    #[arg(long)]
    pub service_node_port_range: Option<String>,
    /// File with the keys that encrypt Secrets in the store. Each line holds one key of 32 bytes in base64. The first
    /// key encrypts new data, and all keys decrypt.
    #[arg(long)]
    pub encryption_key_file: Option<PathBuf>,
    /// Enables API Priority and Fairness. Default: `true`.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub enable_priority_and_fairness: Option<bool>,
    /// Limit on concurrent read-only requests. Requests over the limit wait briefly and then get 429, and 0 means no
    /// limit. With API Priority and Fairness enabled, this number is instead added to the limit on mutating requests to
    /// give the total number of seats. Default: `400`.
    #[arg(long)]
    pub max_requests_inflight: Option<usize>,
    /// Limit on concurrent mutating requests, where 0 means no limit. With API Priority and Fairness enabled, this
    /// number is instead added to the limit on read-only requests to give the total number of seats. Default: `200`.
    #[arg(long)]
    pub max_mutating_requests_inflight: Option<usize>,
    /// MiB that the watch cache may use for event history and the queues of slow watchers, at least 16. Default: `256`.
    #[arg(long)]
    pub watch_cache_budget: Option<usize>,
    /// MiB of memory that the API server may use. From 80 % of that on, the namespaces that hold most cannot grow. Default:
    /// the limit of the server's cgroup, or three quarters of the host's memory if that is less.
    #[arg(long)]
    pub memory_limit: Option<std::num::NonZeroU32>,
    /// A directory on a disk, where Events and large objects that nobody reads are kept in an encrypted temporary file. If it is
    /// unfit for that, they stay in memory. Default: `/var/tmp`.
    #[arg(long)]
    pub spill_dir: Option<PathBuf>,
    /// How long changes of objects are kept for `corten history` and `corten undo`, such as 24h or 90m. With 0, no
    /// changes are kept. Default: `24h`.
    #[arg(long)]
    pub history_window: Option<String>,
    /// Space in MiB that the changes kept for `corten history` and `corten undo` may use in the store. The namespace
    /// that takes the most loses its oldest changes first, and deletions are kept longest.
    /// Default: `128`.
    #[arg(long)]
    pub history_budget: Option<u32>,
    /// Identity providers, authorization, admission, audit and KMS.
    #[command(flatten)]
    pub security: Security,
    /// Path of the audit log file, or `-` for standard output. If unset, no audit log file is written.
    #[arg(long)]
    pub audit_log_path: Option<PathBuf>,
    /// Seconds for which the API server keeps serving after SIGTERM while it reports not ready, so that clients can
    /// move to other servers. Default: `0`. Use 5 with several API servers, and 20 behind an external load balancer.
    #[arg(long)]
    pub shutdown_delay_seconds: Option<u16>,
    /// Seconds for which the port stays closed while the server is not yet ready, so that clients go to another server
    /// instead of getting 503. Default: `0`.
    #[arg(long)]
    pub startup_wait_seconds: Option<u16>,
    /// Whether to discover the store's members from the client URLs that they advertise, starting from the configured
    /// store endpoints. Default: `false`, because a store behind a proxy advertises addresses that cannot be reached.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub store_discovery: Option<bool>,
}

/// The API server's settings after validation, with defaults filled in.
#[derive(Debug, Clone)]
pub struct Checked {
    pub listen: SocketAddr,
    pub advertise: IpAddr,
    pub advertise_file: Option<PathBuf>,
    pub serving: TlsFiles,
    pub store_tls: Option<TlsFiles>,
    pub agents: Option<TlsFiles>,
    pub service_cidr: PerFamily<IpNet>,
    pub node_ports: PortRange,
    pub issuer: String,
    /// The URL at which the public keys for service account tokens are published. `None` if no URL is configured and
    /// the API server's address cannot be derived from the settings.
    pub jwks_uri: Option<String>,
    pub inflight: InFlight,
    /// The total number of seats that the priority levels of API Priority and Fairness share. `None` if that feature is
    /// disabled.
    pub seats: Option<u32>,
    pub cache: cache::Limits,
    pub history: history::Limits,
}

impl Config {
    /// Validates the settings and reports all errors together.
    pub fn check(&self) -> Result<Checked, ConfigError> {
        let mut errors = Vec::new();
        let bind = self
            .bind_address
            .unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let advertise = self.advertise_address.unwrap_or(bind);
        if advertise.is_unspecified() && self.advertise_file.is_none() {
            errors.push(
                "advertise_address must be set when the server listens on all addresses".to_owned(),
            );
        }
        let serving = files(
            &self.client_ca_file,
            &self.tls_cert_file,
            &self.tls_private_key_file,
        );
        if serving.is_none() {
            errors.push(
                "client_ca_file, tls_cert_file and tls_private_key_file must be set".to_owned(),
            );
        }
        let store_tls = files(
            &self.store_cafile,
            &self.store_certfile,
            &self.store_keyfile,
        );
        if store_tls.is_none()
            && self
                .store_endpoints
                .iter()
                .any(|url| url.starts_with("https://"))
        {
            errors.push("store_cafile, store_certfile and store_keyfile must be set for https store_endpoints".to_owned());
        }
        let service_cidr = self.service_cluster_ip_range.unwrap_or_else(default_cidr);
        if service_cidr.iter().any(|cidr| ip::size(*cidr) < 4) {
            errors.push("service_cluster_ip_range must hold at least four addresses".to_owned());
        }
        let node_ports = self.node_ports(&mut errors);
        let jwks_uri = self.jwks_uri(advertise, &mut errors);
        let cache = self.cache_limits(&mut errors);
        let seats = self.seats(&mut errors);
        let history = self.history(&mut errors);
        match serving {
            Some(serving) if errors.is_empty() => Ok(Checked {
                listen: SocketAddr::new(bind, self.secure_port.unwrap_or(PORT)),
                advertise,
                advertise_file: self.advertise_file.clone(),
                serving,
                store_tls,
                agents: self.agents(),
                service_cidr,
                node_ports,
                issuer: self.issuer().to_owned(),
                jwks_uri,
                inflight: self.inflight(),
                seats,
                cache,
                history,
            }),
            _ => Err(ConfigError::Invalid(errors)),
        }
    }

    /// The issuer of the cluster's service account tokens.
    pub(crate) fn issuer(&self) -> &str {
        self.service_account_issuer.as_deref().unwrap_or(ISSUER)
    }

    /// Whether, and how far, the API server raises the cluster's API level and storage formats when it starts.
    pub(crate) fn raise(&self) -> Raise {
        match self.finalize_upgrade {
            Some(true) => Raise::Everything,
            _ => self.api_level.map_or(Raise::Nothing, Raise::ToLevel),
        }
    }

    fn node_ports(&self, errors: &mut Vec<String>) -> PortRange {
        let ports = self
            .service_node_port_range
            .as_deref()
            .map_or(Ok(PortRange::default()), str::parse);
        ports.unwrap_or_else(|error| {
            errors.push(format!("service_node_port_range: {error}"));
            PortRange::default()
        })
    }

    fn jwks_uri(&self, advertise: IpAddr, errors: &mut Vec<String>) -> Option<String> {
        let Some(given) = &self.service_account_jwks_uri else {
            let address = SocketAddr::new(advertise, self.secure_port.unwrap_or(PORT));
            let is_known = self.advertise_file.is_none() && address.port() != 0;
            return is_known.then(|| format!("https://{address}{JWKS_PATH}"));
        };
        let parsed = given.parse::<http::Uri>();
        if !parsed.is_ok_and(|uri| uri.scheme_str() == Some("https")) {
            errors.push(format!(
                "service_account_jwks_uri must be an https URL, not {given:?}"
            ));
        }
        Some(given.clone())
    }

    /// The setting `memory_limit` in bytes.
    pub(crate) fn memory_limit_bytes(&self) -> Option<u64> {
        self.memory_limit.map(|limit| u64::from(limit.get()) << 20)
    }

    fn cache_limits(&self, errors: &mut Vec<String>) -> cache::Limits {
        match self.watch_cache_budget {
            None => cache::Limits::default(),
            Some(mebibytes) => {
                if mebibytes < BUDGET_MIN {
                    errors.push(format!(
                        "watch_cache_budget must be at least {BUDGET_MIN} MiB"
                    ));
                }
                cache::Limits::of_budget(mebibytes.saturating_mul(1 << 20))
            }
        }
    }

    fn history(&self, errors: &mut Vec<String>) -> history::Limits {
        let mut limits = history::Limits::default();
        if let Some(text) = &self.history_window {
            match corten_syntax::duration::parse(text)
                .ok()
                .and_then(|it| it.try_into().ok())
            {
                Some(window) => limits.window = window,
                None => errors.push(format!(
                    "history_window must be a time as in 24h or 90m, not {text:?}"
                )),
            }
        }
        limits.budget = self
            .history_budget
            .map_or(limits.budget, |it| u64::from(it) << 20);
        limits
    }

    fn inflight(&self) -> InFlight {
        let default = InFlight::default();
        InFlight {
            reads: self.max_requests_inflight.unwrap_or(default.reads),
            writes: self
                .max_mutating_requests_inflight
                .unwrap_or(default.writes),
        }
    }

    fn seats(&self, errors: &mut Vec<String>) -> Option<u32> {
        if self.enable_priority_and_fairness == Some(false) {
            return None;
        }
        let InFlight { reads, writes } = self.inflight();
        let sum = u32::try_from(reads.saturating_add(writes)).unwrap_or(u32::MAX);
        if !(1..=SEATS_MAX).contains(&sum) {
            errors.push(format!(
                "max_requests_inflight and max_mutating_requests_inflight must add up to 1 to {SEATS_MAX} with enable_priority_and_fairness"
            ));
        }
        Some(sum)
    }

    fn agents(&self) -> Option<TlsFiles> {
        let ca = self.kubelet_certificate_authority.as_ref();
        files(
            &ca.or(self.client_ca_file.as_ref()).cloned(),
            &self.kubelet_client_certificate,
            &self.kubelet_client_key,
        )
    }
}

fn default_cidr() -> PerFamily<IpNet> {
    SERVICE_CIDR.parse().expect("the default is a network")
}

fn files(ca: &Option<PathBuf>, cert: &Option<PathBuf>, key: &Option<PathBuf>) -> Option<TlsFiles> {
    Some(TlsFiles {
        ca: ca.clone()?,
        cert: cert.clone()?,
        key: key.clone()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_errors_are_reported_together() {
        let config = Config {
            store_endpoints: vec!["https://a:2379".to_owned()],
            service_node_port_range: Some("9".to_owned()),
            service_account_jwks_uri: Some("http://keys.example".to_owned()),
            max_requests_inflight: Some(0),
            max_mutating_requests_inflight: Some(0),
            ..Config::default()
        };
        let text = config.check().unwrap_err().to_string();
        for part in [
            "advertise_address",
            "tls_cert_file",
            "store_cafile",
            "service_account_jwks_uri",
            "service_node_port_range",
            "max_requests_inflight",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn flags_override_the_file() {
        let file = Config {
            secure_port: Some(1),
            service_account_issuer: Some("x".to_owned()),
            ..Config::default()
        };
        let flags = Config {
            secure_port: Some(2),
            ..Config::default()
        };
        let both = corten_base::config::with_flags(&file, &flags).unwrap();
        assert_eq!(both.secure_port, Some(2));
        assert_eq!(both.service_account_issuer.as_deref(), Some("x"));
    }
}
