//! Recovers the log by replaying its segments. Fails if durable data is damaged.
//!
//! Recovery relies on these rules:
//!
//! * **Every segment that holds records starts with a state record**, which also says where the
//!   previous segment ends. A segment's last group is synced before any record is written to the
//!   next segment. So every segment but the last is *sealed*: it must be intact up to its recorded
//!   end. Bytes after that end are ignored.
//! * **The last segment may be torn.** It is replayed up to the first invalid record. A group is
//!   written only after the previous group was synced, so a power failure can tear only the last
//!   group. If a header of a *later* group appears anywhere after the invalid record, that record
//!   had been durable. This is corruption, and recovery fails.
//! * **The last segment has its full length.** Neither a power failure nor this program shortens a
//!   segment before the next one is durable. So a last segment that is shorter than when it was
//!   created has lost data, and recovery fails.
//! * **Nothing is appended to a torn segment.** The log continues in a new segment, so a later
//!   recovery never finds the remains of an old group after new records. It can
//!   [continue in the last segment](super::restarts) only if no such remains exist.
//! * **A log starts with segment 1.** A segment is removed only after a later segment's state
//!   record is durable. So if no segment has a state record, none can have been removed, and the
//!   oldest file must be segment 1. If it has a higher number, the log isn't empty: it has lost its
//!   vote and its entries, and recovery fails.
//! * **The log reaches as far as it [promised](super::promises).** Corruption of the last synced group looks like a torn
//!   write only if a power failure has also lost its seal. Then the other members' logs decide
//!   (`raft/consensus/election/torn_write`, `raft/peer/append/acknowledged`).

use super::entry::{LogState, Vote};
use super::error::LogError;
use super::index::{Index, Place};
use super::promises::{Promises, note_torn, torn_term};
use super::record::{ALIGNMENT, HEADER_BYTES, Header, Record, SegmentStart, header_at};
use super::segment::{
    FORMAT_VERSION, ParsedHeader, RECORDS_AT, Segment, SegmentHeader, Sequence, is_leftover,
    parse_segment_name, parse_spare_name, segment_name, spare_name,
};
use super::segment_pool::Spare;
use quorate_base::env::{Disk, DiskFile};
use quorate_base::mark::reached;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The recovered log, and what the writer needs to continue it.
pub(super) struct Recovered {
    pub(super) index: Index,
    pub(super) vote: Option<Vote>,
    /// The segments that hold records, oldest first, each with the highest index among its entries.
    pub(super) segments: Vec<(Segment, Option<u64>)>,
    /// The raw bytes of the last segment's valid records, starting at [`RECORDS_AT`].
    pub(super) last_records: Vec<u8>,
    /// The content of the state record that will start the next segment.
    pub(super) start: SegmentStart,
    /// The next group number in the last segment. `None` unless that segment ends where the seal says, with no partial
    /// write after that point.
    pub(super) next_group: Option<u32>,
    pub(super) next_sequence: Sequence,
    pub(super) next_incarnation: u64,
    /// Files that hold no needed records and can be recycled or removed.
    pub(super) unused: Vec<PathBuf>,
    /// Whether there are signs of a power failure, which may hide damage to the last write.
    is_end_in_doubt: bool,
}

impl Recovered {
    /// Returns whether the log's end is in doubt, because of this start or an earlier one, and records new doubt on
    /// disk. An entry of a later term ends the doubt.
    pub(super) fn keep_doubt(&self, disk: &dyn Disk, dir: &Path, promises: &Promises) -> bool {
        // Record the doubt only if there is a seal. The first start after an upgrade or a repair has none, so its end
        // looks doubtful even without a power failure.
        if self.is_end_in_doubt && promises.seal.segment > 0 {
            reached("log-end-in-doubt");
            let vote = self.vote.into_iter().chain(promises.copy.map(|it| it.vote));
            note_torn(disk, dir, vote.map(|it| it.term).max().unwrap_or(0));
        }
        let last = self.start.last.map_or(0, |it| it.term);
        self.is_end_in_doubt || torn_term(disk, dir).is_some_and(|term| last <= term)
    }
}

struct OpenSegment {
    path: PathBuf,
    segment: Segment,
    /// The segment's state record, if it is valid.
    start: Option<SegmentStart>,
}

