//! The launcher and operator's tool: runs the roles in one process (`up`), in network namespaces (`lab`), on installed
//! hosts (`init`, `join`) or in pods (`hosted`), and creates their PKI. It holds no logic of any role.
//!
//! Invariant: roles get their ports, paths and identities only from the configuration that this crate computes.

pub mod apply;
pub mod backup;
pub mod bench;
pub mod bundle;
pub mod certificates;
pub mod cluster;
pub mod detach;
pub mod encryption;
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
