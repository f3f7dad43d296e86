//! Checks every request that grows the store against the size quota and the free disk space.
//!
//! The NOSPACE alarm itself is enforced at apply time, on all members alike. Invariant: bytes written since the last
//! size sample are added to it, so a burst cannot bypass the limit.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use parking_lot::Mutex;

use corten_proto::etcd::etcdserverpb::TxnRequest;
use corten_proto::exemption::Exemption;
use corten_store_core::Store;

/// Checks requests against the size quota and the free disk space. It caches the last sample of the store's size, with
/// the bytes that had been written by then.
#[derive(Default)]
pub(super) struct Quota {
    sample: Mutex<Option<Sample>>,
    /// The bytes of exempt deletions that this member has admitted since the store last had room, by the hash of their
    /// owner. `None` stands for all owners beyond `OWNERS_MAX`.
    shares: Mutex<HashMap<Option<u64>, u64>>,
}

#[derive(Clone, Copy)]
struct Sample {
    /// The bytes that the store's files and unflushed rows take. The size of the live rows is not used, because the
    /// quota is about the disk and that size is only an estimate.
    allocated: u64,
    /// The free bytes on the disk beyond its reserve, at the time of the sample.
    room: u64,
    written: u64,
}

/// How many bytes of disk each written byte takes before compaction: one in the log and one in a table file.
const DISK_PER_BYTE: u64 = 2;
/// After this many written bytes, the store and its disk are measured again, because another program may have filled
/// the disk. It is a small part of the space that the Raft log has preallocated.
const SAMPLE_EVERY_BYTES: u64 = 4 << 20;
/// The last bytes of room in the Raft log, which no client's request gets. They are for votes, alarms and the expiry of
/// leases, without which the member could not even serve reads.
const LOG_BYTES_KEPT: u64 = 1 << 20;
/// How many owners of exempt deletions get a share of their own. All further owners have one share together.
const OWNERS_MAX: usize = 10_000;

/// Whether a client's request of `cost` bytes may go into a Raft log that has `log_room` bytes left.
pub(super) fn fits_into_log(log_room: u64, cost: u64) -> bool {
    log_room >= LOG_BYTES_KEPT + cost
}

/// The bytes that a full store has left for transactions with this exemption. The store's size is `beyond_quota` bytes
/// above its quota, and its Raft log has `log_room` bytes left.
///
/// Renewals come all the time, so they stop first and leave room for deletions. Those leave room for plain deletes.
pub(super) fn exempt_room(exemption: Exemption, beyond_quota: u64, log_room: u64) -> u64 {
    let (beyond_quota_max, log_room_min): (u64, u64) = match exemption {
        Exemption::Renewal => (64 << 20, 32 << 20),
        Exemption::Deletion => (128 << 20, 8 << 20),
    };
    let above_quota = beyond_quota_max.saturating_sub(beyond_quota);
    above_quota.min(log_room.saturating_sub(log_room_min))
}

/// The key in the comparison that marks `txn` with `exemption`. It names the owner whose share the transaction uses.
pub(super) fn marked_key(txn: &TxnRequest, exemption: Exemption) -> &[u8] {
    let version = exemption.mark("").target_union;
    let mark = txn
        .compare
        .iter()
        .find(|compare| compare.target_union == version);
    mark.map_or(&[], |mark| &mark.key)
}

impl Quota {
    /// Charges an exempt deletion of `cost` bytes to `owner`, and returns whether the owner may still have that much.
    /// `room` bytes are left for such deletions.
    ///
    /// An owner may take only as much as it leaves. So the first gets at most half of the room, the next half of the
    /// rest, and so on.
    pub(super) fn take_share(&self, owner: &[u8], cost: u64, room: u64) -> bool {
        let mut shares = self.shares.lock();
        let hash = Some(BuildHasherDefault::<DefaultHasher>::default().hash_one(owner));
        let has_own_share = shares.len() < OWNERS_MAX || shares.contains_key(&hash);
        let taken = shares.entry(hash.filter(|_| has_own_share)).or_default();
        let fits = *taken + cost <= room.saturating_sub(cost);
        if fits {
            *taken += cost;
        }
        fits
    }

