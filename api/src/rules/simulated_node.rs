//! What marks the simulated nodes of a test cluster: a label, and a range of addresses. No node agent runs on such a node,
//! and nothing listens at its addresses. Neither mark means anything in a real cluster.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;

use super::MetaExt;
use super::keys::LABEL_SIMULATED_NODE;

/// The value that the label [`LABEL_SIMULATED_NODE`] has on a simulated node.
pub const LABEL_VALUE: &str = "true";
/// The addresses of the simulated nodes and their pods. RFC 1112 reserves this range, so it is unlikely to overlap with
/// the network of the host that runs the tests.
pub const ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 12);

/// Whether `node` is simulated.
pub fn is_simulated(node: &Node) -> bool {
    node.metadata.label(LABEL_SIMULATED_NODE) == Some(LABEL_VALUE)
}

/// The label selector that matches the simulated nodes.
pub fn selector() -> String {
    format!("{LABEL_SIMULATED_NODE}={LABEL_VALUE}")
}

/// Whether `address` lies in the range of the simulated nodes and their pods.
pub fn has_address(address: IpAddr) -> bool {
    matches!(address.to_canonical(), IpAddr::V4(address) if ADDRESSES.contains(&address))
}
