//! The black-box test harness: a lab of real processes, a registry with locally built images, and kubectl.
//!
//! Each test has its own named lab and directory, and removes them even if it fails.

pub mod background;
pub mod cluster;
pub mod conformance;
pub mod image;
pub mod load;
pub mod machine;
pub mod registry;
pub mod wait;

pub use cluster::Cluster;
