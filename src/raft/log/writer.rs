//! The log's only writer: takes a group of operations, writes it durably, and returns its
//! callbacks.
//!
//! It runs on its own thread, or inline on the caller's where there are no threads (in the
//! simulator). It owns everything that it needs between groups. The log's lock is taken twice per
//! group, to fetch the operations and to publish the result, but never during I/O.

use super::entry::{Done, LogEntry, Vote};
use super::error::LogError;
use super::index::Place;
use super::promises::{Seal, VoteCopy};
use super::record::{self, Link, Record, SegmentStart};
use super::segment::{RECORDS_AT, Segment};
use super::segment_pool::SegmentPool;
use quorate_base::canary::{Canary, planted};
use quorate_base::mark::reached;
use quorate_base::telemetry::metrics::{Buckets, Durations, Latencies};
use quorate_base::types::Position;
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

/// A group longer than this is written in parts.
const BUFFER_BYTES: usize = 1 << 20;

/// etcd's buckets for a sync: 1 ms to 8.2 s.
const SYNC_BUCKETS: Buckets = Buckets::Doubling {
    micros: 1000,
    count: 14,
};

/// A queued operation.
pub(super) enum Op {
    Append(Vec<LogEntry>, Done),
    Vote(Vote, Done),
    Truncate(Option<Position>),
    Purge(Position),
}

impl Op {
    pub(super) fn into_done(self) -> Option<Done> {
        match self {
            Self::Append(_, done) | Self::Vote(_, done) => Some(done),
            Self::Truncate(_) | Self::Purge(_) => None,
        }
    }
}

/// The changes that a group made, which the log records in its index once the group is durable.
#[derive(Default)]
pub(super) struct Written {
    pub(super) places: Vec<(Position, Place)>,
    /// New segments, in order.
    pub(super) begun: Vec<Segment>,
    /// The last purged entry; the purge is durable.
    pub(super) purged: Option<Position>,
    pub(super) fsyncs: u64,
    pub(super) bytes: u64,
}

impl Written {
    fn clear(&mut self) {
        self.places.clear();
        self.begun.clear();
        (self.fsyncs, self.bytes) = (0, 0);
    }
}

/// Invariants: `buffer` will be written at `offset`. Its last record starts at `last_record`, and `link` is that
/// record's header checksum. `state` summarizes all records so far.
pub(super) struct Writer {
    pool: Arc<SegmentPool>,
    segment: Segment,
    seed: u32,
    link: u32,
    group: u32,
    offset: u64,
    /// The segment holds only the state record.
    is_fresh: bool,
    state: SegmentStart,
    buffer: Vec<u8>,
    last_record: usize,
    written: Written,
    dones: Vec<Done>,
    syncs: Arc<Syncs>,
}

/// How long each durable write took, both in the dashboards' buckets and at a finer resolution.
#[derive(Debug)]
pub(super) struct Syncs {
    pub(super) durations: Durations,
    pub(super) latencies: Latencies,
}

impl Writer {
    /// Begins a new segment after those that recovery found, and makes its state record durable.
    pub(super) fn start(pool: Arc<SegmentPool>, state: SegmentStart) -> Result<Self, LogError> {
        let mut writer = Self::new(pool.take()?, pool, state);
        writer.write_state();
        writer.close_group()?;
        Ok(writer)
    }

    /// Continues with `group` in the segment whose end `state` describes.
    pub(super) fn resume(
        pool: Arc<SegmentPool>,
        state: SegmentStart,
        segment: Segment,
        group: u32,
    ) -> Self {
        pool.pace_after(&segment);
        Self {
            link: state.previous_link,
            group,
            offset: state.previous_end,
            is_fresh: false,
            ..Self::new(segment, pool, state)
        }
    }

    fn new(segment: Segment, pool: Arc<SegmentPool>, state: SegmentStart) -> Self {
        Self {
            seed: segment.header.seed(),
            link: segment.header.seed(),
            group: 0,
            offset: RECORDS_AT,
            is_fresh: true,
            state,
            buffer: Vec::with_capacity(64 << 10),
            last_record: 0,
            written: Written::default(),
            dones: Vec::new(),
            syncs: Arc::new(Syncs {
                durations: Durations::new(SYNC_BUCKETS),
                latencies: Latencies::default(),
            }),
            segment,
            pool,
        }
    }

    pub(super) fn segment(&self) -> &Segment {
        &self.segment
    }

    /// How far the log is durable, unless a write has failed.
    pub(super) fn seal(&self) -> Seal {
        Seal {
            segment: self.segment.header.sequence,
            offset: self.offset,
            last: self.state.last,
            is_final: false,
        }
    }

    /// What the vote's second copy must hold once `ops` are written. `None` if there is no vote yet.
    pub(super) fn vote_copy(&self, ops: &[Op]) -> Option<VoteCopy> {
        let newest = ops.iter().rev().find_map(|op| match op {
            Op::Vote(vote, _) => Some(*vote),
            _ => None,
        });
        Some(VoteCopy {
            vote: newest.or(self.state.vote)?,
            segment: self.segment.header.sequence,
        })
    }

    /// The changes that the last group made.
    pub(super) fn written(&self) -> &Written {
        &self.written
    }

