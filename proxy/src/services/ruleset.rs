//! Computes the nftables rules for Services from the proxy's model, without I/O. A rule set consists of chains, verdict
//! map elements and affinity sets. The script from one rule set to the next touches only what changed, so the cost of
//! an update depends only on the size of the change.
//!
//! ```text
//!  prerouting / output ─ vmap @services (address . protocol . port) ─▶ svc-* ─ numgen vmap ─▶ ep-* ─ dnat
//!                      └ vmap @nodeports (protocol . port), local addresses ─▶ ext-* ──────▶ ep-*
//!  forward / input / output ─ vmap @closed ─▶ reject          postrouting ─ mark 0x4000 ─▶ masquerade
//!                           └ @addresses and @announced, for any other port ─▶ reject
//! ```

mod render;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use corten_api::rules::ingress::GATEWAY_PORT;
use corten_api::rules::ip::Family;
use corten_proxy_core::services::protocol::Protocol;
use ipnet::IpNet;
use sha2::{Digest, Sha256};

use super::balancer::NodePorts;
use super::model::{Endpoint, Model, PortName, ServicePort};

pub use render::{Table, diff, full};

/// Packet mark that requests masquerading; the same bit as kube-proxy's.
pub const MASQUERADE_MARK: u32 = 0x4000;

/// The chain that drops traffic for which a Local policy finds no endpoint.
const IGNORE: &str = "ignore";

/// The address ranges and settings of this node and cluster that the Service rules of one IP family depend on.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The range of all pod addresses in the cluster. Traffic from this range to a Service keeps its source address.
    pub pod_cidr: IpNet,
    /// The range of all cluster IPs. No Service may claim an address in it as an external address.
    pub service_cidr: IpNet,
    /// Addresses that are answered on this node itself (cluster DNS) and get no rules.
    pub node_local: BTreeSet<IpAddr>,
    /// The virtual IP of the API server, which may move to this node. The Service rules never close its ports.
    pub api_ip: Option<IpAddr>,
    /// Whether traffic from pods to destinations outside the cluster is masqueraded to the node's address.
    pub masquerades_pods: bool,
}

impl Scope {
    /// The IP family that these rules are for.
    pub fn family(&self) -> Family {
        Family::of(self.service_cidr)
    }

    /// Whether a Service may use this external IP. Any Service author can set one, so it must not capture cluster
    /// addresses.
    pub(crate) fn admits(&self, external: IpAddr) -> bool {
        corten_api::rules::ip::is_routable(external)
            && !self.service_cidr.contains(&external)
            && !self.node_local.contains(&external)
    }
}

/// Key of an element of the `services` and `closed` maps.
pub type ServiceKey = (IpAddr, Protocol, u16);
/// Key of an element of the `nodeports` and `closed-nodeports` maps.
pub type NodePortKey = (Protocol, u16);

/// The contents of the nftables table for Services, either as wanted or as last applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ruleset {
    /// The rules of each chain that belongs to a Service, by the chain's name. The table's fixed chains are not
    /// included.
    pub chains: BTreeMap<String, Vec<String>>,
    /// The chain that serves each Service address, protocol and port.
    pub services: BTreeMap<ServiceKey, String>,
    /// The chain that serves each node port.
    pub nodeports: BTreeMap<NodePortKey, String>,
    /// The Service addresses and ports where connections are refused, because the Service has no endpoints.
    pub closed: BTreeSet<ServiceKey>,
    /// The node ports where connections are refused, because the Service has no endpoints.
    pub closed_nodeports: BTreeSet<NodePortKey>,
    /// The cluster IPs of Services. Connections to ports that the Service does not define are refused.
    pub addresses: BTreeSet<IpAddr>,
    /// The load balancer addresses that this node may hold besides its own addresses. Connections to ports that no
    /// Service defines on them are refused, node ports included.
    pub announced: BTreeSet<IpAddr>,
    /// The health check node ports. They stay open on the `announced` addresses, because a cloud's load balancer that
    /// passes packets through unchanged sends its probes to its own address.
    pub health_ports: BTreeSet<u16>,
    /// The session affinity sets by name, each with its timeout in seconds.
    pub affinity: BTreeMap<String, u32>,
}

impl Ruleset {
    /// Closes the ports that no Service uses on the load balancer addresses `ips`, because the host's own servers would
    /// answer there. The node's `own` addresses stay open.
    pub fn close_announced(&mut self, ips: &[IpAddr], scope: &Scope, own: &BTreeSet<IpAddr>) {
        self.announced
            .extend(ips.iter().filter(|ip| {
                scope.admits(**ip) && !own.contains(ip) && Some(**ip) != scope.api_ip
            }));
    }
}

