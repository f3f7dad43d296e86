//! The kinds of resource.k8s.io (Dynamic Resource Allocation).
//!
//! Fields of disabled features are dropped, as upstream. CEL device selectors are stored but not compiled.

pub mod device_class;
pub mod resource_claim;
pub mod resource_claim_template;
pub mod resource_slice;

mod checks;
mod claim_spec;
