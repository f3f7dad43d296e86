//! Consensus: openraft between our own log, state machine and network.
//!
//! ```text
//!   proposal ─▶ member ─▶ openraft ─┬─▶ log_store ─▶ wal (one fdatasync per batch)
//!      ▲           │                └─▶ network ─▶ other members' server::peers
//!      │           └─ forward ─▶ the leader's server::peers
//!      └───────────────────────── state_machine ◀─ committed entries
//!                                      └─▶ machine (one thread) ─▶ store core ─▶ rocks
//! ```
//!
//! Not here: what commands mean. Invariant: what was acknowledged is in the logs of a quorum, synced to disk, before
//! anyone hears of it; the state machine's tables may lag behind the log on disk, never the other way round past a
//! purge.

pub(crate) mod applied;
pub(crate) mod batcher;
pub(crate) mod codec;
pub(crate) mod forward;
pub(crate) mod identity;
pub(crate) mod known_peers;
pub(crate) mod log_store;
pub(crate) mod machine;
pub(crate) mod mark;
pub(crate) mod member;
pub(crate) mod network;
pub(crate) mod quorum_pause;
pub(crate) mod read;
pub(crate) mod replica;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
pub(crate) mod tables;
pub(crate) mod transport;
pub(crate) mod types;
pub(crate) mod wal;
