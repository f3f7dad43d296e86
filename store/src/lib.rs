//! corten-store: a replicated key-value store that speaks etcd's v3 API. This crate is the shell around the pure core
//! in `corten-store-core`: consensus, files, sockets, services.
//! Knows keys, bytes and revisions, and no kind of Kubernetes.
//! Invariant: services know only the `Replica` trait, so that a member in memory and a member of a cluster answer alike.

mod config;
mod disk;
#[cfg(test)]
mod fuzz;
mod gradual_delete;
mod http;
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
mod snapshot;

pub use config::{Config, Repair};
pub use corten_store_core::Refounding;
pub use recovery::repair::Refusal as RepairRefusal;
pub use recovery::restore::{RestoreError, Restored, check_empty, restore};
pub use recovery::survivor::{RecoverError, Recovered, Recovery, Refusal, recover};
pub use server::{Store, StoreError};
pub use snapshot::{BoltError, EtcdError};
