//! What a Node offers to clients outside the cluster.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;

/// The label of the nodes that run an API server, and the key of their taint. Its value is empty.
pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// Whether the node's Ready condition is true.
pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The addresses at which outside clients reach the node: those of type ExternalIP, or else of type InternalIP.
pub fn external_addresses(node: &Node) -> Vec<IpAddr> {
    let of_type = |wanted: &str| -> Vec<IpAddr> {
        let all = node
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        all.filter(|it| it.type_ == wanted)
            .filter_map(|it| it.address.parse().ok())
            .filter(|ip| super::ip::is_routable(*ip))
            .collect()
    };
    let external = of_type("ExternalIP");
    if external.is_empty() {
        of_type("InternalIP")
    } else {
        external
    }
}

/// Whether SSH or one of Corten's components uses this TCP port of a node. No API object may take it.
pub fn is_reserved_port(port: u16) -> bool {
    matches!(port, 22 | 2379..=2381 | 6443 | 10248..=10264)
}
