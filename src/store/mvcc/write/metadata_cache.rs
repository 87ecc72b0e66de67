//! Caches the revisions and sizes of recently written keys, but not their values. An overwrite needs nothing else
//! from the version it replaces. On a miss it has to read `current`, which was measured at three times the cost of
//! the write.
//!
//! Keys are identified by 96 bits of a hash that is seeded per process, so collisions neither happen by chance nor
//! can be crafted by a client. The table is four-way set associative. It doubles as it fills, up to a limit, so an
//! idle member stays small.

use crate::mvcc::store::row::{LiveValue, Meta};
use bytes::Bytes;
use std::hint::black_box;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// A flag in a slot's `value_bytes`.
const IS_LARGE: u32 = 1 << 31;
const WAYS: usize = 4;
/// Initial number of sets, which take 160 KiB.
const SETS_MIN: usize = 1 << 10;

/// The cached metadata of a live key. Keys with a lease are not cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedVersion {
    pub create: i64,
    pub modified: i64,
    pub sub: u32,
    pub version: i64,
    pub value_bytes: u32,
    pub is_large: bool,
}

impl CachedVersion {
    /// Returns `None` if the version cannot be cached.
    pub fn of(meta: &Meta, value: LiveValue<'_>) -> Option<Self> {
        let Meta {
            create,
            modified,
            sub,
            version,
            lease,
        } = *meta;
        let value_bytes = u32::try_from(value.bytes())
            .ok()
            .filter(|it| *it < IS_LARGE)?;
        (lease == 0).then_some(Self {
            create,
            modified,
            sub,
            version,
            value_bytes,
            is_large: value.is_large(),
        })
    }

    pub fn meta(&self) -> Meta {
        let Self {
            create,
            modified,
            sub,
            version,
            ..
        } = *self;
        Meta {
            create,
            modified,
            sub,
            version,
            lease: 0,
        }
    }
}

/// 40 bytes. Revisions are split into two `u32`s to avoid 8-byte alignment.
#[derive(Clone, Copy, Default)]
struct Slot {
    tag: [u32; 3],
    create: [u32; 2],
    modified: [u32; 2],
    sub: u32,
    /// The key's version, or 0 if the slot is free.
    version: u32,
    value_bytes: u32,
}

pub struct MetadataCache {
    sets: Vec<[Slot; WAYS]>,
    sets_max: usize,
    used: usize,
    seed: u64,
    /// Round-robin counter that picks the way to evict from a full set.
    turn: usize,
}

struct SlotAddress {
    set: usize,
    tag: [u32; 3],
}

fn low(value: u64) -> u32 {
    u32::try_from(value & u64::from(u32::MAX)).expect("32 bits were kept")
}

fn words(value: i64) -> [u32; 2] {
    let value = value.cast_unsigned();
    [low(value >> 32), low(value)]
}

fn number(words: [u32; 2]) -> i64 {
    ((u64::from(words[0]) << 32) | u64::from(words[1])).cast_signed()
}

/// The number of sets that fit, rounded down to a power of two.
fn sets_within(bytes: usize) -> usize {
    1 << (bytes / size_of::<[Slot; WAYS]>()).max(1).ilog2()
}

impl MetadataCache {
    /// `seed` must be kept secret from clients.
    pub fn new(bytes_max: usize, seed: u64) -> Self {
        let sets_max = sets_within(bytes_max);
        let sets = vec![[Slot::default(); WAYS]; SETS_MIN.min(sets_max)];
        Self {
            sets,
            sets_max,
            used: 0,
            seed,
            turn: 0,
        }
    }

    /// Changes the limit. A table that exceeds it is emptied, because copying it would take memory when that is short.
    pub fn resize(&mut self, bytes_max: usize) {
        self.sets_max = sets_within(bytes_max);
        if self.sets.len() > self.sets_max {
            *self = Self::new(bytes_max, self.seed);
        }
    }

    fn address(&self, key: &[u8]) -> SlotAddress {
        let hash = xxh3_128_with_seed(key, self.seed);
        let low_half = u64::try_from(hash & u128::from(u64::MAX)).expect("64 bits were kept");
        let high_half = u64::try_from(hash >> 64).expect("64 bits are left");
        let tag = [low(low_half >> 32), low(low_half), low(high_half)];
        SlotAddress {
            set: self.set(tag),
            tag,
        }
    }

    /// The top bits of the tag choose the set, so that set `n` becomes `2n` and `2n + 1` when the
    /// table doubles.
    fn set(&self, tag: [u32; 3]) -> usize {
        let bits = self.sets.len().ilog2();
        let top = u64::from(tag[0]) << 32 | u64::from(tag[1]);
        // With a single set, the shift would overflow.
        let set = top.checked_shr(64 - bits).unwrap_or(0);
        usize::try_from(set).expect("fewer bits than the table has sets")
    }