/// The state that opening the log in `dir` would find, without the vote's second copy. Modifies no file.
pub fn stored_state(disk: &dyn Disk, dir: &Path) -> Result<LogState, LogError> {
    let promises = Promises::read(disk, dir).map_err(LogError::io("read the vote next to", dir))?;
    let Recovered { vote, start, .. } = recover(disk, dir, &promises)?;
    Ok(LogState {
        vote,
        purged: start.purged,
        last: start.last,
    })
}

/// Replays and verifies the whole log without modifying any file.
pub(super) fn recover(
    disk: &dyn Disk,
    dir: &Path,
    promises: &Promises,
) -> Result<Recovered, LogError> {
    let (files, mut unused, incarnation) = open_files(disk, dir)?;
    // Find the last segment with a state record. Later ones hold at most a torn first group.
    let used = files
        .iter()
        .rposition(|file| file.start.is_some())
        .map_or(0, |last| last + 1);
    if let Some(first) = files.first()
        && used == 0
        && first.segment.header.sequence > 1
    {
        let reason = "this segment has no state record and the earlier segments are missing, so \
                      the log's vote and entries are lost";
        return Err(first.damaged(RECORDS_AT, reason));
    }
    for file in &files[used..] {
        file.refuse_short()?;
        let bytes = read_all(file)?;
        refuse_later_group(file, &bytes, RECORDS_AT, 0)?;
        unused.push(file.path.clone());
    }

    let mut replay = Replay::default();
    let mut segments = Vec::with_capacity(used);
    let (mut end, mut last_records, mut is_end_in_doubt) = ((0, 0), Vec::new(), false);
    let mut next_group = None;
    for (at, file) in files[..used].iter().enumerate() {
        let bytes = read_all(file)?;
        let next = files[..used].get(at + 1);
        let sealed = match next {
            None => None,
            Some(next) => Some(
                next.start
                    .ok_or_else(|| next.damaged(RECORDS_AT, "missing state record"))?,
            ),
        };
        let (greatest, reader) = replay.segment(file, &bytes, at == 0, sealed)?;
        match sealed {
            None => {
                file.refuse_short()?;
                refuse_later_group(file, &bytes, reader.offset(), reader.group)?;
            }
            Some(sealed) => {
                if (reader.offset(), reader.link) != (sealed.previous_end, sealed.previous_link) {
                    return Err(file.damaged(
                        reader.offset(),
                        "no valid record here, although the next segment expects one",
                    ));
                }
            }
        }
        end = (reader.offset(), reader.link);
        if next.is_none() {
            last_records.extend_from_slice(reader.read_so_far());
            is_end_in_doubt =
                reader.is_at_remains() || promises.end() != (file.segment.header.sequence, end.0);
            next_group = Some(reader.group)
                .filter(|it| !is_end_in_doubt && find_header(file, &bytes, end.0, *it).is_none());
        }
        segments.push((file.segment.clone(), greatest));
    }
    replay.refuse_missing_front(&files)?;
    refuse_broken_promise(dir, files[..used].last(), end.0, promises)?;

    let incarnations = files.iter().map(|it| it.segment.header.incarnation);
    Ok(Recovered {
        start: SegmentStart {
            vote: replay.vote,
            purged: replay.index.purged(),
            last: replay.index.last(),
            previous_end: end.0,
            previous_link: end.1,
        },
        index: replay.index,
        vote: replay.vote,
        segments,
        last_records,
        next_group,
        next_sequence: next_sequence(&files, used),
        next_incarnation: incarnations.fold(incarnation, Ord::max).saturating_add(1),
        unused,
        is_end_in_doubt,
    })
}

/// The sequence number for the next segment. Only the first `used` files hold records.
fn next_sequence(files: &[OpenSegment], used: usize) -> Sequence {
    match files[..used].last().or(files.first()) {
        None => 1,
        Some(file) if used == 0 => file.segment.header.sequence,
        Some(file) => file.segment.header.sequence.saturating_add(1),
    }
}

/// Fails if the log, which ends at `offset` of the segment `last`, is known to have been longer.
fn refuse_broken_promise(
    dir: &Path,
    last: Option<&OpenSegment>,
    offset: u64,
    promises: &Promises,
) -> Result<(), LogError> {
    let reached = (last.map_or(0, |it| it.segment.header.sequence), offset);
    match last {
        _ if reached >= promises.end() => Ok(()),
        Some(last) => Err(last.damaged(offset, "the log ends here, but was longer")),
        None => Err(damaged(dir, 0, "its records are missing")),
    }
}

