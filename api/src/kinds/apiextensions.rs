//! The kinds of apiextensions.k8s.io.
//!
//! Custom resources are not implemented. The group is served because kubectl lists definitions before it creates a
//! review.

pub mod custom_resource_definition;
