//! The names in the certificate with which a host's node agent serves logs, exec and metrics. They follow the addresses
//! of the host's Node, because metrics-server and Prometheus verify the address that they dial, and a cloud may change it.
//!
//! Invariant: the subject is always the node itself, by which the API server tells nodes apart whatever they list.

use std::collections::BTreeSet;
use std::net::IpAddr;

use corten_api::rules::node::host_addresses;
use k8s_openapi::api::core::v1::Node;

use crate::cluster::certificates::names_of;
use crate::cluster::identities::{self, Identity, NODE_SERVING};
use crate::host::config::{Installation, is_dns_name};

/// The number of a Node's addresses in the serving certificate of its node agent.
///
/// Beyond this limit, further addresses are left out of the certificate.
const ADDRESSES_MAX: usize = 32;

/// The serving certificate that the host should have. If its `node` is not known, the names of the present certificate stay.
pub(super) fn identity(installation: &Installation, node: Option<&Node>) -> Identity {
    let host = &installation.host;
    let mut names = match node {
        Some(node) => names_of_node(node),
        None => {
            let path = installation.pki().tls(NODE_SERVING).cert;
            names_of(&std::fs::read_to_string(path).unwrap_or_default())
        }
    };
    // A worker gets only names that its Node has. After a move, its node agent has yet to write the new address.
    if installation.is_server() || node.is_none() {
        names.insert(host.ip.to_string());
    }
    identities::node_serving(&host.name, names)
}

/// The addresses of `node` that a certificate can hold.
fn names_of_node(node: &Node) -> BTreeSet<String> {
    let listed = (node.status.iter()).flat_map(|status| status.addresses.iter().flatten());
    // The approver compares texts, so an IP address counts only in the form in which a certificate shows it.
    let is_usable = |name: &String| match name.parse::<IpAddr>() {
        Ok(ip) => ip.to_string() == *name,
        Err(_) => is_dns_name(name),
    };
    let own = host_addresses(node).into_iter().map(|ip| ip.to_string());
    let names = own.chain(listed.map(|entry| entry.address.clone()));
    names.filter(is_usable).take(ADDRESSES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::pki::Pki;
    use crate::host::certificates::{issue, issue_for};

    #[test]
    fn a_certificate_follows_the_nodes_addresses_and_keeps_them_while_the_api_is_away() {
        let dir = tempfile::tempdir().unwrap();
        let installation = Installation::example(dir.path());
        Pki::ensure(&installation.layout.pki_dir()).unwrap();
        let names = || {
            let path = installation.pki().tls(NODE_SERVING).cert;
            names_of(&std::fs::read_to_string(path).unwrap())
        };
        for external in ["203.0.113.7", "203.0.113.8"] {
            let addresses = [external, "h1.cloud.example.com", "Not a name"]
                .map(|address| json!({"type": "ExternalIP", "address": address}));
            let node = serde_json::from_value(json!({"status": {"addresses": addresses}})).unwrap();
            let own = installation.host.ip.to_string();
            let expected = [external, "h1.cloud.example.com", "h1", &own].map(str::to_owned);
            issue_for(&installation, Some(&node)).unwrap();
            assert_eq!(names(), expected.clone().into());
            issue(&installation).unwrap();
            assert_eq!(names(), expected.into());
        }
    }
}
