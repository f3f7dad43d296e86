//! The names and fields by which a cloud controller manager and a node autoscaler speak about a Node.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;

use super::MetaExt;
use super::ip::PerFamily;

/// The taint of a node that waits for a cloud controller manager to initialize it.
pub const TAINT_UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";
/// The taint of a node that is not ready, and whose machine the cloud reports as switched off.
pub const TAINT_SHUTDOWN: &str = "node.cloudprovider.kubernetes.io/shutdown";
/// The taint of a node whose machine the cluster autoscaler is about to delete.
pub const TAINT_TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";
/// The annotation in which a node on a cloud names the addresses that its administrator has chosen, one for each IP family.
/// The cloud controller manager initializes the node only if the cloud lists them, and then drops others of their type.
pub const PROVIDED_NODE_IP: &str = "alpha.kubernetes.io/provided-node-ip";
/// The annotation in which every node on a cloud names the addresses that its host uses towards other hosts, in the format
/// of [`PROVIDED_NODE_IP`]. The cloud controller manager does not read it.
pub const HOST_IPS: &str = "corten.dev/host-ips";

/// The cloud's name for the node's machine, if the Node has one.
pub fn provider_id(node: &Node) -> Option<&str> {
    let id = node.spec.as_ref()?.provider_id.as_deref();
    id.filter(|id| !id.is_empty())
}

/// The addresses in the node's annotation [`PROVIDED_NODE_IP`]. `None` if the annotation is absent or malformed.
pub fn provided_ips(node: &Node) -> Option<PerFamily<IpAddr>> {
    node.metadata.annotation(PROVIDED_NODE_IP)?.parse().ok()
}

/// The addresses that a node on a cloud uses towards other hosts. `None` for a node that names none.
pub fn host_ips(node: &Node) -> Option<PerFamily<IpAddr>> {
    // A kubelet that has registered by itself has only upstream's annotation.
    let own = node
        .metadata
        .annotation(HOST_IPS)
        .and_then(|it| it.parse().ok());
    own.or_else(|| provided_ips(node))
}

/// Whether the node has a taint with this key, of any effect.
pub fn has_taint(node: &Node, key: &str) -> bool {
    let mut taints = (node.spec.iter()).flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == key)
}

/// Whether the node's machine is about to be removed, so that it should get no new connections from outside. The cluster
/// autoscaler says so with a taint. Karpenter deletes the Node, and holds it with a finalizer while it drains the node.
pub fn is_leaving(node: &Node) -> bool {
    node.metadata.deletion_timestamp.is_some() || has_taint(node, TAINT_TO_BE_DELETED)
}
