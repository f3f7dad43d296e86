//! The node agent's messages about its tunnels to the API servers. Upstream has none of them.

use std::fmt;

/// The words with which the message about a cut tunnel begins.
const CUT: &str = "the tunnel to the API server at ";

/// Something is wrong with the tunnels of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TunnelProblem<'a> {
    /// The node has had no tunnel to some API servers for a while.
    Missing {
        /// The number of API servers to which the node has a tunnel.
        held: usize,
        /// The number of API servers to which it has none.
        missing: usize,
        /// The addresses that the node has dialed, each with its error.
        cause: &'a str,
    },
    /// A tunnel has ended while it was in use.
    Cut {
        /// The address at which the node had dialed the API server.
        address: &'a str,
        /// The number of logs, execs and similar sessions that went through the tunnel.
        sessions: usize,
        /// Why the tunnel has ended.
        cause: &'a str,
    },
}

impl fmt::Display for TunnelProblem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing { held: 0, cause, .. } => {
                write!(f, "the node agent has no tunnel to any API server: {cause}")
            }
            Self::Missing {
                held,
                missing,
                cause,
            } => write!(
                f,
                "the node agent has tunnels to only {held} of {} API servers: {cause}",
                held + missing
            ),
            Self::Cut {
                address,
                sessions,
                cause,
            } => write!(
                f,
                "{CUT}{address} was cut, which ended {sessions} log, exec or port-forward session(s): {cause}"
            ),
        }
    }
}

impl TunnelProblem<'_> {
    /// Whether `message` is about a tunnel that was cut, as opposed to one that is missing.
    pub fn is_cut(message: &str) -> bool {
        message.starts_with(CUT)
    }
}
