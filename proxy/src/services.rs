//! Implements Services with nftables verdict maps, as kube-proxy does.
//!
//! ```text
//!  Service, EndpointSlice, Node ── caches ── model ── ruleset (pure) ── diff ── nft -f -
//! ```
//!
//! Invariant: the kernel always holds the complete rule set of one moment, because every change is one nft transaction.

pub mod affinity;
mod balancer;
mod budget;
mod claims;
pub mod conntrack;
mod dirty;
pub mod health;
pub mod hints;
pub mod model;
pub mod node_health;
pub mod ruleset;
pub mod sync;
