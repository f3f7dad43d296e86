//! The Leases of load balancer addresses. The controller creates one for each address that it takes from a pool, and
//! the nodes' proxies compete for it. Invariant: only the controller writes a Lease's metadata.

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
