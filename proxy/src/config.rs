//! What the proxy needs to know, from a TOML file and flags over it.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use corten_api::rules::ip::{PerFamily, nth};
use corten_client::ClientConfig;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::services::ruleset::Scope;

/// The proxy's configuration. Every field is a flag and a key of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize, Args)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// How to reach the API server.
    #[command(flatten)]
    pub client: ClientConfig,
    /// Name of this node, as in its Node object.
    #[arg(long, env = "CORTEN_NODE_NAME")]
    pub node_name: Option<String>,
    /// Address of this node, where Service traffic from the host itself comes from.
    #[arg(long)]
    pub node_ip: Option<IpAddr>,
    /// The API's virtual IP. No load balancer status closes its ports.
    #[arg(long)]
    pub api_ip: Option<IpAddr>,
    /// Addresses of all pods; for dual stack one CIDR per IP family, separated by a comma.
    #[arg(long)]
    pub cluster_cidr: Option<PerFamily<IpNet>>,
    /// Addresses of all Services, in the same families.
    #[arg(long)]
    pub service_cidr: Option<PerFamily<IpNet>>,
    /// Where cluster DNS is answered, on every node.
    #[arg(long)]
    pub cluster_dns: Option<IpAddr>,
    /// Domain of the cluster.
    #[arg(long)]
    pub cluster_domain: Option<String>,
    /// Resolvers for every other name; taken from /etc/resolv.conf when none is given.
    #[arg(long = "upstream-dns", value_delimiter = ',')]
    pub upstream_dns: Vec<SocketAddr>,
    /// The file with the host's resolvers, which is read again when it changes [default: /etc/resolv.conf]
    #[arg(long)]
    pub resolv_conf: Option<std::path::PathBuf>,
    /// Where health and metrics are served.
    #[arg(long)]
    pub healthz_bind_address: Option<SocketAddr>,
    /// Name of the nftables table.
    #[arg(long)]
    pub table: Option<String>,
    /// Unix socket of the host's daemon, which keeps pods' DNS queries while the proxy restarts. Without it, they must be repeated.
    #[arg(long, value_name = "FILE")]
    pub dns_handover_socket: Option<std::path::PathBuf>,
    /// Directory for the control socket of the ingress process. Without it, the node runs no ingress.
    #[arg(long)]
    pub ingress_dir: Option<std::path::PathBuf>,
    /// The ingress's access log, if its settings ask for one [default: /var/log/corten-ingress/access.log]
    #[arg(long, value_name = "FILE")]
    pub ingress_access_log: Option<std::path::PathBuf>,
    /// Whether a CNI provider makes the pod network. It then masquerades pods, and may ignore the nodes' pod CIDRs.
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub cni: Option<bool>,
    /// The bridge to which CNI plugins attach pods [default with --cni: cni0]
    #[arg(long, value_name = "LINK")]
    pub cni_bridge: Option<String>,
    /// Parts that another program provides, separated by commas.
    #[arg(long, value_delimiter = ',')]
    pub disable: Vec<Part>,
    /// Threads of the ingress process [default: one for each core, at most 8]
    #[arg(long)]
    pub ingress_threads: Option<std::num::NonZeroUsize>,
}

/// A built-in part that can be switched off. It then removes what it has left in the kernel.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// The rules for Services, as of kube-proxy.
    Services,
    /// The enforcement of NetworkPolicies.
    Policies,
    /// Cluster DNS.
    Dns,
    /// The ingress, for Ingresses and Gateways.
    Ingress,
    /// The addresses of LoadBalancer Services.
    LoadBalancer,
}

impl Config {
    /// Whether the part is switched on.
    pub fn runs(&self, part: Part) -> bool {
        !self.disable.contains(&part)
    }

    /// Whether the pod network is a CNI provider's.
    pub fn has_cni(&self) -> bool {
        self.cni == Some(true)
    }

    /// The pods' bridge, unless the node agent makes its ports. Flannel's and the plugin's default is `cni0`.
    pub fn cni_bridge(&self) -> Option<String> {
        self.cni_bridge
            .clone()
            .or_else(|| self.has_cni().then(|| "cni0".to_owned()))
    }

    /// Pod addresses, upstream's customary range by default.
    pub fn pods(&self) -> PerFamily<IpNet> {
        self.cluster_cidr.unwrap_or_else(|| net([10, 244, 0, 0]))
    }

    /// Service addresses.
    pub fn services(&self) -> PerFamily<IpNet> {
        self.service_cidr.unwrap_or_else(|| net([10, 96, 0, 0]))
    }

    /// Where cluster DNS is answered.
    pub fn dns_ip(&self) -> IpAddr {
        self.cluster_dns
            .unwrap_or(nth(self.services().primary(), 10))
    }

    /// What the rules of each IP family know of the cluster.
    pub fn scopes(&self) -> Vec<Scope> {
        let scope = |(pods, services): (&IpNet, &IpNet)| Scope {
            pod_cidr: pods.trunc(),
            service_cidr: services.trunc(),
            node_local: self
                .runs(Part::Dns)
                .then(|| self.dns_ip())
                .into_iter()
                .collect(),
            api_ip: self.api_ip,
            masquerades_pods: !self.has_cni(),
        };
        self.pods()
            .iter()
            .zip(self.services().iter())
            .map(scope)
            .collect()
    }

    /// The cluster's domain.
    pub fn domain(&self) -> &str {
        self.cluster_domain.as_deref().unwrap_or("cluster.local")
    }

    /// The nftables table.
    pub fn table(&self) -> &str {
        self.table.as_deref().unwrap_or("corten")
    }
}

fn net(octets: [u8; 4]) -> PerFamily<IpNet> {
    PerFamily::single(IpNet::new_assert(octets.into(), 16))
}
