//! etcd's `HashKV`, bit for bit, so that an operator can compare Quorate with the etcd that it replaced.
//!
//! etcd stores every change as a record keyed by revision, and hashes the records in that order. The hash is a
//! CRC-32C of the bucket name `key`, followed by each record's key and value. The key is the main revision, `_`,
//! the sub-revision, and `t` for a deletion. The value is the marshaled `mvccpb.KeyValue`, which has only the key
//! for a deletion. These records are included:
//!
//! ```text
//! at or before the compacted revision    the versions that are live at the hashed revision
//! after it, up to the hashed revision    every change
//! ```
//!
//! There is one exception, as in etcd. If no key is live at the hashed revision, the first group is instead the
//! versions that were live at the compacted revision.
//!
//! The second group is a scan of `events`. The first is read in key order, and must be sorted by revision in bounded
//! memory. So we sort only each record's checksum and length (24 bytes) and combine them with `crc_join`. One pass
//! handles a million records, and a store with more old versions is scanned once per million records.

use super::crc_join::join;
use super::etcd_record::{Place, put_change, put_pair, put_place};
use crate::mvcc::ReadView;
use crate::mvcc::read::state_cursor::{At, StateCursor};
use crate::mvcc::store::row::{Change, read_event};
use crate::mvcc::{Error, Refusal, RequestError};
use crate::storage::{Bounds, Family, Scan, keys};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use quorate_base::types::{KeyRange, RangeEnd, Revision};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The name of etcd's bucket.
const BUCKET: &[u8] = b"key";
/// Minimum number of records hashed per pass. The buffer holds twice as many, which is 48 MiB.
const PASS_RECORDS: usize = 1 << 20;
/// Number of rows hashed between checks for abandonment.
const ROWS_A_LOOK: u32 = 1024;

/// The result of `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    pub hash: u32,
    /// The hashed revision: the requested one, or the latest if that was 0.
    pub revision: Revision,
    /// The store's latest revision, from the same view.
    pub latest: Revision,
    /// The compacted revision, or -1 before the first compaction.
    pub compacted: Revision,
}

/// A cancellation flag, set when the caller stops waiting for a hash. The computation stops the next time it checks the
/// flag.
#[derive(Debug, Default)]
pub struct Abandoned(AtomicBool);

impl Abandoned {
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A guard held by the task that waits for a hash. Dropping the guard cancels the computation.
#[derive(Debug, Default)]
pub struct Waiting(Arc<Abandoned>);

impl Waiting {
    /// Returns the cancellation flag, for the thread that computes the hash.
    pub fn abandoned(&self) -> Arc<Abandoned> {
        Arc::clone(&self.0)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.set();
    }
}

/// Hashes the store at `revision` (0: the latest). `None` if it was abandoned. If the store was recently compacted to
/// `revision`, returns the hash that this revision had before the compaction.
///
/// Any other compacted revision, or a future one, is refused as in etcd.
pub fn hash_kv(
    view: &ReadView<'_>,
    revision: Revision,
    abandoned: &Abandoned,
) -> Result<Option<KvHash>, RequestError> {
    if (1..=view.compacted()).contains(&revision) {
        let hashes = view.compaction_hashes();
        hashes.make(view, abandoned);
        if let Some(known) = hashes.of(revision) {
            let latest = view.revision();
            return Ok(Some(KvHash { latest, ..known }));
        }
    }
    hash_rows(view, revision, abandoned)
}

/// Like `hash_kv`, but always hashes the rows on disk and never uses a cached result.
pub(super) fn hash_rows(
    view: &ReadView<'_>,
    revision: Revision,
    abandoned: &Abandoned,
) -> Result<Option<KvHash>, RequestError> {
    hash_in_passes(view, revision, abandoned, PASS_RECORDS)
}

/// Computes the hash that `revision` had before the store was compacted to it, when the compacted revision was
/// `compacted`. All changes since `compacted` must still be on disk. `None` if it was abandoned.
///
/// The module doc's exception for a store with no live keys does not apply here. In that case `revision` itself
/// contains a deletion, and a compaction keeps the deletions of its own revision.
pub(super) fn hash_since(
    view: &ReadView<'_>,
    revision: Revision,
    compacted: Revision,
    abandoned: &Abandoned,
) -> Result<Option<KvHash>, Error> {
    let mut hashing = Hashing::new(view, compacted, abandoned, PASS_RECORDS);
    let kept = compacted < 1 || hashing.kept_versions(revision)?.is_some();
    let finished = kept && hashing.changes(revision)?;
    Ok(finished.then(|| hashing.hash(revision)))
}

fn hash_in_passes(
    view: &ReadView<'_>,
    revision: Revision,
    abandoned: &Abandoned,
    pass_records: usize,
) -> Result<Option<KvHash>, RequestError> {
    let (latest, compacted) = (view.revision(), view.compacted());
    if revision > 0 && revision < compacted {
        return Err(Refusal::Compacted.into());
    }
    if revision > latest {
        return Err(Refusal::FutureRevision.into());
    }
    let hashed = if revision == 0 { latest } else { revision };
    let mut hashing = Hashing::new(view, compacted, abandoned, pass_records);
    // No record has a revision below 1.
    let finished = hashed < 1 || hashing.run(hashed)?;
    Ok(finished.then(|| hashing.hash(hashed)))
}

/// Periodically checks whether the hash was abandoned.
pub(super) struct Pause<'a> {
    abandoned: &'a Abandoned,
    rows: u32,
}

impl<'a> Pause<'a> {
    pub(super) fn new(abandoned: &'a Abandoned) -> Self {
        Self { abandoned, rows: 0 }
    }

