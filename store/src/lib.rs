//! corten-store: a replicated key-value store with etcd's v3 API. This crate adds consensus, files and sockets to the
//! state machine in `corten-store-core` and the gRPC services in `corten-store-services`. It knows keys, bytes and
//! revisions, and no Kubernetes kind.
//!
//! Invariant: this is the only crate of the store that links RocksDB and openraft.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! simulated                a member on a simulated disk
//! server                   starts a member
//! recovery                 damage, repair and restore
//! rocks                    the applied state in RocksDB, called the tables
//! raft                     consensus, with our own log and network
//! http                     plain HTTP on the client port
//! config                   settings
//! disk                     files behind traits; free space
//! level                    when the cluster level rises
//! metrics, priority        etcd's metrics; priorities of threads
//! gradual_delete           freeing large files in steps
//! libstdcxx                what the static libstdc++ needs from a newer glibc
//! ```

mod config;
mod disk;
#[cfg(test)]
mod fuzz;
mod gradual_delete;
mod http;
mod level;
mod libstdcxx;
mod metrics;
mod priority;
mod raft;
mod recovery;
mod rocks;
mod server;
#[cfg(test)]
mod sim;
pub mod simulated;

pub use config::{ClusterState, Config, Repair};
pub use corten_store_core::Refounding;
pub use disk::space::DiskFault;
pub use level::{FINALIZED_LEVEL_KEY, RaiseLevel, known_level};
pub use raft::identity::stored_identity;
pub use recovery::repair::Refusal as RepairRefusal;
pub use recovery::restore::{
    RestoreError, Restored, ValueCheck, check_empty, restore, restore_checked,
};
pub use recovery::survivor::{RecoverError, Recovered, Recovery, Refusal, recover};
pub use server::{Store, StoreError};
