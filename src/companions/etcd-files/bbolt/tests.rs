use super::{Database, Error, Layout, Writer};
use proptest::collection::vec;
use proptest::prelude::*;
use quorate_base::env::Disk;
use quorate_base::env::disk_memory::MemoryDisk;
use quorate_base::env::disk_real::RealDisk;
use std::collections::BTreeMap;
use std::path::Path;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;
type Buckets = BTreeMap<Vec<u8>, Rows>;

fn written(buckets: &Buckets) -> Vec<u8> {
    let mut measure = Layout::measure();
    for (name, rows) in buckets {
        measure.bucket(name).unwrap();
        for (key, value) in rows {
            measure.row(key, value.len()).unwrap();
        }
    }
    let layout = measure.finish().unwrap();
    let mut bytes = Vec::new();
    let mut output = |piece: &[u8]| {
        bytes.extend_from_slice(piece);
        Ok(())
    };
    let mut writer = Writer::new(layout, &mut output).unwrap();
    for (name, rows) in buckets {
        writer.bucket(name, &mut output).unwrap();
        for (key, value) in rows {
            writer.row(key, value, &mut output).unwrap();
        }
    }
    writer.finish(&mut output).unwrap();
    assert_eq!(bytes.len() as u64, layout.bytes());
    bytes
}

fn read(bytes: &[u8]) -> Result<Buckets, Error> {
    let disk = MemoryDisk::default();
    let file = disk.create(Path::new("/db")).unwrap();
    file.write_all_at(bytes, 0).unwrap();
    let database = Database::open(file.as_ref(), bytes.len() as u64)?;
    let mut buckets = Buckets::new();
    for name in database.buckets()? {
        let mut held = Rows::new();
        if let Some(mut rows) = database.bucket(&name)? {
            while rows.advance()? {
                held.insert(rows.key().to_vec(), rows.value().to_vec());
            }
        }
        buckets.insert(name, held);
    }
    Ok(buckets)
}

/// Reads a snapshot that etcd wrote, without its SHA-256 trailer.
fn sample(name: &str) -> Vec<u8> {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/data/etcd-files");
    let file = RealDisk.open_to_read(&samples.join(name)).unwrap();
    let pages = usize::try_from(file.len().unwrap() - 32).unwrap();
    file.read_vec_at(pages, 0).unwrap()
}

/// Builds one bucket with keys of `key_words` 8-byte words. With long keys, a few rows make a deep tree.
fn tree(rows: u64, key_words: usize) -> Buckets {
    let row = |n: u64| {
        (
            n.to_be_bytes().repeat(key_words),
            vec![b'v'; (n % 7) as usize],
        )
    };
    BTreeMap::from([(b"key".to_vec(), (0..rows).map(row).collect())])
}

#[test]
fn written_bbolt_database_reads_back_unchanged() {
    // Cover every possible number of leaves under a branch, and of branches under their parent.
    for rows in (0..300).chain(1040..1100) {
        let buckets = tree(rows, 60);
        assert_eq!(read(&written(&buckets)).unwrap(), buckets, "{rows} rows");
    }
    let mut buckets = tree(5000, 2);
    buckets.insert(b"alarm".to_vec(), Rows::new());
    let long = [
        (b"a".to_vec(), vec![1; 10_000]),
        (b"b".to_vec(), vec![2; 4000]),
    ];
    buckets.insert(b"lease".to_vec(), long.into());
    assert_eq!(read(&written(&buckets)).unwrap(), buckets);
}

#[test]
fn written_branch_pages_satisfy_the_bbolt_tree_invariants() {
    for rows in (0..300).chain(1040..1100) {
        let bytes = written(&tree(rows, 60));
        for page in bytes.chunks(4096).skip(3) {
            let number = |at: usize| u16::from_le_bytes([page[at], page[at + 1]]);
            if number(8) == 1 {
                assert!(number(10) > 1, "{rows} rows");
                let child = &bytes[4096 * usize::from(number(24))..];
                let first = |page: &[u8], element: usize| {
                    let place = u32::from_le_bytes(page[element..element + 4].try_into().unwrap());
                    page[16 + place as usize..][..480].to_vec()
                };
                // The key offset is at byte 20 of a leaf page, after the element's flags, and at byte 16 of a branch
                // page.
                let place = if child[8] == 2 { 20 } else { 16 };
                assert_eq!(first(page, 16), first(child, place), "{rows} rows");
            }
        }
    }
}

#[test]
fn one_valid_meta_page_is_enough_to_read_a_database() {
    let whole = sample("plain.snapshot");
    let buckets = read(&whole).unwrap();
    assert_eq!(buckets[&b"key"[..]].len(), 28);
    for damaged in [0, 4096] {
        let mut bytes = whole.clone();
        bytes[damaged..damaged + 4096].fill(0);
        assert_eq!(read(&bytes).unwrap(), buckets);
    }
    let mut bytes = whole.clone();
    bytes[..8192].fill(0);
    assert!(matches!(read(&bytes), Err(Error::Unknown)));
    let cut = &whole[..whole.len() - 4096];
    let error = read(cut).unwrap_err().to_string();
    let (found, expected) = (cut.len().to_string(), whole.len().to_string());
    assert!(
        error.contains(&found) && error.contains(&expected),
        "{error}"
    );
}

#[test]
fn cycle_in_the_tree_is_reported_as_damage() {
    let mut bytes = written(&tree(300, 60));
    let branch = bytes.chunks(4096).rposition(|page| page[8] == 1).unwrap();
    let at = 4096 * branch;
    bytes[at + 24..at + 32].copy_from_slice(&(branch as u64).to_le_bytes());
    assert!(matches!(read(&bytes), Err(Error::Damaged { .. })));
}

proptest! {
    /// Reading a corrupted file must finish, with either a result or an error.
    #[test]
    fn corrupted_database_never_causes_a_panic_or_hang(
        name in prop::sample::select(vec!["large.snapshot", "auth.snapshot", "compacting.snapshot"]),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        let mut bytes = sample(name);
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        read(&bytes).ok();
    }
}
