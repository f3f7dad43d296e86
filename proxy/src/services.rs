//! Services as nftables verdict maps.
//!
//! ```text
//!  Service, EndpointSlice, Node ── caches ── model ── ruleset (pure) ── diff ── nft -f -
//! ```
//!
//! Invariant: what the kernel holds is the rule set of one moment; every change is one nft transaction.

pub mod affinity;
pub(crate) mod balancer;
mod claims;
pub mod conntrack;
pub mod health;
pub mod hints;
pub mod model;
pub mod ruleset;
pub(crate) mod slices;
pub mod sync;