/// Computes the whole rule set.
pub fn compute(model: &Model, scope: &Scope) -> Ruleset {
    let mut rules = Ruleset::default();
    let ports: Vec<_> = model
        .iter()
        .filter(|(_, port)| !scope.node_local.contains(&port.cluster_ip))
        .map(|(name, port)| (chain_id(name, port.protocol), name, port))
        .collect();
    // Cluster IPs are added first, because they are unique. External IPs are not unique, so they are added last and
    // never replace an existing entry.
    for (id, _, port) in &ports {
        rules.addresses.insert(port.cluster_ip);
        rules.health_ports.extend(port.health_port);
        add_cluster(&mut rules, id, port, scope);
    }
    let node_ports = NodePorts::of(model);
    for (id, name, port) in &ports {
        let balancer_ips = node_ports.balancer_ips(name, port);
        add_external(&mut rules, id, port, balancer_ips, scope);
    }
    // External IPs are added after load balancer addresses, so that an external IP cannot take over such an address or
    // bypass its source ranges.
    for (id, _, port) in &ports {
        add_addresses(
            &mut rules,
            &port.external_ips,
            port,
            scope,
            &format!("ext-{id}"),
        );
    }
    rules
}

fn add_cluster(rules: &mut Ruleset, id: &str, port: &ServicePort, scope: &Scope) {
    let key = (port.cluster_ip, port.protocol, port.port);
    let internal = port.internal();
    if internal.is_empty() {
        if port.cluster().is_empty() {
            rules.closed.insert(key);
        } else {
            // With `internalTrafficPolicy: Local` and no endpoint on this node, packets are dropped instead of
            // rejected, so that clients retransmit until an endpoint appears.
            rules.services.insert(key, IGNORE.to_owned());
        }
        return;
    }
    let chain = format!("svc-{id}");
    let body = balance(rules, id, port, &internal, vec![from_outside(scope)]);
    rules.chains.insert(chain.clone(), body);
    rules.services.insert(key, chain);
}

/// Masquerades clients outside the pod CIDR, so that replies return through this node.
fn from_outside(scope: &Scope) -> String {
    format!(
        "{} saddr != {} jump mark-masquerade",
        scope.family().nft(),
        scope.pod_cidr
    )
}

/// Sends the Service port on each of `ips` to `chain`, or refuses connections if the port has no endpoint. Skips an
/// address where the port is already taken.
fn add_addresses(
    rules: &mut Ruleset,
    ips: &[IpAddr],
    port: &ServicePort,
    scope: &Scope,
    chain: &str,
) {
    for ip in ips.iter().filter(|ip| scope.admits(**ip)) {
        let key = (*ip, port.protocol, port.port);
        if rules.addresses.contains(ip)
            || rules.services.contains_key(&key)
            || rules.closed.contains(&key)
        {
            continue;
        }
        if port.cluster().is_empty() && !port.is_gateway {
            rules.closed.insert(key);
        } else {
            rules.services.insert(key, chain.to_owned());
        }
    }
}

/// Adds the chain for a Service port's traffic from outside the cluster, and points the node port and the load balancer
/// addresses to that chain.
fn add_external(
    rules: &mut Ruleset,
    id: &str,
    port: &ServicePort,
    balancer_ips: &[IpAddr],
    scope: &Scope,
) {
    let node_key = port.node_port.map(|node_port| (port.protocol, node_port));
    if balancer_ips.is_empty() && port.external_ips.is_empty() && node_key.is_none() {
        return;
    }
    let chain = format!("ext-{id}");
    if port.cluster().is_empty() && !port.is_gateway {
        rules.closed_nodeports.extend(node_key);
        return add_addresses(rules, balancer_ips, port, scope, &chain);
    }
    let body = if port.is_gateway {
        // Only the node that holds the Gateway's address redirects to its ingress. The other nodes route the packets to
        // that node.
        let ip = scope.family().nft();
        vec![format!(
            "fib daddr type local meta l4proto tcp dnat to {ip} daddr : {GATEWAY_PORT}"
        )]
    } else if port.external_local {
        local_only(rules, id, port, scope)
    } else {
        let opening = vec!["jump mark-masquerade".to_owned()];
        balance(rules, id, port, &port.external(), opening)
    };
    rules.chains.insert(chain.clone(), body);
    if let Some(key) = node_key {
        rules.nodeports.insert(key, chain.clone());
    }
    let guarded = guard(rules, id, port, chain);
    add_addresses(rules, balancer_ips, port, scope, &guarded);
}

