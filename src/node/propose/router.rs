//! Delivers a batch to the leader, either locally or over the peer port, so that it takes effect at most once.

use super::batch::{Batch, Unanswered};
use super::link_check::{LinkCheck, TURN_WAIT};
use crate::NodeError;
use crate::availability::{Availability, AvailabilityWatch, BLOCKED_MAX, Obstacle};
use crate::missed_leaders::MissedLeaders;
use crate::pacing::Pacing;
use crate::rounds::next_leader;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::canary::{Canary, planted};
use quorate_base::env::tasks::spawn;
use quorate_base::mark::reached;
use quorate_base::types::NodeId;
use quorate_proto::peer;
use quorate_raft::{
    AppliedBatch, Awaiting, Consensus, Fate, Lane, LeaderHint, Links, MemberNode, Padded,
    PeerLinks, ProposeFailure, Receipt, position_from_proto,
};
use quorate_store::state_machine::Reply;
use quorate_store::state_machine::codec::decode_replies;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a batch is followed after its deadline. One that was lost with its connection has no outcome until the term
/// ends.
const FOLLOW_MAX: Duration = Duration::from_hours(1);

#[derive(Clone)]
pub(super) struct Router {
    consensus: Consensus,
    availability: Arc<AvailabilityWatch>,
    links: Links,
    link_check: LinkCheck,
    /// After a batch was lost, batches take this lock and go out one at a time. Those that wait for it are unsent, so
    /// they can still be rejected safely.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The leader that batches can't be sent to, and when that first and last happened.
    blocked: Arc<Mutex<Option<(NodeId, Instant, Instant)>>>,
}

impl Router {
    pub(super) fn new(availability: Arc<AvailabilityWatch>, links: Links) -> Self {
        Self {
            consensus: availability.replica.consensus.clone(),
            availability,
            links,
            link_check: LinkCheck::default(),
            turn: Arc::default(),
            blocked: Arc::default(),
        }
    }

    /// Proposes the batch, and answers its callers. Returns once the next batch can take its place in flight.
    pub(super) async fn propose(self, batch: Batch) {
        if let Some(doubt) = self.deliver(batch).await {
            spawn(Box::pin(self.settle(doubt)));
        }
    }

    /// Finds a batch's outcome in this member's own log if the leader didn't report it. Proposes the batch again if it
    /// was lost.
    async fn settle(self, doubt: (Batch, Receipt)) {
        let mut doubt = Some(doubt);
        while let Some((mut batch, receipt)) = doubt {
            let term = receipt.stamp().term;
            let mut awaited = Box::pin(receipt.fate());
            let fate = tokio::select! {
                biased;
                fate = timeout_at(batch.deadline, &mut awaited) => fate.ok(),
                _ = self.consensus.stopped() => return batch.answer(Err(NodeError::Stopped)),
                () = self.hears_of_term_after(term), if planted(Canary::ProposedAgainEarly) => Some(Fate::Lost),
            };
            match fate {
                Some(Fate::Applied(at, replies)) => {
                    reached("write-answered-from-own-log");
                    return batch.answer(Ok(AppliedBatch { at, replies }));
                }
                None | Some(Fate::Unknown) => {
                    reached("write-outcome-unknown");
                    let error = NodeError::TimeoutLeaderFail;
                    return match fate {
                        None => self.follow(batch.time_out(error), awaited),
                        Some(_) => batch.answer(Err(error)),
                    };
                }
                Some(Fate::Lost) => {
                    reached("write-proposed-again");
                    batch.renew();
                }
            }
            doubt = self.deliver(batch).await;
        }
    }

    /// Answers the callers whose replies were too large for the leader to send. This member builds those replies itself
    /// when it applies the entry.
    async fn answer_from_own_log(self, callers: Unanswered, receipt: Receipt, deadline: Instant) {
        let mut awaited = Box::pin(receipt.fate());
        let fate = tokio::select! {
            biased;
            fate = timeout_at(deadline, &mut awaited) => fate,
            // Dropping the callers tells them that the member has stopped.
            _ = self.consensus.stopped() => return,
        };
        match fate {
            Ok(Fate::Applied(_, replies)) => callers.answer(replies),
            // This member got the entry in a snapshot.
            Ok(Fate::Lost | Fate::Unknown) => {
                let callers = callers.time_out(NodeError::Timeout);
                callers.fail(NodeError::TimeoutLeaderFail);
            }
            // This member is too far behind.
            Err(_) => self.follow(callers.time_out(NodeError::Timeout), awaited),
        }
    }