    /// Whether a request of `cost` bytes fits below the quota `limit` and into the `room` that the disk has left. A
    /// `limit` of zero means no quota. A store that has room is no longer full, so the shares then begin anew.
    pub(super) fn admits(
        &self,
        store: &Store,
        limit: u64,
        room: impl Fn() -> u64,
        cost: u64,
    ) -> bool {
        let fits = self.fits(store, limit, room, cost);
        if fits {
            self.shares.lock().clear();
        }
        fits
    }

    fn fits(&self, store: &Store, limit: u64, room: impl Fn() -> u64, cost: u64) -> bool {
        let mut sample = self.sample.lock();
        let fits = |sample: Sample| {
            let grown = store.written().saturating_sub(sample.written);
            let more = grown.saturating_add(cost);
            (limit == 0 || sample.allocated.saturating_add(more) <= limit)
                && more.saturating_mul(DISK_PER_BYTE) <= sample.room
        };
        // The cached sample plus the bytes written since is an upper estimate of the store's size. If the request fits
        // by that estimate, the store need not be measured again.
        let is_recent =
            |sample: &Sample| store.written().saturating_sub(sample.written) < SAMPLE_EVERY_BYTES;
        if sample.filter(is_recent).is_some_and(fits) {
            return true;
        }
        let now = Sample {
            // The written bytes are read before the size, so that concurrent writes are counted twice rather than not
            // at all.
            written: store.written(),
            allocated: store.size().allocated,
            room: room(),
        };
        *sample = Some(now);
        fits(now)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use corten_store_core::memory::MemoryBackend;

    use super::*;

    #[test]
    fn as_room_runs_out_renewals_stop_before_deletions_and_plain_deletes_last() {
        for (beyond_quota_mib, log_room_mib, expected) in [
            (0, 64, [true, true, true]),
            (0, 32, [false, true, true]),
            (0, 8, [false, false, true]),
            (0, 1, [false, false, false]),
            (64, 64, [false, true, true]),
            (128, 64, [false, false, true]),
        ] {
            let log_room = log_room_mib << 20;
            let admits = |exemption| exempt_room(exemption, beyond_quota_mib << 20, log_room) > 0;
            let admitted = [
                admits(Exemption::Renewal),
                admits(Exemption::Deletion),
                fits_into_log(log_room, 1),
            ];
            assert_eq!(admitted, expected, "{beyond_quota_mib}, {log_room_mib}");
        }
    }

    #[test]
    fn one_owner_takes_at_most_half_of_the_room_that_it_finds() {
        let quota = Quota::default();
        let mut room = 64;
        for (owner, expected) in [("a", 32), ("b", 16), ("a", 16), ("c", 8)] {
            while quota.take_share(owner.as_bytes(), 1, room) {
                room -= 1;
            }
            assert_eq!(room, expected, "{owner}");
        }
        let (store, _) = Store::open(Arc::new(MemoryBackend::new())).expect("opened");
        assert!(quota.admits(&store, 0, || u64::MAX, 1));
        assert!(
            quota.take_share(b"a", 1, room),
            "the store has had room again"
        );
    }

    #[test]
    fn the_quota_counts_bytes_written_since_the_last_sample() {
        let (store, mut writer) = Store::open(Arc::new(MemoryBackend::new())).expect("opened");
        let quota = Quota::default();
        let endless = || u64::MAX;
        assert!(quota.admits(&store, 0, endless, u64::MAX / 4));
        let free = 1000;
        let limit = store.size().allocated + free;
        assert!(quota.admits(&store, limit, endless, free));
        assert!(!quota.admits(&store, limit, endless, free + 1));
        assert!(Quota::default().admits(&store, 0, || 1000, 500));
        assert!(
            !Quota::default().admits(&store, 0, || 1000, 501),
            "the disk is near its end"
        );
        let mut round = writer.begin();
        let put = corten_proto::etcd::etcdserverpb::PutRequest {
            key: "k".into(),
            value: vec![1; 900].into(),
            ..Default::default()
        };
        let request = corten_proto::corten::store::v1::RaftRequest {
            command: Some(corten_proto::corten::store::v1::raft_request::Command::Put(
                put,
            )),
            ..Default::default()
        };
        let at = corten_store_core::Position { term: 1, index: 1 };
        round.apply(at, &request).expect("applied");
        round.commit().expect("committed");
        assert!(!quota.admits(&store, limit, endless, 500));
        assert!(
            quota.admits(&store, limit + 1000, endless, 500),
            "the limit was raised"
        );
    }
}
