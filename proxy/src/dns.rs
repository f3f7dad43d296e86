//! Cluster DNS, answered on every node from the watch: it needs no pod. Names of the cluster are never stale.
//! All others are passed to the node's resolvers or to those of a stub domain, and cached.

mod cache;
mod forward;
pub mod handover;
mod server;
mod settings;
mod zone;

pub use forward::Upstreams;
pub use server::{Serving, serve};
pub use settings::OBJECT_NAME;
pub use zone::{Answer, BY_ADDRESS, BY_CLUSTER_IP, Zone, addresses_of, cluster_ip_of};
