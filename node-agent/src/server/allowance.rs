//! Charges the memory of exec, attach and port-forward sessions to the namespace of their pod.
//!
//! All queues of a session are short and hold small chunks, so a sender waits for a slow receiver. A session and each of
//! its streams are charged what their queues can hold before they begin, and data that flows never waits for memory.
//!
//! Invariant: a charge lasts as long as any task that holds the buffers which it pays for.

use std::sync::Arc;

use corten_base::tenants::{Budget, Ledger, Tenant};
use corten_base::tenants::{Share, Shares};

/// The most memory that the exec, attach and port-forward sessions of one node can take together. The node agent uses an
/// eighth of the memory that it may use, but at least 256 MiB. A session counts as 2 MiB, and each connection that is
/// forwarded as 768 KiB.
///
/// Beyond this limit, further sessions fail with 429, and further forwarded connections are reset. From 80 % of it on,
/// that happens in the namespaces that have most.
const BYTES_MAX: u64 = 1 << 30;
const BYTES_MIN: u64 = 256 << 20;
const MEMORY_DIVISOR: u64 = 8;
/// What a session is charged, for its queues and the buffers of TLS, WebSocket and zlib.
pub(super) const SESSION_BYTES: u64 = 2 << 20;
/// What a SPDY stream or a WebSocket channel of a forwarded port is charged. The two of one forwarded connection pay for
/// its queues, and for the kernel's buffers of its socket.
pub(super) const STREAM_BYTES: u64 = 384 << 10;
/// The largest chunk of data in any queue of a session.
pub(super) const CHUNK_BYTES: usize = 32 << 10;
/// The number of chunks from the client that wait for one stream's receiver.
pub(super) const STREAM_BACKLOG: usize = 4;

/// The charge for one session, through which the session reserves further memory. It ends with its last clone.
#[derive(Clone)]
pub(super) struct Allowance {
    memory: Shares,
    tenant: Tenant,
    _session: Arc<Share>,
}

/// The error for a namespace that has its share of the memory for sessions.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "the node agent's memory for exec, attach and port-forward is scarce, and the namespace {0} has its share of it"
)]
pub(super) struct OverShare(Tenant);

/// The memory for the sessions of this node, in bytes.
pub(super) fn memory_of_node() -> Shares {
    let usable = Budget::new(Ledger::default(), None).limit();
    Shares::new((usable / MEMORY_DIVISOR).clamp(BYTES_MIN, BYTES_MAX))
}

impl Allowance {
    /// Charges a new session with a pod of `namespace`.
    pub(super) fn new(memory: &Shares, namespace: &str) -> Result<Self, OverShare> {
        let tenant = Tenant::of(namespace);
        let session = memory.take(&tenant, SESSION_BYTES);
        Ok(Self {
            _session: Arc::new(session.ok_or_else(|| OverShare(tenant.clone()))?),
            memory: memory.clone(),
            tenant,
        })
    }

    /// Charges `bytes` more to the session's namespace, until the result is dropped.
    pub(super) fn reserve(&self, bytes: u64) -> Result<Share, OverShare> {
        let share = self.memory.take(&self.tenant, bytes);
        share.ok_or_else(|| OverShare(self.tenant.clone()))
    }
}