    /// Loads the slots of `keys` into the CPU cache, like
    /// [`KeyFilter::prefetch`](super::key_filter::KeyFilter::prefetch).
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) {
        let sets: Vec<usize> = keys.map(|key| self.address(key).set).collect();
        let slots = sets.iter().flat_map(|set| &self.sets[*set]);
        // Read a field near each end of the slot, because some slots straddle two cache lines.
        black_box(slots.fold(0, |sum, slot| sum ^ slot.tag[0] ^ slot.version));
    }

    pub fn get(&self, key: &[u8]) -> Option<CachedVersion> {
        let address = self.address(key);
        let slot = self.sets[address.set]
            .iter()
            .find(|slot| slot.tag == address.tag && slot.version != 0)?;
        Some(CachedVersion {
            create: number(slot.create),
            modified: number(slot.modified),
            sub: slot.sub,
            version: i64::from(slot.version),
            value_bytes: slot.value_bytes & !IS_LARGE,
            is_large: slot.value_bytes & IS_LARGE != 0,
        })
    }

    pub fn remove(&mut self, key: &[u8]) {
        let address = self.address(key);
        for slot in &mut self.sets[address.set] {
            if slot.tag == address.tag && slot.version != 0 {
                *slot = Slot::default();
                self.used -= 1;
            }
        }
    }

    pub fn put(&mut self, key: &[u8], known: &CachedVersion) {
        let Ok(version) = u32::try_from(known.version) else {
            // After four billion writes the version no longer fits, so stop caching this key.
            self.remove(key);
            return;
        };
        let address = self.address(key);
        self.put_slot(Slot {
            tag: address.tag,
            create: words(known.create),
            modified: words(known.modified),
            sub: known.sub,
            version,
            value_bytes: known.value_bytes | if known.is_large { IS_LARGE } else { 0 },
        });
        if self.used * 8 > self.sets.len() * WAYS * 5 && self.sets.len() < self.sets_max {
            self.double();
        }
    }

    fn put_slot(&mut self, new: Slot) {
        let set = self.set(new.tag);
        let ways = &mut self.sets[set];
        let same = ways
            .iter()
            .position(|slot| slot.tag == new.tag && slot.version != 0);
        let way = match same.or_else(|| ways.iter().position(|slot| slot.version == 0)) {
            Some(way) => way,
            None => {
                self.turn = (self.turn + 1) % WAYS;
                self.turn
            }
        };
        self.used += usize::from(ways[way].version == 0);
        ways[way] = new;
    }

    fn double(&mut self) {
        let doubled = self.sets.len() * 2;
        let old = std::mem::replace(&mut self.sets, vec![[Slot::default(); WAYS]; doubled]);
        self.used = 0;
        for slot in old.into_iter().flatten().filter(|slot| slot.version != 0) {
            self.put_slot(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(n: u32) -> CachedVersion {
        CachedVersion {
            create: 5,
            modified: i64::from(n) << 20,
            sub: n,
            version: 1,
            value_bytes: n,
            is_large: n.is_multiple_of(2),
        }
    }

    #[test]
    fn metadata_cache_retains_most_keys_as_it_grows() {
        let mut cache = MetadataCache::new(10 << 20, 1);
        let small = cache.sets.len();
        for n in 0..100_000 {
            cache.put(&n.to_string().into_bytes(), &known(n));
        }
        assert!(cache.sets.len() > small);
        let mut hits = 0;
        for n in 0..100_000 {
            if let Some(found) = cache.get(&n.to_string().into_bytes()) {
                assert_eq!(found, known(n));
                hits += 1;
            }
        }
        assert!(hits > 85_000, "{hits} of 100000 found");
        cache.remove(b"7");
        assert_eq!(cache.get(b"7"), None);
    }

    #[test]
    fn full_cache_evicts_to_admit_new_keys() {
        let mut cache = MetadataCache::new(160, 1);
        for n in 0..100 {
            cache.put(&[u8::try_from(n).unwrap()], &known(n));
            assert_eq!(cache.get(&[u8::try_from(n).unwrap()]), Some(known(n)));
        }
        assert_eq!((cache.sets.len(), cache.used), (1, WAYS));
    }

    #[test]
    fn resized_cache_stays_within_its_new_limit() {
        let mut cache = MetadataCache::new(160, 1);
        for (sets, keeps_keys) in [(1, false), (8, true), (8, true), (2, false)] {
            cache.resize(sets * 160);
            assert_eq!(cache.get(b"99"), keeps_keys.then(|| known(99)));
            for n in 0..100 {
                cache.put(&n.to_string().into_bytes(), &known(n));
            }
            assert_eq!(cache.sets.len(), sets);
        }
    }
}
