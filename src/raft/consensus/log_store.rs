//! Adapts our log ([`crate::log`]) to openraft's storage trait. It converts types and does no
//! I/O of its own.
//!
//! `append` returns at once. The log's writer calls openraft's callback once the entries are
//! durable, after one fsync for a whole group. Votes go through the same queue, so a completed
//! callback means that everything before it is durable too; openraft relies on that.

use super::election::state::ElectionState;
use super::facade::Consensus;
use crate::apply::backlog::{self, Backlog};
use crate::failure::FirstFailure;
use crate::log::{LogEntry, SegmentedLog, Vote as LogVote};
use crate::type_config::{Entry, LogId, TypeConfig, Vote, log_id_of, position_of, vote_of};
use crate::wire::{encode_payload, entry_from_log};
use futures_util::{Stream, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use quorate_base::canary::{Canary, planted};
use quorate_base::mark::reached;
use quorate_base::types::Position;
use quorate_base::witness::{self, Fact, Promise};
use quorate_store::state_machine::Command;
use quorate_store::state_machine::codec::decode_batch;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The byte limit for the entries in one append message, which always holds at least one entry. openraft only limits
/// their number.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;

/// A handle; clones share the log.
#[derive(Clone)]
pub(super) struct LogStore {
    log: SegmentedLog,
    committed: Option<Position>,
    election: Arc<ElectionState>,
    failure: FirstFailure,
}

impl LogStore {
    pub(super) fn new(
        log: SegmentedLog,
        committed: Option<Position>,
        election: Arc<ElectionState>,
        failure: FirstFailure,
    ) -> Self {
        Self {
            log,
            committed,
            election,
            failure,
        }
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        self.log
            .read(from, to, bytes_max)
            .inspect_err(|it| self.failure.note(it))?
            .into_iter()
            .map(entry_from_log)
            .collect()
    }
}

impl Consensus {
    /// Whether the log has an unapplied command that matches `wanted`. Blocks, because it reads the disk.
    pub fn has_unapplied(&self, mut wanted: impl FnMut(&Command) -> bool) -> io::Result<bool> {
        let first = self.store().load().applied().map_or(0, |at| at.index + 1);
        for entry in Backlog::new(self.log(), first..u64::MAX) {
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

async fn write_vote(log: &SegmentedLog, vote: &Vote) -> io::Result<()> {
    let vote = LogVote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    };
    // openraft's task is blocked during this call, so waiting for the disk would delay a new leader's first heartbeats
    // by one more write. That wait is unnecessary if the same vote is already durable, because marking it as committed
    // promises nothing new to other members.
    let cast = LogVote {
        committed: false,
        ..vote
    };
    let only_marks_committed = log.state().vote == Some(cast) && log.oldest_pending().is_none();
    let (durable, waiting) = oneshot::channel();
    // The receiver is gone if this function didn't wait, or if openraft has stopped.
    log.save_vote(vote, Box::new(move |result| drop(durable.send(result))))?;
    if only_marks_committed {
        return Ok(());
    }
    let stopped = |_| io::Error::other("the log writer has stopped");
    waiting.await.map_err(stopped)?
}

/// Converts any range of indexes to `[from, to)`.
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

    /// openraft calls this only for the entries to apply. It gets placeholders (see [`backlog`]).
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        stream::iter(backlog::placeholders(&self.log, from..to))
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

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    /// A member can apply an entry before its own copy is durable, so after a crash the log can end before the
    /// committed position. If the log's last entry has the same term as that position, the log is a prefix of that
    /// term's leader's log, so all of it is committed.
    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let Some((committed, last)) = self.committed.zip(self.log.state().last) else {
            return Ok(None);
        };
        let index = committed.index.min(last.index);
        let held = self
            .log
            .read(index, index + 1, 0)
            .inspect_err(|it| self.failure.note(it))?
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
        self.election.begin_vote(vote);
        if vote.committed {
            let (leader, term) = (vote.leader_id.voted_for, vote.leader_id.term);
            witness::note(Fact::Elected { leader, term });
        }
        // Planted bug: the vote is not saved.
        let saved = match planted(Canary::VoteNotDurable) {
            true => Ok(()),
            false => write_vote(&self.log, vote).await,
        };
        self.election.end_vote();
        if saved.is_ok() {
            let term = vote.leader_id.term;
            witness::note(Fact::Promised(Promise::Vote { term }));
            reached("vote-saved");
        }
        saved
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries
            .into_iter()
            .map(|entry| LogEntry {
                position: position_of(&entry.log_id),
                payload: encode_payload(&entry.payload),
            })
            .collect();
        let last = entries.last().map(|it| it.position);
        let done = move |result: io::Result<()>| {
            if let Some(last) = last.filter(|_| result.is_ok()) {
                witness::note(Fact::Promised(Promise::Entry(last)));
            }
            callback.io_completed(result);
        };
        self.log.append(entries, Box::new(done))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let keep = last_log_id.as_ref().map(position_of);
        let state = self.log.state();
        if keep >= state.last.or(state.purged) {
            // There is nothing to truncate.
            return Ok(());
        }
        self.log.truncate_after(keep)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.log.purge(position_of(&log_id))
    }
}
