//! Batches the queries that only the leader can answer: all waiting queries share one round.
//!
//! Queries that arrive during a round wait for the next one, so every query is answered by a round that began after it
//! arrived. Linearizable reads and lease renewals depend on that. All queries are safe to repeat, so a failed round is
//! retried with the next leader while a caller is waiting, unless leader after leader fails to answer
//! ([`MissedLeaders`]).

use super::NodeError;
use super::missed_leaders::MissedLeaders;
use quorate_raft::{Consensus, LeaderHint, LeaderWatch};
use std::future::Future;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

/// How long to wait for a leader change before retrying.
const LEADER_WAIT: Duration = Duration::from_millis(20);

/// How often a pending round checks for a leader change, and whether its callers have left.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Sends one kind of query to the leader.
pub(super) trait Round: Send + Sync {
    type Question: Copy + Send + Sync;
    type Answer: Send;

    /// Asks the leader once. Returns one answer for each question, in order, or `None` if the round failed.
    fn ask(
        &self,
        leader: &LeaderHint,
        questions: &[Self::Question],
    ) -> impl Future<Output = Option<Vec<Self::Answer>>> + Send;
}

struct Waiting<Q, A> {
    question: Q,
    answer: oneshot::Sender<Result<A, NodeError>>,
}

/// The callers' end of the queue.
pub(super) struct Questions<Q, A> {
    queue: mpsc::Sender<Waiting<Q, A>>,
}

impl<Q, A> Clone for Questions<Q, A> {
    fn clone(&self) -> Self {
        let queue = self.queue.clone();
        Self { queue }
    }
}

impl<Q, A> Questions<Q, A> {
    /// The number of questions queued for the next round, and the limit.
    pub(super) fn waiting(&self) -> (usize, usize) {
        let limit = self.queue.max_capacity();
        (limit - self.queue.capacity(), limit)
    }

    pub(super) async fn ask(&self, question: Q, deadline: Instant) -> Result<A, NodeError> {
        let (answer, answered) = oneshot::channel();
        let waiting = Waiting { question, answer };
        self.queue.try_send(waiting).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => NodeError::TooManyRequests,
            mpsc::error::TrySendError::Closed(_) => NodeError::Stopped,
        })?;
        let answer = timeout_at(deadline, answered).await?;
        answer.map_err(|_| NodeError::Stopped)?
    }
}

/// The worker's end of the queue, which runs the rounds.
pub(super) struct Rounds<R: Round> {
    waiting: mpsc::Receiver<Waiting<R::Question, R::Answer>>,
    questions_max: usize,
    consensus: Consensus,
    round: R,
}

impl<R: Round> Rounds<R> {
    /// `questions_max` limits both the queue and the size of a round.
    pub(super) fn new(
        round: R,
        consensus: Consensus,
        questions_max: usize,
    ) -> (Questions<R::Question, R::Answer>, Self) {
        let (queue, waiting) = mpsc::channel(questions_max);
        let rounds = Self {
            waiting,
            questions_max,
            consensus,
            round,
        };
        (Questions { queue }, rounds)
    }

    /// Runs until every [`Questions`] is dropped, or consensus stops.
    pub(super) async fn run(mut self) {
        let mut leaders = self.consensus.leader_watch();
        let mut missed = MissedLeaders::default();
        while let Some(first) = self.waiting.recv().await {
            let mut group = vec![first];
            while self.gather(&mut group) {
                let (leader, term) = leaders.hint_and_term();
                if let Some(answers) = self.answers(&leader, &group).await {
                    missed = MissedLeaders::default();
                    debug_assert_eq!(
                        answers.len(),
                        group.len(),
                        "each question must have one answer"
                    );
                    for (waiting, answer) in group.drain(..).zip(answers) {
                        // The caller may have left.
                        waiting.answer.send(Ok(answer)).ok();
                    }
                } else if missed.note(&leader, term) && missed.are_too_many() {
                    // Don't reset `missed`, so that a client that picks this member again is rejected after only one
                    // more round.
                    self.gather(&mut group);
                    for waiting in group.drain(..) {
                        waiting.answer.send(Err(NodeError::NoQuorum)).ok();
                    }
                } else if next_leader(&self.consensus, &mut leaders).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Adds newly queued questions to the group, up to its limit, and drops those whose callers have left. Returns
    /// whether any remain.
    fn gather(&mut self, group: &mut Vec<Waiting<R::Question, R::Answer>>) -> bool {
        if group.is_empty() {
            return false;
        }
        while group.len() < self.questions_max
            && let Ok(more) = self.waiting.try_recv()
        {
            group.push(more);
        }
        group.retain(|waiting| !waiting.answer.is_closed());
        !group.is_empty()
    }

    /// Runs one round. A round can take a long time, because of a slow link or because this member must catch up first.
    /// Retrying would not be faster, so the round is abandoned only when the leader changes or every caller has left.
    async fn answers(
        &self,
        leader: &LeaderHint,
        group: &[Waiting<R::Question, R::Answer>],
    ) -> Option<Vec<R::Answer>> {
        let questions: Vec<_> = group.iter().map(|waiting| waiting.question).collect();
        let mut answers = pin!(self.round.ask(leader, &questions));
        loop {
            match timeout(CHECK_INTERVAL, &mut answers).await {
                Ok(answers) => return answers,
                Err(_) if self.consensus.leader_watch().hint() != *leader => return None,
                Err(_) if group.iter().all(|waiting| waiting.answer.is_closed()) => return None,
                Err(_) => {}
            }
        }
    }
}

/// Waits briefly for a leader change. The wait is short because the current leader may just have become able to
/// respond.
///
/// Fails with [`NodeError::Stopped`] once consensus has stopped.
pub(super) async fn next_leader(
    consensus: &Consensus,
    leaders: &mut LeaderWatch,
) -> Result<(), NodeError> {
    tokio::select! {
        () = leaders.changed(LEADER_WAIT) => Ok(()),
        _ = consensus.stopped() => Err(NodeError::Stopped),
    }
}
