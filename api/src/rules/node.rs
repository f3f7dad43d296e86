//! Rules about Nodes as clients outside the cluster see them: readiness, external addresses and reserved ports.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;

use super::ip::{Family, is_routable};
use crate::rules::ConditionStatus;

/// The number of one node's addresses, in each IP family, that are published for Ingresses, Gateways and LoadBalancer
/// Services.
///
/// Beyond this limit, the node's further addresses are left out of their status.
///
/// A node can report any number of addresses, and they are copied into the statuses of many objects.
const ADDRESSES_MAX: usize = 8;

/// The label of the nodes that run an API server, with an empty value. It is also the key of those nodes' taint.
pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// Whether the node's Ready condition is true.
pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions
        .any(|condition| condition.type_ == "Ready" && condition.status == ConditionStatus::True)
}

/// The addresses that the node's host uses towards other hosts, and so the ends of its tunnels. A node on a cloud names
/// them in an annotation, because the cloud may list them as external, or after other addresses. For any other node they
/// are the addresses of type InternalIP.
pub fn host_addresses(node: &Node) -> Vec<IpAddr> {
    if let Some(provided) = super::cloud::host_ips(node) {
        return provided.to_vec();
    }
    let all = (node.status.iter()).flat_map(|status| status.addresses.iter().flatten());
    all.filter(|entry| entry.type_ == "InternalIP")
        .filter_map(|entry| entry.address.parse().ok())
        .collect()
}

/// The addresses at which outside clients reach the node: those of type ExternalIP, or else of type InternalIP.
pub fn external_addresses(node: &Node) -> Vec<IpAddr> {
    let of_type = |wanted: &str| -> Vec<IpAddr> {
        let all = node
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        let ips = all
            .filter(|it| it.type_ == wanted)
            .filter_map(|it| it.address.parse::<IpAddr>().ok())
            .map(|ip| ip.to_canonical());
        let mut kept: Vec<IpAddr> = Vec::new();
        for ip in ips.filter(|ip| is_routable(*ip)) {
            let of_family = kept.iter().filter(|it| Family::of(**it) == Family::of(ip));
            if of_family.count() < ADDRESSES_MAX && !kept.contains(&ip) {
                kept.push(ip);
            }
        }
        kept
    };
    let external = of_type("ExternalIP");
    if external.is_empty() {
        of_type("InternalIP")
    } else {
        external
    }
}

/// Whether SSH or one of Corten's components uses this TCP port of a node. No API object may claim such a port.
pub fn is_reserved_port(port: u16) -> bool {
    matches!(port, 22 | 2379..=2381 | 6443 | 10248..=10265)
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn a_host_keeps_its_own_address_whatever_its_cloud_lists() {
        let addresses = json!([{"type": "ExternalIP", "address": "203.0.113.7"}, {"type": "InternalIP", "address": "10.0.0.2"}]);
        for (provided, expected) in [("203.0.113.7", "203.0.113.7"), ("nonsense", "10.0.0.2")] {
            let key = crate::rules::cloud::PROVIDED_NODE_IP;
            let metadata = json!({"annotations": {key: provided}});
            let node = typed(&json!({"metadata": metadata, "status": {"addresses": addresses}}));
            assert_eq!(host_addresses(&node), [expected.parse::<IpAddr>().unwrap()]);
        }
    }

    #[test]
    fn a_node_has_a_few_canonical_addresses_of_each_family() {
        let mut texts = vec!["::ffff:192.0.2.1".to_owned()];
        texts.extend((1..20).map(|it| format!("192.0.2.{it}")));
        texts.push("2001:db8::1".to_owned());
        let addresses: Vec<_> = texts
            .iter()
            .map(|it| json!({"type": "ExternalIP", "address": it}))
            .collect();
        let node: Node = typed(&json!({"metadata": {}, "status": {"addresses": addresses}}));
        let found = Vec::from_iter(external_addresses(&node).iter().map(IpAddr::to_string));
        assert_eq!(found.len(), ADDRESSES_MAX + 1);
        assert_eq!(found[..ADDRESSES_MAX], texts[1..=ADDRESSES_MAX]);
    }
}
