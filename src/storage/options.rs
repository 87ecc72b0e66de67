//! The option sheet. Every line was measured; the ones that
//! would surprise say why.

use super::Error;
use super::background::BackgroundWork;
use super::keys::Family;
use crate::env::threads::giving_way;
use crate::types::NodeId;
use rocksdb::{
    BlockBasedOptions, Cache, DBCompressionType, DataBlockIndexType, Env, FlushOptions, Options,
    ReadOptions, WriteOptions,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

const MIB: usize = 1 << 20;
/// By which flushes and compactions write.
const WRITE_BYTES: u64 = 128 << 10;
/// Target size of a table file.
pub(super) const FILE_BYTES: usize = 32 * MIB;

/// Threads that flush, and that compact. RocksDB begins more if it wants more, and they would not give way.
const FLUSHES: i32 = 1;
const COMPACTIONS: i32 = 1;
/// At normal priority they starve the apply thread on small machines (pauses of 70-270 ms, not 13-28 ms). RocksDB's own low
/// priority is the lowest there is: beside busy neighbours a member could then write no more than a megabyte a second.
const NICE: i32 = 10;

/// Where nobody is served. More threads would need more memory.
const FILLING: &str = "max_background_flushes=2;max_background_compactions=1";
const MERGERS: u32 = 2;
const READ_AHEAD_BYTES: usize = MIB / 4;

/// Of RocksDB's own log there are two files of this size.
const LOG_BYTES: usize = 8 * MIB;

/// A search for the first row that is left steps over deleted ones, a few million a second: that of a queue's
/// consumer, or of the count index when it splits a segment. A file in which seven of eight of so many rows in a row are
/// deletions is rewritten at once.
const DELETED_ROWS_MAX: usize = 1024;

/// So many flushed files of `current`, or so many bytes, are merged into the rest, all of which is rewritten for it.
/// Every lookup asks the filter of each.
const FLUSHED_FILES: i32 = 12;
const FLUSHED_BYTES: u64 = 256 << 20;

/// What an operator or a test may choose. The defaults hold a million small keys in 300 MB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineOptions {
    /// Blocks, filters and indexes read from files.
    pub block_cache_bytes: usize,
    /// A family's writes are flushed to a file when they reach this.
    pub memtable_bytes: usize,
    /// For the simulator.
    pub background: BackgroundWork,
    /// Whether a member serves meanwhile. Then flushes and compactions take a processor only if nothing else wants it, and
    /// the files of `current` are merged as they come; else when [`Engine::merge`](super::Engine::merge) is called.
    pub serves: bool,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 64 * MIB,
            memtable_bytes: 16 * MIB,
            background: BackgroundWork::Concurrent,
            serves: true,
        }
    }
}

impl EngineOptions {
    /// For a look into a checkpoint: next to no memory.
    pub fn small() -> Self {
        Self {
            block_cache_bytes: MIB,
            memtable_bytes: MIB,
            background: BackgroundWork::Concurrent,
            serves: true,
        }
    }

    /// To fill a state that nobody reads yet.
    pub fn filling() -> Self {
        Self {
            block_cache_bytes: 16 * MIB,
            serves: false,
            ..Self::default()
        }
    }

