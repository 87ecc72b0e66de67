//! Computes exactly the values that `etcdutl snapshot status` prints for a file.

use super::EtcdError;
use super::contents::Contents;
use super::row::{self, BUCKET};
use crate::bbolt::Database;
use crc_fast::{CrcAlgorithm, Digest};
use quorate_store::backup::Summary;
use std::collections::HashSet;
use xxhash_rust::xxh3::xxh3_64;

/// Scans a whole database. The hash covers each bucket's name, keys and values, so it doesn't depend on the page
/// layout.
pub fn summary(database: &Database<'_>) -> Result<Summary, EtcdError> {
    let contents = Contents::read(database)?;
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    let (mut revision, mut live) = (0, HashSet::new());
    for name in database.buckets()? {
        digest.update(&name);
        let mut rows = database.bucket(&name)?;
        while let Some(rows) = rows.as_mut()
            && rows.advance()?
        {
            digest.update(rows.key());
            digest.update(rows.value());
            if name == BUCKET {
                let row = row::read(rows)?;
                revision = row.place.0;
                // Store hashes of the keys to save memory, because there can be millions.
                let key = xxh3_64(&row.key);
                match row.now {
                    Some(_) if row.is_nobodys() => false,
                    Some(_) => live.insert(key),
                    None => live.remove(&key),
                };
            }
        }
    }
    Ok(Summary {
        hash: u32::try_from(digest.finalize()).unwrap_or_default(),
        revision,
        keys: live.len() as u64,
        bytes: database.bytes(),
        version: contents.version,
    })
}
