//! Max-in-flight limits, used when priority and fairness is disabled. Reads and writes have separate pools.
//!
//! Long-running requests, administrators and health checks are exempt. Invariant: the number of waiting requests is
//! limited; the excess gets 429 with `Retry-After`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corten_api::status::Status;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::http::metrics::Metrics;

/// Limits on concurrent requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InFlight {
    /// The maximum number of concurrent read-only requests. 0 means no limit.
    pub reads: usize,
    /// The maximum number of concurrent mutating requests. 0 means no limit.
    pub writes: usize,
}

impl Default for InFlight {
    /// The defaults of upstream's `--max-requests-inflight` and `--max-mutating-requests-inflight`
    /// (`k8s.io/apiserver/pkg/server/config.go`).
    fn default() -> Self {
        Self {
            reads: 400,
            writes: 200,
        }
    }
}

/// How long a request may wait for an in-flight slot before it gets 429. The wait absorbs a burst, while sustained
/// overload still leads to rejections.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How many requests may wait for each slot of the limit on concurrent requests.
const WAITING_PER_SLOT: usize = 4;
const RETRY_AFTER_SECONDS: u32 = 1;

/// Enforces the limits on concurrent requests, with one pool of slots for read-only requests and one for mutating
/// requests.
pub(crate) struct Limits {
    reads: Pool,
    writes: Pool,
    metrics: Metrics,
}

struct Pool {
    name: &'static str,
    slots: Semaphore,
    waiting: AtomicUsize,
    waiting_max: usize,
    inflight: Gauge,
}

/// An in-flight slot, released on drop.
pub(crate) struct Slot<'a> {
    inflight: &'a Gauge,
    _permit: SemaphorePermit<'a>,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.inflight.dec();
    }
}

impl Limits {
    #[expect(
        clippy::disallowed_methods,
        reason = "these are upstream's fixed limits, for servers without priority and fairness"
    )]
    pub(crate) fn new(sizes: InFlight, metrics: &Metrics) -> Self {
        let pool = |name, slots: usize| {
            let slots = match slots {
                0 => Semaphore::MAX_PERMITS,
                slots => slots.min(Semaphore::MAX_PERMITS),
            };
            Pool {
                name,
                slots: Semaphore::new(slots),
                waiting: AtomicUsize::new(0),
                waiting_max: slots.saturating_mul(WAITING_PER_SLOT),
                inflight: metrics.inflight(name),
            }
        };
        Self {
            reads: pool("readOnly", sizes.reads),
            writes: pool("mutating", sizes.writes),
            metrics: metrics.clone(),
        }
    }

    /// Waits for a free slot under the limit on concurrent read-only or mutating requests, or fails with 429.
    pub(crate) async fn enter(&self, read_only: bool) -> Result<Slot<'_>, Status> {
        let pool = if read_only { &self.reads } else { &self.writes };
        let permit = match pool.slots.try_acquire() {
            Ok(permit) => Some(permit),
            Err(_) => pool.wait().await,
        };
        let Some(permit) = permit else {
            self.metrics.rejected(pool.name);
            let message =
                "the server is currently handling too many requests, please try again later";
            return Err(Status::too_many_requests(message, RETRY_AFTER_SECONDS));
        };
        pool.inflight.inc();
        Ok(Slot {
            inflight: &pool.inflight,
            _permit: permit,
        })
    }
}

impl Pool {
    async fn wait(&self) -> Option<SemaphorePermit<'_>> {
        /// Decrements the waiter count even if the request is cancelled.
        struct Waiting<'a>(&'a AtomicUsize);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        let before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        if before >= self.waiting_max {
            return None;
        }
        tokio::time::timeout(WAIT_MAX, self.slots.acquire())
            .await
            .ok()?
            .ok()
    }
}
