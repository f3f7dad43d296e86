//! The tunnel through which an API server reaches a node that it cannot dial, such as a node behind NAT
//! (docs/decisions/0072).
//!
//! The node agent connects to the API server's port and upgrades that connection. From then on the two speak HTTP/2
//! with their roles reversed: the API server sends a request for each connection that it wants, and the node answers.
//!
//! ```text
//!   API server                                          node agent
//!              ◀── POST /api/v1/nodes/NAME/tunnel ───   upgrade
//!   Opener     ─── PUT /servers ────────────────────▶   hold: dials the other API servers too
//!              ─── POST /connect?TARGET ────────────▶   the agent's own server, or one of its pods
//! ```
//!
//! This crate carries bytes. Which node is asked for a target is the API server's decision, and which targets are
//! allowed is the node agent's.
//!
//! Invariant: a stream that nobody reads stops only its own sender, and buffers at most one window of data.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! hold               the node's task that keeps a tunnel to each API server
//! plan               which addresses the node dials and when, without IO
//! upgrade            the node's request for a tunnel
//! opener, acceptor   the API server's end of a tunnel; the node's end
//! stream, keepalive  one connection through a tunnel; the detection of dead tunnels
//! protocol           targets, lists of servers, and limits
//! ```

#![warn(missing_docs)]

mod acceptor;
mod hold;
mod keepalive;
mod opener;
mod plan;
mod protocol;
mod stream;
#[cfg(test)]
mod tests;
mod upgrade;

pub use acceptor::Request;
pub use hold::{Cut, Node, hold};
pub use opener::{OpenError, Opener, Payer, Purpose};
pub use plan::Status;
pub use protocol::{
    Address, PROTOCOL, SERVER_HEADER, SUBRESOURCE, Server, Target, Transport, is_held,
};
pub use stream::Stream;
