//! Benchmarks of Corten's servers beside their peers, etcd and kube-apiserver, on one machine.
//!
//! `harness` starts servers and reports results; `store` and `api` are the suites. The node suite is `node.sh`.
//! Nothing here passes or fails: correctness is compared in `e2e/upstream`, which starts its servers with this library.

pub mod api;
pub mod crds;
pub mod harness;
pub mod network;
mod nodes;
pub mod scheduler;
pub mod storage;
pub mod store;
pub mod top;
