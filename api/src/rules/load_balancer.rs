//! The Leases that decide which node announces each load balancer address. The controller creates a Lease for each
//! address that it takes from a pool, and the nodes' proxies compete for that Lease. Invariant: only the controller
//! writes a Lease's metadata.

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{MetaExt, cloud};

/// The namespace of the Leases that decide which node announces each load balancer address.
pub const LEASE_NAMESPACE: &str = "kube-system";
/// The prefix of the name of a load balancer address's Lease. The address follows the prefix.
pub const LEASE_PREFIX: &str = "load-balancer-";
/// A label, with an empty value, that the controllers set on the Lease of each load balancer address from a pool. These
/// Leases are in `kube-system`, and the holder of each is the node that announces the address.
pub const LEASE_LABEL: &str = "corten.dev/load-balancer";
/// An annotation that the controllers set on the Lease of a load balancer address. Its value is the IP address that the
/// Lease's holder announces.
pub const ADDRESS: &str = "corten.dev/address";
/// An annotation that the controllers set on the Lease of a load balancer address. It lists the nodes that may hold the
/// Lease, separated by commas. Without the annotation, any node may hold it.
pub const CANDIDATES: &str = "corten.dev/candidates";
/// The label, defined by upstream, that excludes a node from load balancer traffic, whatever its value.
pub const EXCLUDED_NODE: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// A `loadBalancerClass` that you set on a LoadBalancer Service. The Service gets an address from one of the load
/// balancer pools, or stays pending. It never gets the nodes' own addresses.
pub const CLASS_L2: &str = "corten.dev/l2";
/// An annotation that you set on a LoadBalancer Service, on a GatewayClass, or in `spec.infrastructure.annotations` of
/// a Gateway. Its value is the name of the pool from which the address is taken, which is a key of the ConfigMap
/// `load-balancer-pools` in `kube-system`.
pub const POOL: &str = "corten.dev/pool";
/// A label, with an empty value, that the controllers set on the Service that they create to hold a Gateway's address.
/// Connections to that address go to the built-in ingress.
pub const GATEWAY_LABEL: &str = "corten.dev/gateway";
/// A condition that the controllers set in the status of a LoadBalancer Service. Its message says why the Service is
/// pending, or lists the addresses that it was given.
pub const CONDITION: &str = "corten.dev/LoadBalancerReady";
/// The reason of a Service's `LoadBalancerReady` condition if its load balancer addresses are the nodes' own addresses.
pub const NODE_ADDRESSES: &str = "NodeAddresses";
/// The reason of a Service's `LoadBalancerReady` condition if its load balancer addresses come from a pool.
pub const POOL_ADDRESSES: &str = "PoolAddresses";

/// Whether load balancers should send the node no traffic, because it has the label [`EXCLUDED_NODE`] or is about to go.
pub fn is_excluded(node: &Node) -> bool {
    node.metadata.label(EXCLUDED_NODE).is_some() || cloud::is_leaving(node)
}

/// The condition of the type [`CONDITION`] in the Service's status, which says whether its load balancer is ready.
pub fn condition(service: &Service) -> Option<&Condition> {
    let conditions = service.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|it| it.type_ == CONDITION)
}

/// Whether the load balancer controller has given the Service the nodes' own addresses, rather than addresses from a
/// pool.
pub fn is_on_nodes(service: &Service) -> bool {
    condition(service).is_some_and(|it| it.reason == NODE_ADDRESSES)
}
