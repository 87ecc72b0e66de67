//! Membership changes on the peer port: the leader's handler, and the wire format in both directions.

use super::admission::Admission;
use super::reconfigurer::{Attempt, Reconfigurer};
use super::rules::{Reconfiguration, Refused};
use futures_util::future::BoxFuture;
use quorate_proto::peer;
use quorate_proto::peer::change_members_request::Change as WireChange;
use quorate_proto::peer::change_members_response::Answer;
use quorate_proto::peer::change_refused::Reason;
use quorate_raft::{MembershipHandler, position_from_proto, position_to_proto};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) struct PeerCalls {
    pub(crate) reconfigurer: Reconfigurer,
    pub(crate) admission: Arc<Admission>,
}

impl MembershipHandler for PeerCalls {
    fn change_members(
        &self,
        request: peer::ChangeMembersRequest,
    ) -> BoxFuture<'_, peer::ChangeMembersResponse> {
        Box::pin(async move {
            let deadline = Instant::now() + Duration::from_millis(request.timeout_ms.into());
            let leader = &self.reconfigurer;
            let attempt = match from_wire(request.change) {
                Some(change) => leader.execute(change, request.vetted, deadline).await,
                None => Attempt::NotTaken,
            };
            peer::ChangeMembersResponse {
                answer: Some(to_wire(attempt)),
            }
        })
    }

    fn admit(&self, request: peer::AdmitRequest) -> BoxFuture<'_, peer::AdmitResponse> {
        Box::pin(async move {
            let (member, reason) = match self.admission.admit(request).await {
                Ok(member) => (member, String::new()),
                Err(reason) => (0, reason),
            };
            peer::AdmitResponse { member, reason }
        })
    }
}

fn from_wire(change: Option<WireChange>) -> Option<Reconfiguration> {
    Some(match change? {
        WireChange::Add(add) => Reconfiguration::Add {
            id: add.id,
            peer_urls: add.peer_urls,
            is_learner: add.is_learner,
        },
        WireChange::Remove(id) => Reconfiguration::Remove { id },
        WireChange::Update(update) => Reconfiguration::Update {
            id: update.id,
            peer_urls: update.peer_urls,
        },
        WireChange::Promote(id) => Reconfiguration::Promote { id },
        WireChange::AddReplica(add) => Reconfiguration::AddReplica {
            id: add.id,
            peer_urls: add.peer_urls,
        },
        WireChange::Demote(id) => Reconfiguration::Demote { id },
        WireChange::Swap(peer::SwapMembers { old, new }) => Reconfiguration::Swap { old, new },
    })
}

pub(super) fn change_to_wire(change: Reconfiguration) -> WireChange {
    match change {
        Reconfiguration::Add {
            id,
            peer_urls,
            is_learner,
        } => WireChange::Add(peer::AddMember {
            id,
            peer_urls,
            is_learner,
        }),
        Reconfiguration::Remove { id } => WireChange::Remove(id),
        Reconfiguration::Update { id, peer_urls } => {
            WireChange::Update(peer::UpdateMember { id, peer_urls })
        }
        Reconfiguration::Promote { id } => WireChange::Promote(id),
        Reconfiguration::AddReplica { id, peer_urls } => WireChange::AddReplica(peer::AddMember {
            id,
            peer_urls,
            is_learner: true,
        }),
        Reconfiguration::Demote { id } => WireChange::Demote(id),
        Reconfiguration::Swap { old, new } => WireChange::Swap(peer::SwapMembers { old, new }),
    }
}

fn to_wire(attempt: Attempt) -> Answer {
    match attempt {
        Attempt::Changed(members, at) => Answer::Changed(peer::MembersChanged {
            members: members.into_iter().map(Into::into).collect(),
            at: Some(position_to_proto(at)),
        }),
        Attempt::Refused(refused) => {
            let reason = match refused {
                Refused::NotFound => Reason::NotFound,
                Refused::IdExists => Reason::IdExists,
                Refused::PeerUrlExists => Reason::PeerUrlExists,
                Refused::TooManyLearners => Reason::TooManyLearners,
                Refused::NotLearner => Reason::NotLearner,
                Refused::LearnerNotReady => Reason::LearnerNotReady,
                Refused::NotEnoughStarted => Reason::NotEnoughStarted,
                Refused::Unhealthy => Reason::Unhealthy,
                Refused::NeedsUpgrade => Reason::NeedsUpgrade,
                Refused::TooManyReplicas => Reason::TooManyReplicas,
                Refused::NotVoter => Reason::NotVoter,
                Refused::LastVoter => Reason::LastVoter,
                Refused::NotReplica => Reason::NotReplica,
                Refused::ReplicaNotReady => Reason::ReplicaNotReady,
                Refused::SwapInProgress => Reason::SwapInProgress,
            };
            Answer::Refused(peer::ChangeRefused {
                reason: reason.into(),
            })
        }
        Attempt::NotTaken => Answer::NotTaken(peer::NotTaken { handed_over: false }),
        Attempt::HandedOver => Answer::NotTaken(peer::NotTaken { handed_over: true }),
        Attempt::Unknown => Answer::Unknown(peer::Unknown {
            reason: "this member does not know the outcome of the change".to_owned(),
        }),
    }
}

/// Decodes the leader's answer. A malformed one leaves the outcome unknown.
pub(super) fn attempt_from_wire(answer: Option<Answer>) -> Attempt {
    match answer {
        Some(Answer::Changed(changed)) => match changed.at {
            Some(at) => Attempt::Changed(
                changed.members.into_iter().map(Into::into).collect(),
                position_from_proto(at),
            ),
            None => Attempt::Unknown,
        },
        Some(Answer::Refused(refused)) => match refused.reason() {
            Reason::UnknownReason => Attempt::Unknown,
            Reason::NotFound => Attempt::Refused(Refused::NotFound),
            Reason::IdExists => Attempt::Refused(Refused::IdExists),
            Reason::PeerUrlExists => Attempt::Refused(Refused::PeerUrlExists),
            Reason::TooManyLearners => Attempt::Refused(Refused::TooManyLearners),
            Reason::NotLearner => Attempt::Refused(Refused::NotLearner),
            Reason::LearnerNotReady => Attempt::Refused(Refused::LearnerNotReady),
            Reason::NotEnoughStarted => Attempt::Refused(Refused::NotEnoughStarted),
            Reason::Unhealthy => Attempt::Refused(Refused::Unhealthy),
            Reason::NeedsUpgrade => Attempt::Refused(Refused::NeedsUpgrade),
            Reason::TooManyReplicas => Attempt::Refused(Refused::TooManyReplicas),
            Reason::NotVoter => Attempt::Refused(Refused::NotVoter),
            Reason::LastVoter => Attempt::Refused(Refused::LastVoter),
            Reason::NotReplica => Attempt::Refused(Refused::NotReplica),
            Reason::ReplicaNotReady => Attempt::Refused(Refused::ReplicaNotReady),
            Reason::SwapInProgress => Attempt::Refused(Refused::SwapInProgress),
        },
        Some(Answer::NotTaken(not_taken)) if not_taken.handed_over => Attempt::HandedOver,
        Some(Answer::NotTaken(_)) => Attempt::NotTaken,
        Some(Answer::Unknown(_)) | None => Attempt::Unknown,
    }
}
