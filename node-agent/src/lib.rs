//! The node agent, Corten's kubelet: runs the pods bound to its node on OCI runtimes and reports their status.
//! Invariant: killing this process never affects a running container, unless its pod is fenced.

pub mod probes;
pub mod traits;

pub mod agent;
pub mod config;
pub mod container;
pub mod stats;
pub mod devices;
pub mod fence;

pub mod api;
pub mod host;
pub mod node;
pub mod paths;
pub mod pod;
pub mod worker;

pub mod testing;

pub mod images;
pub mod network;
pub mod plugins;
pub mod server;
pub mod volumes;

pub use agent::{Agent, BuildError, Services, link_name};
pub use config::Config;
// What the agent and the helper processes agree on, and the helpers themselves.
pub use corten_supervisor::{self as supervisor, cgroup, pause_main, supervise_main};
