//! Adapts our log ([`crate::raft::log`]) to openraft's storage trait. It converts types and does no
//! I/O of its own.
//!
//! `append` returns at once. The log's writer calls openraft's callback once the entries are
//! durable, after one fsync for a whole group. Votes go through the same queue, so a completed
//! callback means that everything before it is durable too; openraft relies on that.

use super::facade::Consensus;
use crate::canary::{Canary, planted};
use crate::raft::log::{LogEntry, SegmentedLog, Vote as LogVote};
use crate::raft::type_config::{Entry, LogId, TypeConfig, Vote, log_id_of, position_of, vote_of};
use crate::raft::wire::{decode_payload, encode_payload};
use crate::state_machine::Command;
use crate::state_machine::codec::decode_batch;
use crate::types::Position;
use futures_util::{Stream, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use tokio::sync::oneshot;

/// Limits the entries in one append message by their bytes (but there is always one entry).
/// openraft itself limits only their number.
pub(in crate::raft) const READ_BYTES_MAX: usize = 1 << 20;

/// A handle; clones share the log.
#[derive(Clone)]
pub(super) struct LogStore {
    log: SegmentedLog,
    committed: Option<Position>,
}

impl LogStore {
    pub(super) fn new(log: SegmentedLog, committed: Option<Position>) -> Self {
        Self { log, committed }
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        self.log
            .read(from, to, bytes_max)?
            .into_iter()
            .map(entry_from_log)
            .collect()
    }
}

impl Consensus {
    /// Whether the log has a command that is `wanted` and not applied yet. Blocks, because it reads the disk.
    pub fn has_unapplied(&self, wanted: impl Fn(&Command) -> bool) -> io::Result<bool> {
        let entries = Pieces {
            store: LogStore::new(self.log().clone(), None),
            next: self.store().load().applied().map_or(0, |at| at.index + 1),
            to: u64::MAX,
            piece: Vec::new().into_iter(),
        };
        for entry in entries {
            if let EntryPayload::Normal(batch) = entry?.payload {
                let commands = decode_batch(batch.0).map_err(io::Error::other)?;
                if commands.iter().any(|it| wanted(&it.command)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

fn entry_from_log(entry: LogEntry) -> io::Result<Entry> {
    Ok(Entry {
        log_id: log_id_of(entry.position),
        payload: decode_payload(entry.payload)?,
    })
}

/// `[from, to)` of any range over indexes.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (from, to) = bounds(&range);
        self.read(from, to, usize::MAX)
    }

    /// The entries to apply, read piece by piece, so that a long backlog is never in memory as a
    /// whole.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        let pieces = Pieces {
            store: self.clone(),
            next: from,
            to,
            piece: Vec::new().into_iter(),
        };
        stream::iter(pieces)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.log.state().vote;
        Ok(vote.map(|vote| vote_of(vote.term, vote.node, vote.committed)))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, READ_BYTES_MAX)
    }
}

/// The entries of a range, read a piece at a time.
struct Pieces {
    store: LogStore,
    next: u64,
    to: u64,
    piece: std::vec::IntoIter<Entry>,
}

impl Iterator for Pieces {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.piece.len() == 0 && self.next < self.to {
            match self.store.read(self.next, self.to, READ_BYTES_MAX) {
                Ok(piece) => self.piece = piece.into_iter(),
                Err(error) => {
                    self.next = self.to;
                    return Some(Err(error));
                }
            }
        }
        let entry = self.piece.next()?;
        self.next = entry.log_id.index + 1;
        Some(Ok(entry))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    /// A member can apply an entry before its own copy is durable, so after a crash the log can end earlier. If it ends in the
    /// same term, it is a prefix of that leader's log, and committed as well.
    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let Some((committed, last)) = self.committed.zip(self.log.state().last) else {
            return Ok(None);
        };
        let index = committed.index.min(last.index);
        let held = self
            .log
            .read(index, index + 1, 0)?
            .pop()
            .map(|entry| entry.position);
        Ok(held
            .filter(|held| held.term == committed.term)
            .map(log_id_of))
    }

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(log_id_of),
            last_log_id: state.last.or(state.purged).map(log_id_of),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        // Planted: the vote is not saved.
        if planted(Canary::VoteNotDurable) {
            return Ok(());
        }
        let (durable, waiting) = oneshot::channel();
        let vote = LogVote {
            term: vote.leader_id.term,
            node: vote.leader_id.voted_for,
            committed: vote.committed,
        };
        let done = Box::new(move |result| {
            // The receiver is gone if openraft has stopped.
            durable.send(result).ok();
        });
        self.log.save_vote(vote, done)?;
        waiting
            .await
            .map_err(|_| io::Error::other("the log writer has stopped"))?
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries
            .into_iter()
            .map(|entry| LogEntry {
                position: position_of(&entry.log_id),
                payload: encode_payload(&entry.payload),
            })
            .collect();
        self.log.append(
            entries,
            Box::new(move |result| callback.io_completed(result)),
        )
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let keep = last_log_id.as_ref().map(position_of);
        let state = self.log.state();
        if keep >= state.last.or(state.purged) {
            // Nothing comes after it.
            return Ok(());
        }
        self.log.truncate_after(keep)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.log.purge(position_of(&log_id))
    }
}
