//! Clusters for other people's tests: `corten test`, and the programs `etcd` and `kube-apiserver` that envtest starts.
//! A test cluster is Corten's real API server over a store in memory, and needs no root.
//!
//! Invariant: a test that passes on a test cluster also passes on upstream. What upstream's flags ask for is done, or
//! refused by name.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! cli        the command line of `corten test`
//! assets     the directory for `KUBEBUILDER_ASSETS`, and its programs `etcd` and `kube-apiserver`
//! cluster    a whole cluster in one process: its keys, its directory and its saved state
//! additions  what runs beside the API server on request: controllers, the scheduler and simulated nodes
//! nodes      simulated nodes, which report their pods as running without starting anything
//! skip       moves the clock forward while the controllers are idle
//! client     the environment and the temporary directory of a user's program
//! host       the address of this host that the Service `kubernetes` points to
//! process    the runtime, the logs and the signals of a process that serves a test cluster
//! ```

#![warn(missing_docs)]

mod additions;
mod assets;
mod cli;
pub mod client;
mod cluster;
mod host;
pub mod nodes;
mod process;
mod skip;

pub use assets::run_as_asset;
pub use cli::Test;
