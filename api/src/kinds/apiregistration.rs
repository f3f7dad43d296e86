//! The kinds of apiregistration.k8s.io.

pub mod api_service;

/// Name of the group.
pub const GROUP: &str = "apiregistration.k8s.io";
