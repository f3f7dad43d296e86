//! The semantics of API objects, shared by all components.

pub mod limit_range;
pub mod node_affinity;
pub mod quota;
