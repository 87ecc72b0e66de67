//! Lease queries, which only the leader can answer. This member sends its own in rounds ([`crate::rounds`]), and
//! answers those of other members while it leads.

use super::early::DELETE_PATIENCE;
use super::keeper::{LeaseStatus, Question};
use super::shared::Shared;
use crate::NodeError;
use crate::rounds::{Questions, Round, Rounds};
use quorate_base::env::tasks::TaskSet;
use quorate_base::types::{LeaseMark, NodeId, Position};
use quorate_proto::peer;
use quorate_proto::peer::lease_answer::State;
use quorate_raft::{
    Asker, Lane, LeaderHint, LeaseCall, Links, MemberNode, position_from_proto, position_to_proto,
};
use quorate_store::lease::{Left, Renewal};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum number of questions that can be queued, and that go into one message. Further ones are rejected with "too
/// many requests". This many answers stay well below the size limit of a peer message.
const QUESTIONS_MAX: usize = 16_384;
/// Maximum number of other members' batches that can be queued, and that are answered concurrently.
const PEER_BATCHES_MAX: usize = 64;
/// A round of at most this many questions uses the connection for votes and reads.
///
/// A larger round may not fit in one packet, and could delay votes and reads on a faulty link. So it uses the relay
/// connection. On the connection for write batches, renewals would wait behind large writes.
const SMALL_ROUND_MAX: usize = 48;
/// Pause before asking again about a lease that is being revoked.
const ENDING_PAUSE: Duration = Duration::from_millis(20);

/// An answer, and the log position that it reflects.
type StatusAt = (LeaseStatus, Position);

/// The callers' end of the queue.
pub(super) struct LeaseQuestions(Questions<Question, StatusAt>);

impl LeaseQuestions {
    /// The number of queued questions, and the limit.
    pub(super) fn waiting(&self) -> (usize, usize) {
        self.0.waiting()
    }

    /// Asks the leader, and retries while the lease is being revoked.
    pub(super) async fn ask(
        &self,
        question: Question,
        deadline: Instant,
    ) -> Result<(Option<Left>, Position), NodeError> {
        loop {
            match self.0.ask(question, deadline).await? {
                (LeaseStatus::Alive(left), at) => return Ok((Some(left), at)),
                (LeaseStatus::Gone, at) => return Ok((None, at)),
                (LeaseStatus::Ending, _) => tokio::time::sleep(ENDING_PAUSE).await,
            }
        }
    }
}

/// Creates the queue and its worker. The caller must run [`Rounds::run`].
pub(super) fn ask_leader(
    shared: Arc<Shared>,
    links: Links,
) -> (LeaseQuestions, Rounds<LeaseRound>) {
    let consensus = shared.consensus.clone();
    let round = LeaseRound { shared, links };
    let (questions, rounds) = Rounds::new(round, consensus, QUESTIONS_MAX);
    (LeaseQuestions(questions), rounds)
}

pub(super) struct LeaseRound {
    shared: Arc<Shared>,
    links: Links,
}

impl Round for LeaseRound {
    type Question = Question;
    type Answer = StatusAt;

    async fn ask(&self, leader: &LeaderHint, questions: &[Question]) -> Option<Vec<StatusAt>> {
        let time_limit = self.shared.time_limit;
        let (answers, at) = match leader {
            LeaderHint::Me => self.shared.answer(questions, None).await?,
            LeaderHint::Other(leader, member) => {
                let forwarded = self.forward(*leader, member, questions);
                timeout(time_limit, forwarded).await.ok()??
            }
            LeaderHint::Unknown => return None,
        };
        Some(answers.into_iter().map(|answer| (answer, at)).collect())
    }
}

impl LeaseRound {
    async fn forward(
        &self,
        leader: NodeId,
        member: &MemberNode,
        questions: &[Question],
    ) -> Option<(Vec<LeaseStatus>, Position)> {
        let links = self.links.to(leader, member).ok()?;
        let request = peer::LeaseRequest {
            questions: questions.iter().map(to_wire).collect(),
            vote: self.shared.consensus.read_index_request().vote,
        };
        let lane = match questions.len() <= SMALL_ROUND_MAX {
            true => Lane::Control,
            false => Lane::Relay,
        };
        let response = links.call(lane, request).await.ok()?.into_inner();
        let at = response.at?;
        let answers: Vec<_> = response.answers.iter().map(from_wire).collect();
        (answers.len() == questions.len()).then_some((answers, position_from_proto(at)))
    }
}

