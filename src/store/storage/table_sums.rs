//! Reads the checksums that RocksDB recorded when it wrote its table files.
//!
//! RocksDB computes each table's checksum while writing it (`file_checksum_gen_factory`), and stores it in the
//! MANIFEST. So we can verify a copy against the original bytes, even if the disk has corrupted the file since, and
//! without reading the table an extra time. The Rust bindings don't expose the checksums, so this module parses the
//! MANIFEST. It is a log of records in 32 KiB blocks, and each record is a list of tagged fields (RocksDB
//! `db/log_format.h`, `db/version_edit.cc`):
//!
//! ```text
//! record   checksum (4), length (2), kind (1: whole, 2: first, 3: middle, 4: last part), bytes
//! field    tag, then its contents. For a new table, those are:
//!          level, number, size, smallest key, largest key, smallest and largest sequence number,
//!          (tag, length, bytes)..., 1
//! ```

use super::varint::{Input, Malformed};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// Tags with this bit can be skipped, because their fields are length-prefixed.
const SKIPPABLE: u32 = 1 << 13;
/// Tags within a table's entry: its checksum, the checksum's algorithm, and the end of the entry.
const CHECKSUM: u32 = 7;
const CHECKSUM_NAME: u32 = 8;
const END: u32 = 1;
/// RocksDB's name for CRC-32C.
const CRC32C: &[u8] = b"FileChecksumCrc32c";

/// Returns the CRC-32C of every table in a MANIFEST by file name, including deleted tables. Tables written by a build
/// that didn't record checksums are omitted.
pub fn table_sums(manifest: &[u8]) -> Result<BTreeMap<String, u32>, Malformed> {
    let tables = tables(manifest)?;
    (!tables.is_torn).then_some(tables.sums).ok_or(Malformed)
}

pub(super) struct Table {
    pub(super) family: u32,
    pub(super) level: u32,
    pub(super) keys: RangeInclusive<Vec<u8>>,
    pub(super) sequences: RangeInclusive<u64>,
}

#[derive(Default)]
pub(super) struct Tables {
    pub(super) sums: BTreeMap<String, u32>,
    /// The tables that haven't been deleted, by name.
    pub(super) live: BTreeMap<String, Table>,
    /// The names of the column families, by ID.
    pub(super) families: BTreeMap<u32, Vec<u8>>,
    /// Like `complete_bytes`, but excludes the records of an unfinished atomic group at the end of the MANIFEST.
    pub(super) atomic_bytes: usize,
    /// Where the last complete record ends.
    pub(super) complete_bytes: usize,
    is_torn: bool,
}

/// Reads a MANIFEST whose last record may still be being written.
pub(super) fn tables(manifest: &[u8]) -> Result<Tables, Malformed> {
    let mut tables = Tables::default();
    let mut record = Vec::new();
    let mut block_end = 0;
    for block in manifest.chunks(BLOCK_BYTES) {
        block_end += block.len();
        let mut input = Input::new(block);
        // If a header doesn't fit at the end of a block, the rest is zero padding.
        while input.rest().len() >= HEADER_BYTES {
            let [a, b, c, d, low, high, kind] = *input.take(HEADER_BYTES)? else {
                return Err(Malformed);
            };
            // Some file systems leave zeros after a power cut. RocksDB skips them too.
            let at = block_end - input.rest().len() - HEADER_BYTES;
            if kind == 0 && manifest[at..].iter().all(|it| *it == 0) {
                return Ok(tables);
            }
            let Ok(part) = input.take(u16::from_le_bytes([low, high]).into()) else {
                tables.is_torn = true;
                return (block_end == manifest.len())
                    .then_some(tables)
                    .ok_or(Malformed);
            };
            if record_sum(kind, part) != [a, b, c, d] {
                return Err(Malformed);
            }
            match kind {
                1 | 2 => record.clear(),
                3 | 4 => {}
                _ => return Err(Malformed),
            }
            record.extend_from_slice(part);
            if matches!(kind, 1 | 4) {
                let left_in_group = read_record(&record, &mut tables)?;
                tables.complete_bytes = block_end - input.rest().len();
                if left_in_group == 0 {
                    tables.atomic_bytes = tables.complete_bytes;
                }
            }
        }
    }
    Ok(tables)
}

