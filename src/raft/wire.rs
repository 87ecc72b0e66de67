//! Encodes Raft's values: entry payloads and memberships for the disk and the network, and votes and positions for
//! `peer.proto`.
//!
//! The first byte of a payload gives its kind and format version:
//!
//! | first byte | then |
//! |---|---|
//! | `0x01..=0x7f` | an encoded batch of commands in that format (`state_machine/codec`), untouched |
//! | `0xf0` | nothing: the blank entry that opens a leader's term |
//! | `0xf1` | format version, then a membership as JSON: small, rare, readable with any tool |

use super::log::LogEntry;
use super::type_config::{
    Batch, Entry, LogId, LostVote, MemberNode, Membership, StoredMembership, TypeConfig, Vote,
    log_id_of, position_of, vote_of,
};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint};
use quorate_base::canary::{Canary, planted};
use quorate_base::types::{NodeId, Position};
use quorate_proto::peer;
use quorate_store::state_machine::{LEVELED_FORMAT_VERSION, codec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The format version of memberships. A member rejects unknown versions.
const MEMBERSHIP_FORMAT_VERSION: u8 = 2;
/// The version for a membership without replicas or swaps, which needs no feature level.
const PLAIN_MEMBERSHIP_VERSION: u8 = 1;

const BLANK: u8 = 0xf0;
pub(crate) const MEMBERSHIP: u8 = 0xf1;
pub(crate) const COMMANDS_MAX: u8 = 0x7f;

#[derive(Debug, thiserror::Error)]
pub enum WireError {
    #[error(
        "a log entry has format {found}, newer than this version supports (up to {known}): upgrade \
         this member"
    )]
    NewerFormat { found: u8, known: u8 },
    #[error("malformed {0}")]
    Malformed(&'static str),
}

