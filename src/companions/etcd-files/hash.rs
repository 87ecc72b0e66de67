//! Computes etcd's `HashKV` directly from a database file, to verify that an import lost nothing.
//!
//! [`quorate_store::mvcc::hash::hash_kv`] describes which rows are hashed. A row from before the compaction counts only if its
//! version is still live, so the import records which versions were replaced. All later rows count, so the import
//! hashes them as it goes, and only the earlier rows are read a second time.

use super::EtcdError;
use super::contents::Contents;
use super::row::{self, Place};
use crate::bbolt::{Database, Error};
use crc_fast::{CrcAlgorithm, Digest};
use quorate_base::types::Revision;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

/// Versions written at or before the compacted revision that are no longer live. `after` lists those that were
/// overwritten or deleted after the compacted revision, and `before` lists the rest.
#[derive(Default)]
pub struct Ended {
    pub before: Vec<Place>,
    pub after: Vec<Place>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHash {
    /// The hash that a Quorate store reports after importing the file.
    pub hash: u32,
    /// The hash that the source etcd cluster reports. Unlike `hash`, it also covers empty rows, which name no key.
    pub of_etcd: u32,
}

impl Ended {
    /// Records that a change at revision `by` overwrote or deleted a version.
    pub fn add(&mut self, version: Place, by: Revision, compacted: Revision) {
        if version.0 <= compacted {
            let ended = match by > compacted {
                true => &mut self.after,
                false => &mut self.before,
            };
            ended.push(version);
        }
    }
}

/// The result that `etcdutl hashkv` prints for a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    pub revision: Revision,
    /// The compacted revision, or -1 if the file was never compacted.
    pub compacted: Revision,
}

/// Hashes a file at `revision`, or at the latest if it is 0. A compacted or future revision fails with etcd's message.
pub fn hash_kv(database: &Database<'_>, revision: Revision) -> Result<HashKv, EtcdError> {
    let compacted = Contents::read(database)?.compacted;
    let (hash, revision) = hash_at(database, revision, compacted)?;
    Ok(HashKv {
        hash: hash.of_etcd,
        revision,
        compacted,
    })
}

/// Hashes a file as if it were compacted to `compacted`, and returns the hashed revision too. The file must have every
/// change after `compacted`.
pub fn hash_at(
    database: &Database<'_>,
    revision: Revision,
    compacted: Revision,
) -> Result<(FileHash, Revision), EtcdError> {
    let upto = match revision {
        0 => Revision::MAX,
        revision => revision,
    };
    // Store hashes of the keys to save memory, because there can be millions.
    let (mut live, mut ended): (HashMap<u64, Place>, _) = (HashMap::new(), Ended::default());
    let mut later = Sum::default();
    let mut latest = compacted.max(1);
    let mut rows = database.bucket(row::BUCKET)?;
    while let Some(rows) = rows.as_mut()
        && rows.advance()?
    {
        let row = row::read(rows)?;
        latest = latest.max(row.place.0);
        if row.place.0 > upto {
            continue;
        }
        if row.place.0 > compacted {
            later.add(rows.key(), rows.value());
        }
        if row.is_nobodys() {
            continue;
        }
        let key = xxh3_64(&row.key);
        let before = match row.now {
            Some(_) => live.insert(key, row.place),
            None => live.remove(&key),
        };
        if let Some(before) = before {
            ended.add(before, row.place.0, compacted);
        }
    }
    let what = match revision {
        0 => None,
        revision if revision < compacted => Some("mvcc: required revision has been compacted"),
        revision if revision > latest => Some("mvcc: required revision is a future revision"),
        _ => None,
    };
    if let Some(what) = what {
        return Err(EtcdError::History { revision, what });
    }
    let any_live = !live.is_empty();
    let hash = hash(database, compacted, ended, any_live, &later)?;
    Ok((hash, latest.min(upto)))
}

/// The running checksum of a sequence of rows.
#[derive(Clone, Copy)]
pub struct Sum {
    ours: Digest,
    /// The checksum as etcd computes it, including empty rows, which name no key. `None` until the first such row,
    /// because it equals `ours` until then.
    theirs: Option<Digest>,
}

impl Default for Sum {
    fn default() -> Self {
        Self {
            ours: Digest::new(CrcAlgorithm::Crc32Iscsi),
            theirs: None,
        }
    }
}

impl Sum {
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        if value.is_empty() {
            self.theirs.get_or_insert(self.ours);
        } else {
            self.ours.update(key);
            self.ours.update(value);
        }
        if let Some(theirs) = &mut self.theirs {
            theirs.update(key);
            theirs.update(value);
        }
    }

    /// Returns the checksum of these rows followed by the rows of `later`.
    fn and(mut self, later: &Self) -> Self {
        if self.theirs.is_some() || later.theirs.is_some() {
            let theirs = self.theirs.get_or_insert(self.ours);
            theirs.combine(later.theirs.as_ref().unwrap_or(&later.ours));
        }
        self.ours.combine(&later.ours);
        self
    }

    fn finish(self) -> FileHash {
        let sum = |digest: Digest| u32::try_from(digest.finalize()).unwrap_or_default();
        let hash = sum(self.ours);
        FileHash {
            hash,
            of_etcd: self.theirs.map_or(hash, sum),
        }
    }
}

/// Hashes a file. `later` is the checksum of all rows after the `compacted` revision.
pub fn hash(
    database: &Database<'_>,
    compacted: Revision,
    mut ended: Ended,
    any_live: bool,
    later: &Sum,
) -> Result<FileHash, Error> {
    ended.before.sort_unstable();
    ended.after.sort_unstable();
    let is_live = |place: Place| {
        let is_in = |ended: &[Place]| ended.binary_search(&place).is_ok();
        // As in etcd, if no key is live at the hashed revision, hash every version that was live at the compacted
        // revision.
        !(is_in(&ended.before) || any_live && is_in(&ended.after))
    };
    let mut sum = Sum::default();
    sum.ours.update(row::BUCKET);
    let mut rows = database.bucket(row::BUCKET)?;
    while let Some(rows) = rows.as_mut()
        && rows.advance()?
    {
        let (place, is_deletion) = row::place(rows)?;
        if place.0 > compacted {
            break;
        }
        if !is_deletion && is_live(place) {
            sum.add(rows.key(), rows.value());
        }
    }
    Ok(sum.and(later).finish())
}
