//! Questions about leases, which only the leader can answer: this member's own, which go there in
//! rounds ([`crate::node::rounds`]), and those of other members, which come here.

use super::keeper::{Answer, Question};
use super::shared::Shared;
use crate::lease::{Left, Renewal};
use crate::node::NodeError;
use crate::node::rounds::{Questions, Round, Rounds};
use crate::proto::peer;
use crate::proto::peer::lease_answer::State;
use crate::raft::{
    LeaderHint, LeaseCall, Links, MemberNode, PeerService, position_from_proto, position_to_proto,
};
use crate::types::{LeaseMark, NodeId, Position};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// Questions that may wait, and that go as one message; one more is refused with "too many
/// requests". With the answers well below what a peer message may hold.
const QUESTIONS_MAX: usize = 16_384;
/// Batches of other members that may wait for this one, and that are answered at a time.
const PEER_BATCHES_MAX: usize = 64;
/// Pause before asking again after a lease that is being revoked.
const ENDING_PAUSE: Duration = Duration::from_millis(20);

/// An answer, and the position in the log up to which it counts.
type Told = (Answer, Position);

/// The callers' end of the queue.
pub(super) struct LeaseQuestions(Questions<Question, Told>);

impl LeaseQuestions {
    /// Questions that wait, and how many may.
    pub(super) fn waiting(&self) -> (usize, usize) {
        self.0.waiting()
    }

    /// Asks the leader, until the lease is either there or gone.
    pub(super) async fn ask(
        &self,
        question: Question,
        deadline: Instant,
    ) -> Result<(Option<Left>, Position), NodeError> {
        loop {
            match self.0.ask(question, deadline).await? {
                (Answer::Alive(left), at) => return Ok((Some(left), at)),
                (Answer::Gone, at) => return Ok((None, at)),
                (Answer::Ending, _) => tokio::time::sleep(ENDING_PAUSE).await,
            }
        }
    }
}

/// Makes the queue and its worker; the caller runs [`Rounds::run`].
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
    type Answer = Told;

    async fn ask(&self, leader: &LeaderHint, questions: &[Question]) -> Option<Vec<Told>> {
        let time_limit = self.shared.consensus.timers().election * 2;
        let (answers, at) = match leader {
            LeaderHint::Me => self.shared.answer(questions, time_limit).await?,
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
    ) -> Option<(Vec<Answer>, Position)> {
        let mut client = self.links.to(leader, member).ok()?.entries;
        let request = peer::LeaseRequest {
            questions: questions.iter().map(to_wire).collect(),
        };
        let response = client.lease(request).await.ok()?.into_inner();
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
        time_limit: Duration,
    ) -> Option<(Vec<Answer>, Position)> {
        let received = self.keeper.receive(questions).ok()?;
        let marked: Vec<_> = received.renewals.iter().filter_map(taken_back).collect();
        if !marked.is_empty() {
            self.checkpoint(received.term, marked).await.ok()?;
        }
        // A round that begins now, after the renewals were recorded, and of the very term.
        let at = self.barrier.wait(Instant::now() + time_limit).await.ok()?;
        if at.term != received.term {
            return None;
        }
        let answers = self.keeper.answers(questions, &received).ok()?;
        Some((answers, at))
    }
}

/// What a renewal must take back before it counts.
fn taken_back(renewal: &Option<Renewal>) -> Option<LeaseMark> {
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

/// Batches that other members send.
pub(super) struct PeerQuestions {
    calls: mpsc::Receiver<LeaseCall>,
    shared: Arc<Shared>,
}

impl PeerQuestions {
    /// Opens the peer port's call.
    pub(super) fn new(shared: Arc<Shared>, peers: &PeerService) -> Self {
        let (queue, calls) = mpsc::channel(PEER_BATCHES_MAX);
        peers.set_lease_calls(queue);
        Self { calls, shared }
    }

    pub(super) async fn run(mut self) {
        let mut answering = JoinSet::new();
        while let Some(call) = self.calls.recv().await {
            while answering.len() >= PEER_BATCHES_MAX {
                answering.join_next().await;
            }
            while answering.try_join_next().is_some() {}
            let shared = self.shared.clone();
            answering.spawn(async move {
                let questions: Vec<_> = call.request.questions.iter().map(question).collect();
                let time_limit = shared.consensus.timers().election * 2;
                let answered = shared.answer(&questions, time_limit).await;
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
        Question::Look(id) => (*id, false),
    };
    peer::LeaseQuestion { id, renew }
}

fn question(question: &peer::LeaseQuestion) -> Question {
    if question.renew {
        Question::Renew(question.id)
    } else {
        Question::Look(question.id)
    }
}

fn answer_to_wire(answer: &Answer) -> peer::LeaseAnswer {
    let (state, left) = match answer {
        Answer::Gone => (State::Gone, None),
        Answer::Ending => (State::Ending, None),
        Answer::Alive(left) => (State::Alive, Some(left)),
    };
    peer::LeaseAnswer {
        state: state.into(),
        seconds: left.map_or(0, |left| left.seconds),
        ttl: left.map_or(0, |left| left.ttl),
    }
}

fn from_wire(answer: &peer::LeaseAnswer) -> Answer {
    match answer.state() {
        State::Gone => Answer::Gone,
        State::Ending => Answer::Ending,
        State::Alive => Answer::Alive(Left {
            seconds: answer.seconds,
            ttl: answer.ttl,
        }),
    }
}