impl From<WireError> for io::Error {
    fn from(error: WireError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

type Payload = EntryPayload<Batch, Membership>;

pub(crate) fn encode_payload(payload: &Payload) -> Bytes {
    match payload {
        EntryPayload::Blank => Bytes::from_static(&[BLANK]),
        EntryPayload::Normal(batch) => batch.0.clone(),
        EntryPayload::Membership(membership) => {
            let mut bytes = vec![MEMBERSHIP];
            bytes.extend_from_slice(&encode_membership(membership));
            bytes.into()
        }
    }
}

pub(crate) fn decode_payload(bytes: Bytes) -> Result<Payload, WireError> {
    match bytes.first() {
        None => Err(WireError::Malformed("log entry: empty payload")),
        Some(&BLANK) => Ok(EntryPayload::Blank),
        Some(&MEMBERSHIP) => Ok(EntryPayload::Membership(decode_membership(&bytes[1..])?)),
        Some(&version) if codec::is_known(version) => Ok(EntryPayload::Normal(Batch(bytes))),
        Some(&found) if found <= COMMANDS_MAX => Err(WireError::NewerFormat {
            found,
            known: LEVELED_FORMAT_VERSION,
        }),
        Some(_) => Err(WireError::Malformed("log entry: unknown kind")),
    }
}

pub(crate) fn entry_from_log(entry: LogEntry) -> io::Result<Entry> {
    Ok(Entry {
        log_id: log_id_of(entry.position),
        payload: decode_payload(entry.payload)?,
    })
}

#[derive(Serialize, Deserialize)]
struct MembershipForm {
    /// One set of voters, or two during a membership change (joint consensus).
    voters: Vec<BTreeSet<NodeId>>,
    nodes: BTreeMap<NodeId, NodeForm>,
}

#[derive(Serialize, Deserialize)]
struct NodeForm {
    name: String,
    peer_urls: Vec<String>,
    votes: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_replica: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lost_vote: Option<LostVote>,
}

pub(crate) fn encode_membership(membership: &Membership) -> Bytes {
    let mut form = MembershipForm {
        voters: membership.get_joint_config().clone(),
        nodes: membership
            .nodes()
            .map(|(id, node)| {
                (
                    *id,
                    NodeForm {
                        name: node.name.clone(),
                        peer_urls: node.peer_urls.clone(),
                        votes: node.votes,
                        is_replica: node.is_replica,
                        lost_vote: node.lost_vote,
                    },
                )
            })
            .collect(),
    };
    if planted(Canary::SwapInOneEntry) {
        let chosen = form.nodes.values().filter_map(|it| Some(it.lost_vote?.to));
        let chosen = chosen.filter(|it| form.nodes.get(it).is_some_and(|it| it.votes));
        form.voters[0].extend(chosen);
    }
    let is_plain = |node: &NodeForm| !node.is_replica && node.lost_vote.is_none();
    let mut bytes = vec![match form.nodes.values().all(is_plain) {
        true => PLAIN_MEMBERSHIP_VERSION,
        false => MEMBERSHIP_FORMAT_VERSION,
    }];
    serde_json::to_writer(&mut bytes, &form).expect("serializing plain data to memory cannot fail");
    bytes.into()
}

pub(crate) fn decode_membership(bytes: &[u8]) -> Result<Membership, WireError> {
    let (&version, body) = bytes
        .split_first()
        .ok_or(WireError::Malformed("membership: empty"))?;
    if !(PLAIN_MEMBERSHIP_VERSION..=MEMBERSHIP_FORMAT_VERSION).contains(&version) {
        return Err(WireError::NewerFormat {
            found: version,
            known: MEMBERSHIP_FORMAT_VERSION,
        });
    }
    let form: MembershipForm =
        serde_json::from_slice(body).map_err(|_| WireError::Malformed("membership"))?;
    let nodes: BTreeMap<NodeId, MemberNode> = form
        .nodes
        .into_iter()
        .map(|(id, node)| {
            (
                id,
                MemberNode {
                    name: node.name,
                    peer_urls: node.peer_urls,
                    votes: node.votes,
                    is_replica: node.is_replica,
                    lost_vote: node.lost_vote,
                },
            )
        })
        .collect();
    Membership::new(form.voters, nodes).map_err(|_| WireError::Malformed("membership: voters"))
}

/// Decodes the membership that the state machine has stored.
pub(crate) fn stored_membership(
    stored: Option<&(Position, Bytes)>,
) -> io::Result<StoredMembership> {
    match stored {
        None => Ok(StoredMembership::default()),
        Some((position, bytes)) => Ok(StoredMembership::new(
            Some(log_id_of(*position)),
            decode_membership(bytes)?,
        )),
    }
}

pub(crate) fn vote_to_proto(vote: &Vote) -> peer::Vote {
    peer::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_proto(vote: Option<peer::Vote>) -> Result<Vote, WireError> {
    let vote = vote.ok_or(WireError::Malformed("peer message: no vote"))?;
    Ok(vote_of(vote.term, vote.node, vote.committed))
}

pub fn position_to_proto(position: Position) -> peer::Position {
    peer::Position {
        term: position.term,
        index: position.index,
    }
}

pub fn position_from_proto(position: peer::Position) -> Position {
    Position {
        term: position.term,
        index: position.index,
    }
}

pub(crate) fn log_id_to_proto(log_id: &LogId) -> peer::Position {
    position_to_proto(position_of(log_id))
}

pub(crate) fn log_id_from_proto(position: peer::Position) -> LogId {
    log_id_of(position_from_proto(position))
}

/// `acknowledged` is the last entry that the receiver has acknowledged to this leader.
pub(crate) fn append_to_proto(
    request: &AppendEntriesRequest<TypeConfig>,
    acknowledged: Option<LogId>,
) -> peer::AppendRequest {
    peer::AppendRequest {
        vote: Some(vote_to_proto(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_proto),
        entries: request
            .entries
            .iter()
            .map(|entry| peer::Entry {
                term: entry.log_id.leader_id.term,
                index: entry.log_id.index,
                payload: encode_payload(&entry.payload),
            })
            .collect(),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_proto),
        acknowledged: acknowledged.as_ref().map(log_id_to_proto),
        only_asks: false,
        report: None,
    }
}

pub(crate) fn append_from_proto(
    request: peer::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, WireError> {
    let mut entries = Vec::with_capacity(request.entries.len());
    let mut previous = request.previous.map(position_from_proto);
    for entry in request.entries {
        let position = Position {
            term: entry.term,
            index: entry.index,
        };
        // openraft relies on consecutive entries, so a value from the network is checked first.
        let consecutive = match previous {
            None => position.index == 0,
            Some(before) => {
                before.index.checked_add(1) == Some(position.index) && before.term <= position.term
            }
        };
        if !consecutive {
            return Err(WireError::Malformed("append: entries are not consecutive"));
        }
        previous = Some(position);
        let payload = decode_payload(entry.payload)?;
        entries.push(Entry {
            log_id: log_id_of(position),
            payload,
        });
    }
    Ok(AppendEntriesRequest {
        vote: vote_from_proto(request.vote)?,
        prev_log_id: request.previous.map(log_id_from_proto),
        entries,
        leader_commit: request.leader_commit.map(log_id_from_proto),
    })
}

pub(crate) fn answer_to_proto(answer: &AppendResult<TypeConfig>) -> peer::AppendResponse {
    use peer::append_response::Answer;
    peer::AppendResponse {
        answer: Some(match answer {
            Ok(last) => Answer::Matched(peer::Matched {
                last: last.as_ref().map(log_id_to_proto),
            }),
            Err(AppendError::Conflict { log_id: at, .. }) => Answer::Conflict(log_id_to_proto(at)),
            Err(AppendError::HigherVote(vote)) => Answer::HigherVote(vote_to_proto(vote)),
        }),
        report: None,
        hello: None,
        hint: match answer {
            Err(AppendError::Conflict {
                hint: Some(hint), ..
            }) => hint.log_ids.iter().map(log_id_to_proto).collect(),
            _ => Vec::new(),
        },
    }
}

/// Decodes a conflict hint. A hint is only an optimization, so an invalid one is ignored. So is an empty one, which
/// openraft would read as an empty log.
fn hint_from_proto(positions: &[peer::Position]) -> Option<ConflictHint<TypeConfig>> {
    let is_valid = positions.last()?.index < u64::MAX
        && positions.is_sorted_by(|a, b| a.index < b.index && a.term <= b.term);
    is_valid.then(|| ConflictHint::new(positions.iter().copied().map(log_id_from_proto).collect()))
}

pub(crate) fn answer_from_proto(
    answer: &peer::AppendResponse,
) -> Result<AppendResult<TypeConfig>, WireError> {
    use peer::append_response::Answer;
    match answer
        .answer
        .ok_or(WireError::Malformed("append: no response"))?
    {
        Answer::Matched(matched) => Ok(Ok(matched.last.map(log_id_from_proto))),
        Answer::Conflict(at) => Ok(Err(AppendError::Conflict {
            log_id: log_id_from_proto(at),
            hint: hint_from_proto(&answer.hint),
        })),
        Answer::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote_from_proto(Some(vote))?))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conflict(hint: Option<&[(u64, u64)]>) -> AppendError<TypeConfig> {
        let id = |&(term, index): &(u64, u64)| log_id_of(Position { term, index });
        AppendError::Conflict {
            log_id: id(&(9, 660)),
            hint: hint.map(|it| ConflictHint::new(it.iter().map(id).collect())),
        }
    }

    fn received(error: AppendError<TypeConfig>) -> AppendError<TypeConfig> {
        answer_from_proto(&answer_to_proto(&Err(error)))
            .unwrap()
            .unwrap_err()
    }

    #[test]
    fn stored_membership_with_replicas_still_opens() {
        let stored = include_bytes!("../../tests/data/membership-2.bin");
        let membership = decode_membership(stored).unwrap();
        assert_eq!(Vec::from_iter(membership.voter_ids()), [1, 2]);
        let node = |id| membership.get_node(&id).unwrap();
        let roles = [3, 4, 5].map(|id| (node(id).votes, node(id).is_replica));
        assert_eq!(roles, [(false, true), (true, false), (false, true)]);
        let lost = LostVote {
            to: 4,
            at_ms: 1_799_568_000_000,
            is_automatic: true,
        };
        assert_eq!(node(3).lost_vote, Some(lost));
        assert_eq!(encode_membership(&membership), stored[..]);
    }

    #[test]
    fn membership_without_replicas_keeps_the_format_of_the_last_release() {
        let stored = b"\x01{\"voters\":[[1]],\"nodes\":{\"1\":{\"name\":\"n1\",\"peer_urls\":[],\"votes\":true}}}";
        let membership = decode_membership(stored).unwrap();
        assert_eq!(encode_membership(&membership), stored[..]);
    }

    #[test]
    fn conflict_tells_the_leader_where_the_log_ends() {
        let sent = conflict(Some(&[(2, 567), (3, 568)]));
        assert_eq!(received(sent.clone()), sent);
    }

    #[test]
    fn missing_or_impossible_hint_leaves_the_search_to_the_leader() {
        assert_eq!(received(conflict(None)), conflict(None));
        for hint in [[(2, 7), (2, 7)], [(3, 7), (2, 8)], [(2, 7), (2, u64::MAX)]] {
            assert_eq!(received(conflict(Some(&hint))), conflict(None), "{hint:?}");
        }
    }
}
