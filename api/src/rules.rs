//! The semantics of API objects: what a pod requests, whether a selector matches, whether a taint is tolerated.
//!
//! Each rule is a pure function over `k8s_openapi` types, with a table of cases in its tests. The API server holds
//! objects as JSON and reaches the same rules through [`json`]; [`quota`] and [`limit_range`] take JSON because they
//! apply to several kinds. Rules expect defaulted objects. Defaulting and validation are in [`crate::kinds`].
//!
//! Invariant: no component has its own copy of a rule, so API server, scheduler, controllers and node agent agree.

pub mod certificates;
pub mod clock;
pub mod cloud;
pub mod conditions;
pub mod container;
pub mod container_status;
mod custom_kind;
pub mod devices;
pub mod fence;
pub mod gateway;
pub mod host_port;
pub mod image;
pub mod ingress;
pub mod int_or_percent;
pub mod ip;
pub mod json;
pub mod keys;
pub mod kind;
pub mod limit_range;
pub mod load_balancer;
mod metadata;
pub mod network_policy;
pub mod node;
pub mod node_admission;
pub mod node_affinity;
pub mod node_features;
pub mod pod;
pub mod pod_group;
pub mod pod_status;
pub mod qos;
pub mod quantity;
pub mod quota;
pub mod resize;
pub mod resources;
pub mod selector;
pub mod simulated_node;
mod states;
pub mod storage;
pub mod sysctls;
pub mod taint;
pub mod template;
pub mod wireguard;

pub use metadata::MetaExt;
pub use states::{ClaimPhase, ConditionStatus, PodPhase, TaintEffect, VolumePhase};

#[cfg(test)]
fn typed<T: serde::de::DeserializeOwned>(value: &corten_json::Value) -> T {
    T::deserialize(value).expect("the test case has the shape of its type")
}
