//! The cluster's pod and Service networks, and the flags that choose them.
//!
//! Invariant: the pod and Service networks have the same IP families in the same order. The first family is also the
//! one in which hosts reach each other.

use std::collections::BTreeSet;
use std::net::IpAddr;

use corten_api::rules::ip::{Family, PerFamily, nth, size};
use corten_node_agent::config::Encryption;
use corten_proxy::Part;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The IP families of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Stack {
    /// IPv4 only.
    #[default]
    Ipv4,
    /// IPv6 only.
    Ipv6,
    /// Both IPv4 and IPv6, with IPv4 as the primary family.
    Dual,
}

impl Stack {
    /// The value of `--ip-family`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ipv4 => "ipv4",
            Self::Ipv6 => "ipv6",
            Self::Dual => "dual",
        }
    }

    /// Picks `v4`, `v6` or both, according to the IP families of this stack.
    pub fn select<T: Copy + Into<IpNet>>(self, v4: T, v6: T) -> PerFamily<T> {
        match self {
            Self::Ipv4 => PerFamily::single(v4),
            Self::Ipv6 => PerFamily::single(v6),
            Self::Dual => PerFamily::single(v4).with(Some(v6)),
        }
    }

    /// The default pod and Service networks for these IP families. The IPv6 networks are unique local addresses, with
    /// room for as many nodes and Services as the IPv4 networks.
    pub fn networks(self) -> Networks {
        let cidr = |text: &str| text.parse::<IpNet>().expect("the defaults are CIDRs");
        Networks::new(
            self.select(cidr("10.244.0.0/16"), cidr("fd00:10:244::/56")),
            self.select(cidr("10.96.0.0/16"), cidr("fd00:10:96::/112")),
        )
    }
}

/// The component that gives pods their network interfaces and addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Plugin {
    /// Corten's node agent sets up the pod network itself.
    #[default]
    BuiltIn,
    /// A CNI provider that you install, such as Flannel, Calico or Cilium.
    Cni,
}

/// The cluster-wide network settings: the pod and Service networks, DNS, and which components provide the network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Networks {
    /// The pod network, as one CIDR for each IP family. Each node gets a subnet of it for its pods.
    pub pods: PerFamily<IpNet>,
    /// The network from which Services get their cluster IPs, as one CIDR for each IP family.
    pub services: PerFamily<IpNet>,
    /// The IP address of cluster DNS. It must lie within the first CIDR of `services`.
    pub dns: IpAddr,
    /// The cluster's DNS domain, such as `cluster.local`.
    pub domain: String,
    /// What provides the pod network: `built-in`, or `cni` for a CNI provider that you install. Default: `built-in`.
    // The default is not written to the file, so that older releases can read it.
    #[serde(skip_serializing_if = "Plugin::is_built_in")]
    pub plugin: Plugin,
    /// `wireguard` encrypts the pod traffic between nodes, and drops it where that is not possible. It needs the built-in
    /// pod network, and can be changed on a running cluster. Default: `none`.
    // The default is not written to the file, so that older releases can read it.
    #[serde(skip_serializing_if = "Encryption::is_none")]
    pub encryption: Encryption,
    /// The built-in networking components that are switched off because other programs replace them. If empty, all of
    /// them run.
    // The default is not written to the file, so that older releases can read it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub disable: BTreeSet<Part>,
}

impl Plugin {
    /// Whether the node agent provides the pod network itself, rather than a CNI provider.
    pub fn is_built_in(&self) -> bool {
        *self == Self::BuiltIn
    }
}

impl Default for Networks {
    fn default() -> Self {
        Stack::default().networks()
    }
}

impl Networks {
    /// Creates the settings for these pod and Service networks, with the domain `cluster.local`. Cluster DNS gets the
    /// tenth Service address, as with kubeadm.
    pub fn new(pods: PerFamily<IpNet>, services: PerFamily<IpNet>) -> Self {
        Self {
            pods,
            services,
            dns: nth(services.primary(), 10),
            domain: "cluster.local".to_owned(),
            plugin: Plugin::default(),
            encryption: Encryption::default(),
            disable: BTreeSet::new(),
        }
    }

    /// Whether the built-in networking component `part` is switched on.
    pub fn runs(&self, part: Part) -> bool {
        !self.disable.contains(&part)
    }

    /// The port of the proxy's health checks and metrics. If the built-in Service proxy is switched off, this avoids
    /// kube-proxy's port, which a replacement may need.
    pub fn proxy_port(&self) -> u16 {
        if self.runs(Part::Services) {
            super::ports::PROXY
        } else {
            super::ports::PROXY_WITHOUT_SERVICES
        }
    }

    /// The primary IP family.
    pub fn family(&self) -> Family {
        Family::of(self.services.primary())
    }

