//! A Bloom filter of the live keys, so that putting a new key needs no lookup of an older version.
//!
//! Without it, the engine checks every memtable and every file's filter. That was measured at over a quarter of the
//! cost of applying a bulk load.
//!
//! All bits of a key are in one cache line. The filter grows in layers: when one is full, a new one of four times
//! the size is added. So an idle member stays small, and growing never rereads keys.
//!
//! Keys are never removed. Putting a deleted key again costs a wasted lookup, but a live key is always found. Once
//! most of its keys are deleted, the filter is rebuilt from the live ones ([`KeyCensus`](crate::mvcc::KeyCensus)). If the
//! largest layer fills up, at 22 million keys, the filter is dropped, and every put needs a lookup.

use bytes::Bytes;
use std::hint::black_box;
use std::ops::BitXor;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Bits set per key. With 16 bits of space per key and several layers, about one new key in a few hundred is a false
/// positive. Even at that rate, the wasted lookups cost as much as all the other work done per key.
const PROBES: u32 = 8;
const BITS_A_KEY: usize = 16;
/// Capacity of the first layer, which takes 32 KiB.
const FIRST_KEYS: usize = 1 << 14;
const GROWTH: usize = 4;
/// Layers hold from 16 thousand to 16 million keys, and take 43 MiB in total.
const LAYERS_MAX: u32 = 6;
/// The filter is stale once it has at least `STALE_KEYS_MIN` keys, and `STALE_FACTOR` times as many as are live. So a
/// rebuild reads at most one key for every two that were created since the previous rebuild.
const STALE_KEYS_MIN: u64 = 1 << 16;
const STALE_FACTOR: u64 = 3;

/// One CPU cache line.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct CacheLine([u64; 8]);

struct Layer {
    lines: Vec<CacheLine>,
    /// Remaining capacity, in keys.
    remaining: usize,
}

impl Layer {
    fn new(keys: usize) -> Self {
        Self {
            lines: vec![CacheLine::default(); (keys * BITS_A_KEY).div_ceil(512)],
            remaining: keys,
        }
    }

    /// Chooses a key's cache line from the upper half of its hash.
    fn line(&self, hash: u64) -> usize {
        let lines = self.lines.len() as u64;
        usize::try_from(((hash >> 32) * lines) >> 32).expect("less than the number of lines")
    }

    fn has(&self, hash: u64, bits: &CacheLine) -> bool {
        let words = self.lines[self.line(hash)].0.iter().zip(&bits.0);
        words.fold(0, |missing, (word, bits)| missing | (bits & !word)) == 0
    }

    fn add(&mut self, hash: u64, bits: &CacheLine) {
        let at = self.line(hash);
        let words = self.lines[at].0.iter_mut().zip(&bits.0);
        words.for_each(|(word, bits)| *word |= bits);
        self.remaining -= 1;
    }
}

/// Derives a key's bits from the lower half of its hash. Each probe takes the top nine bits, then remixes.
fn bits(hash: u64) -> CacheLine {
    let [.., a, b, c, d] = hash.to_be_bytes();
    let mut rest = u32::from_be_bytes([a, b, c, d]);
    let mut bits = CacheLine::default();
    for _ in 0..PROBES {
        let at = rest >> 23;
        rest = rest.wrapping_mul(0x9e37_79b9);
        bits.0[usize::try_from(at / 64).expect("three bits")] |= 1 << (at % 64);
    }
    bits
}

pub struct KeyFilter {
    /// Only the last layer has free capacity. With no layers, the filter matches every key.
    layers: Vec<Layer>,
    /// The hash seed. It is secret, so that clients cannot choose keys that collide.
    seed: u64,
    /// The number of keys added, not counting those that the last layer already had. `None` once the filter has been
    /// reported as stale.
    added: Option<u64>,
}

impl KeyFilter {
    pub fn new(seed: u64) -> Self {
        Self {
            layers: vec![Layer::new(FIRST_KEYS)],
            seed,
            added: Some(0),
        }
    }

    /// A filter that contains every key.
    pub fn matching_all(seed: u64) -> Self {
        Self {
            layers: Vec::new(),
            seed,
            added: None,
        }
    }

    /// Whether the filter should be rebuilt. Returns true only once.
    pub fn turns_stale(&mut self, live_keys: u64) -> bool {
        let limit = STALE_KEYS_MIN.max(live_keys.saturating_mul(STALE_FACTOR));
        self.added.take_if(|added| *added >= limit).is_some()
    }

