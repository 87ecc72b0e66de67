//! Fits a family's new tables to the length of its keys, so that their indexes stay small.
//!
//! A table's index has one key for each block. RocksDB shortens that key, but it can't if the block ends between keys
//! with a long common prefix, such as two versions of one key. It holds the whole index in memory several times while it
//! writes a table, and once to read it. With the usual layout, keys of 10 kB get a block each, and compress so well that
//! gigabytes of them fit in one table. So long keys get larger blocks, and the longest aren't compressed.
//!
//! Each table describes its own layout, so every release can read any mix of them.

use super::engine::LEVELS;
use super::options::block_bytes;
use super::{Engine, Error, Family};
use rocksdb::properties;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Keys up to this length use the usual layout.
pub(super) const SHORT_KEY_BYTES_MAX: usize = 512;
/// Tables with longer keys than this aren't compressed. The limit on a table's size then also limits its number of
/// blocks, and so its index.
///
/// This costs little space: such keys are larger than their values, and a block still stores a common prefix only once
/// for every 16 keys.
const COMPRESSED_KEY_BYTES_MAX: usize = 2 << 10;
const KEYS_PER_BLOCK: usize = 128;
/// At this size, a table of 64 KiB keys has an index of up to 4 MiB.
const BLOCK_BYTES_MAX: usize = 512 << 10;
/// A level with fewer bytes of keys is ignored when choosing a layout. It can't have a large index, and larger blocks
/// would slow down reads of the other levels.
const LEVEL_KEY_BYTES_MIN: usize = 4 << 20;
/// How many bytes are written between two checks of the layouts. While all layouts are the usual one, only long keys
/// count.
const CHECK_BYTES: usize = 1 << 20;

/// The layout of one family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// The key length that this layout suits, rounded up to a power of two. 0 means the usual layout.
    long_key_bytes: usize,
}

#[derive(Default)]
pub(super) struct Layouts {
    /// In the order of [`Family::ALL`].
    in_use: [AtomicUsize; 5],
    unchecked_bytes: AtomicUsize,
}

impl Layouts {
    pub(super) fn new(in_use: [Layout; 5]) -> Self {
        Self {
            in_use: in_use.map(|it| it.long_key_bytes.into()),
            unchecked_bytes: 0.into(),
        }
    }

    pub(super) fn is_usual(&self, family: Family) -> bool {
        self.in_use[family.position()].load(Relaxed) == 0
    }
}

impl Layout {
    fn for_keys_of(bytes: usize) -> Self {
        let rounded = bytes.min(BLOCK_BYTES_MAX / KEYS_PER_BLOCK);
        let long_key_bytes = match bytes {
            ..=SHORT_KEY_BYTES_MAX => 0,
            _ => rounded.next_power_of_two(),
        };
        Self { long_key_bytes }
    }

    /// The names and values of RocksDB's options.
    pub(super) fn options(self, family: Family) -> [(&'static str, String); 4] {
        // Only the index keys at restart points are stored in full, so a longer interval repeats a common prefix less
        // often.
        let (block_bytes, restart_interval) = match self.long_key_bytes {
            0 => (block_bytes(family), 1),
            bytes => (bytes * KEYS_PER_BLOCK, 16),
        };
        // The first arm has RocksDB's defaults. The second turns compression off on every level. It also lets fewer
        // flushed files wait for a compaction, because a cursor holds a block of each file in memory.
        let (compressed_bytes_max, slowing_files, stopping_files) = match self.long_key_bytes {
            ..=COMPRESSED_KEY_BYTES_MAX => (896, 20, 36),
            _ => (0, 14, 16),
        };
        [
            ("level0_slowdown_writes_trigger", slowing_files.to_string()),
            ("level0_stop_writes_trigger", stopping_files.to_string()),
            (
                "block_based_table_factory",
                format!(
                    "{{block_size={block_bytes};index_block_restart_interval={restart_interval}}}"
                ),
            ),
            (
                "compression_opts",
                format!("{{max_compressed_bytes_per_kb={compressed_bytes_max}}}"),
            ),
        ]
    }
}

impl Engine {
    /// The layouts that suit the present tables. Reads nothing from disk.
    pub(super) fn suitable_layouts(&self) -> Result<[Layout; 5], Error> {
        let mut layouts = <[Layout; 5]>::default();
        // The other families' keys don't contain user keys.
        for family in [Family::Current, Family::History, Family::Lease] {
            let mut longest = 0;
            // Each level counts by itself, so that a burst of long keys isn't hidden by many older, short ones.
            for level in 0..LEVELS {
                let name = properties::aggregated_table_properties_at_level(level);
                let totals = self.db.property_value_cf(&self.family(family), &name);
                let totals = totals.map_err(Error::engine("read a property"))?;
                longest = longest.max(totals.and_then(|it| key_bytes(&it)).unwrap_or(0));
            }
            layouts[family.position()] = Layout::for_keys_of(longest);
        }
        Ok(layouts)
    }

