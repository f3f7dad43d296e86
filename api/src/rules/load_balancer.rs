//! The Leases of load balancer addresses. The controller creates one for each address that it takes from a pool, and
//! the nodes' proxies compete for it. Invariant: only the controller writes a Lease's metadata.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// The namespace of the Leases.
pub const LEASE_NAMESPACE: &str = "kube-system";
/// The start of their names; the address follows.
pub const LEASE_PREFIX: &str = "load-balancer-";
/// The label that they have. Its value is empty.
pub const LEASE_LABEL: &str = "corten.dev/load-balancer";
/// Annotation: the IP address that the holder announces.
pub const ADDRESS: &str = "corten.dev/address";
/// Annotation: the nodes that may hold the Lease, separated by commas. Without it, all may.
pub const CANDIDATES: &str = "corten.dev/candidates";
/// The label of nodes that take no load balancer traffic, whatever its value. Upstream's.
pub const EXCLUDED_NODE: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The `loadBalancerClass` for an address from a pool.
pub const CLASS_L2: &str = "corten.dev/l2";
/// Annotation of a Service, Gateway or GatewayClass: the name of the pool.
pub const POOL: &str = "corten.dev/pool";
/// The label of a Service that only holds a Gateway's address. The ingress gets its connections.
pub const GATEWAY_LABEL: &str = "corten.dev/gateway";
/// The condition of a Service that says why it is pending, or lists the addresses that the controller gave it.
pub const CONDITION: &str = "corten.dev/LoadBalancerReady";
/// Its reason if those are the nodes' own addresses.
pub const NODE_ADDRESSES: &str = "NodeAddresses";
/// Its reason if they are from a pool.
pub const POOL_ADDRESSES: &str = "PoolAddresses";

/// The Service's [`CONDITION`].
pub fn condition(service: &Service) -> Option<&Condition> {
    let conditions = service.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|it| it.type_ == CONDITION)
}

/// Whether the controller has given the Service the nodes' own addresses.
pub fn is_on_nodes(service: &Service) -> bool {
    condition(service).is_some_and(|it| it.reason == NODE_ADDRESSES)
}
