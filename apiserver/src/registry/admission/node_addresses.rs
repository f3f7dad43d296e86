//! Checks the addresses that a node reports for itself and for its pods. Upstream believes a node in all of them.
//!
//! Invariant: only an address that a write adds is checked, so that a node can always report what the API already has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use corten_api::json::Get;
use corten_api::rules::cloud::{HOST_IPS, PROVIDED_NODE_IP};
use corten_api::status::Status;
use corten_api::validation::addresses::{meant_ip, sloppy_range};
use corten_json::Value;
use ipnet::IpNet;

use super::Review;
use super::nodes::{TRUSTED, is_trusted};
use crate::fairness::compute::isolate_if;
use crate::registry::allocators::AddressPool;
use crate::registry::{Registry, Target};

/// An address of a Node, in a form that is the same for all its spellings.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Address {
    Ip(IpAddr),
    /// A DNS name, in lower case.
    Name(String),
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => write!(formatter, "{ip}"),
            Self::Name(name) => write!(formatter, "{name:.253}"),
        }
    }
}

/// Fails with 403 if the node `name` adds an address that cannot be its own to its Node or to one of its pods.
pub(super) async fn validate(
    registry: &Registry,
    review: &Review<'_>,
    name: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let descriptor = &review.target.descriptor;
    let refusal = match (descriptor.group(), descriptor.resource()) {
        ("", "nodes") => refuse_node(registry, name, new, old).await,
        ("", "pods") => refuse_pod(registry, name, new, old).await?,
        _ => None,
    };
    refusal.map_or(Ok(()), |why| {
        let message = format!("node {name:?} may not report {why}");
        Err(review.target.forbidden(&message))
    })
}

/// Names an address that the node may not add to its Node, with the reason. `None` if the write is allowed.
async fn refuse_node(
    registry: &Registry,
    name: &str,
    new: &Value,
    old: Option<&Value>,
) -> Option<String> {
    let mut added = addresses_of(new);
    let known = old.map(addresses_of).unwrap_or_default();
    added.retain(|address| !known.contains(address));
    added.remove(&Address::Name(name.to_owned()));
    let first = added.first()?;
    let is_confined = registry.admission.is_hardened && !old.is_some_and(is_trusted);
    if is_confined && old.is_some() {
        return Some(format!(
            "the new address {first}, because this cluster is hardened; if the host has moved, give its Node the label \
             {TRUSTED}"
        ));
    }
    let ips = Vec::from_iter(added.iter().filter_map(Address::ip));
    // A new host may lie in a network that overlaps the cluster's, for example if it is a pod of another cluster.
    if (is_confined || old.is_some())
        && let Some(why) = refuse_cluster_network(registry, &ips)
    {
        return Some(why);
    }
    let tunnels = BTreeMap::from_iter(ips.iter().filter_map(|ip| Some((tunnel_id(*ip)?, *ip))));
    if !is_confined && tunnels.is_empty() {
        return None;
    }
    let nodes = registry.caches().builtin("", "nodes").snapshot();
    isolate_if(true).await;
    let mut others = nodes.iter().filter(|node| node.name() != name);
    others.find_map(|other| {
        let mut theirs = addresses_of(&other.value());
        let other = other.name();
        theirs.insert(Address::Name(other.to_owned()));
        if let Some(shared) = theirs.intersection(&added).next().filter(|_| is_confined) {
            return Some(format!(
                "the address {shared} of node {other:?}, because this cluster is hardened; if that node is gone, delete \
                 its Node"
            ));
        }
        let ip = theirs.iter().filter_map(Address::ip).find_map(|ip| {
            let own = tunnels.get(&tunnel_id(ip)?)?;
            (*own != ip).then_some(*own)
        })?;
        Some(format!(
            "the address {ip}, because it gives the VXLAN tunnel the same MAC address as that of node {other:?}"
        ))
    })
}

/// Names an address that the node may not give to `pod`, with the reason. `None` if the write is allowed.
async fn refuse_pod(
    registry: &Registry,
    name: &str,
    pod: &Value,
    old: Option<&Value>,
) -> Result<Option<String>, Status> {
    let known = old.map(pod_ips).unwrap_or_default();
    let mut added = pod_ips(pod);
    added.retain(|ip| !known.contains(ip));
    let is_on_host = pod.at("spec").flag("hostNetwork");
    if added.is_empty() || !(is_on_host || registry.admission.restricts_pod_ips) {
        return Ok(None);
    }
    let refusal = |node: Value| {
        if is_on_host {
            refuse_host_ips(registry, &node, &added)
        } else {
            refuse_pod_ips(&node, &added)
        }
    };
    let nodes = registry.caches().builtin("", "nodes").snapshot();
    let cached = nodes.get("", name).map(|node| node.value());
    if cached.is_some_and(|node| refusal(node).is_none()) {
        return Ok(None);
    }
    // The node may have seen its pod CIDR or its address through another API server, before this server's cache has.
    match registry
        .item(&Target::of("", "nodes", "", name)?, None)
        .await
    {
        Ok(node) => Ok(refusal(node.value())),
        Err(status) if status.code() == 404 => Ok(refusal(Value::Null)),
        Err(status) => Err(status),
    }
}

