//! RocksDB's options. Every setting was measured, and the surprising ones are explained.

use super::Error;
use super::background::BackgroundWork;
use super::ballast::Ballast;
use super::filters::Filters;
use super::keys::Family;
use super::layout::Layout;
use quorate_base::env::threads::with_low_priority;
use quorate_base::types::NodeId;
use rocksdb::{
    BlockBasedOptions, Cache, DBCompressionType, DataBlockIndexType, Env, FlushOptions, Options,
    ReadOptions, WriteOptions,
};
use std::sync::Arc;

const MIB: usize = 1 << 20;
/// The size of the write buffer for flushes and compactions.
const WRITE_BYTES: u64 = 128 << 10;
/// Target size of a table file.
pub(crate) const FILE_BYTES: usize = 32 * MIB;
/// Makes a table's index count toward `FILE_BYTES`. This bounds the index when a family has some long keys, but too few
/// to switch to a [`Layout`] for long keys.
const INDEX_COUNTS: &str = "target_file_size_is_upper_bound=true";

/// The numbers of flush and compaction threads. They must cover what RocksDB needs, or it would start more threads
/// itself, at normal priority.
const FLUSHES: i32 = 1;
const COMPACTIONS: i32 = 1;
/// The nice value of compactions. At normal priority, background threads starve the apply thread on small machines (pauses
/// of 70-270 ms instead of 13-28 ms). RocksDB's built-in low-priority setting goes too far: it uses the lowest possible
/// priority, which limits a member to about 1 MB of writes per second when other processes keep the machine busy.
const COMPACTION_NICE: i32 = 10;
/// The nice value of flushes. It is lower, because writes and shutdowns wait for flushes, and flushing large values
/// costs as much as applying them. At 10, other busy processes stall writes and shutdowns for seconds.
const FLUSH_NICE: i32 = 4;

/// Background threads for a store that isn't serving. More threads would need more memory.
const FILLING: &str = "max_background_flushes=2;max_background_compactions=1";
const MERGERS: u32 = 2;
const READ_AHEAD_BYTES: usize = MIB / 4;

/// The maximum size of each of RocksDB's two info log files.
const LOG_BYTES: usize = 8 * MIB;

/// RocksDB replaces the MANIFEST once it has this size and is also twice as large as its replacement would be. The
/// default limit is 1 GiB, and checks and snapshots would read all that into memory.
pub(super) const MANIFEST_BYTES: usize = MIB;
const MANIFEST_GROWTH: &str = "max_manifest_space_amp_pct=100";

/// A file is compacted immediately if 7/8 of any run of this many rows are tombstones. A seek to the first live row has
/// to skip tombstones, at a few million per second. That slows down clients that consume a queue of keys, and the count
/// index when it splits a segment.
const DELETED_ROWS_MAX: usize = 1024;

/// `current` is compacted when it has this many flushed files, or this many bytes in them. This is a trade-off: each
/// compaction rewrites the whole family, but until it runs, every lookup has to check each flushed file's filter.
const FLUSHED_FILES: i32 = 12;
const FLUSHED_BYTES: u64 = 256 << 20;

/// The settings that an operator or a test can change.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// The size of the cache for data blocks, filters and indexes.
    pub block_cache_bytes: usize,
    /// The memtable size at which a column family's writes are flushed to a file.
    pub memtable_bytes: usize,
    /// Whether calls wait for flushes and compactions. Only the simulator changes this.
    pub background: BackgroundWork,
    /// Whether a member is serving from this engine. If so, flushes and compactions run at low priority, and `current`
    /// is compacted continuously. Otherwise it is compacted only by [`Engine::merge`](super::Engine::merge).
    pub serves: bool,
    /// Whether compactions wait for [`Engine::pause_compactions`](super::Engine::pause_compactions) to allow them.
    pub starts_paused: bool,
    /// The file that the engine takes space from if the disk is full. Only a member's own state has one.
    pub ballast: Option<Ballast>,
    /// Whether a checkpoint needs room for a copy of the tables.
    pub lacks_hard_links: bool,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 64 * MIB,
            memtable_bytes: 16 * MIB,
            background: BackgroundWork::Concurrent,
            serves: true,
            starts_paused: false,
            ballast: None,
            lacks_hard_links: false,
        }
    }
}

