//! Tells whether one database is from the past of another.

use super::EtcdError;
use super::contents::Contents;
use super::row::{self, BUCKET};
use crate::bbolt::Database;
use quorate_base::types::Revision;
use quorate_store::history::{Ancestry, History};
use quorate_store::mvcc::Meta;
use std::collections::HashSet;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The database's revision, and its source if Quorate wrote it. This reads all rows.
pub fn history(database: &Database<'_>) -> Result<History, EtcdError> {
    let contents = Contents::read(database)?;
    let mut revision = contents.compacted.max(1);
    if let Some(mut rows) = database.bucket(BUCKET)? {
        while rows.advance()? {
            revision = revision.max(row::place(&rows)?.0.0);
        }
    }
    Ok(History::descending_from(contents.parent, revision))
}

/// Decides by the data, because etcd doesn't describe its history. `earlier` is at `revision`. If it is from the past of
/// `later`, it has every version up to that revision that `later` has kept, and every key that was created by then.
pub fn ancestry_by_rows(
    earlier: &Database<'_>,
    revision: Revision,
    later: &Database<'_>,
) -> Result<Ancestry, EtcdError> {
    // These are hashes to save memory, because there can be millions.
    let (mut versions, mut keys) = (HashSet::new(), HashSet::new());
    each_put(later, |meta, version, key| {
        if meta.modified <= revision {
            versions.insert(version);
        } else if meta.create <= revision {
            keys.insert(key);
        }
    })?;
    let has_versions = !versions.is_empty();
    each_put(earlier, |_, version, key| {
        versions.remove(&version);
        keys.remove(&key);
    })?;
    Ok(match versions.is_empty() && keys.is_empty() {
        false => Ancestry::Foreign,
        true if has_versions => Ancestry::Past,
        true => Ancestry::Unknown,
    })
}

/// Visits each put, with a hash of that version and a hash of its key's creation. Deletions are left out, because releases
/// of etcd differ in how long they keep them.
fn each_put(
    database: &Database<'_>,
    mut visit: impl FnMut(Meta, u64, u64),
) -> Result<(), EtcdError> {
    let Some(mut rows) = database.bucket(BUCKET)? else {
        return Ok(());
    };
    while rows.advance()? {
        let record = row::read(&rows)?;
        if let Some((meta, _)) = record.now.as_ref().filter(|_| !record.is_nobodys()) {
            let key = xxh3_64_with_seed(&record.key, meta.create.cast_unsigned());
            visit(*meta, xxh3_64(rows.value()), key);
        }
    }
    Ok(())
}
