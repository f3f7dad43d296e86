//! The rules of `corten why`: from a symptom to its root cause, with evidence and the next command.
//!
//! This crate does no I/O. The rules read a [`Snapshot`], which records the reads that it cannot answer yet. The caller
//! fetches those with the user's rights and asks again, until nothing is missing (docs/decisions/0040).
//!
//! Invariant: what could not be read is named as unchecked, and no finding rests on it.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! diagnose                  answers a question: about one object, a namespace or the cluster
//! report                    findings grouped by cause, as text and data
//! change                    who last changed an object of a chain
//! ingress, drain            Ingresses and routes; what keeps a node from draining
//! service, autoscaler       why a Service does not answer; why an autoscaler does not scale
//! workload                  missing replicas and stuck rollouts
//! pod                       the stage at which a pod is stuck
//! container, scheduling     why a container does not start or restarts; why a pod is Pending
//! creation, claim           why pods cannot be created; why a claim is not bound
//! deletion                  why an object does not go away
//! file_system               a pod that waits for a file system, or cannot be killed
//! nfs                       a share that cannot be mounted, or has stopped working
//! node, owner, discovery    a node's health; the object that a fix must change; names of kinds
//! cloud                     what a cloud controller manager has not done
//! wireguard                 why encrypted pod traffic does not pass between two nodes
//! host                      what a host's daemon reports about its disks, clock and keys
//! tunnel                    what a node's agent reports about its tunnels to the API servers
//! snapshot                  what has been read, and what is missing
//! namespace_start           which changes are those of an earlier namespace
//! finding                   symptoms, causes and commands
//! reason                    the stable names of causes
//! request                   the reads of the API
//! text, program             quoting, ages and the nearest names; the program that hints name
//! ```

#![warn(missing_docs)]

mod autoscaler;
mod change;
mod claim;
mod cloud;
mod container;
mod creation;
mod deletion;
mod diagnose;
mod discovery;
mod drain;
mod file_system;
mod finding;
pub mod host;
mod ingress;
mod namespace_start;
mod nfs;
mod node;
mod owner;
mod pod;
mod program;
mod reason;
mod report;
mod request;
mod scheduling;
mod service;
mod snapshot;
#[cfg(test)]
mod tests;
mod text;
mod tunnel;
mod wireguard;
mod workload;

pub use change::LastChange;
pub use diagnose::{Error, Question, diagnose};
pub use discovery::{Kinds, Served, UnknownKind};
pub use finding::{Cause, Next, ObjectRef, Severity};
pub use namespace_start::NamespaceStart;
pub use program::{program, set_program};
pub use reason::Reason;
pub use report::{Group, Report, Step};
pub use request::{Request, Resource, Response};
pub use snapshot::{Snapshot, last_seen};
pub use text::{age, printable, quote, similar};
