//! corten-store: a replicated key-value store with etcd's v3 API. This crate is the shell around the pure core in
//! `corten-store-core`: consensus, files, sockets and services. It knows keys, bytes and revisions, and no Kubernetes
//! kind.
//!
//! `server` starts a member. `services` and `http` serve clients from a `replica`. `raft` replicates, and `rocks` holds
//! the applied state, called the tables. `recovery` handles damage, and `snapshot` is etcd's file format.
//!
//! Invariant: services use only the `Replica` trait, so an in-memory member and a cluster member respond alike.

mod config;
mod disk;
#[cfg(test)]
mod fuzz;
mod gradual_delete;
mod http;
mod level;
pub mod memory;
mod metrics;
mod offload;
mod priority;
mod raft;
mod recovery;
pub mod replica;
mod rocks;
mod server;
pub mod services;
#[cfg(test)]
mod sim;
pub mod simulated;
mod snapshot;

pub use config::{ClusterState, Config, Repair};
pub use corten_store_core::Refounding;
pub use level::{FINALIZED_LEVEL_KEY, RaiseLevel, known_level};
pub use raft::identity::stored_identity;
pub use recovery::repair::Refusal as RepairRefusal;
pub use recovery::restore::{RestoreError, Restored, check_empty, restore};
pub use recovery::survivor::{RecoverError, Recovered, Recovery, Refusal, recover};
pub use server::{Store, StoreError};
pub use snapshot::{BoltError, EtcdError};
