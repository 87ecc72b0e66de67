//! Determines a log's final entries. A new leader can overwrite a deposed leader's entry, which also discards all
//! entries after it. So the log is read twice, and the first pass finds out which entries survive.

use super::Error;
use super::messages::{HardState, OldRequest, Owner, RaftEntry, RaftRequest, SnapshotMark};
use super::records::{ENTRY, METADATA, Records, SNAPSHOT, STATE};
use super::segments::{self, Segment};
use bytes::Bytes;
use prost::Message;
use quorate_base::env::Disk;
use quorate_base::types::Position;
use std::path::Path;

const NORMAL_ENTRY: i32 = 0;
/// The maximum number of overwrites to track. Leader changes are rare, so a real etcd log never has this many.
const REPLACEMENTS_MAX: usize = 1 << 20;

/// The result of the first pass over a log.
#[derive(Debug)]
pub struct Survivors {
    segments: Vec<Segment>,
    pub owner: Owner,
    /// The position of the last entry, or of the snapshot if no entries follow it.
    pub end: Position,
    /// The last index that the member knew was committed. Later entries may be committed too.
    pub commit: u64,
    /// The index of the newest snapshot that the member took or received, or 0 if there is none.
    pub snapshot: u64,
    /// All entries after this index are present.
    begins: u64,
    replacements: Replacements,
}

/// Pairs of (record number, index), each meaning that the record overwrote all entries from that index on. A pair is
/// dropped when a later overwrite starts at the same or a lower index, so the list is sorted by both numbers.
#[derive(Debug, Default)]
struct Replacements(Vec<(u64, u64)>);

impl Replacements {
    fn add(&mut self, record: u64, index: u64) {
        while self.0.last().is_some_and(|(_, earlier)| *earlier >= index) {
            self.0.pop();
        }
        self.0.push((record, index));
    }

    /// Whether the entry in this record survived all later overwrites.
    fn has_left(&self, record: u64, index: u64) -> bool {
        let later = self.0.partition_point(|(by, _)| *by <= record);
        self.0.get(later).is_none_or(|(_, from)| *from > index)
    }
}

impl Survivors {
    /// Reads the log in `dir`, starting with the segment that contains index `after`.
    pub fn read(disk: &dyn Disk, dir: &Path, after: u64) -> Result<Self, Error> {
        let segments = segments::find(disk, dir, after)?;
        let mut records = Records::new(disk, segments.clone());
        let before = segments.first().map_or(0, |segment| segment.begins);
        let before = before.saturating_sub(1);
        let mut survivors = Self {
            segments,
            owner: Owner::default(),
            end: Position {
                term: 0,
                index: before,
            },
            commit: 0,
            snapshot: 0,
            begins: before,
            replacements: Replacements::default(),
        };
        let mut snapshots = Vec::new();
        let mut number = 0;
        while let Some(record) = records.next()? {
            number += 1;
            let damaged = |_| records.damaged("invalid record");
            match record.kind {
                METADATA => {
                    let owner = Owner::decode(record.data).map_err(damaged)?;
                    if survivors.owner != Owner::default() && survivors.owner != owner {
                        return Err(records.damaged("the log belongs to another member"));
                    }
                    survivors.owner = owner;
                }
                ENTRY => {
                    let entry = RaftEntry::decode(record.data).map_err(damaged)?;
                    survivors.add_entry(number, entry.term, entry.index);
                }
                STATE => survivors.commit = HardState::decode(record.data).map_err(damaged)?.commit,
                SNAPSHOT => {
                    let mark = SnapshotMark::decode(record.data).map_err(damaged)?;
                    survivors.add_snapshot(number, &mark);
                    snapshots.push(mark.index);
                }
                _ => return Err(records.damaged("unknown record type")),
            }
            if survivors.replacements.0.len() > REPLACEMENTS_MAX {
                return Err(records.damaged("too many overwritten entries"));
            }
        }
        // Ignore a snapshot that the member was still receiving when it stopped.
        let whole = snapshots
            .into_iter()
            .filter(|index| *index <= survivors.commit);
        survivors.snapshot = whole.max().unwrap_or(0);
        Ok(survivors)
    }

    fn add_entry(&mut self, record: u64, term: u64, index: u64) {
        if index <= self.end.index {
            self.replacements.add(record, index);
        }
        if index > self.end.index.saturating_add(1) || index <= self.begins {
            self.begins = index.saturating_sub(1);
        }
        self.end = Position { term, index };
    }

    /// Handles a snapshot record. A snapshot that the member took itself leaves the log unchanged, but one received
    /// from the leader replaces the log.
    fn add_snapshot(&mut self, record: u64, mark: &SnapshotMark) {
        if mark.index > self.end.index || mark.term > self.end.term {
            self.replacements.add(record, 0);
            self.begins = mark.index;
            self.end = Position {
                term: mark.term,
                index: mark.index,
            };
        }
    }

    /// The index after which the log has no gaps.
    pub fn begins(&self) -> u64 {
        self.begins
    }

    /// Returns all entries after index `after`.
    pub fn entries<'d>(&self, disk: &'d dyn Disk, after: u64) -> Result<Entries<'d, '_>, Error> {
        if after < self.begins && after < self.end.index {
            return Err(Error::Gap {
                begins: self.begins,
                after,
            });
        }
        Ok(Entries {
            records: Records::new(disk, self.segments.clone()),
            replacements: &self.replacements,
            record: 0,
            last: after,
        })
    }
}

/// An entry's payload.
#[derive(Clone, Debug, PartialEq)]
pub enum EntryBody {
    /// A new leader's empty entry or a membership change. Neither affects the data.
    Nothing,
    Old(OldRequest),
    Request(Box<RaftRequest>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub position: Position,
    pub body: EntryBody,
}

/// The second pass, which yields the surviving entries.
pub struct Entries<'d, 'h> {
    records: Records<'d>,
    replacements: &'h Replacements,
    record: u64,
    last: u64,
}

impl Entries<'_, '_> {
    /// Returns the next entry, or `None` at the end of the log. Indexes are consecutive.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, Error> {
        while let Some(record) = self.records.next()? {
            self.record += 1;
            if record.kind != ENTRY {
                continue;
            }
            let unreadable = |_| self.records.damaged("invalid entry");
            let entry = RaftEntry::decode(record.data).map_err(unreadable)?;
            if entry.index <= self.last || !self.replacements.has_left(self.record, entry.index) {
                continue;
            }
            if entry.index != self.last + 1 {
                return Err(self.records.damaged("missing entry"));
            }
            self.last = entry.index;
            return Ok(Some(Entry {
                position: Position {
                    term: entry.term,
                    index: entry.index,
                },
                body: match entry.kind {
                    NORMAL_ENTRY => body(entry.data).map_err(unreadable)?,
                    _ => EntryBody::Nothing,
                },
            }));
        }
        Ok(None)
    }
}

/// Tries the v2 format first, because some v2 requests also decode as a v3 request with no known fields.
fn body(data: Bytes) -> Result<EntryBody, prost::DecodeError> {
    if data.is_empty() {
        return Ok(EntryBody::Nothing);
    }
    if let Ok(old) = OldRequest::decode(data.clone())
        && old.method.is_some()
    {
        return Ok(EntryBody::Old(old));
    }
    let request = RaftRequest::decode(data)?;
    Ok(EntryBody::Request(Box::new(request)))
}