    /// Loads the filter's cache lines for `keys` into the CPU cache. Separate lookups would stall on memory one at a
    /// time, but these loads are independent and overlap.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) {
        let hashes: Vec<u64> = keys.map(|key| xxh3_64_with_seed(key, self.seed)).collect();
        for layer in &self.layers {
            let words = hashes
                .iter()
                .map(|hash| layer.lines[layer.line(*hash)].0[0]);
            black_box(words.fold(0, BitXor::bitxor));
        }
    }

    /// Returns false only if `key` was never added.
    pub fn may_contain(&self, key: &[u8]) -> bool {
        let hash = xxh3_64_with_seed(key, self.seed);
        let bits = bits(hash);
        // Check all layers without branching, so that their memory loads overlap.
        let has = |any, layer: &Layer| any | layer.has(hash, &bits);
        self.layers.iter().fold(self.layers.is_empty(), has)
    }

    pub fn add(&mut self, key: &[u8]) {
        let Some(last) = self.layers.last_mut() else {
            self.added = self.added.map(|it| it + 1);
            return;
        };
        let hash = xxh3_64_with_seed(key, self.seed);
        let bits = bits(hash);
        // Skip a key that the layer already has, so that a key that is repeatedly created and deleted, such as a lock,
        // uses capacity only once per layer.
        if last.has(hash, &bits) {
            return;
        }
        last.add(hash, &bits);
        self.added = self.added.map(|it| it + 1);
        if last.remaining > 0 {
            return;
        }
        match u32::try_from(self.layers.len()) {
            Ok(layers) if layers < LAYERS_MAX => {
                let keys = FIRST_KEYS * GROWTH.pow(layers);
                self.layers.push(Layer::new(keys));
            }
            Ok(_) | Err(_) => self.layers = Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{StoreOptions, Writer};
    use crate::storage::EngineOptions;
    use quorate_base::types::Position;

    fn key(number: usize) -> Vec<u8> {
        format!("/registry/pods/{number}").into_bytes()
    }

    #[test]
    fn filter_has_no_false_negatives_and_few_false_positives() {
        let mut filter = KeyFilter::new(7);
        assert!(!filter.may_contain(&key(0)));
        let count = 200_000;
        for number in 0..count {
            filter.add(&key(number));
            assert!(filter.may_contain(&key(number)));
        }
        assert!(filter.layers.len() > 2, "the filter should have grown");
        assert!((0..count).all(|number| filter.may_contain(&key(number))));
        let suspected = (count..2 * count).filter(|number| filter.may_contain(&key(*number)));
        let suspected = suspected.count();
        assert!(suspected < count / 100, "{suspected} of {count}");
    }

    #[test]
    fn adding_one_key_repeatedly_does_not_fill_the_filter() {
        let mut filter = KeyFilter::new(7);
        for _ in 0..2 * FIRST_KEYS {
            filter.add(b"lock");
        }
        assert_eq!(filter.layers.len(), 1);
        assert!(filter.may_contain(b"lock") && !filter.may_contain(b"another"));
    }

    #[test]
    fn key_filter_matches_every_key_once_its_capacity_is_exceeded() {
        let mut filter = KeyFilter::new(7);
        let keys_max = FIRST_KEYS * (GROWTH.pow(LAYERS_MAX) - 1) / (GROWTH - 1);
        // Adding a key that is a false positive uses no capacity, so filling the filter takes more than `keys_max`
        // keys.
        let last = (0..2 * keys_max).find(|number| {
            filter.add(&number.to_be_bytes());
            filter.layers.is_empty()
        });
        assert!(last.is_some_and(|last| last + 1 >= keys_max), "{last:?}");
        filter.add(b"more");
        assert!(filter.may_contain(b"anything"));
    }

    /// Puts `k` and returns its new version. The key has a lease, so it bypasses the metadata cache.
    fn put(writer: &mut Writer, index: u64) -> i64 {
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index }).unwrap();
        if index == 1 {
            txn.grant_lease(7, 60).unwrap();
        }
        txn.put("k".into(), "v".into(), 7, false).unwrap();
        txn.finish_command();
        let version = txn.get(&"k".into()).unwrap().unwrap().version;
        txn.commit().unwrap();
        version
    }

    #[test]
    fn overwrite_finds_the_live_key_before_and_after_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        };
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        assert_eq!([1, 2].map(|index| put(&mut writer, index)), [1, 2]);
        writer.store().flush().unwrap();
        drop(writer);
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        assert_eq!(put(&mut writer, 3), 3);
    }
}