    /// Answers the callers that wait past their deadline, in the background. Their batch is never proposed again.
    fn follow(&self, callers: Unanswered, fate: impl Future<Output = Fate> + Send + 'static) {
        if callers.is_empty() {
            return;
        }
        let consensus = self.consensus.clone();
        spawn(async move {
            tokio::select! {
                biased;
                fate = timeout(FOLLOW_MAX, fate) => match fate {
                    Ok(Fate::Applied(_, replies)) => callers.answer(replies),
                    Ok(Fate::Lost) => callers.fail(NodeError::Timeout),
                    Ok(Fate::Unknown) | Err(_) => callers.fail(NodeError::TimeoutLeaderFail),
                },
                _ = consensus.stopped() => {}
            }
        });
    }

    async fn hears_of_term_after(&self, term: u64) {
        let mut leaders = self.consensus.leader_watch();
        while leaders.hint_and_term().1 <= term
            && next_leader(&self.consensus, &mut leaders).await.is_ok()
        {}
    }

    /// Tries until a leader may have taken the batch. Then either answers the batch's callers, or returns the batch
    /// with its receipt if only the receipt can tell the outcome.
    async fn deliver(&self, mut batch: Batch) -> Option<(Batch, Receipt)> {
        let mut leaders = self.consensus.leader_watch();
        let mut missed = MissedLeaders::default();
        let outcome = loop {
            // Check on every attempt, so that no command is sent after its deadline, however long an election takes.
            // The leader can't do this check, because a forwarded batch carries only the latest of its commands'
            // deadlines.
            batch.remove_abandoned(Instant::now());
            let (hint, term) = leaders.hint_and_term();
            if hint != LeaderHint::Me {
                batch.fail_other_members(ProposeFailure::NotLeader);
            }
            if self.rejects_clients(Obstacle::Missed(missed)) {
                batch.reject_clients();
            }
            if !batch.is_awaited() {
                return None;
            }
            let mut receipt = batch
                .outlives_leader()
                .then(|| self.consensus.receipt(term));
            let stamp = receipt.as_ref().map(Receipt::stamp);
            let leads = hint == LeaderHint::Me;
            missed.note(&hint, term);
            let attempt = match hint {
                LeaderHint::Unknown => Attempt::NotTaken,
                LeaderHint::Me => self.propose_here(batch.encode(stamp), &mut batch).await,
                // Boxed, or its future would be copied ten times with the batch's task, even when nothing is forwarded.
                LeaderHint::Other(leader, member) => {
                    Box::pin(self.forward(leader, term, &member, &mut batch, &mut receipt)).await
                }
            };
            match attempt {
                // The batch was stamped for `term`, but was logged in another term. Its stamped commands therefore had
                // no effect.
                Attempt::Applied(done) if stamp.is_some() && done.at.term != term => {
                    reached("write-had-stale-stamp");
                    batch.fail_other_members(ProposeFailure::Unknown);
                    batch.end_term();
                }
                Attempt::Applied(done) => match receipt {
                    Some(receipt) if !leads => {
                        let deadline = batch.deadline;
                        reached("large-reply-built-by-follower");
                        let left = batch.answer_in_part(done.replies);
                        spawn(self.clone().answer_from_own_log(left, receipt, deadline));
                        return None;
                    }
                    Some(_) | None => break Ok(done),
                },
                Attempt::Failed(error) => break Err(error),
                Attempt::Overdue(error, proposed) => {
                    self.follow(batch.time_out(error), late_fate(proposed, receipt, term));
                    return None;
                }
                Attempt::Unknown if !planted(Canary::UnknownProposalRetried) => {
                    batch.fail_other_members(ProposeFailure::Unknown);
                    match receipt {
                        Some(receipt) => return Some((batch, receipt)),
                        None => break Err(NodeError::TimeoutLeaderFail),
                    }
                }
                Attempt::NotTaken | Attempt::Unknown => {}
            }
            if let Err(error) = next_leader(&self.consensus, &mut leaders).await {
                break Err(error);
            }
        };
        batch.answer(outcome);
        None
    }

    pub(super) fn rejects_clients(&self, obstacle: Obstacle) -> bool {
        self.availability.now().rejects_clients(obstacle)
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.availability.now() == Availability::CutOff
    }

    /// Whether batches for the leader of `term` go one at a time.
    pub(super) fn sends_in_turn(&self, leader: NodeId, term: u64, now: Instant) -> bool {
        let peer = self.links.peers().of(leader);
        peer.large_packets().has_lost_batch(term, now)
    }

    fn pacing(&self) -> &Pacing {
        &self.availability.replica.pacing
    }