/// Opens every segment and reads its header and state record. Also returns the spare files, and the
/// highest incarnation in any spare's name or header.
fn open_files(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<(Vec<OpenSegment>, Vec<PathBuf>, u64), LogError> {
    let mut files: Vec<OpenSegment> = Vec::new();
    let (mut spares, mut incarnation) = (Vec::new(), 0);
    // The names are listed in sorted order, which is also the order of their sequence numbers.
    let names = disk.list(dir).map_err(LogError::io("list", dir))?;
    for name in &names {
        let path = dir.join(name);
        if let Some(of_name) = parse_spare_name(name) {
            incarnation = incarnation.max(of_name);
            let file = disk.open(&path).map_err(LogError::io("open", &path))?;
            if let Some(header) = known_header(&*file, &path)? {
                incarnation = incarnation.max(header.incarnation);
            }
            spares.push(path);
        } else if let Some(sequence) = parse_segment_name(name)
            && !is_leftover(&names, name)
        {
            let file = disk.open(&path).map_err(LogError::io("open", &path))?;
            let found = known_header(&*file, &path)?;
            let header = found
                .filter(|header| header.sequence == sequence)
                .ok_or_else(|| damaged(&path, 0, "invalid segment header"))?;
            let missing = files
                .last()
                .map(|last| last.segment.header.sequence.saturating_add(1));
            if let Some(missing) = missing.filter(|missing| *missing != sequence) {
                return Err(damaged(&sibling(&path, missing), 0, "the file is missing"));
            }
            let bytes = file.len().map_err(LogError::io("measure", &path))?;
            let segment = Segment {
                header,
                file: Arc::from(file),
                bytes,
            };
            let start = read_start(&segment, &path)?;
            files.push(OpenSegment {
                path,
                segment,
                start,
            });
        }
    }
    Ok((files, spares, incarnation))
}

/// Checks the format versions only.
pub(super) fn check_formats(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
    for name in disk.list(dir).map_err(LogError::io("list", dir))? {
        if parse_spare_name(&name).is_some() || parse_segment_name(&name).is_some() {
            let path = dir.join(&name);
            let file = disk.open(&path).map_err(LogError::io("open", &path))?;
            // Opening the log reports anything else.
            if let Err(newer @ LogError::NewerFormat { .. }) = known_header(&*file, &path) {
                return Err(newer);
            }
        }
    }
    Ok(())
}

fn known_header(file: &dyn DiskFile, path: &Path) -> Result<Option<SegmentHeader>, LogError> {
    match SegmentHeader::read(file, path)? {
        ParsedHeader::Header(header) => Ok(Some(header)),
        ParsedHeader::Nothing => Ok(None),
        ParsedHeader::Newer(found) => Err(LogError::NewerFormat {
            file: path.to_owned(),
            found,
            known: FORMAT_VERSION,
        }),
    }
}

pub(super) fn read_start(segment: &Segment, path: &Path) -> Result<Option<SegmentStart>, LogError> {
    let mut bytes = [0; 256];
    if segment.bytes < RECORDS_AT + bytes.len() as u64 {
        // A segment is this short only if it was sealed and truncated after its last record, so it
        // is complete.
        let mut all = vec![0; usize::try_from(segment.bytes).unwrap_or(0)];
        segment
            .file
            .read_exact_at(&mut all, 0)
            .map_err(LogError::io("read", path))?;
        let from = usize::try_from(RECORDS_AT).unwrap_or(usize::MAX);
        let rest = all.get(from..).unwrap_or_default();
        bytes[..rest.len()].copy_from_slice(rest);
    } else {
        segment
            .file
            .read_exact_at(&mut bytes, RECORDS_AT)
            .map_err(LogError::io("read", path))?;
    }
    let mut reader = Reader {
        bytes: &bytes,
        at: 0,
        seed: 0,
        link: 0,
        group: 0,
    };
    reader.seed = segment.header.seed();
    reader.link = reader.seed;
    Ok(match reader.next() {
        Some((_, _, Record::State(start))) => Some(start),
        _ => None,
    })
}

fn read_all(file: &OpenSegment) -> Result<Vec<u8>, LogError> {
    let length = usize::try_from(file.segment.bytes).unwrap_or(usize::MAX);
    let mut bytes = vec![0; length];
    file.segment
        .file
        .read_exact_at(&mut bytes, 0)
        .map_err(LogError::io("read", &file.path))?;
    Ok(bytes)
}

/// The path that segment `sequence` would have next to the one at `path`.
fn sibling(path: &Path, sequence: Sequence) -> PathBuf {
    let stem = path.with_file_name(segment_name(sequence, ""));
    stem.with_extension(path.extension().unwrap_or_default())
}

fn damaged(file: &Path, offset: u64, reason: &str) -> LogError {
    LogError::Damaged {
        file: file.to_owned(),
        offset,
        reason: reason.to_owned(),
    }
}

impl OpenSegment {
    fn damaged(&self, offset: u64, reason: &str) -> LogError {
        damaged(&self.path, offset, reason)
    }

    /// Fails if the file is shorter than when it was created. Doesn't apply to sealed segments,
    /// which may have been truncated after their last record.
    fn refuse_short(&self) -> Result<(), LogError> {
        let (made, found) = (u64::from(self.segment.header.bytes), self.segment.bytes);
        if found >= made {
            return Ok(());
        }
        Err(self.damaged(
            found,
            &format!("the file ends here, but was created with {made} bytes"),
        ))
    }
}

/// The scan for a later record skips zeros in chunks of this size.
const SCAN_BYTES: usize = 512 * ALIGNMENT;

/// Tells a torn write from corruption. Replay stopped at `offset`, where it expected a record of
/// `group`. Fails if a valid header of a later group follows.
fn refuse_later_group(
    file: &OpenSegment,
    bytes: &[u8],
    offset: u64,
    group: u32,
) -> Result<(), LogError> {
    match find_header(file, bytes, offset, group.saturating_add(1)) {
        None => Ok(()),
        Some(later) => Err(file.damaged(
            offset,
            &format!("a valid later record follows at offset {later}"),
        )),
    }
}

/// The offset of the first valid header at or after `offset`, in `group_min` or a later group.
fn find_header(file: &OpenSegment, bytes: &[u8], offset: u64, group_min: u32) -> Option<usize> {
    let seed = file.segment.header.seed();
    let from = usize::try_from(offset).unwrap_or(usize::MAX);
    // Most of a new segment is zeros, and a header is never all zeros.
    (from..bytes.len().saturating_sub(HEADER_BYTES - 1))
        .step_by(SCAN_BYTES)
        .filter(|start| !bytes[*start..].starts_with(&[0; SCAN_BYTES + HEADER_BYTES]))
        .flat_map(|start| (start..bytes.len().min(start + SCAN_BYTES)).step_by(ALIGNMENT))
        .find(|at| header_at(&bytes[*at..], seed).is_some_and(|header| header.group >= group_min))
}

/// Iterates over the valid records of a segment.
struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
    seed: u32,
    /// Header checksum of the previous record.
    link: u32,
    /// Group of the next record.
    group: u32,
}

