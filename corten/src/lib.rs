//! The launcher and operator's tool: runs the roles in one process (`up`), in network namespaces (`lab`), on installed
//! hosts (`init`, `join`) or in pods (`hosted`), and creates their PKI. It holds no logic of any role.
//!
//! Invariant: roles get their ports, paths and identities only from the configuration that this crate computes.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! cli            the commands and their flags; it only parses and prints
//! install        `init`, `join`, `reset`, and the operator's commands on a host
//! daemon         `corten host`: certificates, membership, virtual IP, backups
//! dev            `up` and `lab`: clusters on one machine
//! hosted         the pods of the Helm chart
//! rotation       replaces the CAs and the service account key
//! upgrade        rolling upgrades
//! configuration  the cluster's one document of settings, and how a change rolls through the hosts
//! rollout        what those three share: journals, reports, health checks and restarts
//! backup         scheduled backups of the store
//! host           one machine: its files, units, releases and join token
//! cluster        what a cluster is: roles, their settings, certificates, members
//! ```

pub mod backup;
pub mod cli;
pub mod cluster;
pub mod configuration;
pub mod daemon;
pub mod dev;
pub mod host;
pub mod hosted;
pub mod install;
mod rollout;
pub mod rotation;
pub mod upgrade;