    /// Whether the address is in a pod or Service network.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.pods
            .iter()
            .chain(self.services.iter())
            .any(|cidr| cidr.contains(&ip))
    }

    /// The address of the `kubernetes` Service.
    pub fn kubernetes(&self) -> IpAddr {
        nth(self.services.primary(), 1)
    }

    /// Whether a cluster with the networks `old` can change to these networks. The only change allowed is adding an IP
    /// family.
    pub fn extends(&self, old: &Self) -> bool {
        self.pods.starts_with(&old.pods) && self.services.starts_with(&old.services)
    }

    /// Advice for the operator on what to install in place of the built-in networking components that are switched off.
    /// `api` is the API server's URL.
    pub fn hints(&self, api: &str) -> Vec<String> {
        let replacement = |part: &Part| match part {
            Part::Services => {
                format!("Services need kube-proxy or a replacement, which reaches the API at {api}")
            }
            Part::Policies => {
                "NetworkPolicies protect nothing unless another program enforces them".to_owned()
            }
            Part::Dns => format!(
                "pods have no DNS until a Service with the cluster IP {} answers",
                self.dns
            ),
            Part::Ingress => "Ingresses and Gateways need a controller".to_owned(),
            Part::LoadBalancer => {
                "LoadBalancer Services stay pending until a controller serves them".to_owned()
            }
        };
        let mut hints = Vec::new();
        if !self.plugin.is_built_in() {
            hints.push(format!(
                "install a CNI provider for the pod network {}",
                self.pods
            ));
            if self.runs(Part::Policies) {
                hints.push(
                    "Corten enforces NetworkPolicies; if the provider does, disable `policies`"
                        .to_owned(),
                );
            }
        }
        if !self.runs(Part::Policies) && self.runs(Part::Dns) {
            hints.push(format!("DNS runs on the hosts, so egress policies must allow {} instead of kube-dns's pods", self.dns));
        }
        hints.extend(self.disable.iter().map(replacement));
        hints
    }

    /// The validation rules for these settings. Each entry has whether the rule holds, and the error message if it does
    /// not.
    pub(crate) fn rules(&self) -> [(bool, &'static str); 7] {
        let Self {
            pods,
            services,
            dns,
            ..
        } = self;
        let fits_nodes = |cidr: &IpNet| {
            Family::of(*cidr)
                .choose(8..=24, 48..=64)
                .contains(&cidr.prefix_len())
        };
        [
            (
                pods.families() == services.families(),
                "networks.pods and networks.services must have the same IP families, in the same order",
            ),
            (
                pods.iter()
                    .zip(services.iter())
                    .all(|(a, b)| !a.contains(b) && !b.contains(a)),
                "networks.pods and networks.services must not overlap",
            ),
            (
                pods.iter().all(fits_nodes),
                "networks.pods must be a /8 to /24 (IPv6: /48 to /64), as each node gets a /24 (/64)",
            ),
            (
                services
                    .iter()
                    .all(|cidr| size(*cidr) >= 16 && *cidr == cidr.trunc()),
                "networks.services must be a /28 (IPv6: /124) or larger, without host bits",
            ),
            (
                services.primary().contains(dns),
                "the first of networks.services must contain networks.dns",
            ),
            (
                self.runs(Part::Services) || !self.runs(Part::LoadBalancer),
                "networks.disable needs load-balancer beside services, whose rules keep the host's own ports off announced addresses",
            ),
            (
                self.plugin.is_built_in() || self.encryption.is_none(),
                "networks.encryption needs the built-in pod network; with a CNI provider, turn on the provider's own encryption",
            ),
        ]
    }
}

/// The network flags of `corten up` and `corten init`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct NetworkFlags {
    /// Use the default pod and Service networks of these IP families [default: ipv4]
    #[arg(long)]
    ip_family: Option<Stack>,
    /// The pod network. For dual stack, give one CIDR for each IP family, separated by a comma.
    #[arg(long, value_name = "CIDR")]
    pod_cidr: Option<PerFamily<IpNet>>,
    /// The network for Services' cluster IPs, with the same IP families as the pod network.
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<PerFamily<IpNet>>,
    /// Encrypt the pod traffic between nodes [default: none]
    #[arg(long, value_name = "KIND")]
    network_encryption: Option<Encryption>,
    #[command(flatten)]
    parts: PartFlags,
}

/// The flags that leave parts of the network to other programs.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct PartFlags {
    /// What provides the pod network: Corten itself, or a CNI provider that you install [default: built-in]
    #[arg(long, value_name = "PLUGIN")]
    pub network_plugin: Option<Plugin>,
    /// The built-in networking components to switch off because you replace them, separated by commas. Without a value,
    /// all components are switched on.
    #[arg(long, value_name = "PARTS", value_delimiter = ',', num_args = 0..=1)]
    pub disable: Option<Vec<Part>>,
}

impl PartFlags {
    /// Overwrites the network plugin and the disabled components in `networks`, for each of the two flags that was
    /// given.
    pub fn apply(&self, networks: &mut Networks) {
        networks.plugin = self.network_plugin.unwrap_or(networks.plugin);
        if let Some(parts) = &self.disable {
            networks.disable = parts.iter().copied().collect();
        }
    }
}

impl NetworkFlags {
    /// Returns the `saved` network settings with these flags applied on top. The result is not validated.
    pub fn over(&self, saved: &Networks) -> Networks {
        let base = self
            .ip_family
            .map_or_else(|| saved.clone(), Stack::networks);
        let mut networks = Networks::new(
            self.pod_cidr.unwrap_or(base.pods),
            self.service_cidr.unwrap_or(base.services),
        );
        networks.domain.clone_from(&saved.domain);
        (networks.plugin, networks.disable) = (saved.plugin, saved.disable.clone());
        networks.encryption = self.network_encryption.unwrap_or(saved.encryption);
        self.parts.apply(&mut networks);
        if networks.services.primary() == saved.services.primary() {
            networks.dns = saved.dns;
        }
        networks
    }
}
