//! The launcher: puts the roles together on one machine (`up`), or as separate processes on hosts made of network namespaces
//! (`lab`), makes their PKI, and is the operator's tool. It holds no logic of any role.
//!
//! Invariant: every role is started from a configuration file's worth of settings that `cluster` computed; nothing else
//! decides about ports, paths or identities.

pub mod apply;
pub mod backup;
pub mod bench;
pub mod bundle;
pub mod certificates;
pub mod cluster;
pub mod detach;
pub mod host;
pub mod hosted;
mod https;
pub mod install;
pub mod keeper;
pub mod lab;
pub mod membership;
pub mod pki;
pub mod release;
pub mod roles;
pub mod seed;
pub mod status;
pub mod token;
pub mod up;
pub mod upgrade;
