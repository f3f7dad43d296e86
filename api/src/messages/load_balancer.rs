//! The messages with which the built-in load balancer controller explains why a Service gets no address.

use std::fmt;
use std::net::IpAddr;

use super::between;

/// Why a Service of the type `LoadBalancer` gets no address. Unvalidated text is cut to 100 characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoAddress<'a> {
    /// A port of the Service is already in use on the nodes' addresses.
    PortTaken {
        /// The number of the port.
        number: i32,
        /// The protocol of the port, such as `TCP`.
        protocol: &'a str,
        /// What uses the port, such as another Service.
        user: &'a str,
    },
    /// The requested address belongs to no pool and to no ready node.
    RequestedUnknown {
        /// The Service's `loadBalancerIP`.
        address: &'a str,
    },
    /// The requested address is not one that the pool can give to this Service.
    RequestedOutsidePool {
        /// The Service's `loadBalancerIP`.
        address: &'a str,
        /// The name of the address pool that the Service asks for.
        pool: &'a str,
    },
    /// Another Service has the requested address.
    RequestedInUse {
        /// The Service's `loadBalancerIP`.
        address: IpAddr,
    },
    /// The pool is not defined.
    PoolMissing {
        /// The name of the ConfigMap in `kube-system` that defines the pools.
        config_map: &'a str,
        /// The name of the address pool that the Service asks for.
        pool: &'a str,
    },
    /// The pool's definition cannot be parsed.
    PoolInvalid {
        /// The name of the address pool that the Service asks for.
        pool: &'a str,
        /// What is wrong with the pool's definition.
        error: &'a str,
    },
    /// The pool has no address left for the Service.
    PoolExhausted {
        /// The name of the address pool that the Service asks for.
        pool: &'a str,
    },
    /// Another controller has removed the addresses that the built-in load balancer gave to the Service.
    Contested,
}

impl fmt::Display for NoAddress<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PortTaken {
                number,
                protocol,
                user,
            } => write!(
                f,
                "port {number}/{protocol} of the nodes is used by {user}; \
                 choose another port or an address pool"
            ),
            Self::RequestedUnknown { address } => write!(
                f,
                "loadBalancerIP {address:.100} is neither in a pool nor the address of a ready node"
            ),
            Self::RequestedOutsidePool { address, pool } => write!(
                f,
                "loadBalancerIP {address:.100} is not in pool {pool}, \
                 or not of the Service's IP family"
            ),
            Self::RequestedInUse { address } => write!(f, "loadBalancerIP {address} is in use"),
            Self::PoolMissing { config_map, pool } => write!(
                f,
                "the ConfigMap kube-system/{config_map} has no pool {pool:.100}"
            ),
            Self::PoolInvalid { pool, error } => write!(f, "pool {pool}: {error}"),
            Self::PoolExhausted { pool } => write!(
                f,
                "pool {pool} has no free address of the Service's IP family"
            ),
            Self::Contested => f.write_str(
                "another controller has removed the addresses that Corten assigned; \
                 if that is a load balancer such as MetalLB, set load_balancer_require_class",
            ),
        }
    }
}

impl NoAddress<'_> {
    /// The number of the port that is already in use, if `message` reports one.
    pub fn taken_port(message: &str) -> Option<i32> {
        between(message, "port ", "/")?.parse().ok()
    }

    /// Whether `message` says that the Service cannot have its `loadBalancerIP`.
    pub fn is_about_requested(message: &str) -> bool {
        message.starts_with("loadBalancerIP")
    }

    /// The name of the address pool that `message` is about, if it names one.
    pub fn pool(message: &str) -> Option<&str> {
        between(message, "pool ", " ").map(|name| name.trim_end_matches(':'))
    }
}
