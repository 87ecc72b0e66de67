//! Delivers a batch to the leader at most once, either locally or over the peer port.

use super::batch::Batch;
use crate::NodeError;
use crate::availability::{Availability, AvailabilityWatch};
use crate::rounds::next_leader;
use quorate_base::canary::{Canary, planted};
use quorate_base::types::NodeId;
use quorate_proto::peer;
use quorate_raft::{
    AppliedBatch, Client, Consensus, Lane, LeaderHint, Links, MemberNode, ProposeFailure,
    position_from_proto,
};
use quorate_store::state_machine::codec::decode_replies;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

#[derive(Clone)]
pub(super) struct Router {
    consensus: Consensus,
    availability: Arc<AvailabilityWatch>,
    links: Links,
}

impl Router {
    pub(super) fn new(availability: Arc<AvailabilityWatch>, links: Links) -> Self {
        Self {
            consensus: availability.replica.consensus.clone(),
            availability,
            links,
        }
    }

    /// Proposes the batch through the leader. After an error for which [`NodeError::is_unknown_outcome`] is true, the
    /// batch may still take effect.
    pub(super) async fn propose(&self, batch: &mut Batch) -> Result<AppliedBatch, NodeError> {
        let mut leaders = self.consensus.leader_watch();
        loop {
            // Check on every attempt, so that no command is sent after its deadline, however long an election takes.
            // The leader knows only the latest deadline of a forwarded batch.
            batch.remove_abandoned(Instant::now());
            let hint = leaders.hint();
            if hint != LeaderHint::Me {
                batch.refuse_other_members();
            }
            if self.is_cut_off() {
                batch.reject_clients();
            }
            if !batch.is_awaited() {
                return Err(NodeError::Timeout);
            }
            let attempt = match hint {
                LeaderHint::Unknown => Attempt::NotTaken,
                LeaderHint::Me => self.propose_here(batch).await,
                // Boxed, because the call's future is 7 KB. Inline, it would be copied ten times with the batch's task,
                // even when nothing is forwarded.
                LeaderHint::Other(leader, member) => {
                    Box::pin(self.forward(leader, &member, batch)).await
                }
            };
            match attempt {
                Attempt::Done(outcome) => return outcome,
                Attempt::NotTaken => next_leader(&self.consensus, &mut leaders).await?,
            }
        }
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.availability.now() == Availability::CutOff
    }

    async fn propose_here(&self, batch: &Batch) -> Attempt {
        let (done, outcome) = oneshot::channel();
        self.consensus
            .propose(batch.bytes.clone(), move |proposed| {
                // The batch may have been given up at its deadline.
                done.send(proposed).ok();
            })
            .await;
        match timeout_at(batch.deadline, outcome).await {
            Ok(Ok(Ok(done))) => Attempt::Done(Ok(done)),
            Ok(Ok(Err(ProposeFailure::NotLeader))) => Attempt::NotTaken,
            // Planted bug, here and below: retry a batch whose outcome is unknown.
            Ok(Ok(Err(ProposeFailure::Unknown))) if planted(Canary::UnknownProposalRetried) => {
                Attempt::NotTaken
            }
            Ok(Ok(Err(ProposeFailure::Unknown))) => {
                Attempt::Done(Err(NodeError::TimeoutLeaderFail))
            }
            Ok(Err(_)) => Attempt::Done(Err(NodeError::Stopped)),
            Err(_) => Attempt::Done(Err(NodeError::Timeout)),
        }
    }

    async fn forward(&self, leader: NodeId, member: &MemberNode, batch: &Batch) -> Attempt {
        let Ok(links) = self.links.to(leader, member) else {
            return Attempt::NotTaken;
        };
        if links.is_silent(Lane::Entries) {
            return Attempt::NotTaken;
        }
        match timeout_at(batch.deadline, send(links.entries, batch)).await {
            Ok(Sent::Applied(done)) => {
                // Wait until the entry is applied here, so that the client can read its own write from this member even
                // with a serializable read. etcd also replies only after applying. If the deadline passes first, still
                // report success, because the write is committed.
                let here = self.consensus.applied_here(leader, done.at);
                let is_applied = tokio::select! {
                    biased;
                    is_applied = timeout_at(batch.deadline, here) => is_applied.unwrap_or(false),
                    () = self.availability.falls_behind() => false,
                };
                if !is_applied {
                    // The entry may never arrive, so from now on serializable reads need a barrier too.
                    self.availability.note_relayed();
                }
                Attempt::Done(Ok(done))
            }
            Ok(Sent::Failed(error)) => Attempt::Done(Err(error)),
            Ok(Sent::NotTaken) => Attempt::NotTaken,
            Err(_) => Attempt::Done(Err(NodeError::TimeoutConnectionLost)),
        }
    }
}

enum Attempt {
    Done(Result<AppliedBatch, NodeError>),
    /// The batch cannot be in any log, so it is safe to retry.
    NotTaken,
}

/// The outcome of sending a batch to the leader.
enum Sent {
    Applied(AppliedBatch),
    Failed(NodeError),
    NotTaken,
}