    pub(super) fn syncs(&self) -> &Arc<Syncs> {
        &self.syncs
    }

    /// Writes `ops` as one group. `Ok` means that the whole group is durable. Whether it succeeds or fails,
    /// [`Self::dones`] then returns the callbacks.
    pub(super) fn write_group(&mut self, ops: &mut Vec<Op>) -> io::Result<()> {
        self.written.clear();
        let mut result = Ok(());
        // After an error, skip encoding the remaining operations, but still collect their callbacks.
        for op in ops.drain(..) {
            if result.is_ok() {
                result = self.encode(&op);
            }
            self.dones.extend(op.into_done());
        }
        result?;
        if !self.buffer.is_empty() {
            self.close_group()?;
        }
        if self.buffer.capacity() > 2 * BUFFER_BYTES {
            self.buffer.shrink_to(BUFFER_BYTES);
        }
        self.written.purged = self.state.purged;
        Ok(())
    }

    /// Callbacks of the last group, in order.
    pub(super) fn dones(&mut self) -> impl Iterator<Item = Done> {
        self.dones.drain(..)
    }

    fn encode(&mut self, op: &Op) -> io::Result<()> {
        match op {
            Op::Append(entries, _) => {
                for entry in entries {
                    let record = Record::Entry(entry.position);
                    let offset = self.put(&record, &entry.payload)?;
                    self.state.last = Some(entry.position);
                    let place = Place {
                        sequence: self.segment.header.sequence,
                        offset: u32::try_from(offset).map_err(io::Error::other)?,
                        payload_bytes: u32::try_from(entry.payload.len())
                            .map_err(io::Error::other)?,
                    };
                    self.written.places.push((entry.position, place));
                }
            }
            Op::Vote(vote, _) => {
                self.put(&Record::Vote(*vote), &[])?;
                self.state.vote = Some(*vote);
            }
            Op::Truncate(keep) => {
                self.put(&Record::Truncate(*keep), &[])?;
                self.state.last = keep.or(self.state.purged);
            }
            Op::Purge(upto) => {
                self.put(&Record::Purge(*upto), &[])?;
                self.state.purged = Some(*upto);
                if self.state.last.is_none_or(|last| last.index <= upto.index) {
                    self.state.last = Some(*upto);
                }
            }
        }
        Ok(())
    }

    /// Adds a record to the group and returns its offset in the segment.
    fn put(&mut self, record: &Record, payload: &[u8]) -> io::Result<u64> {
        let bytes = record::encoded_bytes(record, payload) as u64;
        // A record larger than a whole segment goes into a fresh segment, whose file grows to fit it.
        if self.end() + bytes > self.segment.bytes && !self.is_fresh {
            self.begin_segment()?;
        }
        if self.buffer.len() > BUFFER_BYTES {
            self.write_buffer()?;
        }
        let offset = self.end();
        self.encode_record(record, payload);
        self.is_fresh = false;
        Ok(offset)
    }

    fn end(&self) -> u64 {
        self.offset + self.buffer.len() as u64
    }

    fn encode_record(&mut self, record: &Record, payload: &[u8]) {
        self.last_record = self.buffer.len();
        let link = Link {
            seed: self.seed,
            previous: self.link,
            group: self.group,
        };
        self.link = record::encode(&mut self.buffer, link, record, payload);
    }

    fn write_state(&mut self) {
        let state = self.state;
        self.encode_record(&Record::State(state), &[]);
    }

    /// Switches to the next segment. The old segment must be durable before any record is written to the new one,
    /// because recovery treats a state record as proof that the previous segment is complete.
    fn begin_segment(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.close_group()?;
        }
        reached("log-segment-full");
        self.state.previous_end = self.offset;
        self.state.previous_link = self.link;
        self.segment = self.pool.take()?;
        self.written.begun.push(self.segment.clone());
        self.seed = self.segment.header.seed();
        self.link = self.seed;
        self.group = 0;
        self.offset = RECORDS_AT;
        self.is_fresh = true;
        self.write_state();
        Ok(())
    }

    /// Marks the group's last record and writes the part of the group that is still buffered.
    fn close_group(&mut self) -> Result<(), LogError> {
        self.link = record::close_group(&mut self.buffer[self.last_record..], self.seed);
        self.write_buffer()?;
        self.group += 1;
        Ok(())
    }

    fn write_buffer(&mut self) -> Result<(), LogError> {
        let file = &self.segment.file;
        let failed = |source: io::Error| LogError::Io {
            action: "write",
            path: self.pool.path(self.segment.header.sequence),
            source,
        };
        // Planted bug: the write is acknowledged without a sync.
        if planted(Canary::AcknowledgeBeforeFsync) {
            file.write_all_at(&self.buffer, self.offset)
                .map_err(failed)?;
        } else {
            let begun = Instant::now();
            file.write_durably_at(&self.buffer, self.offset)
                .map_err(failed)?;
            let took = begun.elapsed();
            self.syncs.durations.observe(took);
            self.syncs.latencies.observe(took);
        }
        self.written.fsyncs += 1;
        self.offset += self.buffer.len() as u64;
        self.pool.written(self.offset);
        self.written.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
