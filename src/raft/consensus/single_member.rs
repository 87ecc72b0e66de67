//! A way out of a lost quorum: one survivor goes on alone.

use crate::raft::log::{LogEntry, SegmentedLog, Vote};
use crate::raft::type_config::{MemberNode, Membership};
use crate::raft::wire::{decode_payload, encode_payload, stored_membership};
use crate::state_machine::StateMachine;
use crate::types::{NodeId, Position};
use openraft::EntryPayload;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use tokio::sync::oneshot;

/// Of the log that is searched for memberships, at a time.
const READ_BYTES: usize = 8 << 20;

/// Makes `me` the only member of its cluster: by an entry at the end of its log, as its leader would write it in the next
/// term. Nothing is cut off. Openraft takes the last membership in a log for the one in force, so this member then elects
/// itself and commits all that the log holds; when the entry is applied, the others count as removed for good.
///
/// This is `--force-new-cluster`. Entries that aren't known to be committed are kept, because a leader that is gone may
/// have acknowledged them to clients.
///
/// To be called before consensus starts, and only if it is certain that the other members never come back as they were:
/// a majority of them would still be a cluster. `unlisted` is for a state that has no membership yet.
pub async fn make_single_member(
    log: &SegmentedLog,
    machine: &StateMachine,
    me: NodeId,
    unlisted: MemberNode,
) -> io::Result<()> {
    let applied = machine.applied();
    if let Some(applied) = applied {
        log.give_way_to(applied)?;
        let last = log.state().last;
        if last.is_none_or(|last| last.index < applied.index) {
            // The state is ahead: an install was interrupted, or the log is lost.
            log.purge(applied)?;
        }
    }
    let state = log.state();
    let mut node = node_in(&last_membership(log, machine)?, me).unwrap_or(unlisted);
    node.votes = true;
    let terms = [
        state.last.map(|last| last.term),
        state.vote.map(|vote| vote.term),
        applied.map(|applied| applied.term),
    ];
    let term = terms.into_iter().flatten().max().unwrap_or(0) + 1;
    let alone = Membership::new(vec![BTreeSet::from([me])], BTreeMap::from([(me, node)]));
    let entry = LogEntry {
        position: Position {
            term,
            index: state.last.map_or(0, |last| last.index + 1),
        },
        payload: encode_payload(&EntryPayload::Membership(alone.map_err(io::Error::other)?)),
    };
    let vote = Vote {
        term,
        node: me,
        committed: true,
    };
    let (durable, waiting) = oneshot::channel();
    log.save_vote(vote, Box::new(|_| {}))?;
    // The last of the two says that both are durable.
    let done = Box::new(move |result| {
        // The start may have been given up.
        durable.send(result).ok();
    });
    log.append(vec![entry], done)?;
    waiting.await.map_err(io::Error::other)?
}

fn node_in(membership: &Membership, me: NodeId) -> Option<MemberNode> {
    membership.get_node(&me).cloned()
}

/// The last membership of the log, or else the state's.
pub fn last_membership(log: &SegmentedLog, machine: &StateMachine) -> io::Result<Membership> {
    let mut found = stored_membership(machine.membership().as_ref())?
        .membership()
        .clone();
    let mut from = machine.applied().map_or(0, |applied| applied.index + 1);
    loop {
        let entries = log.read(from, u64::MAX, READ_BYTES)?;
        let Some(last) = entries.last() else {
            return Ok(found);
        };
        from = last.position.index + 1;
        for entry in entries {
            if let EntryPayload::Membership(later) = decode_payload(entry.payload)? {
                found = later;
            }
        }
    }
}