    async fn propose_here(&self, encoded: Bytes, batch: &mut Batch) -> Attempt {
        self.link_check.require();
        let begun = Instant::now();
        let (done, mut outcome) = oneshot::channel();
        let audience = batch.audience(self.availability.replica.memory.budget());
        let awaiting = self.consensus.await_replies(encoded.clone(), audience);
        self.consensus
            .propose(encoded, move |proposed| {
                // The batch may have been given up at its deadline.
                done.send(proposed).ok();
            })
            .await;
        match timeout_at(batch.deadline, &mut outcome).await {
            Ok(Ok(Ok(done))) => {
                batch.limit_for_others = self
                    .pacing()
                    .measure_entry(batch.busy_cost, begun.elapsed());
                Attempt::Applied(done)
            }
            Ok(Ok(Err(ProposeFailure::NotLeader))) => Attempt::NotTaken,
            Ok(Ok(Err(ProposeFailure::Unknown))) => Attempt::Unknown,
            Ok(Err(_)) => Attempt::Failed(NodeError::Stopped),
            Err(_) => Attempt::Overdue(NodeError::Timeout, Some((outcome, awaiting))),
        }
    }

    /// Handles a batch that can't be sent yet.
    fn held_back(&self, leader: NodeId, batch: &mut Batch) -> Attempt {
        let (now, mut blocked) = (Instant::now(), self.blocked.lock());
        let since = match *blocked {
            Some((node, since, last)) if node == leader && now - last < BLOCKED_MAX => since,
            _ => now,
        };
        *blocked = Some((leader, since, now));
        if self.rejects_clients(Obstacle::Blocked(now - since)) {
            batch.reject_clients();
        }
        Attempt::NotTaken
    }

    async fn check_link(self, leader: NodeId, term: u64) -> Padded {
        // The call needs no timeout, because a silent connection is closed.
        let call = self.links.send_padded(leader, Lane::Entries, Duration::MAX);
        let outcome = call.await;
        if outcome == Padded::Lost {
            let (peer, now) = (self.links.peers().of(leader), Instant::now());
            peer.large_packets().note_lost_batch(term, usize::MAX, now);
        }
        outcome
    }

    async fn forward(
        &self,
        leader: NodeId,
        term: u64,
        member: &MemberNode,
        batch: &mut Batch,
        receipt: &mut Option<Receipt>,
    ) -> Attempt {
        let Ok(links) = self.links.to(leader, member) else {
            return Attempt::NotTaken;
        };
        let check = || self.clone().check_link(leader, term);
        if !self.link_check.is_done(term, check).await {
            return self.held_back(leader, batch);
        }
        let peer = self.links.peers().of(leader);
        let goes_alone = peer.large_packets().has_lost_batch(term, Instant::now());
        let turn = match goes_alone {
            true => timeout(TURN_WAIT, self.turn.lock()).await.ok(),
            false => None,
        };
        if links.is_silent(Lane::Entries) || (goes_alone && turn.is_none()) {
            return self.held_back(leader, batch);
        }
        *self.blocked.lock() = None;
        let encoded = batch.encode(receipt.as_ref().map(Receipt::stamp));
        let outruns_leader = async {
            match receipt {
                Some(receipt) => receipt.outruns_leader().await,
                None => pending().await,
            }
        };
        let pacing = self.availability.replica.pacing.clone();
        let bytes = encoded.len();
        reached("batch-forwarded");
        let mut call = Box::pin(send(links, encoded, batch, pacing));
        let attempt = tokio::select! {
            biased;
            sent = timeout_at(batch.deadline, &mut call) => {
                if matches!(sent, Ok(Attempt::Unknown)) {
                    peer.large_packets().note_lost_batch(term, bytes, Instant::now());
                }
                sent.unwrap_or(Attempt::Overdue(NodeError::TimeoutConnectionLost, None))
            }
            () = outruns_leader => {
                // Let the call finish in the background. Under load, the response often arrives just after the entry,
                // and it carries the leader's batch limit.
                spawn(timeout(self.consensus.timers().heartbeat, call));
                Attempt::Unknown
            }
        };
        drop(turn);
        if let Attempt::Applied(done) = &attempt {
            peer.large_packets().note_delivered_batch(bytes);
            if !done.replies.iter().any(Reply::is_omitted) {
                // This member needn't compute the replies again.
                *receipt = None;
            }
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
                // The entry may never arrive here. Treat the reply like a relayed response, so that serializable reads
                // don't use the local state until it has caught up.
                reached("write-acknowledged-before-apply");
                self.availability.note_relayed();
            }
        }
        attempt
    }
}

enum Attempt {
    Applied(AppliedBatch),
    /// The batch cannot be in any log, so it is safe to retry.
    NotTaken,
    /// The batch may be in a log. Only its receipt can tell.
    Unknown,
    Failed(NodeError),
    /// Like `Unknown`, but the batch's deadline has passed.
    Overdue(NodeError, Option<Proposed>),
}

/// A batch that this member has proposed as the leader.
type Proposed = (
    oneshot::Receiver<Result<AppliedBatch, ProposeFailure>>,
    Awaiting,
);