impl Reader<'_> {
    fn offset(&self) -> u64 {
        self.at as u64
    }

    /// The raw bytes of the records read so far.
    fn read_so_far(&self) -> &[u8] {
        let from = usize::try_from(RECORDS_AT).unwrap_or(usize::MAX);
        self.bytes.get(from..self.at).unwrap_or_default()
    }

    /// Whether a partly written record starts here. The sign is that its link field holds the previous record's header
    /// checksum, with at most one bit flipped.
    fn is_at_remains(&self) -> bool {
        let link = self.bytes.get(self.at + 4..).and_then(<[u8]>::first_chunk);
        link.is_some_and(|it| (u32::from_le_bytes(*it) ^ self.link).count_ones() <= 1)
    }

    /// Returns the next record with its offset and header, or `None` at the first invalid record.
    fn next(&mut self) -> Option<(u64, Header, Record)> {
        let bytes = self.bytes.get(self.at..)?;
        let header = header_at(bytes, self.seed)?;
        if header.previous != self.link || header.group != self.group {
            return None;
        }
        let record = header.record(header.payload(bytes)?)?;
        let offset = self.offset();
        self.at = self.at.checked_add(header.record_bytes()?)?;
        self.link = header.link;
        self.group += u32::from(header.is_last_of_group());
        Some((offset, header, record))
    }
}

#[derive(Default)]
struct Replay {
    index: Index,
    vote: Option<Vote>,
}

