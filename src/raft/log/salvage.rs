//! Reads what is left of a damaged log, without changing it.
//!
//! A gap can hide any record: a vote, a truncation or a purge. So after a gap, the vote and the log's end are unknown until
//! a record states them again, and the entries form a new *fragment*. Each fragment is a part of the log as it once was.

use super::entry::{LogEntry, Span, Vote};
use super::error::LogError;
use super::index::Place;
use super::promises::Promises;
use super::reading::Run;
use super::record::{HEADER_BYTES, Record, STATE_BYTES, SegmentStart};
use super::recovery::recover;
use super::scan::{Found, Scan};
use super::segment::{
    ParsedHeader, RECORDS_AT, Segment, SegmentHeader, Sequence, parse_segment_name,
};
use quorate_base::env::disk::is_damage;
use quorate_base::env::{Disk, DiskFile};
use quorate_base::types::Position;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const STATE_RECORD_BYTES: u64 = (HEADER_BYTES + STATE_BYTES) as u64;

/// A fact that the damage may have destroyed. `Known(None)` means that there never was such a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fact<T> {
    #[default]
    Lost,
    Known(Option<T>),
}

#[derive(Default)]
pub struct SalvagedLog {
    /// What is wrong with the log, if anything.
    pub damage: Option<String>,
    pub vote: Fact<Vote>,
    pub end: Fact<Position>,
    pub purged: Fact<Position>,
    /// The last entry according to the seal, which may be behind.
    pub sealed: Option<Position>,
    /// The highest term of any vote that is left.
    pub term: u64,
    /// Whether the last write was unreadable and was dropped. It may have been torn by a power failure, or damaged
    /// after it became durable.
    pub is_torn: bool,
    fragments: Vec<Vec<Slot>>,
    /// Where the log ended before a gap, if that gap can only have held a single record that isn't an entry.
    before_gap: Option<Position>,
    segments: BTreeMap<Sequence, (PathBuf, Segment)>,
}

#[derive(Clone, Copy)]
struct Slot {
    position: Position,
    /// Where the payload is and its first byte, if it is intact.
    payload: Option<(Place, u8)>,
}

type Files = BTreeMap<Sequence, (PathBuf, Arc<dyn DiskFile>)>;

impl SalvagedLog {
    /// Reads the log in `dir`. Set `has_lost_end` if records are known to be missing, even if the files look whole.
    /// Blocks.
    pub fn read(disk: &dyn Disk, dir: &Path, has_lost_end: bool) -> io::Result<Self> {
        let (promises, files) = (Promises::read(disk, dir)?, open_all(disk, dir)?);
        let near = files.values().rev().find_map(|(path, file)| {
            match SegmentHeader::read(&**file, path) {
                Ok(ParsedHeader::Header(header)) => Some(header.incarnation),
                _ => None,
            }
        });
        let scan = |sequence| Scan::of(files[&sequence].1.clone(), sequence, near.unwrap_or(0));
        let mut log = Self {
            sealed: promises.seal.last,
            ..Self::default()
        };
        match recover(disk, dir, &promises) {
            Err(error @ LogError::NewerFormat { .. }) => return Err(error.into()),
            Err(LogError::Damaged {
                file,
                offset,
                reason,
            }) => {
                log.damage = Some(format!(
                    "{} is damaged at offset {offset}: {reason}",
                    file.display()
                ));
            }
            Err(LogError::Io { path, source, .. }) if is_damage(&source) => {
                log.damage = Some(format!("{} cannot be read: {source}", path.display()));
            }
            // Ignore other I/O errors, such as a lack of write access, because the scan below only reads.
            Ok(_) | Err(LogError::Io { .. }) => {}
        }
        let (newest, is_certain) = newest_segment(&files, &promises, scan)?;
        let sealed = Some(promises.seal).filter(|it| it.segment == newest && newest > 0);
        let mut reached = None;
        for (sequence, (path, _)) in files.range(..=newest) {
            let Some(scan) = scan(*sequence)? else {
                log.note_damage(path, 0);
                continue;
            };
            let is_newest = *sequence == newest;
            let torn_from = is_newest.then(|| sealed.map_or(0, |it| it.offset));
            let end = log.replay(path, &scan, torn_from.unwrap_or(u64::MAX));
            reached = (is_newest && !scan.is_cut_off()).then_some(end);
            log.segments.insert(*sequence, (path.clone(), scan.segment));
        }
        if reached.is_none_or(|end| sealed.is_some_and(|it| end < it.offset)) {
            log.damage
                .get_or_insert_with(|| format!("the end of {} is missing", dir.display()));
            log.forget();
        }
        // After a power failure, the destroyed records may have extended beyond the seal. So trust the seal only if it
        // is final, or if the intact records end exactly there.
        if let Some(seal) = sealed.filter(|it| it.is_final || reached == Some(it.offset)) {
            log.end = Fact::Known(seal.last);
        }
        if has_lost_end || !is_certain {
            log.forget();
        }
        if let Some(copy) = promises.copy {
            // If the log's vote is lost, the second copy can replace it even if the log had a higher one. Such a higher
            // vote was either never sent to a peer, or written by an earlier attempt at this repair.
            if copy.vote.term > log.term || log.vote == Fact::Lost {
                log.vote = Fact::Known(Some(copy.vote));
            }
            log.term = log.term.max(copy.vote.term);
        }
        Ok(log)
    }

