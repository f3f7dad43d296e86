//! The launcher and operator's tool: runs the roles in one process (`up`), in network namespaces (`lab`), on installed
//! hosts (`init`, `join`) or in pods (`hosted`), and creates their PKI. It holds no logic of any role.
//!
//! Invariant: roles get their ports, paths and identities only from the configuration that this crate computes.

pub mod cluster;
pub mod daemon;
pub mod dev;
pub mod host;
pub mod hosted;
pub mod install;
pub mod upgrade;
