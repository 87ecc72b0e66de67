//! Finds every record that is left in a segment, whatever lies between them.

use super::record::{
    ALIGNMENT, HEADER_BYTES, Header, Record, STATE_BYTES, SegmentStart, decode_state, header_at,
};
use super::segment::{ParsedHeader, RECORDS_AT, Segment, SegmentHeader, Sequence};
use quorate_base::env::DiskFile;
use quorate_base::env::disk::is_damage;
use quorate_base::types::Position;
use std::io;
use std::sync::Arc;

const BLOCK_BYTES: usize = 4096;
const PIECE_BYTES: usize = 1 << 20;
/// How far to search for a lost incarnation number, above and below that of another segment.
const INCARNATIONS: u64 = 4096;

pub(super) struct Scan {
    pub(super) segment: Segment,
    pub(super) has_header: bool,
    pub(super) start: Option<SegmentStart>,
    /// The log's last position according to the segment's state record, read without verifying its checksum. So use it
    /// only to confirm a position that is already known.
    pub(super) claimed_last: Option<Position>,
    /// Every record whose header is intact.
    pub(super) records: Vec<Found>,
}

pub(super) struct Found {
    pub(super) offset: u64,
    pub(super) end: u64,
    pub(super) header: Header,
    /// `None` if the payload is damaged, and 0 if it is empty.
    pub(super) first_byte: Option<u8>,
}

impl Scan {
    /// Returns `None` if the file can't be shown to be this segment. `near` is another segment's incarnation.
    pub(super) fn of(
        file: Arc<dyn DiskFile>,
        sequence: Sequence,
        near: u64,
    ) -> io::Result<Option<Self>> {
        let bytes = read_all(&*file)?;
        let stored = match SegmentHeader::decode(&bytes) {
            ParsedHeader::Header(header) if header.sequence == sequence => Some(header),
            _ => None,
        };
        let body = bytes.get(BLOCK_BYTES..).unwrap_or_default();
        let Some(header) = stored.or_else(|| lost_header(body, sequence, near)) else {
            return Ok(None);
        };
        let first = header_at(body, header.seed());
        let start = match first.and_then(|it| it.record(it.payload(body)?)) {
            Some(Record::State(start)) => Some(start),
            _ => None,
        };
        Ok(Some(Self {
            segment: Segment {
                header,
                file,
                bytes: bytes.len() as u64,
            },
            has_header: stored.is_some(),
            start,
            claimed_last: body
                .get(HEADER_BYTES..HEADER_BYTES + STATE_BYTES)
                .and_then(decode_state)
                .and_then(|it| it.last),
            records: records(&bytes, header.seed()),
        }))
    }

    /// Whether a group in this segment was ever durable.
    pub(super) fn is_used(&self) -> bool {
        self.start.is_some() || self.records.iter().any(|it| it.header.group > 0)
    }

    /// Where the first bad record starts, or else the free space.
    pub(super) fn intact_until(&self) -> u64 {
        let mut end = RECORDS_AT;
        for found in &self.records {
            if found.offset != end || found.first_byte.is_none() {
                break;
            }
            end = found.end;
        }
        if self.has_header { end } else { 0 }
    }

    /// Whether the file was truncated at a point after which there may have been records.
    pub(super) fn is_cut_off(&self) -> bool {
        let end = self.records.last().map_or(RECORDS_AT, |it| it.end);
        let is_short = !self.has_header || self.segment.bytes < self.segment.header.bytes.into();
        is_short && self.segment.bytes < end + HEADER_BYTES as u64
    }
}

/// Reconstructs a lost header by finding the incarnation that gives the seed in the first record. The seed must also
/// match `sequence`, because a recycled file still holds another segment's records.
fn lost_header(body: &[u8], sequence: Sequence, near: u64) -> Option<SegmentHeader> {
    let seed = u32::from_le_bytes(*body.get(4..)?.first_chunk()?);
    (near.saturating_sub(INCARNATIONS)..near.saturating_add(INCARNATIONS))
        .map(|incarnation| SegmentHeader {
            sequence,
            incarnation,
            bytes: 0,
        })
        .find(|header| header.seed() == seed)
}

fn records(bytes: &[u8], seed: u32) -> Vec<Found> {
    let (mut records, mut at) = (Vec::new(), BLOCK_BYTES);
    while let Some(rest) = bytes.get(at..) {
        let offset = at as u64;
        let header = header_at(rest, seed);
        let Some((header, length)) = header.and_then(|it| Some((it, it.record_bytes()?))) else {
            let is_blank = rest.starts_with(&[0; BLOCK_BYTES + HEADER_BYTES]);
            at += if is_blank { BLOCK_BYTES } else { ALIGNMENT };
            continue;
        };
        at += length;
        records.push(Found {
            offset,
            end: at as u64,
            header,
            first_byte: header
                .payload(rest)
                .map(|it| it.first().copied().unwrap_or(0)),
        });
    }
    records
}

/// Bad sectors read as zeros.
fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    let read = |into: &mut [u8], at: usize| match file.read_uncached_at(into.len(), at as u64) {
        Err(error) if is_damage(&error) => Ok(false),
        read => read.map(|read| into.copy_from_slice(&read)).map(|()| true),
    };
    for (piece, at) in bytes
        .chunks_mut(PIECE_BYTES)
        .zip((0..).step_by(PIECE_BYTES))
    {
        if !read(piece, at)? {
            for (block, at) in piece
                .chunks_mut(BLOCK_BYTES)
                .zip((at..).step_by(BLOCK_BYTES))
            {
                read(block, at)?;
            }
        }
    }
    Ok(bytes)
}