impl Shared {
    /// Answers as the leader; `None` if this member does not lead, or no quorum confirms it in time.
    pub(super) async fn answer(
        &self,
        questions: &[Question],
        asker: Option<Asker>,
    ) -> Option<(Vec<LeaseStatus>, Position)> {
        let Ok(received) = self.keeper.receive(questions) else {
            return Box::pin(self.answer_before_clock(questions)).await;
        };
        let marked: Vec<_> = received.renewals.iter().filter_map(clearing_mark).collect();
        if !marked.is_empty() {
            self.checkpoint(received.term, marked).await.ok()?;
        }
        tokio::select! {
            biased;
            at = self.confirm(asker) => {
                // The quorum must confirm the term that recorded the renewals.
                let at = at.filter(|at| at.term == received.term)?;
                let is_fresh = asker.is_none();
                Some((self.keeper.answers(questions, &received, is_fresh).ok()?, at))
            }
            Some(at) = self.confirm_beside_delete(), if !questions.is_empty() => {
                (at.term == received.term).then(|| (self.keeper.early_answers(&received), at))
            }
        }
    }

    /// Returns a position that a quorum has confirmed since the questions were asked, and that this member has applied.
    ///
    /// The asking member counts toward that quorum, as it does for a read. That is safe because any later leader is
    /// then elected after the client sent its renewal, and restarts the lease's timer after that.
    async fn confirm(&self, asker: Option<Asker>) -> Option<Position> {
        let deadline = Instant::now() + self.time_limit;
        if asker.is_none() {
            return self.barrier.wait(deadline).await.ok();
        }
        let at = self.consensus.read_index_for(asker).await.ok()?;
        let mut applied = self.consensus.applied();
        let reached = applied.wait_for(|applied| *applied >= at.index);
        timeout_at(deadline, reached).await.ok()?.ok().map(|_| at)
    }

    /// Confirms leadership without waiting for entries to be applied, if a huge delete holds up the barrier. Otherwise
    /// clients would give up their leases before the delete ends.
    async fn confirm_beside_delete(&self) -> Option<Position> {
        loop {
            tokio::time::sleep(DELETE_PATIENCE).await;
            if self.consensus.store().load().in_hand() > 0 {
                return self.consensus.read_index().await.ok();
            }
        }
    }
}

/// The entry that clears a renewed lease's checkpoint. It must be committed before the renewal is acknowledged.
fn clearing_mark(renewal: &Option<Renewal>) -> Option<LeaseMark> {
    match renewal {
        Some(Renewal::Renewed {
            mark: Some(mark), ..
        }) => Some(LeaseMark {
            id: mark.id,
            granted_at: mark.granted_at,
            remaining: 0,
        }),
        _ => None,
    }
}

/// Answers the batches of questions that other members send.
pub(super) struct PeerQuestions {
    calls: mpsc::Receiver<LeaseCall>,
    shared: Arc<Shared>,
}

impl PeerQuestions {
    /// Also returns the queue for the peer port's calls.
    pub(super) fn new(shared: Arc<Shared>) -> (Self, mpsc::Sender<LeaseCall>) {
        let (queue, calls) = mpsc::channel(PEER_BATCHES_MAX);
        (Self { calls, shared }, queue)
    }

    pub(super) async fn run(mut self) {
        let mut answering = TaskSet::new();
        while let Some(call) = self.calls.recv().await {
            while answering.len() >= PEER_BATCHES_MAX {
                answering.join_next().await;
            }
            while answering.try_join_next().is_some() {}
            let shared = self.shared.clone();
            answering.spawn(async move {
                let questions: Vec<_> = call.questions.iter().map(question).collect();
                let answered = shared.answer(&questions, call.asker).await;
                let response =
                    answered.map_or_else(peer::LeaseResponse::default, |(answers, at)| {
                        peer::LeaseResponse {
                            answers: answers.iter().map(answer_to_wire).collect(),
                            at: Some(position_to_proto(at)),
                        }
                    });
                // The other member may have given up.
                call.answer.send(response).ok();
            });
        }
    }
}

fn to_wire(question: &Question) -> peer::LeaseQuestion {
    let (id, renew) = match question {
        Question::Renew(id) => (*id, true),
        Question::TimeLeft(id) => (*id, false),
    };
    peer::LeaseQuestion { id, renew }
}

fn question(question: &peer::LeaseQuestion) -> Question {
    if question.renew {
        Question::Renew(question.id)
    } else {
        Question::TimeLeft(question.id)
    }
}

fn answer_to_wire(answer: &LeaseStatus) -> peer::LeaseAnswer {
    let (state, left) = match answer {
        LeaseStatus::Gone => (State::Gone, None),
        LeaseStatus::Ending => (State::Ending, None),
        LeaseStatus::Alive(left) => (State::Alive, Some(left)),
    };
    peer::LeaseAnswer {
        state: state.into(),
        seconds: left.map_or(0, |left| left.seconds),
        ttl: left.map_or(0, |left| left.ttl),
    }
}

fn from_wire(answer: &peer::LeaseAnswer) -> LeaseStatus {
    match answer.state() {
        State::Gone => LeaseStatus::Gone,
        State::Ending => LeaseStatus::Ending,
        State::Alive => LeaseStatus::Alive(Left {
            seconds: answer.seconds,
            ttl: answer.ttl,
        }),
    }
}