/// The rules for `externalTrafficPolicy: Local`: external traffic keeps its source address and goes to a local
/// endpoint. Without a local endpoint it is dropped, not rejected, so that a load balancer tries another node. Pods and
/// the node itself use all endpoints.
fn local_only(rules: &mut Ruleset, id: &str, port: &ServicePort, scope: &Scope) -> Vec<String> {
    let everywhere = if port.internal_local {
        let chain = format!("all-{id}");
        let body = balance(rules, id, port, &port.cluster(), vec![from_outside(scope)]);
        rules.chains.insert(chain.clone(), body);
        chain
    } else {
        format!("svc-{id}") // `add_cluster` created it, since the port has endpoints
    };
    let within = vec![
        format!(
            "{} saddr {} goto {everywhere}",
            scope.family().nft(),
            scope.pod_cidr
        ),
        format!("fib saddr type local goto {everywhere}"),
    ];
    let here = port.external();
    if here.is_empty() {
        let ignore = format!("goto {IGNORE}");
        return within.into_iter().chain([ignore]).collect();
    }
    balance(rules, id, port, &here, within)
}

/// Puts a chain that enforces `loadBalancerSourceRanges` in front of `chain`, and returns the chain to enter. Other
/// sources are dropped before routing, so this also works when the load balancer address is local.
fn guard(rules: &mut Ruleset, id: &str, port: &ServicePort, chain: String) -> String {
    let Some(ranges) = &port.source_ranges else {
        return chain;
    };
    let guarded = format!("lb-{id}");
    let allowed = ranges
        .iter()
        .map(|range| format!("{} saddr {range} goto {chain}", Family::of(*range).nft()));
    let body = allowed.chain(["drop".to_owned()]).collect();
    rules.chains.insert(guarded.clone(), body);
    guarded
}

/// Returns the rules in `opening` followed by the rules that choose one of `endpoints`. Adds a chain for each endpoint
/// to `rules`.
fn balance(
    rules: &mut Ruleset,
    id: &str,
    port: &ServicePort,
    endpoints: &[Endpoint],
    opening: Vec<String>,
) -> Vec<String> {
    let ip = Family::of(port.cluster_ip).nft();
    let mut body = opening;
    let mut targets = Vec::with_capacity(endpoints.len());
    for endpoint in endpoints {
        let chain = format!("ep-{id}-{}-{}", hex_ip(endpoint.ip), endpoint.port);
        let mut rule = vec![format!("{ip} saddr {} jump mark-masquerade", endpoint.ip)]; // hairpin: a pod to itself
        if let Some(seconds) = port.affinity_seconds {
            let set = format!("aff-{id}-{}-{}", hex_ip(endpoint.ip), endpoint.port);
            // The session affinity timeout is set on each element and not on the nftables set, because a set's timeout
            // cannot be changed while rules refer to the set.
            rule.push(format!("update @{set} {{ {ip} saddr timeout {seconds}s }}"));
            body.push(format!("{ip} saddr @{set} goto {chain}"));
            rules.affinity.insert(set, seconds);
        }
        rule.push(format!(
            "meta l4proto {} dnat to {}",
            port.protocol,
            SocketAddr::new(endpoint.ip, endpoint.port)
        ));
        rules.chains.insert(chain.clone(), rule);
        targets.push(chain);
    }
    match targets.as_slice() {
        [only] => body.push(format!("goto {only}")),
        many => {
            let arms: Vec<String> = many
                .iter()
                .enumerate()
                .map(|(i, chain)| format!("{i} : goto {chain}"))
                .collect();
            body.push(format!(
                "numgen random mod {} vmap {{ {} }}",
                many.len(),
                arms.join(", ")
            ));
        }
    }
    body
}

fn hex_ip(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    }
}

/// The identifier of a Service port in chain names: 96 bits of a SHA-256 of its full name. A hash is needed because nft
/// names are limited to 128 bytes and a small alphabet. With a weaker hash, users could choose a name whose chains
/// replace those of another Service.
fn chain_id(name: &PortName, protocol: Protocol) -> String {
    let digest = Sha256::digest(format!("{name}/{protocol}").as_bytes());
    let id = digest[..12]
        .iter()
        .fold(0_u128, |id, byte| (id << 8) | u128::from(*byte));
    format!("{id:024x}")
}

#[cfg(test)]
mod tests;
