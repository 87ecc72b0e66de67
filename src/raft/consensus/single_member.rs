//! Recovers from a lost quorum by letting one survivor continue alone.

use crate::log::{LogEntry, SegmentedLog, Vote};
use crate::type_config::{Batch, MemberNode, Membership};
use crate::wire::{decode_payload, encode_payload, stored_membership};
use openraft::EntryPayload;
use quorate_base::types::{NodeId, Position, Revision};
use quorate_store::state_machine::jump::Jump;
use quorate_store::state_machine::{Entry, EntryBody, StateMachine};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use tokio::sync::oneshot;

/// How much of the log to read at a time.
const READ_BYTES: usize = 8 << 20;

/// Makes `me` the only member of its cluster, by appending the membership entry that a leader would write in the next
/// term. No entries are removed. openraft treats the last membership in the log as the effective one, so this member
/// then elects itself and commits its whole log. Once the entry is applied, the other members are permanently removed.
///
/// This implements `--force-new-cluster`. Entries that aren't known to be committed are kept, because the previous
/// leader may have acknowledged them to clients.
///
/// Call this before consensus starts, and only if the other members will never return with their old data: a majority
/// of them would still form a cluster. `unlisted` describes this member if the stored membership doesn't list it yet.
/// If there is a `first_unused`, a [`Jump`] to the revision that it picks comes first. Returns the position of the entry
/// that removes the others.
pub async fn make_single_member(
    log: &SegmentedLog,
    machine: &StateMachine,
    me: NodeId,
    unlisted: MemberNode,
    first_unused: Option<impl FnOnce(Revision) -> Revision>,
) -> io::Result<Position> {
    let applied = machine.applied();
    if let Some(applied) = applied {
        log.discard_if_conflicting(applied)?;
        let last = log.state().last;
        if last.is_none_or(|last| last.index < applied.index) {
            // The state machine is ahead of the log: a snapshot install was interrupted, or the log is lost.
            log.purge(applied)?;
        }
    }
    let state = log.state();
    let mut node = node_in(&last_membership(log, machine)?, me).unwrap_or(unlisted);
    (node.votes, node.is_replica) = (true, false);
    let terms = [
        state.last.map(|last| last.term),
        state.vote.map(|vote| vote.term),
        applied.map(|applied| applied.term),
    ];
    let term = terms.into_iter().flatten().max().unwrap_or(0) + 1;
    let alone = Membership::new(vec![BTreeSet::from([me])], BTreeMap::from([(me, node)]));
    let mut position = Position {
        term,
        index: state.last.map_or(0, |last| last.index + 1),
    };
    let mut entries = Vec::new();
    if let Some(choose) = first_unused
        && let Some(batch) = jump(log, machine)?.batch(choose)
    {
        let payload = encode_payload(&EntryPayload::Normal(Batch(batch)));
        entries.push(LogEntry { position, payload });
        position.index += 1;
    }
    entries.push(LogEntry {
        position,
        payload: encode_payload(&EntryPayload::Membership(alone.map_err(io::Error::other)?)),
    });
    let vote = Vote {
        term,
        node: me,
        committed: true,
    };
    let (durable, waiting) = oneshot::channel();
    log.save_vote(vote, Box::new(|_| {}))?;
    // The log writes in order, so the append's callback means that the vote is durable too.
    let done = Box::new(move |result| {
        // The receiver is gone if startup was canceled.
        durable.send(result).ok();
    });
    log.append(entries, done)?;
    waiting.await.map_err(io::Error::other)??;
    Ok(position)
}

fn node_in(membership: &Membership, me: NodeId) -> Option<MemberNode> {
    membership.get_node(&me).cloned()
}

/// The last membership in the log, or the state machine's if the unapplied entries have none.
pub fn last_membership(log: &SegmentedLog, machine: &StateMachine) -> io::Result<Membership> {
    let mut found = stored_membership(machine.membership().as_ref())?
        .membership()
        .clone();
    each_unapplied(log, machine, |entry| {
        if let EntryPayload::Membership(later) = decode_payload(entry.payload)? {
            found = later;
        }
        Ok(())
    })?;
    Ok(found)
}

fn jump(log: &SegmentedLog, machine: &StateMachine) -> io::Result<Jump> {
    let mut jump = Jump::after(&machine.store());
    each_unapplied(log, machine, |LogEntry { position, payload }| {
        if let EntryPayload::Normal(Batch(batch)) = decode_payload(payload)? {
            let body = EntryBody::Commands(batch);
            (jump.note(&Entry { position, body })).map_err(io::Error::other)?;
        }
        Ok(())
    })?;
    Ok(jump)
}

fn each_unapplied(
    log: &SegmentedLog,
    machine: &StateMachine,
    mut visit: impl FnMut(LogEntry) -> io::Result<()>,
) -> io::Result<()> {
    let mut from = machine.applied().map_or(0, |applied| applied.index + 1);
    loop {
        let entries = log.read(from, u64::MAX, READ_BYTES)?;
        let Some(last) = entries.last() else {
            return Ok(());
        };
        from = last.position.index + 1;
        entries.into_iter().try_for_each(&mut visit)?;
    }
}
