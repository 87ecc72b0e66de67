//! Changes how much memory an open engine uses.

use super::{Engine, EngineOptions, Error, Family};

impl Engine {
    /// Adopts the sizes in `options`. The block cache shrinks as it loads new blocks, and the memtables with the next
    /// writes. Uses the disk only if the size of the memtables changes.
    pub fn resize(&self, options: &EngineOptions) -> Result<(), Error> {
        let mut memtable_bytes = self.memtable_bytes.lock();
        // Clones share one cache.
        self.cache.clone().set_capacity(options.block_cache_bytes);
        if *memtable_bytes == options.memtable_bytes {
            return Ok(());
        }
        *memtable_bytes = options.memtable_bytes;
        // Don't stop at the first error. If the disk is full, RocksDB can't save the option to its file, but the option
        // still takes effect.
        let results = Family::ALL.map(|family| {
            let bytes = options.memtables(family).0.to_string();
            let option = [("write_buffer_size", bytes.as_str())];
            self.set_options(family, &option)
        });
        let saved: Result<(), _> = results.into_iter().collect();
        saved.map_err(Error::engine("save an option"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::keys;
    use rocksdb::properties::{BLOCK_CACHE_CAPACITY, CUR_SIZE_ACTIVE_MEM_TABLE};

    #[test]
    fn resized_engine_uses_the_new_sizes() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineOptions::default()).unwrap();
        for (options, holds_all) in [
            (EngineOptions::small(), false),
            (EngineOptions::default(), true),
        ] {
            engine.resize(&options).unwrap();
            for revision in 1..750 {
                let mut batch = engine.batch();
                batch.put(Family::Events, &keys::event(revision, 0), &[7; 4096]);
                engine.write(batch).unwrap();
            }
            let cache = engine.property(Family::Events, BLOCK_CACHE_CAPACITY);
            assert_eq!(cache.unwrap(), options.block_cache_bytes as u64);
            let memtable = engine.property(Family::Events, CUR_SIZE_ACTIVE_MEM_TABLE);
            assert_eq!(memtable.unwrap() > 2 << 20, holds_all);
        }
    }
}
