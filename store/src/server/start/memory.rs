//! Gives a member its memory budget, and sizes its caches by its work.
//!
//! A cache pays off if there is much data or there are many requests. A member with little of both would only fill it
//! with objects that nobody reads again. The memtables keep their size, because smaller ones mean more compactions.
//!
//! Invariant: no cache exceeds its configured size, and each has that size at full load.

use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::tenants::{Budget, Ledger};
use corten_base::ticks;
use corten_store_core::Store;
use corten_store_services::offload::offload;
use tokio::time::Instant;

use crate::config::{Listen, Settings};
use crate::raft::member::Member;
use crate::raft::wal::{self, Wal};

/// How often the caches are sized, and the largest watch streams are ended if memory is short.
const INTERVAL: Duration = Duration::from_secs(1);
/// The bytes in the tables' files from which the block cache and the cache of newest versions have their full size.
const FULL_FILE_BYTES: u64 = 128 << 20;
/// The reads and writes per second from which those two caches have their full size. Below that, the lookups that a
/// smaller cache misses cost little CPU time in all.
const FULL_REQUESTS: u64 = 16_000;
/// The smallest size of those two caches in bytes. Each of their shards must hold a filter block or a large value.
const CACHE_BYTES_MIN: usize = 4 << 20;
/// The smallest size in bytes of the log's cache, which otherwise holds the writes of half a second. That is long
/// enough for an entry to be replicated and applied.
const LOG_CACHE_BYTES_MIN: usize = 2 << 20;
/// A rate that has fallen is forgotten by one part in this many each second, so by half in about 45 s.
const DECAY_PARTS: u64 = 64;

/// A number of requests and of written bytes: either totals, or rates per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Load {
    requests: u64,
    written_bytes: u64,
}

/// The sizes of a member's caches, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sizes {
    /// The cache of the newest versions of recently written keys.
    heads: usize,
    /// RocksDB's block cache.
    blocks: usize,
    /// The recent entries of the write-ahead log.
    log: usize,
}

/// Gives `member` its memory budget, and returns the task that looks after its memory until `stop`.
pub(super) fn tend(
    settings: &Settings,
    member: Arc<Member>,
    wal: Arc<Wal>,
    stop: Shutdown,
) -> impl Future<Output = ()> + use<> {
    // A member without a TCP port is a part of another role's process, whose memory it can neither judge nor free.
    let is_tcp = |listen: &Listen| matches!(listen, Listen::Tcp { .. });
    if settings.listen_client.iter().any(is_tcp) {
        let budget = Budget::new(Ledger::default(), None);
        member.engine().headroom().limit_to(budget);
    }
    let configured = Sizes {
        heads: settings.config.head_cache_bytes,
        blocks: settings.config.block_cache_bytes,
        log: wal::CACHE_BYTES,
    };
    run(configured, member, wal, stop)
}

async fn run(configured: Sizes, member: Arc<Member>, wal: Arc<Wal>, stop: Shutdown) {
    let mut tick = ticks::every(INTERVAL);
    let mut before = Load::total(member.engine().store());
    let mut measured_at = Instant::now();
    let mut rate = Load::default();
    loop {
        tokio::select! {
            biased;
            () = stop.wait() => return,
            _ = tick.tick() => {}
        }
        let total = Load::total(member.engine().store());
        rate = rate.follow(before, total, measured_at.elapsed());
        before = total;
        measured_at = Instant::now();
        let member = Arc::clone(&member);
        let wal = Arc::clone(&wal);
        let adjusted = offload(move || {
            member.engine().relieve_memory();
            let tables = member.jobs().tables();
            let sizes = configured.for_work(tables.file_bytes(), rate);
            member.engine().store().set_head_cache_bytes(sizes.heads);
            tables.resize_cache(sizes.blocks);
            wal.resize_cache(sizes.log);
        });
        if adjusted.await.is_err() {
            return;
        }
    }
}

impl Load {
    /// What `store` has done so far. Writes count by their revisions, because a transaction may have several puts.
    fn total(store: &Store) -> Self {
        Self {
            requests: store.revision().get().unsigned_abs() + store.operations().ranges,
            written_bytes: store.written(),
        }
    }

    /// The rate that follows this one, if the totals went from `before` to `now` in the time `elapsed`. It rises at
    /// once and falls slowly, so that a cache survives the pauses of a load.
    fn follow(self, before: Self, now: Self, elapsed: Duration) -> Self {
        let millis = u64::try_from(elapsed.max(INTERVAL).as_millis()).unwrap_or(u64::MAX);
        let follow = |rate: u64, before: u64, now: u64| {
            let current = now.saturating_sub(before).saturating_mul(1000) / millis;
            current.max(rate - rate.div_ceil(DECAY_PARTS))
        };
        Self {
            requests: follow(self.requests, before.requests, now.requests),
            written_bytes: follow(self.written_bytes, before.written_bytes, now.written_bytes),
        }
    }
}

impl Sizes {
    /// The part of these sizes that a member needs whose tables have `file_bytes`, at the load `rate`.
    fn for_work(self, file_bytes: u64, rate: Load) -> Self {
        let by_data = file_bytes.min(FULL_FILE_BYTES) * 100 / FULL_FILE_BYTES;
        let by_requests = rate.requests.min(FULL_REQUESTS) * 100 / FULL_REQUESTS;
        let percent = by_data.max(by_requests) as usize;
        let part = |full: usize| {
            (full.saturating_mul(percent) / 100)
                .max(CACHE_BYTES_MIN)
                .min(full)
        };
        let half_a_second = usize::try_from(rate.written_bytes / 2).unwrap_or(usize::MAX);
        Self {
            heads: part(self.heads),
            blocks: part(self.blocks),
            log: half_a_second.max(LOG_CACHE_BYTES_MIN).min(self.log),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(requests: u64, written_mib: u64) -> Load {
        Load {
            requests,
            written_bytes: written_mib << 20,
        }
    }

    fn sizes([heads, blocks, log]: [usize; 3]) -> Sizes {
        Sizes {
            heads: heads << 20,
            blocks: blocks << 20,
            log: log << 20,
        }
    }

    #[test]
    fn caches_grow_with_the_data_or_the_load_up_to_their_configured_size() {
        for (what, configured, file_mib, rate, expected) in [
            ("idle", [32, 32, 16], 1, load(0, 0), [4, 4, 2]),
            (
                "a small cluster at work",
                [32, 32, 16],
                20,
                load(4_000, 8),
                [8, 8, 4],
            ),
            ("full load", [32, 32, 16], 1, load(20_000, 60), [32, 32, 16]),
            (
                "much data",
                [32, 1024, 16],
                20_000,
                load(0, 0),
                [32, 1024, 2],
            ),
            ("small settings", [1, 0, 16], 1, load(0, 0), [1, 0, 2]),
        ] {
            let found = sizes(configured).for_work(file_mib << 20, rate);
            assert_eq!(found, sizes(expected), "{what}");
        }
    }

    #[test]
    fn a_rate_rises_at_once_and_falls_slowly_to_zero() {
        let total = load(12_800, 128);
        let mut rate = Load::default().follow(Load::default(), total, 2 * INTERVAL);
        assert_eq!(rate, load(6_400, 64));
        rate = rate.follow(total, total, INTERVAL);
        assert_eq!(rate, load(6_300, 63));
        for _ in 0..1_200 {
            rate = rate.follow(total, total, INTERVAL);
        }
        assert_eq!(rate, Load::default());
    }
}
