//! From the model to nftables: pure. A rule set is chains (name to rules), verdict-map elements and affinity sets; two of
//! them differ by a script that touches only what changed, so an update costs what it changes.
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
use ipnet::IpNet;
use sha2::{Digest, Sha256};

use super::balancer::NodePorts;
use super::model::{Endpoint, Model, PortName, Protocol, ServicePort};

pub use render::{Table, diff, full};

/// Packet mark that requests masquerading; the same bit as kube-proxy's.
pub const MASQUERADE_MARK: u32 = 0x4000;

/// The chain that drops traffic for which a Local policy finds no endpoint.
const IGNORE: &str = "ignore";

/// What the rules know of this node and cluster.
#[derive(Clone, Debug)]
pub struct Scope {
    /// All pods of the cluster: their traffic to a Service keeps its source address.
    pub pod_cidr: IpNet,
    /// All cluster addresses of Services: no Service may claim one as its external address.
    pub service_cidr: IpNet,
    /// Addresses that are answered on this node itself (cluster DNS) and get no rules.
    pub node_local: BTreeSet<IpAddr>,
    /// The API's virtual IP, which this node may come to hold. Its ports are never closed.
    pub api_ip: Option<IpAddr>,
    /// Whether what pods send out of the cluster gets the node's address.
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

/// The wanted (or applied) state of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ruleset {
    /// Chains beside the fixed ones, with their rules.
    pub chains: BTreeMap<String, Vec<String>>,
    /// Address and port to the chain that serves it.
    pub services: BTreeMap<ServiceKey, String>,
    /// Node port to the chain that serves it.
    pub nodeports: BTreeMap<NodePortKey, String>,
    /// Addresses that must be refused: no endpoints.
    pub closed: BTreeSet<ServiceKey>,
    /// Node ports that must be refused.
    pub closed_nodeports: BTreeSet<NodePortKey>,
    /// Cluster addresses of Services: their other ports are refused.
    pub addresses: BTreeSet<IpAddr>,
    /// Load balancer addresses that the node may hold besides its own: their other ports, node ports too, are refused.
    pub announced: BTreeSet<IpAddr>,
    /// Affinity sets: name to seconds.
    pub affinity: BTreeMap<String, u32>,
}

impl Ruleset {
    /// Closes the other ports of load balancer addresses, where the host's own servers would answer. Those of the node's `own`
    /// addresses stay open.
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
    // Cluster IPs are unique, external IPs are not: these are added last and never replace an entry.
    for (id, _, port) in &ports {
        rules.addresses.insert(port.cluster_ip);
        add_cluster(&mut rules, id, port, scope);
    }
    let node_ports = NodePorts::of(model);
    for (id, name, port) in &ports {
        let balancer_ips = node_ports.balancer_ips(name, port);
        add_external(&mut rules, id, port, balancer_ips, scope);
    }
    // After load balancer addresses, so that an external IP cannot take one over or lift its source ranges.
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
            // internalTrafficPolicy Local without a local endpoint: drop, so that clients retransmit until one appears.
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

/// Sends the port of those addresses that are still free to `chain`, or refuses it if there is no endpoint.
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

/// The chain for traffic from outside, the node port and the load balancer addresses.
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
        // Nodes that do not hold the address route to the one that does.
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

/// externalTrafficPolicy Local: external traffic keeps its source address and goes to a local endpoint. Without one it
/// is dropped, not rejected, so that a load balancer tries another node. Pods and the node itself use all endpoints.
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

/// Enforces `loadBalancerSourceRanges`. Other sources are dropped before routing, so also when the address is local.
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

/// The rules that choose an endpoint, and the endpoints' own chains.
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
            // The timeout is per element: a set's timeout cannot change while rules refer to it.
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

/// nft names are limited to 128 bytes and a small alphabet, Service names are not: 96 bits of a SHA-256 of the full name.
/// With a weaker hash, users could choose a name whose chains replace those of another Service.
fn chain_id(name: &PortName, protocol: Protocol) -> String {
    let digest = Sha256::digest(format!("{name}/{protocol}").as_bytes());
    let id = digest[..12]
        .iter()
        .fold(0_u128, |id, byte| (id << 8) | u128::from(*byte));
    format!("{id:024x}")
}

#[cfg(test)]
mod tests;
