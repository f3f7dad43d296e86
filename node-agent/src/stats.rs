//! What the node and its pods use, and the agent's own metrics. It reads, and changes nothing.

pub mod disk;
pub mod metrics;
pub mod usage;