    /// Returns where the last record ends. A bad record at or after `torn_from` ends the log if no later group follows.
    fn replay(&mut self, path: &Path, scan: &Scan, torn_from: u64) -> u64 {
        let before = self
            .segments
            .last_key_value()
            .map(|(_, (path, _))| path.clone());
        if let Some((before, start)) = before.zip(scan.start)
            && self.end != Fact::Known(start.last)
        {
            self.damage
                .get_or_insert_with(|| format!("the end of {} is damaged", before.display()));
        }
        if !scan.has_header {
            self.note_damage(path, 0);
        }
        let confirmed = scan
            .claimed_last
            .filter(|it| self.end == Fact::Known(Some(*it)));
        self.forget();
        self.before_gap = confirmed;
        let last_group = scan.records.last().map_or(0, |it| it.header.group);
        let (mut end, mut group) = (RECORDS_AT, 0);
        for found in &scan.records {
            if found.offset != end || found.first_byte.is_none() {
                if end >= torn_from && group >= last_group {
                    self.is_torn = true;
                    break;
                }
                self.note_damage(path, end);
            }
            if found.offset != end {
                let before = match (self.end, found.offset - end) {
                    (_, STATE_RECORD_BYTES) if end == RECORDS_AT => confirmed,
                    (Fact::Known(before), gap) if gap == HEADER_BYTES as u64 => before,
                    _ => None,
                };
                self.forget();
                self.before_gap = before;
            }
            match scan.start.filter(|_| found.offset == RECORDS_AT) {
                Some(start) => self.begin_segment(start),
                None => self.apply(found, scan.segment.header.sequence),
            }
            end = found.end;
            group = found
                .header
                .group
                .saturating_add(found.header.is_last_of_group().into());
        }
        end
    }

    fn begin_segment(&mut self, start: SegmentStart) {
        self.set_vote(start.vote);
        self.purged = Fact::Known(start.purged);
        self.continue_at(start.last);
    }

    fn apply(&mut self, found: &Found, sequence: Sequence) {
        match found.header.record(&[]) {
            Some(Record::Entry(position)) => {
                let place = u32::try_from(found.offset).ok().map(|offset| Place {
                    sequence,
                    offset,
                    payload_bytes: found.header.payload_bytes,
                });
                let slot = Slot {
                    position,
                    payload: place.zip(found.first_byte),
                };
                if self.end == Fact::Lost
                    && let Some(before) = self.entry_before(position)
                {
                    self.continue_at(Some(before));
                }
                self.before_gap = None;
                let follows = self.end != Fact::Lost;
                match self.fragments.last_mut().filter(|_| follows) {
                    Some(fragment) => fragment.push(slot),
                    None => self.fragments.push(vec![slot]),
                }
                self.end = Fact::Known(Some(position));
            }
            Some(Record::Vote(vote)) => self.set_vote(Some(vote)),
            Some(Record::Truncate(keep)) => match (keep, self.purged) {
                (None, Fact::Lost) => (self.end, self.before_gap) = (Fact::Lost, None),
                (None, Fact::Known(keep)) | (keep @ Some(_), _) => self.continue_at(keep),
            },
            Some(Record::Purge(upto)) => {
                self.purged = Fact::Known(Some(upto));
                self.before_gap.take_if(|it| it.index <= upto.index);
                if matches!(self.end, Fact::Known(end) if end.is_none_or(|it| it.index <= upto.index))
                {
                    self.continue_at(Some(upto));
                }
            }
            Some(Record::State(_)) | None => {}
        }
    }

    /// Given the first `entry` after a gap, returns the position of its predecessor, if that can be proven.
    fn entry_before(&self, entry: Position) -> Option<Position> {
        let precedes =
            |it: &Position| entry.index.checked_sub(1) == Some(it.index) && it.term <= entry.term;
        if let Fact::Known(Some(purged)) = self.purged
            && precedes(&purged)
        {
            return Some(purged);
        }
        // If `before_gap` is set, the gap is a single record that wasn't an entry. That record may have truncated the
        // log, so search for the predecessor of `entry` backward from where the log ended before the gap.
        let end = self.before_gap?;
        let earlier = self.fragments.last()?.iter().rev().map(|it| it.position);
        [end].into_iter().chain(earlier).find(precedes)
    }

