//! The kinds of apiextensions.k8s.io. The kinds that definitions define are in `crate::custom`.

pub mod custom_resource_definition;
