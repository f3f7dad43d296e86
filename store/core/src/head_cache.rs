//! Caches the latest version (the head) of recently written keys, which most writes and single-key reads need. A miss
//! goes to the backend.
//!
//! Invariant: a cached version is the latest of its key among all published revisions. Only the writer inserts, and it
//! inserts every version before publishing its revision. A reader at a published revision therefore finds the right
//! version, a later one (treated as a miss), or nothing.

use bytes::Bytes;
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};

use crate::{ids::Revision, read::Live};

/// The bytes of overhead that are charged for each entry of the cache of latest versions: a table slot, links and two
/// reference counts.
const ENTRY_BYTES: usize = 160;
/// The largest value, in bytes, that the cache of latest versions keeps. A larger value would evict many others to save
/// one backend lookup.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The number of shards in the cache of latest versions, so that readers of different keys do not contend for one lock.
const SHARDS: usize = 16;
/// The expected size in bytes of a cached entry, for choosing the initial capacity of the cache's table.
const ENTRY_BYTES_USUAL: usize = 1024;

/// A key's newest version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LatestVersion {
    pub(crate) modified: Revision,
    /// The key's value and metadata. `None` if the revision `modified` deleted the key.
    pub(crate) live: Option<Live>,
}

/// A cache of the latest version of recently written keys, limited by bytes.
pub(crate) struct HeadCache {
    cache: Cache<Bytes, LatestVersion, Size>,
}

#[derive(Clone)]
struct Size;

impl Weighter<Bytes, LatestVersion> for Size {
    fn weight(&self, key: &Bytes, head: &LatestVersion) -> u64 {
        (ENTRY_BYTES + key.len() + value_len(head)) as u64
    }
}

fn value_len(head: &LatestVersion) -> usize {
    head.live.as_ref().map_or(0, |live| live.value.len())
}

impl HeadCache {
    /// Creates an empty cache that holds up to about `bytes` bytes.
    pub(crate) fn new(bytes: usize) -> Self {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .estimated_items_capacity((bytes / ENTRY_BYTES_USUAL).max(SHARDS))
            .weight_capacity(bytes as u64)
            .build()
            .expect("both capacities are given");
        let cache = Cache::with_options(
            options,
            Size,
            quick_cache::DefaultHashBuilder::default(),
            quick_cache::sync::DefaultLifecycle::default(),
        );
        Self { cache }
    }

    /// The newest version of a key, if it is known and not newer than `at`.
    pub(crate) fn get(&self, key: &[u8], at: Revision) -> Option<LatestVersion> {
        self.cache.get(key).filter(|head| head.modified <= at)
    }

    /// Records `head` as the key's latest version. Only the writer calls this.
    pub(crate) fn set(&self, key: &Bytes, head: LatestVersion) {
        if value_len(&head) > VALUE_BYTES_MAX {
            self.cache.remove(key.as_ref());
            return;
        }
        // The key and the value are copied, because they are slices that would keep whole request messages in memory.
        let live = head.live.map(|live| Live {
            value: Bytes::copy_from_slice(&live.value),
            ..live
        });
        let head = LatestVersion { live, ..head };
        self.cache.insert(Bytes::copy_from_slice(key), head);
    }

    /// Lets the cache hold up to about `bytes` bytes from now on, and evicts what no longer fits.
    pub(crate) fn resize(&self, bytes: usize) {
        self.cache.set_capacity(bytes as u64);
    }

    /// Empties the cache after the backend's content was replaced.
    pub(crate) fn clear(&self) {
        self.cache.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LeaseId;

    fn head(modified: i64, len: usize) -> LatestVersion {
        let modified = Revision::new(modified);
        let live = Live {
            modified,
            created: modified,
            version: 1,
            lease: LeaseId::NONE,
            value: vec![0; len].into(),
        };
        LatestVersion {
            modified,
            live: Some(live),
        }
    }

    #[test]
    fn a_version_newer_than_the_read_is_a_miss() {
        let heads = HeadCache::new(1 << 20);
        let key = Bytes::from_static(b"k");
        heads.set(&key, head(7, 1));
        assert_eq!(heads.get(b"k", Revision::new(6)), None);
        assert_eq!(heads.get(b"k", Revision::new(7)), Some(head(7, 1)));
        heads.set(&key, head(9, 1));
        assert_eq!(heads.get(b"k", Revision::new(8)), None);
    }

    #[test]
    fn an_oversized_value_evicts_the_previous_version() {
        let heads = HeadCache::new(1 << 20);
        let key = Bytes::from_static(b"k");
        heads.set(&key, head(1, 1));
        heads.set(&key, head(2, VALUE_BYTES_MAX + 1));
        assert_eq!(heads.get(b"k", Revision::new(2)), None);
        // The second value is below `VALUE_BYTES_MAX`, but larger than one shard of this small cache may hold.
        let small = HeadCache::new(SHARDS * 1024);
        small.set(&key, head(3, 1));
        small.set(&key, head(4, 8 << 10));
        assert!(
            small
                .get(b"k", Revision::new(4))
                .is_none_or(|head| head.modified == Revision::new(4))
        );
    }
}
