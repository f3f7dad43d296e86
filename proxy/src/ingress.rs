//! The built-in ingress: an HTTP proxy for Ingresses and the Gateway API, in a process of its own.
//!
//! ```text
//!  proxy (root, the node's identity)                        ingress process (nobody, no credentials)
//!  caches ─▶ routes (pure) ─▶ sync ─▶ supervisor ══ control socket ══▶ server: table ─▶ forward ─▶ pods
//!                                     binds ports   model, sockets
//! ```
//!
//! Invariants: a change swaps a table and closes no connection. The process outlives the proxy, and a newer process
//! takes over its listening sockets. See docs/decisions/0019.

mod control;
mod model;
mod path;
mod routes;
mod secrets;
mod server;
mod supervisor;
mod sync;
#[cfg(test)]
mod tests;

pub use server::main;
pub(crate) use sync::{Shared, start};