    /// Counts a row. Returns false if the hash was abandoned.
    pub(super) fn goes_on(&mut self) -> bool {
        self.rows = (self.rows + 1) % ROWS_A_LOOK;
        self.rows != 0 || !self.abandoned.is_set()
    }
}

#[derive(Clone, Copy)]
struct HashRecord {
    place: Place,
    crc: u32,
    bytes: u32,
}

struct Hashing<'v, 'a> {
    view: &'v ReadView<'a>,
    compacted: Revision,
    pass_records: usize,
    pause: Pause<'v>,
    crc: u32,
}

impl<'v, 'a> Hashing<'v, 'a> {
    fn new(
        view: &'v ReadView<'a>,
        compacted: Revision,
        abandoned: &'v Abandoned,
        pass_records: usize,
    ) -> Self {
        Self {
            view,
            compacted,
            pass_records,
            pause: Pause::new(abandoned),
            crc: crc_fast::crc32_iscsi(BUCKET),
        }
    }

    fn hash(&self, revision: Revision) -> KvHash {
        KvHash {
            hash: self.crc,
            revision,
            latest: self.view.revision(),
            compacted: self.compacted,
        }
    }

    /// Returns false if the hash was abandoned.
    fn run(&mut self, hashed: Revision) -> Result<bool, Error> {
        if self.compacted > 0 {
            let Some(any_live) = self.kept_versions(hashed)? else {
                return Ok(false);
            };
            let compacted = self.compacted;
            if !any_live && hashed > compacted && self.kept_versions(compacted)?.is_none() {
                return Ok(false);
            }
        }
        self.changes(hashed)
    }

    /// Hashes the versions that were written at or before the compacted revision and are live at `at`. Returns
    /// whether any key is live at `at`, or `None` if the hash was abandoned.
    fn kept_versions(&mut self, at: Revision) -> Result<Option<bool>, Error> {
        let everything = KeyRange {
            start: Bytes::new(),
            end: RangeEnd::Unbounded,
        };
        let when = if at == self.view.revision() {
            At::Latest
        } else {
            At::Revision(at)
        };
        let view = self.view;
        let source = view.source();
        let mut row = Vec::new();
        let mut after: Option<Place> = None;
        let mut any_live = false;
        loop {
            let mut smallest = Smallest::new(self.pass_records);
            let mut cursor = StateCursor::new(source, &everything, when, Scan::Bulk)?;
            while let Some(found) = cursor.next_live()? {
                any_live = true;
                if !self.pause.goes_on() {
                    return Ok(None);
                }
                let meta = found.meta;
                let place = (meta.modified, meta.sub);
                let is_due = after.is_none_or(|after| after < place);
                if meta.modified > self.compacted || !is_due || !smallest.wants(place) {
                    continue;
                }
                row.clear();
                put_place(&mut row, place, false);
                source.with_value(&found, |value| {
                    put_pair(&mut row, found.key, &meta, value);
                })?;
                smallest.push(HashRecord {
                    place,
                    crc: crc_fast::crc32_iscsi(&row),
                    bytes: u32::try_from(row.len()).map_err(|_| Error::Corrupt {
                        what: "a value is 4 GiB or larger",
                    })?,
                });
            }
            for record in smallest.sorted() {
                self.crc = join(self.crc, record.crc, record.bytes.into());
                after = Some(record.place);
            }
            if smallest.is_all() {
                return Ok(Some(any_live));
            }
        }
    }

    /// Hashes every change after the compacted revision, up to `last`. Returns false if the hash was abandoned.
    fn changes(&mut self, last: Revision) -> Result<bool, Error> {
        let bounds = Bounds {
            lower: keys::event(self.compacted + 1, 0).to_vec(),
            upper: Some(keys::event(last.saturating_add(1), 0).to_vec()),
        };
        let view = self.view;
        let mut events = view.rows().cursor(Family::Events, bounds, Scan::Bulk)?;
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        let (mut bytes, mut record) = (0, Vec::new());
        while let Some((key, row)) = events.row() {
            if !self.pause.goes_on() {
                return Ok(false);
            }
            let place = keys::split_event(key).ok_or(Error::Corrupt {
                what: "events: invalid key",
            })?;
            let (event, _) = read_event(row)?;
            record.clear();
            put_place(&mut record, place, matches!(event.change, Change::Delete));
            put_change(&mut record, place, &event);
            digest.update(&record);
            bytes += record.len() as u64;
            events.advance()?;
        }
        let crc = u32::try_from(digest.finalize()).unwrap_or_default();
        self.crc = join(self.crc, crc, bytes);
        Ok(true)
    }
}

/// Selects the earliest records in bounded memory. When it holds `2 * keep` records, it discards the later half.
struct Smallest {
    records: Vec<HashRecord>,
    keep: usize,
    /// The position of the highest record that is still kept. `None` until records have been discarded.
    limit: Option<Place>,
}

impl Smallest {
    fn new(keep: usize) -> Self {
        Self {
            records: Vec::new(),
            keep,
            limit: None,
        }
    }

    fn wants(&self, place: Place) -> bool {
        self.limit.is_none_or(|limit| place < limit)
    }

    fn push(&mut self, record: HashRecord) {
        self.records.push(record);
        if self.records.len() < 2 * self.keep {
            return;
        }
        let (_, middle, _) = self
            .records
            .select_nth_unstable_by_key(self.keep - 1, |record| record.place);
        self.limit = Some(middle.place);
        self.records.truncate(self.keep);
    }

    fn sorted(&mut self) -> &[HashRecord] {
        self.records.sort_unstable_by_key(|record| record.place);
        &self.records
    }

    /// Whether no record was discarded.
    fn is_all(&self) -> bool {
        self.limit.is_none()
    }
}

#[cfg(test)]
mod tests;
