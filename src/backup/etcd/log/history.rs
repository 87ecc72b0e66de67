//! What a log says in the end. An entry may be written and later replaced, with all behind it: its leader had lost its
//! office. So the log is read twice, first to learn what is left of it.

use super::Error;
use super::messages::{HardState, OldRequest, Owner, RaftEntry, RaftRequest, SnapshotMark};
use super::records::{ENTRY, METADATA, Records, SNAPSHOT, STATE};
use super::segments::{self, Segment};
use crate::env::Disk;
use crate::types::Position;
use bytes::Bytes;
use prost::Message;
use std::path::Path;

const NORMAL_ENTRY: i32 = 0;
/// More in a log of etcd's size has no cause: a leader that loses its office is no daily event.
const REPLACEMENTS_MAX: usize = 1 << 20;

/// A log that was read to its end.
#[derive(Debug)]
pub struct History {
    segments: Vec<Segment>,
    pub owner: Owner,
    /// The last entry, or the snapshot that the log follows on.
    pub end: Position,
    /// The last entry that the member knew to be committed. There may be more of them.
    pub commit: u64,
    /// The newest snapshot that the member has made or got; index 0 if there is none.
    pub snapshot: u64,
    /// From the entry behind this one on they are all there.
    begins: u64,
    replacements: Replacements,
}

/// By which record everything from an entry on was replaced. What a later one has replaced as well is dropped, so that both
/// numbers rise.
#[derive(Debug, Default)]
struct Replacements(Vec<(u64, u64)>);

impl Replacements {
    fn add(&mut self, record: u64, index: u64) {
        while self.0.last().is_some_and(|(_, earlier)| *earlier >= index) {
            self.0.pop();
        }
        self.0.push((record, index));
    }

    /// Whether nothing later has replaced the entry in this record.
    fn has_left(&self, record: u64, index: u64) -> bool {
        let later = self.0.partition_point(|(by, _)| *by <= record);
        self.0.get(later).is_none_or(|(_, from)| *from > index)
    }
}

impl History {
    /// Reads the log in `dir` from the segment with the entry `after` on.
    pub fn read(disk: &dyn Disk, dir: &Path, after: u64) -> Result<Self, Error> {
        let segments = segments::find(disk, dir, after)?;
        let mut records = Records::new(disk, segments.clone());
        let before = segments.first().map_or(0, |segment| segment.begins);
        let before = before.saturating_sub(1);
        let mut history = Self {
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
                    if history.owner != Owner::default() && history.owner != owner {
                        return Err(records.damaged("the log belongs to another member"));
                    }
                    history.owner = owner;
                }
                ENTRY => {
                    let entry = RaftEntry::decode(record.data).map_err(damaged)?;
                    history.add_entry(number, entry.term, entry.index);
                }
                STATE => history.commit = HardState::decode(record.data).map_err(damaged)?.commit,
                SNAPSHOT => {
                    let mark = SnapshotMark::decode(record.data).map_err(damaged)?;
                    history.add_snapshot(number, &mark);
                    snapshots.push(mark.index);
                }
                _ => return Err(records.damaged("unknown record type")),
            }
            if history.replacements.0.len() > REPLACEMENTS_MAX {
                return Err(records.damaged("too many overwritten entries"));
            }
        }
        // One that was being received when the member ended does not count.
        let whole = snapshots
            .into_iter()
            .filter(|index| *index <= history.commit);
        history.snapshot = whole.max().unwrap_or(0);
        Ok(history)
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

    /// A member notes a snapshot of its own, which changes nothing here, or one from its leader, which takes the log's place.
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

    /// The entry before the first that is there and has no gap behind it.
    pub fn begins(&self) -> u64 {
        self.begins
    }

    /// The entries behind `after`, all of them up to the end.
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

/// What an entry wants.
#[derive(Clone, Debug, PartialEq)]
pub enum EntryBody {
    /// Nothing of the data: it says who leads, or who the members are.
    Nothing,
    Old(OldRequest),
    Request(Box<RaftRequest>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub position: Position,
    pub body: EntryBody,
}

/// The second reading.
pub struct Entries<'d, 'h> {
    records: Records<'d>,
    replacements: &'h Replacements,
    record: u64,
    last: u64,
}

impl Entries<'_, '_> {
    /// The next entry; their indexes have no gaps. None: the log ends.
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

/// The old requests first: some of them can be taken for one of today, in which nothing is known.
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
