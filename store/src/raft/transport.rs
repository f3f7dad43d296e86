//! The transport between members: connections, message batching and snapshot transfer. `server::peers` is the receiving
//! side.
//!
//! Invariant: both sides present a certificate of the peer CA (unless the peer URLs are plain http), and every call
//! names its cluster and its target.

pub(crate) mod batch;
pub(crate) mod connect;
pub(crate) mod dial;
mod metered;
pub(crate) mod transfer;