impl EngineOptions {
    /// Options that use very little memory, for inspecting a checkpoint.
    pub fn small() -> Self {
        Self {
            block_cache_bytes: MIB,
            memtable_bytes: MIB,
            ..Self::default()
        }
    }

    /// Options for bulk loading a state that has no readers yet.
    pub fn filling() -> Self {
        Self {
            block_cache_bytes: 16 * MIB,
            serves: false,
            ..Self::default()
        }
    }

    /// Makes memtables up to a quarter larger, depending on the member's ID. All members write the same rows, so with
    /// equal sizes they would flush at the same moment, and every quorum would be waiting for busy disks.
    pub fn stagger_flushes(&mut self, member: NodeId) {
        let quarter = self.memtable_bytes / 4;
        let more = member % u64::try_from(quarter).unwrap_or(u64::MAX).max(1);
        self.memtable_bytes += usize::try_from(more).unwrap_or(0);
    }

    pub(super) fn database(&self) -> Result<Options, Error> {
        let checksums = "file_checksum_gen_factory=FileChecksumGenCrc32cFactory";
        let background = self.background.database_options();
        let mut options = with(
            &mut Options::default(),
            &format!("{checksums};{MANIFEST_GROWTH};{background}"),
        )?;
        if !self.serves {
            options = with(&mut options, FILLING)?;
        }
        let env = Env::new().map_err(Error::engine("create an environment"))?;
        if self.serves {
            let mut env = env.clone();
            with_low_priority(COMPACTION_NICE, || env.set_background_threads(COMPACTIONS));
            with_low_priority(FLUSH_NICE, || {
                env.set_high_priority_background_threads(FLUSHES);
            });
        }
        options.set_env(&env);
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // Without a write-ahead log, the families are consistent only if they are flushed together. A bulk load doesn't
        // need that, because its state is useless until it is complete.
        options.set_atomic_flush(self.serves);
        options.set_max_background_jobs(FLUSHES + COMPACTIONS);
        // Open all files at startup. Loading their statistics then costs nothing extra, so leave that enabled. Without
        // statistics, RocksDB would estimate zero rows for every existing file.
        options.set_max_open_files(-1);
        options.set_bytes_per_sync(MIB as u64);
        // With the default buffer of 1 MiB, data would be evicted from the CPU cache before it is written to the file.
        options.set_writable_file_max_buffer_size(WRITE_BYTES);
        if !self.serves {
            // The final compaction merges many files, and reads this far ahead in each.
            options.set_compaction_readahead_size(READ_AHEAD_BYTES);
            options.set_max_subcompactions(MERGERS);
        }
        // There is only one writer thread.
        options.set_allow_concurrent_memtable_write(false);
        options.set_enable_write_thread_adaptive_yield(false);
        options.set_stats_dump_period_sec(0);
        // Without a size limit, RocksDB's info log (`LOG`) grows until the next restart.
        options.set_max_log_file_size(LOG_BYTES);
        options.set_keep_log_file_num(2);
        options.set_max_manifest_file_size(MANIFEST_BYTES);
        Ok(options)
    }

    pub(super) fn family(
        &self,
        family: Family,
        layout: Layout,
        cache: &Cache,
        filters: &Arc<Filters>,
    ) -> Result<Options, Error> {
        let background = self.background.family_options(family);
        let mut options = with(&mut Options::default(), &background)?;
        let (memtable_bytes, memtables) = self.memtables(family);
        options.set_write_buffer_size(memtable_bytes);
        options.set_max_write_buffer_number(memtables);
        // Use small arena blocks, because RocksDB counts a memtable's size in whole blocks.
        options.set_arena_block_size(MIB / 4);
        options.set_target_file_size_base(FILE_BYTES as u64);
        options.set_max_bytes_for_level_base(128 * MIB as u64);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_disable_auto_compactions(
            self.starts_paused || (!self.serves && family == Family::Current),
        );
        if matches!(family, Family::Current | Family::Lease) {
            options.add_compact_on_deletion_collector_factory(
                DELETED_ROWS_MAX,
                DELETED_ROWS_MAX / 8 * 7,
                // Ignore the ratio of tombstones in the whole file, because scattered ones don't slow down readers.
                0.0,
            );
        }
        if family == Family::Current {
            options = for_lookups(options)?;
        }
        options.set_block_based_table_factory(&table_format(family, cache));
        if family == Family::Events {
            // Keep two large values from sharing a block, because reading either would decompress the whole block.
            options = with(
                &mut options,
                "block_based_table_factory={block_size_deviation=50}",
            )?;
        }
        let layout = layout
            .options(family)
            .map(|(name, it)| format!("{name}={it}"));
        options = with(
            &mut options,
            &format!("{INDEX_COUNTS};{}", layout.join(";")),
        )?;
        filters.install(family, &mut options);
        Ok(options)
    }