/// Sends a batch to the leader, once.
async fn send(mut client: Client, batch: &Batch) -> Sent {
    use peer::forward_response::Answer;
    use peer::refused::Reason;
    let left = batch.deadline.saturating_duration_since(Instant::now());
    let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
    let request = peer::ForwardRequest {
        batch: batch.bytes.clone(),
        timeout_ms,
    };
    let answer = match client.forward(request).await {
        Ok(answer) => answer.into_inner(),
        Err(status) if quorate_raft::was_never_sent(&status) => return Sent::NotTaken,
        // The peer rejected the call before reading the batch: it is starting, or does not accept this member's
        // identity.
        Err(status) if status.code() == tonic::Code::FailedPrecondition => return Sent::NotTaken,
        Err(_) if planted(Canary::UnknownProposalRetried) => return Sent::NotTaken,
        Err(status) => {
            tracing::debug!(%status, "outcome of forwarded batch is unknown");
            return Sent::Failed(NodeError::TimeoutLeaderFail);
        }
    };
    match (answer.answer, answer.at) {
        (Some(Answer::Replies(replies)), Some(at)) => match decode_replies(replies) {
            Ok(replies) if replies.len() == batch.commands() => {
                let at = position_from_proto(at);
                Sent::Applied(AppliedBatch { at, replies })
            }
            _ => Sent::Failed(NodeError::TimeoutLeaderFail),
        },
        (Some(Answer::Refused(refused)), _) => match refused.reason() {
            Reason::NotLeader => Sent::NotTaken,
            Reason::TooManyRequests => Sent::Failed(NodeError::TooManyRequests),
        },
        _ => Sent::Failed(NodeError::TimeoutLeaderFail),
    }
}

#[cfg(test)]
mod tests {
    //! A forwarded batch is resent only if it cannot have reached the leader.

    use super::*;
    use crate::propose::batch::IfCutOff;
    use quorate_base::env::network_memory::MemoryNetwork;
    use quorate_base::env::{Env, Network, Worker};
    use quorate_raft::{AddressBook, LinkTimes, Pins, SelfIdentity};
    use quorate_store::state_machine::command::MemberAttributes;
    use quorate_store::state_machine::{Caller, Command, Reply};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;
    use tokio::io::AsyncReadExt;

    const LEADER: NodeId = 2;

    /// A batch of one command. Its caller counts as waiting until the receiver is dropped.
    fn batch() -> (Batch, oneshot::Receiver<Result<Reply, NodeError>>) {
        let now = Instant::now();
        let (reply, client) = oneshot::channel();
        let mut batch = Batch::new(now);
        let command = Command::PublishMember(MemberAttributes {
            node: 1,
            name: "for another member to understand".to_owned(),
            client_urls: Vec::new(),
        });
        batch.push(
            &Caller::Nobody,
            &command,
            now + Duration::from_secs(30),
            reply,
            IfCutOff::Wait,
        );
        assert!(batch.close());
        (batch, client)
    }

    fn client(network: &MemoryNetwork) -> Client {
        let me = SelfIdentity {
            cluster: 7,
            node: 1,
            incarnation: 9,
        };
        let times = LinkTimes::from_election_timeout(Duration::from_secs(10));
        let network = Arc::new(network.clone());
        let (disk, nowhere) = (Env::real().disk, "/nonexistent/peers.json".into());
        let pins = Pins::open(me, [].into(), disk, nowhere, Worker::inline()).unwrap();
        let links = Links::new(pins, network, AddressBook::default(), times);
        let member = MemberNode {
            name: "leader".to_owned(),
            peer_urls: vec!["http://leader:2380".to_owned()],
            votes: true,
        };
        links.to(LEADER, &member).unwrap().entries
    }

    #[tokio::test]
    async fn batch_can_be_retried_if_the_leader_cannot_be_dialed() {
        let (batch, _waits) = batch();
        let sent = send(client(&MemoryNetwork::default()), &batch).await;
        assert!(matches!(sent, Sent::NotTaken));
    }

    #[tokio::test]
    async fn outcome_is_unknown_if_the_connection_breaks_after_sending() {
        let network = MemoryNetwork::default();
        let mut listener = network.listen("leader:2380").await.unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let counter = connections.clone();
        // Reads until the batch has arrived, then closes the connection without responding.
        let leader = tokio::spawn(async move {
            loop {
                let mut stream = listener.accept().await.unwrap();
                counter.fetch_add(1, Ordering::Relaxed);
                let mut seen = Vec::new();
                while !seen.windows(8).any(|window| window == b"another ") {
                    assert!(stream.read_buf(&mut seen).await.unwrap() > 0);
                }
            }
        });
        let (batch, _waits) = batch();
        let sent = send(client(&network), &batch).await;
        assert!(matches!(sent, Sent::Failed(NodeError::TimeoutLeaderFail)));
        assert_eq!(
            connections.load(Ordering::Relaxed),
            1,
            "the batch must be sent only once"
        );
        leader.abort();
    }
}
