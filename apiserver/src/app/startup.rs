//! Keeping the port closed while the server starts.
//!
//! A server that is still loading responds with 503, whereas a refused connection sends a client to the next server without
//! a failed request. Invariant: the port opens after the limit in any case, so that /readyz can say what is missing.

use std::time::Duration;

use corten_base::admin::AdminServer;
use corten_base::net::{Accept, Listener};
use corten_base::shutdown::Shutdown;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Closes `listener` until the server is ready, for at most `limit`. It was bound early to report a taken port at once.
pub(super) async fn listen_when_ready(
    listener: Listener,
    admin: &AdminServer,
    limit: Duration,
    shutdown: &Shutdown,
) -> std::io::Result<Listener> {
    if limit.is_zero() {
        return Ok(listener);
    }
    let (address, deadline) = (listener.local_addr()?, Instant::now() + limit);
    drop(listener);
    let is_ready = || {
        admin
            .handle("/readyz", None)
            .is_some_and(|response| response.status().is_success())
    };
    while !is_ready() && !shutdown.is_triggered() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Listener::bind(address).await
}
