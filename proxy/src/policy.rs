//! NetworkPolicy: what policies mean, and the nftables tables that enforce them for this node's pods.
//!
//! ```text
//!  sources (caches) ─▶ relevant ─▶ peers (watches) ─▶ snapshot ─▶ allowed (per pod) ─▶ compile ─▶ table (diff) ─▶ nft
//!                   └▶ evaluate (one connection) ─▶ the ingress, `corten policy check`
//! ```
//!
//! Invariant: the kernel and [`evaluate`] give the same verdict; `tests/kernel` compares them on real packets.
//! The exception is a namespace over its budget: the kernel allows its isolated pods nothing.

mod allowed;
mod budget;
mod compile;
mod enforce;
mod evaluate;
mod explain;
mod peers;
mod pod;
mod ranges;
mod relevant;
mod rule;
mod snapshot;
mod sources;
mod table;

pub use compile::{compile, veth_name};
pub use enforce::{Enforcer, remove_tables};
pub use evaluate::{Connection, Party, Verdict, evaluate};
pub use explain::explain;
pub use pod::PodInfo;
pub use rule::Direction;
pub use snapshot::Snapshot;
pub use sources::Sources;
pub use table::Tables;
