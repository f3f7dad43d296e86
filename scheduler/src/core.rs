//! Scheduling decisions: which node a pod gets, and which pods to preempt for it. There is no IO, clock or ambient
//! randomness here; `crate::shell` supplies watch events and executes the decisions. Invariant: a pod is placed only
//! where the requests of bound and assumed pods stay within allocatable, unless its profile turns that filter off.
//!
//! ```text
//! Pod ─▶ PodInfo ─┐                     ┌─ statics: labels, taints (cached per kind of pod)
//!                 ├─▶ place: filter ◀───┼─ fit and ports (node-local sums)
//! Node ─▶ Cluster ┘      │              └─ context: affinity and spread (counts per node, kept as pods come and go)
//!                        ├─▶ score ─▶ node
//!                        └─▶ explain, preempt
//!
//! profile: which filters and scores apply to a pod, and with which arguments
//! gang: place and assume each pod of a PodGroup in turn, and take all back unless enough fit
//! ```

pub mod anchor;
pub mod assume;
pub mod cluster;
pub mod context;
pub mod devices;
pub mod disruption;
mod eviction;
pub mod explain;
mod filter;
pub mod gang;
pub mod groups;
pub mod hashed;
pub mod node;
pub mod place;
pub mod pod;
pub mod pod_groups;
pub mod preempt;
pub mod profile;
pub mod resources;
pub mod score;
pub mod services;
pub mod statics;
pub mod topology;
pub mod volumes;

#[cfg(test)]
mod tests;