    /// Returns the size and maximum number of a family's memtables.
    pub(super) fn memtables(&self, family: Family) -> (usize, i32) {
        match family {
            Family::Lease | Family::Meta => (self.memtable_bytes.min(4 * MIB), 4),
            Family::Current | Family::Events | Family::History if self.serves => {
                (self.memtable_bytes, 4)
            }
            // Until the final merge, overwriting a key searches every file. Larger memtables mean fewer files.
            Family::Current => (self.memtable_bytes / 2 * 3, 3),
            // These rows arrive in key order, so small memtables are enough.
            Family::Events | Family::History => (self.memtable_bytes / 2, 3),
        }
    }

    /// Creates the block cache, as a clock cache. The LRU cache's shards are too small for a large file's filter block,
    /// so that block was never cached, which slowed a get to 68 us.
    pub(super) fn cache(&self) -> Cache {
        Cache::new_hyper_clock_cache(self.block_cache_bytes, 0)
    }
}

/// Tunes `current` for the point lookups of puts and gets.
fn for_lookups(mut options: Options) -> Result<Options, Error> {
    // Flushed files are soon compacted, which rewrites the rest of the family too. So leave them uncompressed, and
    // compact a third as often as RocksDB's default.
    let mut levels = [DBCompressionType::Lz4; 7];
    levels[0] = DBCompressionType::None;
    options.set_compression_per_level(&levels);
    options.set_level_zero_file_num_compaction_trigger(FLUSHED_FILES);
    options.set_max_bytes_for_level_base(FLUSHED_BYTES);
    // A lookup checks the memtable's Bloom filter first. This ratio gives 26 bits per 330-byte row. With a larger
    // filter, each insert would miss the CPU cache.
    options.set_memtable_prefix_bloom_ratio(0.01);
    options.set_memtable_whole_key_filtering(true);
    // A batch's keys are sorted, so each insert starts its search from the previous key.
    with(
        &mut options,
        "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.0",
    )
}

fn table_format(family: Family, cache: &Cache) -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_format_version(6);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    blocks.set_optimize_filters_for_memory(true);
    if family == Family::Current {
        blocks.set_bloom_filter(10.0, false);
        blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    }
    blocks
}

/// The size of a block in the usual [`Layout`].
pub(super) fn block_bytes(family: Family) -> usize {
    match family {
        Family::Current | Family::Events => 8 << 10,
        Family::History => 16 << 10,
        Family::Lease | Family::Meta => 4 << 10,
    }
}

/// Sets options that RocksDB's Rust bindings don't expose.
fn with(options: &mut Options, more: &str) -> Result<Options, Error> {
    options
        .get_options_from_string(more)
        .map_err(Error::engine("set an option"))
}

pub(super) fn unlogged() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

pub(super) fn wait_for_flush() -> FlushOptions {
    let mut options = FlushOptions::default();
    options.set_wait(true);
    options
}

pub(super) fn durable_only() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(rocksdb::ReadTier::Persisted);
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_have_memtables_of_different_sizes() {
        let usual = EngineOptions::default().memtable_bytes;
        let sizes = [1 << 20, 2 << 20, u64::MAX].map(|member| {
            let mut options = EngineOptions::default();
            options.stagger_flushes(member);
            options.memtable_bytes
        });
        assert!(sizes.is_sorted_by(|a, b| a < b), "{sizes:?}");
        assert!(sizes[0] > usual && sizes[2] < usual / 4 * 5, "{sizes:?}");
    }
}