/// RocksDB stores a record's CRC-32C rotated, and with a constant added.
fn record_sum(kind: u8, part: &[u8]) -> [u8; 4] {
    let sum = crc_fast::crc32_iscsi(&[&[kind], part].concat());
    sum.rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

/// Applies one MANIFEST record to `tables`. Returns how many more records belong to the same atomic group.
fn read_record(record: &[u8], tables: &mut Tables) -> Result<u32, Malformed> {
    let (mut family, mut added, mut left_in_group) = (0, Vec::new(), 0);
    let name = |number: u64| format!("{number:06}.sst");
    let mut input = Input::new(record);
    while !input.is_empty() {
        match input.u32()? {
            // The comparator's name.
            1 => drop(input.bytes()?),
            200 => family = input.u32()?,
            201 => drop(tables.families.insert(family, input.bytes()?.to_vec())),
            300 => left_in_group = input.u32()?,
            // Log, file, sequence and column family numbers.
            2..=4 | 9 | 10 | 203 => drop(input.u64()?),
            // A compaction cursor.
            5 => {
                input.u32()?;
                input.bytes()?;
            }
            // A deleted table. One that moves to another level is added again later in the record.
            6 => {
                input.u32()?;
                tables.live.remove(&name(input.u64()?));
            }
            103 => {
                let (number, table, sum) = read_table(&mut input)?;
                added.push((name(number), table));
                tables.sums.extend(sum.map(|sum| (name(number), sum)));
            }
            // A dropped column family.
            202 => {}
            tag if tag & SKIPPABLE != 0 => drop(input.bytes()?),
            _ => return Err(Malformed),
        }
    }
    // Add the new tables last, because their column family's ID comes after them in the record.
    tables.live.extend(
        added
            .into_iter()
            .map(|(name, it)| (name, Table { family, ..it })),
    );
    Ok(left_in_group)
}

fn read_table(input: &mut Input<'_>) -> Result<(u64, Table, Option<u32>), Malformed> {
    let (level, number, _size) = (input.u32()?, input.u64()?, input.u64()?);
    // Strip the 8-byte tag (kind and sequence number) that RocksDB appends to each key.
    let key = |it: &[u8]| it[..it.len().saturating_sub(8)].to_vec();
    let table = Table {
        family: 0,
        level,
        keys: key(input.bytes()?)..=key(input.bytes()?),
        sequences: input.u64()?..=input.u64()?,
    };
    let (mut sum, mut name) = (None, None);
    loop {
        match input.u32()? {
            END => break,
            CHECKSUM => sum = Some(input.bytes()?),
            CHECKSUM_NAME => name = Some(input.bytes()?),
            _ => drop(input.bytes()?),
        }
    }
    let sum = sum.filter(|_| name == Some(CRC32C));
    let sum = sum.map(|sum| sum.try_into().map(u32::from_be_bytes));
    Ok((number, table, sum.transpose().map_err(|_| Malformed)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Engine, EngineOptions, Family};
    use crc_fast::{CrcAlgorithm, checksum};
    use proptest::prelude::*;
    use quorate_base::env::disk::{Disk, read_file};
    use quorate_base::env::disk_real::RealDisk;
    use std::path::Path;

    /// Returns the checksums in the MANIFEST, and the actual checksums of the table files.
    fn sums(dir: &Path) -> [BTreeMap<String, u32>; 2] {
        let names = RealDisk.list(dir).unwrap();
        let read = |name: &String| read_file(&RealDisk, &dir.join(name)).unwrap().unwrap();
        let manifest = names.iter().find(|name| name.starts_with("MANIFEST-"));
        let tables = names.iter().filter(|name| name.ends_with(".sst"));
        let found = tables.map(|name| {
            let sum = checksum(CrcAlgorithm::Crc32Iscsi, &read(name));
            (name.clone(), u32::try_from(sum).unwrap())
        });
        [
            table_sums(&read(manifest.unwrap())).unwrap(),
            found.collect(),
        ]
    }

    #[test]
    fn manifest_checksums_match_the_table_files() {
        let (dir, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for round in 0..3u8 {
            let engine = Engine::open(dir.path(), &EngineOptions::small()).unwrap();
            // Flush often enough that a MANIFEST record crosses a block boundary.
            for key in 0..20u8 {
                let mut batch = engine.batch();
                for family in Family::ALL {
                    batch.put(family, &[[round, key]; 150].concat(), &[key; 100]);
                }
                engine.write(batch).unwrap();
                engine.flush().unwrap();
            }
            engine.rewrite(Family::Current).unwrap();
            let copy = copies.path().join(round.to_string());
            engine.checkpoint(&copy).unwrap();
            let [told, found] = sums(&copy);
            assert!(found.len() > 10);
            for (name, sum) in found {
                assert_eq!(told.get(&name), Some(&sum), "{name}");
            }
        }
    }

    #[test]
    fn zeros_after_a_manifest_are_no_damage() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineOptions::small()).unwrap();
        let mut batch = engine.batch();
        batch.put(Family::Current, b"key", b"value");
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        let path = crate::storage::StateFile::manifest(dir.path()).unwrap();
        let manifest = read_file(&RealDisk, &path).unwrap().unwrap();
        let sums = table_sums(&manifest).unwrap();
        assert!(!sums.is_empty());
        for zeros in [1, 7, 4096, 2 * BLOCK_BYTES] {
            let mut longer = [manifest.clone(), vec![0; zeros]].concat();
            assert_eq!(table_sums(&longer).unwrap(), sums);
            // Zeros before a record mean that other records were lost.
            longer.extend(&manifest);
            assert!(table_sums(&longer).is_err());
        }
    }

    proptest! {
        #[test]
        fn a_garbage_manifest_causes_no_panic(bytes: Vec<u8>, length: u8) {
            table_sums(&bytes).ok();
            let sum = record_sum(1, bytes.get(..length.into()).unwrap_or_default());
            let record = [&sum[..], &[length, 0, 1], &bytes].concat();
            table_sums(&record).ok();
        }
    }
}