/// The outcome of a batch that was stamped for `term`, and is overdue.
async fn late_fate(proposed: Option<Proposed>, receipt: Option<Receipt>, term: u64) -> Fate {
    // A leader's replies go to its proposal, and not to the receipt.
    if let Some((outcome, _awaiting)) = proposed
        && let Ok(Ok(AppliedBatch { at, replies })) = outcome.await
    {
        return match at.term == term {
            true => Fate::Applied(at, replies),
            false => Fate::Lost,
        };
    }
    match receipt {
        Some(receipt) => receipt.fate().await,
        None => Fate::Unknown,
    }
}

/// Sends a batch to the leader, once.
fn send(
    links: PeerLinks,
    encoded: Bytes,
    batch: &Batch,
    pacing: Arc<Pacing>,
) -> impl Future<Output = Attempt> + use<> {
    let left = batch.deadline.saturating_duration_since(Instant::now());
    let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
    let request = peer::ForwardRequest {
        batch: encoded,
        timeout_ms,
        busy_cost: batch.busy_cost.try_into().unwrap_or(u32::MAX),
        has_delayed_client: pacing.has_delayed_client(),
    };
    call_leader(links, request, batch.commands(), pacing)
}

async fn call_leader(
    links: PeerLinks,
    request: peer::ForwardRequest,
    commands: usize,
    pacing: Arc<Pacing>,
) -> Attempt {
    use peer::forward_response::Answer;
    use peer::refused::Reason;
    let answer = match links.forward(request).await {
        Ok(answer) => answer.into_inner(),
        Err(status) if quorate_raft::was_never_sent(&status) => return Attempt::NotTaken,
        // The peer rejected the call before reading the batch: it is starting, or does not accept this member's
        // identity.
        Err(status) if status.code() == tonic::Code::FailedPrecondition => {
            return Attempt::NotTaken;
        }
        Err(status) => {
            tracing::debug!(%status, "outcome of forwarded batch is unknown");
            return Attempt::Unknown;
        }
    };
    pacing.follow(Some(answer.batch_limit as usize).filter(|it| *it > 0));
    match (answer.answer, answer.at) {
        (Some(Answer::Replies(replies)), Some(at)) => match decode_replies(replies) {
            Ok(replies) if replies.len() == commands => {
                let at = position_from_proto(at);
                Attempt::Applied(AppliedBatch { at, replies })
            }
            _ => Attempt::Unknown,
        },
        (Some(Answer::Refused(refused)), _) => match refused.reason() {
            Reason::NotLeader => Attempt::NotTaken,
            Reason::TooManyRequests => Attempt::Failed(NodeError::TooManyRequests),
        },
        _ => Attempt::Unknown,
    }
}

#[cfg(test)]
mod tests {
    //! A forwarded batch is resent only if it cannot have reached the leader.

    use super::*;
    use crate::propose::batch::{IfCutOff, Tracking};
    use quorate_base::env::network_memory::MemoryNetwork;
    use quorate_base::env::{Env, Network, Worker};
    use quorate_raft::{AddressBook, LinkTimes, Pins, SelfIdentity};
    use quorate_store::state_machine::command::MemberAttributes;
    use quorate_store::state_machine::{Caller, Command, Reply};
    use std::sync::atomic::{AtomicUsize, Ordering};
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
            Tracking::default(),
        );
        assert!(batch.close());
        (batch, client)
    }

    fn client(network: &MemoryNetwork) -> PeerLinks {
        let me = SelfIdentity {
            cluster: 7,
            node: 1,
            incarnation: 9,
        };
        let times = LinkTimes::from_election_timeout(Duration::from_secs(10));
        let network = Arc::new(network.clone());
        let (disk, nowhere) = (Env::real().disk, "/nonexistent/peers.json".into());
        let pins = Pins::open(me, (0, 0), [].into(), disk, nowhere, Worker::inline()).unwrap();
        let links = Links::new(pins, network, AddressBook::default(), times);
        let member = MemberNode {
            name: "leader".to_owned(),
            peer_urls: vec!["http://leader:2380".to_owned()],
            votes: true,
            ..MemberNode::default()
        };
        links.to(LEADER, &member).unwrap()
    }

    #[tokio::test]
    async fn batch_can_be_retried_if_the_leader_cannot_be_dialed() {
        let (mut batch, _waits) = batch();
        let sent = send(
            client(&MemoryNetwork::default()),
            batch.encode(None),
            &batch,
            Arc::default(),
        )
        .await;
        assert!(matches!(sent, Attempt::NotTaken));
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
        let (mut batch, _waits) = batch();
        let sent = send(client(&network), batch.encode(None), &batch, Arc::default()).await;
        assert!(matches!(sent, Attempt::Unknown));
        assert_eq!(
            connections.load(Ordering::Relaxed),
            1,
            "the batch must be sent only once"
        );
        leader.abort();
    }
}