/// Checks the new addresses of a pod that has a network of its own.
fn refuse_pod_ips(node: &Value, ips: &[IpAddr]) -> Option<String> {
    let spec = node.at("spec");
    let texts = spec.list("podCIDRs").iter().chain([spec.at("podCIDR")]);
    let cidrs = Vec::from_iter(texts.filter_map(|text| sloppy_range(text.as_str()?)));
    let is_own = |ip: &IpAddr| cidrs.iter().any(|cidr| cidr.contains(ip));
    let foreign = ips.iter().find(|ip| !is_own(ip))?;
    Some(format!(
        "the pod address {foreign}, which lies outside its pod CIDRs; if your CNI provider ignores those, set \
         roles.apiserver.security.restrict_pod_ips=false"
    ))
}

/// Checks the new addresses of a pod in the host's network. Unless the cluster is hardened, such a pod may have an
/// address before its Node does, as happens when a host moves.
fn refuse_host_ips(registry: &Registry, node: &Value, ips: &[IpAddr]) -> Option<String> {
    let own = addresses_of(node);
    let mut foreign = ips.to_vec();
    foreign.retain(|ip| !own.contains(&Address::Ip(*ip)));
    let first = foreign.first()?;
    if registry.admission.is_hardened && !is_trusted(node) {
        return Some(format!(
            "the address {first} for a pod in the host's network, because its Node does not have that address"
        ));
    }
    refuse_cluster_network(registry, &foreign)
}

/// Names one of a host's `ips` that belongs to Services or pods. A CNI provider that ignores the pod CIDRs may take the
/// addresses of pods from the hosts' own network.
fn refuse_cluster_network(registry: &Registry, ips: &[IpAddr]) -> Option<String> {
    let networks = ClusterNetworks::of(registry, registry.admission.restricts_pod_ips);
    let (ip, network) = networks.find(ips.iter().copied())?;
    Some(format!(
        "the host address {ip}, which lies in the {network}"
    ))
}

/// The networks whose addresses the cluster itself gives out.
pub(super) struct ClusterNetworks {
    pods: Vec<IpNet>,
    services: Option<AddressPool>,
}

impl ClusterNetworks {
    /// The Service network and, if `with_pods` is set, the pod network.
    pub(super) fn of(registry: &Registry, with_pods: bool) -> Self {
        let pods = registry.admission.pod_network.filter(|_| with_pods);
        Self {
            pods: pods.map(|cidrs| cidrs.to_vec()).unwrap_or_default(),
            services: AddressPool::of(registry.caches(), registry.allocators.service_cidr),
        }
    }

    /// The first of `ips` that lies in one of the networks, with that network's name.
    pub(super) fn find(
        &self,
        mut ips: impl Iterator<Item = IpAddr>,
    ) -> Option<(IpAddr, &'static str)> {
        ips.find_map(|ip| {
            if self.pods.iter().any(|cidr| cidr.contains(&ip)) {
                return Some((ip, "pod network"));
            }
            let is_service = self.services.as_ref()?.contains(ip);
            is_service.then_some((ip, "Service network"))
        })
    }
}

impl Address {
    fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Ip(ip) => Some(*ip),
            Self::Name(_) => None,
        }
    }
}

/// All addresses by which other hosts, load balancers and the approver of serving certificates know a Node.
fn addresses_of(node: &Value) -> BTreeSet<Address> {
    let annotations = node.at("metadata").at("annotations");
    let annotated = [HOST_IPS, PROVIDED_NODE_IP].map(|key| annotations.text(key));
    let annotated = annotated.into_iter().flat_map(|list| list.split(','));
    let listed = node.at("status").list("addresses").iter();
    let texts = listed.map(|entry| entry.text("address")).chain(annotated);
    let parse = |text: &str| {
        meant_ip(text).map_or_else(|| Address::Name(text.to_ascii_lowercase()), Address::Ip)
    };
    let texts = texts.map(str::trim).filter(|text| !text.is_empty());
    texts.map(parse).collect()
}

fn pod_ips(pod: &Value) -> Vec<IpAddr> {
    let status = pod.at("status");
    let listed = status.list("podIPs").iter().map(|entry| entry.text("ip"));
    let texts = listed.chain([status.text("podIP")]);
    texts.filter_map(meant_ip).collect()
}

/// The MAC address of the VXLAN tunnel of a host with an IPv6 address. Two hosts with the same one would get each other's
/// traffic. An IPv4 address is contained in its MAC address as a whole, and gives `None`.
fn tunnel_id(ip: IpAddr) -> Option<[u8; 6]> {
    ip.is_ipv6().then(|| corten_api::rules::ip::mac_of(ip))
}
