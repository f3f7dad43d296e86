//! Shares the store's writes between tenants.
//!
//! Tenants take turns by the size of their writes. That does not divide the disk: the store later flushes and compacts what
//! it was given, and an fsync waits for that whoever has caused it. So while the small writes of one tenant are slow, each
//! tenant that writes much is held to a rate.
//!
//! Invariant: a tenant that is alone, or that stays below [`BYTES_PER_SECOND`], never waits for its rate.

use std::collections::HashMap;
use std::time::Duration;

use corten_base::tenants::{FairPermit, FairSemaphore, Tenant};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The KiB of writes that one tenant, and all tenants together, may have on their way to the store. The store applies
/// writes in their order of arrival, so a tenant's next write waits for at most this much.
const WRITES_PER_TENANT_KIB: u32 = 1 << 10;
const WRITES_KIB: u32 = 8 * WRITES_PER_TENANT_KIB;
/// What a write costs the store apart from its size, as KiB.
const WRITE_OVERHEAD_KIB: u32 = 4;
/// The bytes per second that a namespace may write to the store while the writes of another namespace are slow.
///
/// Beyond this limit, its writes wait in the API server.
const BYTES_PER_SECOND: u32 = 6 << 20;
/// How far a tenant may be ahead of its rate, so that the objects of one release are written without a pause.
const LEAD_MAX: Duration = Duration::from_secs(1);
/// A tenant that is less than this ahead of its rate writes little, and is protected from the others.
const LEAD_OF_LIGHT: Duration = Duration::from_millis(50);
/// The time in the store from which a write counts as slow. A healthy store needs a few milliseconds.
const SLOW: Duration = Duration::from_millis(25);
/// For how long after a slow write the rates apply.
const PROTECTION: Duration = Duration::from_secs(20);

/// Decides when the writes of each tenant go to the store.
pub(super) struct WriteTurns {
    /// The writes on their way to the store, by their size in KiB.
    permits: FairSemaphore,
    rates: Mutex<Rates>,
}

#[derive(Default)]
struct Rates {
    /// When each tenant's writes so far would end at the allowed rate. A tenant whose time has passed needs no entry.
    due: HashMap<Tenant, Instant>,
    /// The number of entries in `due` from which those that have passed are removed.
    prune_at: usize,
    /// The last tenant that writes little and whose write was slow, with the end of its protection.
    protected: Option<(Tenant, Instant)>,
}

/// The right to send one write to the store. Drop it when the store has answered.
pub(super) struct WriteTurn<'a> {
    turns: &'a WriteTurns,
    _permit: FairPermit,
    began: Instant,
    /// The write's tenant, if it writes little.
    light: Option<Tenant>,
}

impl Default for WriteTurns {
    fn default() -> Self {
        Self {
            permits: FairSemaphore::new(WRITES_KIB, WRITES_PER_TENANT_KIB),
            rates: Mutex::default(),
        }
    }
}

impl WriteTurns {
    /// Waits until `tenant` may write `bytes`. Cancel-safe.
    pub(super) async fn acquire(&self, tenant: &Tenant, bytes: usize) -> WriteTurn<'_> {
        let size = u32::try_from(bytes >> 10).unwrap_or(WRITES_KIB) + WRITE_OVERHEAD_KIB;
        // The permit comes first. It bounds the writes that are charged to the rate and may still be cancelled.
        let permit = self.permits.acquire(tenant, size).await;
        let lead = self.rates.lock().charge(tenant, bytes, Instant::now());
        if lead > LEAD_MAX {
            tokio::time::sleep(lead - LEAD_MAX).await;
        }
        WriteTurn {
            turns: self,
            _permit: permit,
            began: Instant::now(),
            light: (lead < LEAD_OF_LIGHT).then(|| tenant.clone()),
        }
    }
}

impl Rates {
    /// Adds a write of `bytes`, and returns how far its tenant is then ahead of its rate. That exceeds [`LEAD_MAX`] only
    /// while another tenant is protected.
    fn charge(&mut self, tenant: &Tenant, bytes: usize, now: Instant) -> Duration {
        if self.due.len() >= self.prune_at {
            self.due.retain(|_, due| *due > now);
            self.prune_at = 2 * self.due.len() + 16;
        }
        let is_limited = (self.protected.as_ref())
            .is_some_and(|(protected, until)| protected != tenant && now < *until);
        let due = self.due.entry(tenant.clone()).or_insert(now);
        let cost = Duration::from_secs_f64(bytes as f64 / f64::from(BYTES_PER_SECOND));
        let mut lead = due.saturating_duration_since(now) + cost;
        if !is_limited {
            lead = lead.min(LEAD_MAX);
        }
        *due = now + lead;
        lead
    }
}

impl Drop for WriteTurn<'_> {
    fn drop(&mut self) {
        if let Some(tenant) = self.light.take().filter(|_| self.began.elapsed() >= SLOW) {
            self.turns.rates.lock().protected = Some((tenant, Instant::now() + PROTECTION));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a write of `tenant` that takes `time` in the store.
    async fn write(turns: &WriteTurns, tenant: &str, bytes: usize, time: Duration) {
        let _turn = turns.acquire(&Tenant::of(tenant), bytes).await;
        tokio::time::sleep(time).await;
    }

    /// The whole seconds that `tenant` waits for 40 writes, which would take 4 s at the allowed rate.
    async fn seconds_of_large_writes(turns: &WriteTurns, tenant: &str) -> u64 {
        let began = Instant::now();
        for _ in 0..40 {
            let bytes = BYTES_PER_SECOND as usize / 10;
            write(turns, tenant, bytes, Duration::ZERO).await;
        }
        (began.elapsed() + Duration::from_millis(500)).as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_is_held_to_its_rate_only_while_the_small_writes_of_another_are_slow() {
        for (writer, bytes, time, pause, expected) in [
            ("quiet", 1000, SLOW, Duration::ZERO, 3),
            ("quiet", 1000, SLOW / 2, Duration::ZERO, 0),
            ("quiet", 1000, SLOW, PROTECTION, 0),
            ("careless", 1000, SLOW, Duration::ZERO, 0),
            ("as careless", 1 << 20, SLOW, Duration::ZERO, 0),
        ] {
            let turns = WriteTurns::default();
            write(&turns, writer, bytes, time).await;
            tokio::time::sleep(pause).await;
            let seconds = seconds_of_large_writes(&turns, "careless").await;
            assert_eq!(seconds, expected, "{writer} took {time:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_tenant_has_written_alone_is_not_held_against_it_later() {
        let turns = WriteTurns::default();
        for _ in 0..10 {
            assert_eq!(seconds_of_large_writes(&turns, "careless").await, 0);
        }
        write(&turns, "quiet", 1000, SLOW).await;
        assert_eq!(seconds_of_large_writes(&turns, "careless").await, 4);
    }
}
