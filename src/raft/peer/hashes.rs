//! Both ends of the peer calls for hashes. Members compare hashes to detect diverging states.

use super::links::{Client, Links};
use crate::type_config::MemberNode;
use crate::wire::{position_from_proto, position_to_proto};
use quorate_base::env::Worker;
use quorate_base::types::{NodeId, Revision};
use quorate_proto::peer;
use quorate_store::mvcc::hash::deep_hash::{DEEP_HASH_FORMAT, DeepHash, deep_hash as hash_rows};
use quorate_store::mvcc::hash::digest::{MARK_FORMAT, Mark};
use quorate_store::mvcc::hash::hash_kv::Waiting;
use quorate_store::mvcc::{Refusal, RequestError, Store};
use std::sync::Arc;
use tonic::{Code, Status};

/// The state hashes that a member has recorded at log positions.
#[derive(Clone, Debug, Default)]
pub struct Marks {
    /// Oldest first.
    pub marks: Vec<Mark>,
    /// See [`Pins::copy_of`](crate::Pins::copy_of).
    pub copy_of: Option<NodeId>,
}

pub(super) fn marks(store: &Store, copy_of: Option<NodeId>) -> peer::MarksResponse {
    let marks = store.marks().into_iter().map(|mark| peer::Mark {
        at: Some(position_to_proto(mark.at)),
        hash: mark.hash,
    });
    peer::MarksResponse {
        marks: marks.collect(),
        format: MARK_FORMAT,
        copy_of: copy_of.unwrap_or(0),
    }
}

/// Computes the hash on the worker, and stops if the caller cancels.
pub(super) async fn deep_hash(
    store: Arc<Store>,
    worker: &Worker,
    revision: Revision,
) -> Result<peer::DeepHashResponse, Status> {
    let waiting = Waiting::default();
    let abandoned = waiting.abandoned();
    let hashed = worker.run(move || hash_rows(&store.view()?, revision, &abandoned));
    let hashed = hashed.await;
    drop(waiting);
    let failed = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
    match hashed.map_err(|error| failed(&error))? {
        Err(RequestError::Failed(error)) => Err(failed(&error)),
        Err(RequestError::Refused(Refusal::FutureRevision)) => Err(Status::unavailable(
            "this member has not reached that revision yet",
        )),
        Err(RequestError::Refused(refusal)) => Err(Status::out_of_range(refusal.to_string())),
        Ok(None) => Err(Status::cancelled("the caller canceled the request")),
        Ok(Some(hash)) => Ok(peer::DeepHashResponse {
            hash: hash.hash,
            compact_revision: hash.compacted,
            format: DEEP_HASH_FORMAT,
        }),
    }
}

/// Why a peer's hash is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum HashUnknown {
    /// The peer is unreachable or must apply more entries first. The caller should retry.
    #[error("{0}")]
    NotYet(String),
    #[error("{0}")]
    Never(String),
}

impl From<Status> for HashUnknown {
    fn from(status: Status) -> Self {
        let reason = status.message().to_owned();
        match status.code() {
            Code::Unavailable => Self::NotYet(reason),
            _ => Self::Never(reason),
        }
    }
}

fn of_another_format() -> HashUnknown {
    HashUnknown::Never("its version uses a different hash format".to_owned())
}

impl Links {
    pub async fn marks_of(&self, node: NodeId, member: &MemberNode) -> Result<Marks, HashUnknown> {
        let mut client = self.control_of(node, member)?;
        let answer = client
            .marks(peer::MarksRequest::default())
            .await?
            .into_inner();
        if answer.format != MARK_FORMAT {
            return Err(of_another_format());
        }
        // A hash without a log position cannot be compared.
        let marks = answer.marks.into_iter().filter_map(|mark| {
            Some(Mark {
                at: position_from_proto(mark.at?),
                hash: mark.hash,
            })
        });
        Ok(Marks {
            marks: marks.collect(),
            copy_of: Some(answer.copy_of).filter(|it| *it != 0),
        })
    }

    /// Makes a replica compare its state with the voters'. See [`RepairStatus::is_doubted`](crate::RepairStatus::is_doubted).
    pub async fn doubt(&self, node: NodeId) -> Result<(), HashUnknown> {
        let mut client = self.control_of(node, &MemberNode::default())?;
        client.marks(peer::MarksRequest { differs: true }).await?;
        Ok(())
    }

    /// A hash of every row of a peer's state at a revision.
    pub async fn deep_hash_of(
        &self,
        node: NodeId,
        member: &MemberNode,
        revision: Revision,
    ) -> Result<DeepHash, HashUnknown> {
        let mut client = self.control_of(node, member)?;
        let answer = client.deep_hash(peer::DeepHashRequest { revision }).await?;
        let answer = answer.into_inner();
        if answer.format != DEEP_HASH_FORMAT {
            return Err(of_another_format());
        }
        Ok(DeepHash {
            hash: answer.hash,
            revision,
            compacted: answer.compact_revision,
        })
    }

    fn control_of(&self, node: NodeId, member: &MemberNode) -> Result<Client, HashUnknown> {
        let links = self.to(node, member);
        Ok(links
            .map_err(|error| HashUnknown::Never(error.to_string()))?
            .control)
    }
}