    /// Makes the last fragment one that ends at `last`.
    fn continue_at(&mut self, last: Option<Position>) {
        (self.end, self.before_gap) = (Fact::Known(last), None);
        if let Some(fragment) = self.fragments.last_mut()
            && let Ok(at) = fragment.binary_search_by_key(&last, |it| Some(it.position))
        {
            return fragment.truncate(at + 1);
        }
        let known = last.map(|position| Slot {
            position,
            payload: None,
        });
        self.fragments.push(Vec::from_iter(known));
    }

    fn set_vote(&mut self, vote: Option<Vote>) {
        self.vote = Fact::Known(vote);
        self.term = self.term.max(vote.map_or(0, |it| it.term));
    }

    fn forget(&mut self) {
        (self.vote, self.end, self.purged, self.before_gap) = Default::default();
    }

    fn note_damage(&mut self, path: &Path, offset: u64) {
        self.damage
            .get_or_insert_with(|| format!("{} is damaged at offset {offset}", path.display()));
    }

    pub fn fragments(&self) -> Vec<Vec<Span>> {
        let spans = |slots: &Vec<Slot>| {
            Span::join(slots.iter().map(|it| (it.position, it.payload.is_some())))
        };
        self.fragments.iter().map(spans).collect()
    }

    /// Whether the log can be replayed from an empty state.
    pub fn has_every_entry(&self) -> bool {
        let is_whole = |slots: &Vec<Slot>| {
            (0..)
                .zip(slots)
                .all(|(index, it)| it.position.index == index && it.payload.is_some())
        };
        self.fragments.last().is_some_and(is_whole)
    }

    /// The newest intact entry whose payload starts with this byte.
    pub fn last_of_kind(&self, first_byte: u8) -> Option<Position> {
        let slots = self.fragments.iter().flatten();
        let of_kind = slots.filter(|slot| slot.payload.is_some_and(|it| it.1 == first_byte));
        of_kind.map(|it| it.position).max()
    }

    /// Reads about a megabyte of entries of one term, from `first` up to the index `last` at most. Blocks.
    pub fn entries(&self, first: Position, last: u64) -> io::Result<Vec<LogEntry>> {
        let found = self.fragments.iter().find_map(|slots| {
            let at = slots.binary_search_by_key(&first, |it| it.position).ok()?;
            Some((slots[at].payload?.0, &slots[at + 1..]))
        });
        let (place, rest) = found.ok_or(io::ErrorKind::NotFound)?;
        let (path, segment) = &self.segments[&place.sequence];
        let mut run = Run::new(segment.clone(), first, place);
        for Slot { position, payload } in rest {
            let is_wanted = position.term == first.term && position.index <= last;
            match payload {
                Some((place, _)) if is_wanted && run.can_take(*place) => {
                    run.push(*position, *place);
                }
                _ => break,
            }
        }
        let mut entries = Vec::new();
        // Read as the scan did. Through the page cache, a bad sector would fail the intact entries around it.
        let read = |file: &dyn DiskFile, bytes, at| file.read_uncached_at(bytes, at);
        run.read(read, |_| path.clone(), &mut entries)?;
        Ok(entries)
    }
}

fn open_all(disk: &dyn Disk, dir: &Path) -> io::Result<Files> {
    let names = if disk.exists(dir)? {
        disk.list(dir)?
    } else {
        Vec::new()
    };
    let mut files = Files::new();
    // If a segment exists with both the old suffix (`.log`) and the new one (`.seg`), `.seg` sorts last and wins.
    for name in names {
        if let Some(sequence) = parse_segment_name(&name) {
            let file = disk.open_to_read(&dir.join(&name))?;
            files.insert(sequence, (dir.join(name), file.into()));
        }
    }
    Ok(files)
}

/// The newest segment that has held records, and whether that is certain.
fn newest_segment(
    files: &Files,
    promises: &Promises,
    scan: impl Fn(Sequence) -> io::Result<Option<Scan>>,
) -> io::Result<(Sequence, bool)> {
    let (mut newest, mut are_later_ones_whole) = (promises.end().0, true);
    for (sequence, _) in files.range(newest.saturating_add(1)..).rev() {
        match scan(*sequence)? {
            Some(scan) if scan.is_used() => {
                newest = *sequence;
                break;
            }
            scan => are_later_ones_whole &= scan.is_some_and(|it| !it.is_cut_off()),
        }
    }
    // Only one segment is prepared in advance, so a file beyond `newest + 1` means that a used segment is missing.
    let is_none_missing = files.keys().all(|it| *it <= newest.saturating_add(1));
    Ok((
        newest,
        promises.copy.is_some() || (are_later_ones_whole && is_none_missing),
    ))
}