impl Replay {
    /// Replays a segment up to the end recorded in the next segment's state record (`sealed`), or
    /// up to the first invalid record. Returns the highest index among its entries, and the reader.
    fn segment<'a>(
        &mut self,
        file: &OpenSegment,
        bytes: &'a [u8],
        is_first: bool,
        sealed: Option<SegmentStart>,
    ) -> Result<(Option<u64>, Reader<'a>), LogError> {
        let header = file.segment.header;
        let at = usize::try_from(RECORDS_AT).unwrap_or(usize::MAX);
        let mut reader = Reader {
            bytes,
            at,
            seed: header.seed(),
            link: header.seed(),
            group: 0,
        };
        let mut greatest = None;
        while sealed.is_none_or(|next| reader.offset() < next.previous_end)
            && let Some((offset, record_header, record)) = reader.next()
        {
            let wrong = |reason: &str| file.damaged(offset, reason);
            match record {
                Record::State(start) if offset == RECORDS_AT => {
                    if is_first {
                        self.index.start_after(start.purged, start.last);
                        self.vote = start.vote;
                    } else if (start.vote, start.purged, start.last)
                        != (self.vote, self.index.purged(), self.index.last())
                    {
                        return Err(wrong(
                            "the state record is inconsistent with the previous segment",
                        ));
                    }
                }
                Record::State(_) => {
                    return Err(wrong("unexpected state record in the middle of a segment"));
                }
                Record::Entry(position) => {
                    if self.index.next().is_some_and(|next| next != position.index) {
                        return Err(wrong("entry is out of sequence"));
                    }
                    let place = Place {
                        sequence: header.sequence,
                        offset: u32::try_from(offset)
                            .map_err(|_| wrong("the file is larger than 4 GiB"))?,
                        payload_bytes: record_header.payload_bytes,
                    };
                    let first_byte = bytes.get(place.offset as usize + HEADER_BYTES);
                    let first_byte = first_byte.filter(|_| place.payload_bytes > 0).copied();
                    self.index
                        .push_written(position, place, first_byte.unwrap_or(0));
                    greatest = greatest.max(Some(position.index));
                }
                Record::Vote(vote) => self.vote = Some(vote),
                Record::Truncate(keep) => {
                    let purged = self.index.purged();
                    if keep.is_some_and(|keep| purged.is_some_and(|gone| keep.index < gone.index)) {
                        return Err(wrong("truncation below the purged entries"));
                    }
                    self.index.truncate_after(keep);
                }
                Record::Purge(upto) => self.index.purge(upto),
            }
        }
        Ok((greatest, reader))
    }

    /// Detects missing segments at the start of the log. The oldest segment's state record names
    /// the last entry before it, and that entry must have been purged.
    fn refuse_missing_front(&self, files: &[OpenSegment]) -> Result<(), LogError> {
        let Some(first) = files.first() else {
            return Ok(());
        };
        let Some(before) = first.start.and_then(|start| start.last) else {
            return Ok(());
        };
        if self
            .index
            .purged()
            .is_some_and(|purged| purged.index >= before.index)
        {
            return Ok(());
        }
        let missing = first.segment.header.sequence.saturating_sub(1);
        Err(damaged(
            &sibling(&first.path, missing),
            0,
            "the file is missing",
        ))
    }
}

/// Removes the unused files, but recycles one that has the full size. Files are removed newest
/// first and each removal is synced, so the sequence numbers that survive a power failure are
/// consecutive.
pub(super) fn remove_unused(
    disk: &dyn Disk,
    dir: &Path,
    unused: &[PathBuf],
    spare_bytes: u64,
) -> Result<Vec<Spare>, LogError> {
    let mut spares: Vec<Spare> = Vec::new();
    for path in unused.iter().rev() {
        let file = disk.open(path).map_err(LogError::io("open", path))?;
        let bytes = file.len().map_err(LogError::io("measure", path))?;
        match known_header(&*file, path)? {
            Some(header) if spares.is_empty() && bytes == spare_bytes => {
                let name = dir.join(spare_name(header.incarnation));
                if name != *path {
                    disk.rename(path, &name)
                        .map_err(LogError::io("recycle", path))?;
                }
                spares.push(Spare {
                    path: name,
                    file: Arc::from(file),
                    bytes,
                });
            }
            _ => disk
                .remove_file(path)
                .map_err(LogError::io("remove", path))?,
        }
        disk.sync_dir(dir)
            .map_err(LogError::io("sync directory", dir))?;
    }
    Ok(spares)
}