    /// Makes memtables up to a quarter larger, by the member's id. Members write the same rows, and with one
    /// size all would flush them at the same moment, when no quorum's disks would be at leisure.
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
            &format!("{checksums};{background}"),
        )?;
        if !self.serves {
            options = with(&mut options, FILLING)?;
        }
        let env = Env::new().map_err(Error::engine("create an environment"))?;
        if self.serves {
            let mut env = env.clone();
            giving_way(NICE, move || {
                env.set_background_threads(COMPACTIONS);
                env.set_high_priority_background_threads(FLUSHES);
            });
        }
        options.set_env(&env);
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // Without a write-ahead log the families are consistent only if they are flushed together. A state that is filled is
        // of no use before all of it is there.
        options.set_atomic_flush(self.serves);
        options.set_max_background_jobs(FLUSHES + COMPACTIONS);
        // All files are opened at the start. So their statistics cost nothing then, and are not
        // skipped: without them the rows of every file that was there before count as none.
        options.set_max_open_files(-1);
        options.set_bytes_per_sync(MIB as u64);
        // The usual MiB would be out of the processor's cache before it is written.
        options.set_writable_file_max_buffer_size(WRITE_BYTES);
        if !self.serves {
            // Of the many files that are merged at the end each is read so far ahead.
            options.set_compaction_readahead_size(READ_AHEAD_BYTES);
            options.set_max_subcompactions(MERGERS);
        }
        // One thread writes.
        options.set_allow_concurrent_memtable_write(false);
        options.set_enable_write_thread_adaptive_yield(false);
        options.set_stats_dump_period_sec(0);
        // RocksDB's own log, `LOG`: without a size there is one file, which grows until the next start.
        options.set_max_log_file_size(LOG_BYTES);
        options.set_keep_log_file_num(2);
        Ok(options)
    }

    /// `history_floor`: versions that ended at or before it are dropped when files are rewritten.
    pub(super) fn family(
        &self,
        family: Family,
        cache: &Cache,
        history_floor: &Arc<AtomicI64>,
    ) -> Result<Options, Error> {
        let background = self.background.family_options(family);
        let mut options = with(&mut Options::default(), &background)?;
        let (memtable_bytes, memtables) = self.memtables(family);
        options.set_write_buffer_size(memtable_bytes);
        options.set_max_write_buffer_number(memtables);
        // Memtables are full by whole pieces of memory.
        options.set_arena_block_size(MIB / 4);
        options.set_target_file_size_base(FILE_BYTES as u64);
        options.set_max_bytes_for_level_base(128 * MIB as u64);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_disable_auto_compactions(!self.serves && family == Family::Current);
        if matches!(family, Family::Current | Family::Lease) {
            options.add_compact_on_deletion_collector_factory(
                DELETED_ROWS_MAX,
                DELETED_ROWS_MAX / 8 * 7,
                // However many of a whole file: few that lie far apart slow down no reader.
                0.0,
            );
        }
        match family {
            Family::Current => options = for_lookups(options)?,
            Family::History => drop_ended_versions(&mut options, history_floor),
            Family::Events | Family::Lease | Family::Meta => {}
        }
        options.set_block_based_table_factory(&table_format(family, cache));
        Ok(options)
    }

    /// How large a family's memtables are, and how many it may have.
    fn memtables(&self, family: Family) -> (usize, i32) {
        match family {
            Family::Lease | Family::Meta => (self.memtable_bytes.min(4 * MIB), 4),
            Family::Current | Family::Events | Family::History if self.serves => {
                (self.memtable_bytes, 4)
            }
            // Until its files are merged, each of them is asked for a key that is written again: so there are few.
            Family::Current => (self.memtable_bytes / 2 * 3, 3),
            // Their rows come in order.
            Family::Events | Family::History => (self.memtable_bytes / 2, 3),
        }
    }

    /// Not an LRU cache: that one is sharded so finely that a filter block of a big file exceeds a
    /// shard and is never cached (a get became 68 us).
    pub(super) fn cache(&self) -> Cache {
        Cache::new_hyper_clock_cache(self.block_cache_bytes, 0)
    }
}

/// `current`, where puts and gets look for keys.
fn for_lookups(mut options: Options) -> Result<Options, Error> {
    // Flushed files are soon merged into the rest, and all of that is rewritten: not compressed until then, and merged
    // a third as often as is usual.
    let mut levels = [DBCompressionType::Lz4; 7];
    levels[0] = DBCompressionType::None;
    options.set_compression_per_level(&levels);
    options.set_level_zero_file_num_compaction_trigger(FLUSHED_FILES);
    options.set_max_bytes_for_level_base(FLUSHED_BYTES);
    // A lookup asks this filter first. It has 26 bits for a row of 330 bytes: to add one to a larger filter is a miss
    // of the cache.
    options.set_memtable_prefix_bloom_ratio(0.01);
    options.set_memtable_whole_key_filtering(true);
    // A batch's keys come in order: each looks for its place from the one before it.
    with(
        &mut options,
        "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.0",
    )
}

/// `history`: versions that ended at or before the floor go whenever their file is rewritten.
fn drop_ended_versions(options: &mut Options, floor: &Arc<AtomicI64>) {
    let floor = Arc::clone(floor);
    options.set_compaction_filter(c"ended versions", move |_level, _key, row| {
        // The row begins with the revision at which the version ended. A row that is too short is left
        // for a reader to report: a filter has no way to.
        let ended = row
            .first_chunk::<8>()
            .map(|ended| i64::from_be_bytes(*ended));
        match ended {
            Some(ended) if ended <= floor.load(Ordering::Acquire) => {
                rocksdb::compaction_filter::Decision::Remove
            }
            _ => rocksdb::compaction_filter::Decision::Keep,
        }
    });
}

fn table_format(family: Family, cache: &Cache) -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_format_version(6);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    blocks.set_optimize_filters_for_memory(true);
    blocks.set_block_size(match family {
        Family::Current => 8 << 10,
        Family::Events => 32 << 10,
        Family::History => 16 << 10,
        Family::Lease | Family::Meta => 4 << 10,
    });
    if family == Family::Current {
        blocks.set_bloom_filter(10.0, false);
        blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    }
    blocks
}

/// Options that the Rust interface to RocksDB lacks.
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
