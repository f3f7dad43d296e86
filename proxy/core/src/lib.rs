//! The decisions of the proxy that `corten why` repeats: what NetworkPolicies allow, and which routes an Ingress gets.
//!
//! Invariant: this crate does no I/O and needs nothing of Linux, because `cortenctl` links it (docs/decisions/0040).
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! ingress   the route table of Ingresses and Gateways
//! policy    what NetworkPolicies mean
//! services  the endpoints and load balancer addresses of a Service
//! shares    how namespaces divide a budget
//! dns       the name of the cluster DNS's objects
//! ```

pub mod dns;
pub mod ingress;
pub mod policy;
pub mod services;
pub mod shares;
