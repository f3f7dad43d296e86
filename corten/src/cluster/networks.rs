//! The cluster's pod and Service networks, and the flags that choose them.
//!
//! Invariant: both have the same IP families in the same order. The first is also the family in which hosts reach each other.

use std::collections::BTreeSet;
use std::net::IpAddr;

use corten_api::rules::ip::{Family, PerFamily, nth, size};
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
    /// Both, with IPv4 as the primary family.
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

    /// Those of the two values that this stack uses.
    pub fn select<T: Copy + Into<IpNet>>(self, v4: T, v6: T) -> PerFamily<T> {
        match self {
            Self::Ipv4 => PerFamily::single(v4),
            Self::Ipv6 => PerFamily::single(v6),
            Self::Dual => PerFamily::single(v4).with(Some(v6)),
        }
    }

    /// The default networks. The IPv6 ones are unique local addresses, with room for as many nodes and Services as IPv4's.
    pub fn networks(self) -> Networks {
        let cidr = |text: &str| text.parse::<IpNet>().expect("the defaults are CIDRs");
        Networks::new(
            self.select(cidr("10.244.0.0/16"), cidr("fd00:10:244::/56")),
            self.select(cidr("10.96.0.0/16"), cidr("fd00:10:96::/112")),
        )
    }
}

/// What gives pods their interfaces and addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Plugin {
    /// The node agent.
    #[default]
    BuiltIn,
    /// A CNI provider that you install, such as Flannel, Calico or Cilium.
    Cni,
}

/// Addresses that the whole cluster shares, and what provides its network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Networks {
    /// Pods.
    pub pods: PerFamily<IpNet>,
    /// Services.
    pub services: PerFamily<IpNet>,
    /// Cluster DNS, within the first of `services`.
    pub dns: IpAddr,
    /// The cluster's domain.
    pub domain: String,
    /// The pod network. Like the next, it is not written while it is the default, so that older releases can read the file.
    #[serde(skip_serializing_if = "Plugin::is_built_in")]
    pub plugin: Plugin,
    /// The built-in parts that are switched off.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub disable: BTreeSet<Part>,
}

impl Plugin {
    /// Whether it is not CNI.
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
    /// With the default domain, and DNS at the tenth Service address as with kubeadm.
    pub fn new(pods: PerFamily<IpNet>, services: PerFamily<IpNet>) -> Self {
        Self {
            pods,
            services,
            dns: nth(services.primary(), 10),
            domain: "cluster.local".to_owned(),
            plugin: Plugin::default(),
            disable: BTreeSet::new(),
        }
    }

    /// Whether a built-in part is switched on.
    pub fn runs(&self, part: Part) -> bool {
        !self.disable.contains(&part)
    }

    /// The proxy's admin port. It leaves kube-proxy's to a program that provides Services in its place.
    pub fn proxy_port(&self) -> u16 {
        match self.runs(Part::Services) {
            true => super::ports::PROXY,
            false => super::ports::PROXY_WITHOUT_SERVICES,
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

    /// Whether a cluster with the networks `old` can change to these: it may only gain a family.
    pub fn extends(&self, old: &Self) -> bool {
        self.pods.starts_with(&old.pods) && self.services.starts_with(&old.services)
    }

    /// What the operator has to install, given the API's URL.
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

    /// Each rule about the addresses and parts, and whether it holds.
    pub(crate) fn rules(&self) -> [(bool, &'static str); 6] {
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
        ]
    }
}

/// The network flags of `corten up` and `corten init`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct NetworkFlags {
    /// Use the default pod and Service networks of these IP families [default: ipv4]
    #[arg(long)]
    ip_family: Option<Stack>,
    /// Pod network; for dual stack one per IP family, separated by a comma.
    #[arg(long, value_name = "CIDR")]
    pod_cidr: Option<PerFamily<IpNet>>,
    /// Service network, in the same families.
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<PerFamily<IpNet>>,
    #[command(flatten)]
    parts: PartFlags,
}

/// The flags that leave parts of the network to other programs.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct PartFlags {
    /// What makes the pod network [default: built-in]
    #[arg(long, value_name = "PLUGIN")]
    pub network_plugin: Option<Plugin>,
    /// Built-in parts that you replace, separated by commas; without a value, none.
    #[arg(long, value_name = "PARTS", value_delimiter = ',', num_args = 0..=1)]
    pub disable: Option<Vec<Part>>,
}

impl PartFlags {
    /// Changes what was given.
    pub fn apply(&self, networks: &mut Networks) {
        networks.plugin = self.network_plugin.unwrap_or(networks.plugin);
        if let Some(parts) = &self.disable {
            networks.disable = parts.iter().copied().collect();
        }
    }
}

impl NetworkFlags {
    /// `saved` with these flags applied; not validated.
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
        self.parts.apply(&mut networks);
        if networks.services.primary() == saved.services.primary() {
            networks.dns = saved.dns;
        }
        networks
    }
}
