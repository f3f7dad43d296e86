//! The RocksDB options of the store's tables, and the reasons for them.
//!
//! None of these options changes which data is stored. Invariant: all column families of a database share one block
//! cache and one memtable budget.

use corten_store_core::backend::{Keyspace, REVISION_BYTES};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    LruCacheOptions, Options, SliceTransform,
};

/// The sizes of RocksDB's memory buffers, which an operator may want to change.
#[derive(Clone)]
pub(crate) struct RocksOptions {
    /// The size in bytes of the block cache, which keeps blocks of SST files uncompressed in memory.
    pub(crate) cache_bytes: usize,
    /// How many bytes of rows are kept in memtables before they are flushed. This also bounds what a restart replays.
    pub(crate) memtable_bytes: usize,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 32 << 20,
            memtable_bytes: 32 << 20,
        }
    }
}

impl RocksOptions {
    pub(super) fn database(&self) -> Options {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // All column families are flushed together. RocksDB's own WAL is off, so a crash after a flush of only one
        // column family would leave write batches half stored.
        options.set_atomic_flush(true);
        options.set_max_background_jobs(2);
        // Incremental syncs spread the write-back, so that the WAL fsync does not wait behind a burst of table writes.
        // Direct I/O is not used: compactions reread fresh files, and with direct I/O each such read went to the disk
        // (docs/record/benchmarks.md).
        options.set_bytes_per_sync(1 << 20);
        options.set_db_write_buffer_size(self.memtable_bytes);
        options.set_keep_log_file_num(2);
        options.set_stats_dump_period_sec(0);
        // Only errors are logged. RocksDB writes warnings while it holds the mutex that property reads need, so on a
        // stalled disk a warning would block metrics and status calls.
        options.set_log_level(rocksdb::LogLevel::Error);
        options
    }

    pub(super) fn block_cache(&self) -> Cache {
        let mut lru = LruCacheOptions::default();
        lru.set_capacity(self.cache_bytes);
        // The cache has only four shards, because a block that is larger than a shard is read and decompressed for each
        // lookup. By default a shard would have 512 KiB, less than the filter of a full SST file.
        lru.set_num_shard_bits(2);
        Cache::new_lru_cache_opts(&lru)
    }

    /// The descriptors of all column families, which share the block cache `cache`. `merging` enables background
    /// compaction.
    pub(super) fn families(&self, cache: &Cache, merging: bool) -> Vec<ColumnFamilyDescriptor> {
        let family = |space: Keyspace| {
            let mut blocks = BlockBasedOptions::default();
            blocks.set_block_cache(cache);
            // Index and filters count against the cache, so that memory stays bounded when the data grows.
            blocks.set_cache_index_and_filter_blocks(true);
            blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
            // The index is split into partitions that are cached separately. Kubernetes API objects compress so well
            // that one SST file holds very many rows, and its index reaches megabytes.
            blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
            blocks.set_pin_top_level_index_and_filter(true);
            blocks.set_block_size(16 << 10);
            blocks.set_format_version(5);
            let mut options = Options::default();
            options.set_compression_type(DBCompressionType::Lz4);
            options.set_bottommost_compression_type(DBCompressionType::Zstd);
            // This sets zstd compression level 1. The other arguments are the defaults.
            options.set_bottommost_compression_options(-14, 1, 0, 0, true);
            options.set_write_buffer_size(self.memtable_bytes);
            options.set_disable_auto_compactions(!merging);
            if space == Keyspace::Key {
                filter_by_key(&mut options, &mut blocks);
            }
            // The base level is sized to about what level 0 holds when it is compacted. With the default of 256 MiB,
            // each compaction would rewrite up to that much, which is gigabytes before compression.
            options.set_max_bytes_for_level_base(self.memtable_bytes as u64);
            // Writes are spread over all keys, so each compaction into the last level rewrites about all of that level,
            // with zstd. With the default multiplier of 10, that was 40 % of a member's CPU time at 150,000 pods. The
            // smaller multiplier costs a fifth more space on disk.
            options.set_max_bytes_for_level_multiplier(4.0);
            options.set_target_file_size_base(32 << 20);
            options.set_block_based_table_factory(&blocks);
            ColumnFamilyDescriptor::new(space.name(), options)
        };
        // The default column family stays empty. But after a full disk, RocksDB accepts writes again only when the
        // largest memtable of any column family would fit.
        let mut unused = Options::default();
        unused.set_write_buffer_size(self.memtable_bytes);
        let default = ColumnFamilyDescriptor::new(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, unused);
        Keyspace::ALL
            .into_iter()
            .map(family)
            .chain([default])
            .collect()
    }
}

/// The bits per entry of the Bloom filters over stored keys, which gives about 1 % false positives.
const FILTER_BITS: f64 = 10.0;
/// The fraction of a memtable's memory that its prefix Bloom filter takes.
const MEMTABLE_FILTER: f64 = 0.05;

/// Configures prefix Bloom filters on the user key, so that the first write of a key reads no file.
fn filter_by_key(options: &mut Options, blocks: &mut BlockBasedOptions) {
    let all_versions =
        SliceTransform::create("corten.versions-of-key", key_part, Some(has_revision));
    options.set_prefix_extractor(all_versions);
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER);
    blocks.set_bloom_filter(FILTER_BITS, false);
    blocks.set_whole_key_filtering(false);
}

/// Returns a row's key without its revision suffix. Exactly the versions of one user key share this prefix.
pub(super) fn key_part(row: &[u8]) -> &[u8] {
    &row[..row.len().saturating_sub(REVISION_BYTES)]
}

fn has_revision(row: &[u8]) -> bool {
    row.len() > REVISION_BYTES
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;

    #[test]
    fn a_repeated_lookup_reads_no_block_however_large_the_index_is() {
        let dir = tempfile::tempdir().expect("a directory");
        let options = RocksOptions {
            cache_bytes: 1 << 20,
            memtable_bytes: 128 << 20,
        };
        let db = rocksdb::DB::open_cf_descriptors(
            &options.database(),
            &dir,
            options.families(&options.block_cache(), false),
        );
        let db = db.expect("a database");
        let keys = db.cf_handle(Keyspace::Key.name()).expect("a column family");
        // Each row fills a whole data block, so the SST file's index grows to 1.2 MB. The top level of that index,
        // which is pinned in the block cache, must still leave room for other blocks in its cache shard.
        let key = |number| format!("{number:0300}revision");
        for number in 0..4000 {
            db.put_cf(keys, key(number), [0; 16 << 10])
                .expect("written");
        }
        // Force a compaction that rewrites the SST file, because a file that comes straight from a flush keeps its
        // whole index pinned in the cache.
        let mut rewrite = rocksdb::CompactOptions::default();
        rewrite.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
        db.compact_range_cf_opt(keys, None::<&[u8]>, None::<&[u8]>, &rewrite);
        set_perf_stats(PerfStatsLevel::EnableCount);
        let blocks_read = || {
            let mut counters = PerfContext::default();
            counters.reset();
            assert!(db.get_cf(keys, key(500)).expect("read").is_some());
            counters.metric(PerfMetric::BlockReadCount)
        };
        assert!(blocks_read() > 0);
        assert_eq!(blocks_read(), 0);
    }
}