    /// Call this for each write. It costs nothing while all keys are short.
    pub(super) fn adapt_layouts(&self, bytes: usize, long_key_bytes: usize) -> Result<(), Error> {
        let layouts = &self.layouts;
        let bytes = match Family::ALL.into_iter().all(|it| layouts.is_usual(it)) {
            true => long_key_bytes,
            false => bytes,
        };
        if layouts.unchecked_bytes.fetch_add(bytes, Relaxed) + bytes < CHECK_BYTES {
            return Ok(());
        }
        layouts.unchecked_bytes.store(0, Relaxed);
        for (family, layout) in Family::ALL.into_iter().zip(self.suitable_layouts()?) {
            let before = layouts.in_use[family.position()].swap(layout.long_key_bytes, Relaxed);
            if before != layout.long_key_bytes {
                let options = layout.options(family);
                let options = options.each_ref().map(|(name, it)| (*name, it.as_str()));
                // If the disk is full, RocksDB can't save the options to its file, but they still take effect.
                if let Err(error) = self.set_options(family, &options) {
                    tracing::warn!(%error, "cannot save the new layout of the tables");
                }
            }
        }
        Ok(())
    }
}

/// The typical length of a key, from the totals of a level's tables, which look like `# entries=7; raw key size=91; …`.
///
/// This is the larger of two averages: of all keys, and of the keys in the indexes. The second reveals long keys among
/// many short ones.
fn key_bytes(totals: &str) -> Option<usize> {
    let total = |name: &str| -> Option<usize> {
        let field = totals.split("; ").find(|it| it.starts_with(name))?;
        field.rsplit_once('=')?.1.parse().ok()
    };
    let keys = total("raw key size=").filter(|it| *it >= LEVEL_KEY_BYTES_MIN)?;
    let indexed = total("index block size")?.checked_div(total("# data blocks=")?)?;
    Some(indexed.max(keys.checked_div(total("# entries=")?)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{BackgroundWork, EngineOptions};
    use std::path::Path;

    const KEYS_BYTES: usize = 16 << 20;

    fn open(dir: &Path) -> Engine {
        let options = EngineOptions {
            background: BackgroundWork::Awaited,
            ..EngineOptions::small()
        };
        Engine::open(dir, &options).unwrap()
    }

    /// Puts or deletes `KEYS_BYTES` of keys, which differ at their start or at their end.
    fn write(engine: &Engine, length: usize, is_prefix_shared: bool, is_put: bool) {
        for number in 0..KEYS_BYTES / length {
            let mut key = [vec![b'k'; length - 8], number.to_be_bytes().into()].concat();
            key.rotate_right(if is_prefix_shared { 0 } else { 8 });
            let mut batch = engine.batch();
            match is_put {
                true => batch.put(Family::Current, &key, b"row"),
                false => batch.delete(Family::Current, &key),
            }
            engine.write(batch).unwrap();
        }
    }

    fn index_bytes(engine: &Engine) -> usize {
        let (family, name) = (Family::Current, properties::AGGREGATED_TABLE_PROPERTIES);
        engine.rewrite(family).unwrap();
        let totals = engine.db.property_value_cf(&engine.family(family), name);
        let totals = totals.unwrap().unwrap();
        let field = totals.split("; ").find(|it| it.starts_with("index block"));
        field.unwrap().rsplit_once('=').unwrap().1.parse().unwrap()
    }

    #[test]
    fn index_of_long_keys_is_a_small_part_of_them_even_after_a_restart() {
        for (length, is_prefix_shared) in [(2000, false), (10_000, true), (64 << 10, false)] {
            let dir = tempfile::tempdir().unwrap();
            let engine = open(dir.path());
            write(&engine, length, is_prefix_shared, true);
            assert!(index_bytes(&engine) < KEYS_BYTES / 100, "{length}");
            drop(engine);

            let engine = open(dir.path());
            assert!(index_bytes(&engine) < KEYS_BYTES / 100, "{length}");
            // The view keeps each key's row next to its tombstone.
            let _view = engine.view();
            write(&engine, length, is_prefix_shared, false);
            let bytes = index_bytes(&engine);
            assert!(
                bytes <= KEYS_BYTES * length / (200 << 10),
                "{length}: {bytes}"
            );
        }
    }

    #[test]
    fn flushed_files_of_ascending_long_keys_are_merged() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        write(&engine, 64 << 10, false, true);
        let before = engine.files(Family::Current).unwrap();
        assert!(engine.merge_small_files(Family::Current).unwrap());
        assert!(engine.files(Family::Current).unwrap() <= before - 3);
    }

    #[test]
    fn usual_layout_returns_once_the_long_keys_are_gone() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let is_usual = || engine.layouts.is_usual(Family::Current);
        write(&engine, 10_000, true, true);
        assert!(!is_usual());
        write(&engine, 10_000, true, false);
        engine.rewrite(Family::Current).unwrap();
        let mut batch = engine.batch();
        batch.put(Family::Current, b"short", &vec![0; CHECK_BYTES]);
        engine.write(batch).unwrap();
        assert!(is_usual());
        engine.rewrite(Family::Current).unwrap();
        assert!(engine.file_bytes(Family::Current).unwrap() < 100_000);
    }
}
