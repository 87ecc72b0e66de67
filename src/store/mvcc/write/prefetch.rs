//! Uses parallel reads to load the versions that a batch will replace, if they have to come from disk.
//!
//! A put needs the version that it replaces. If neither the [`MetadataCache`](super::metadata_cache) nor RocksDB
//! has it in memory, the read takes 0.1 to 0.4 ms. That is common after a restart or a snapshot install, and when
//! the data doesn't fit in memory. Sequential reads would limit a member to 3,000 puts per second, but a disk can
//! serve many reads at once.

use super::metadata_cache::CachedVersion;
use crate::mvcc::store::row::read_current;
use crate::mvcc::{Error, Store, Writer};
use crate::storage::Family;
use bytes::Bytes;
use quorate_base::env::threads::in_parallel;
use std::time::Duration;
use tokio::time::Instant;

/// With fewer rows than this, skip prefetching and read them on demand.
const ROWS_MIN: usize = 16;
/// This many rows are read sequentially first, to measure the read latency. If they take `FIRST_TAKE` or longer, we
/// assume that rows come from disk.
const FIRST: usize = 4;
const FIRST_TAKE: Duration = Duration::from_micros(200);
/// Maximum number of parallel reads, and the minimum number of rows that justifies a thread.
const READERS_MAX: usize = 16;
const ROWS_A_READER: usize = 4;

/// Loads the live versions of `keys` into the writer's cache, if reads are slow.
pub(super) fn prefetch<'k>(
    writer: &mut Writer,
    keys: impl Iterator<Item = &'k Bytes>,
) -> Result<(), Error> {
    prefetch_if(writer, FIRST_TAKE, keys)
}

fn prefetch_if<'k>(
    writer: &mut Writer,
    takes: Duration,
    keys: impl Iterator<Item = &'k Bytes>,
) -> Result<(), Error> {
    let (cache, filter) = (&writer.cache, &writer.filter);
    let mut keys: Vec<&Bytes> = keys.collect();
    if keys.len() < ROWS_MIN {
        return Ok(());
    }
    filter.prefetch(keys.iter().copied());
    keys.retain(|key| filter.may_contain(key));
    cache.prefetch(keys.iter().copied());
    keys.retain(|key| cache.get(key).is_none());
    if keys.len() < ROWS_MIN {
        return Ok(());
    }
    let (first, rest) = keys.split_at(FIRST);
    let begun = Instant::now();
    let mut found = vec![read(&writer.store, first)?];
    if begun.elapsed() >= takes {
        let rows = rest.len().div_ceil(READERS_MAX).max(ROWS_A_READER);
        let parts: Vec<_> = rest.chunks(rows).collect();
        let read = in_parallel(&parts, |part| read(&writer.store, part));
        found.extend(read.into_iter().collect::<Result<Vec<_>, Error>>()?);
    }
    for (key, known) in found.iter().flatten() {
        writer.cache.put(key, known);
    }
    Ok(())
}

/// Reads the metadata of `keys`, skipping keys that don't exist or can't be cached.
fn read<'k>(store: &Store, keys: &[&'k Bytes]) -> Result<Vec<(&'k Bytes, CachedVersion)>, Error> {
    let view = store.engine.latest();
    let mut found = Vec::with_capacity(keys.len());
    for key in keys {
        if let Some(row) = view.get(Family::Current, key)? {
            let (meta, value) = read_current(&row)?;
            found.extend(CachedVersion::of(&meta, value).map(|known| (*key, known)));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::StoreOptions;
    use quorate_base::types::Position;
    use std::path::Path;

    fn open(dir: &Path) -> Writer {
        Writer::open(dir, &StoreOptions::default()).unwrap()
    }

    fn known(writer: &Writer, keys: &[Bytes]) -> Vec<Option<CachedVersion>> {
        keys.iter().map(|key| writer.cache.get(key)).collect()
    }

    #[test]
    fn prefetch_fills_a_cold_cache_only_if_reads_are_slow() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(dir.path());
        let keys: Vec<Bytes> = (0..500).map(|n| format!("k{n}").into()).collect();
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index: 1 }).unwrap();
        txn.grant_lease(7, 60).unwrap();
        // Every tenth key is missing.
        for (n, key) in keys.iter().enumerate().filter(|(n, _)| n % 10 > 0) {
            let lease = if n % 10 == 1 { 7 } else { 0 };
            let value = vec![b'v'; n].into();
            txn.put(key.clone(), value, lease, false).unwrap();
        }
        txn.finish_command();
        txn.commit().unwrap();
        writer.store().flush().unwrap();
        let before = known(&writer, &keys);
        assert_eq!(before.iter().flatten().count(), 400);
        drop(writer);

        let mut writer = open(dir.path());
        prefetch_if(&mut writer, Duration::MAX, keys.iter()).unwrap();
        let first = known(&writer, &keys);
        assert!(
            first.iter().flatten().count() <= FIRST,
            "fast reads should stop the prefetch after the probe"
        );
        prefetch_if(&mut writer, Duration::ZERO, keys.iter()).unwrap();
        assert_eq!(known(&writer, &keys), before);
    }
}
