//! A running member's history (`store/history`): signs its terms, and guards its committed entries.

use super::election::Ballot;
use super::facade::Consensus;
use super::leader_watch::LeaderHint;
use crate::describe::account_with_log;
use crate::type_config::{TypeConfig, Vote, position_of};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use quorate_base::types::Position;
use quorate_store::history::{Account, History, rules};
use quorate_store::mvcc::feature_level;
use quorate_store::state_machine::BatchBuilder;
use quorate_store::state_machine::codec::Stamp;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// A change of leader wakes the task sooner.
const IDLE_PAUSE: Duration = Duration::from_secs(5);

type Append = AppendEntriesRequest<TypeConfig>;

impl Consensus {
    /// This member's history, up to the last applied entry.
    pub fn history(&self) -> History {
        History::of(&self.store().load())
    }

    pub(crate) fn account(&self) -> Account {
        account_with_log(self.history(), None, self.log())
    }

    /// Signs each term in which this member leads. A signed term has an entry with a stamp, whose random process number
    /// distinguishes this history from others. Runs until it is dropped.
    pub async fn sign_terms(self) {
        let mut leaders = self.leader_watch();
        loop {
            leaders.hint();
            match self.sign_term().await {
                true => leaders.changed(IDLE_PAUSE).await,
                false => sleep(self.timers().heartbeat).await,
            }
        }
    }

    /// Signs the current term by proposing a batch with a stamp and no commands. That is unnecessary if a client's
    /// write has already put a stamp into this term. Returns false if the proposal fails.
    pub async fn sign_term(&self) -> bool {
        let (leader, term) = self.leader_watch().hint_and_term();
        let is_recorded = self.store().load().level() >= feature_level::FLOOR;
        if leader != LeaderHint::Me || !is_recorded || self.history().lineage.is_signed_in(term) {
            return true;
        }
        let mut batch = BatchBuilder::new();
        batch.stamp(Stamp {
            process: self.links().pins().process(),
            sequence: u64::MAX,
            term,
        });
        let (done, outcome) = oneshot::channel();
        // The receiver is gone if the member is stopping.
        self.propose(batch.finish(), move |result| drop(done.send(result)))
            .await;
        matches!(outcome.await, Ok(Ok(_)))
    }

    fn committed(&self) -> Option<Position> {
        let metrics = self.raft().metrics();
        let committed = metrics.borrow_watched().local_committed;
        committed.as_ref().map(position_of)
    }

    /// Whether a log that contains `entry` can also contain every entry that this member has committed.
    pub(crate) fn fits(&self, entry: Position) -> bool {
        self.committed().is_none_or(|it| self.fits_after(it, entry))
    }

    fn fits_after(&self, committed: Position, entry: Position) -> bool {
        (entry.term == committed.term && entry.index >= committed.index)
            || rules::fits(&History::ending_at(committed), entry)
                && rules::fits(&self.history(), entry)
    }

    /// Whether this member has already followed a different leader in the same term. That happens only if a vote was
    /// lost or a data directory was copied. openraft would panic, or mistake the second leader's entries for the
    /// first's.
    pub(crate) fn is_rival(&self, leader: &Vote) -> bool {
        self.last_vote().is_some_and(|own| {
            let (own_id, id) = (own.leader_id, leader.leader_id);
            own.committed && own_id.term == id.term && own_id.voted_for != id.voted_for
        })
    }

    /// Starts an election in the next term. This member has already followed another leader in the current term, so it
    /// can never follow `rival` there. Does nothing if the rival has another history.
    pub(crate) async fn outbid(&self, rival: &Vote) {
        if !self.links().compare_with(rival.leader_id.voted_for).await
            && self.is_rival(rival)
            && let Some(own) = self.last_vote()
        {
            // The campaign fails only if consensus has stopped.
            self.campaign(own, Ballot::Binding).await.ok();
        }
    }

    /// Whether a leader has reported committed entries that this member has not received. If so, this member must not
    /// campaign.
    ///
    /// It could win only if the other voters had lost those entries. It would then write new entries at the same
    /// indexes, and openraft would treat them as already committed.
    pub(super) fn misses_commits(&self) -> bool {
        let metrics = self.raft().metrics();
        let reported = metrics.borrow_watched().cluster_committed;
        let log = self.log().state();
        let held = log.last.max(log.purged).max(self.committed());
        reported.as_ref().map(position_of) > held
    }

    /// Filters an append before openraft sees it. Returns `None` if it comes from a rival leader or would replace
    /// committed entries, which would make openraft panic.
    pub(crate) fn screen(&self, mut request: Append) -> Option<Append> {
        let term = request.vote.leader_id.term;
        if self.last_vote().is_some_and(|it| it.leader_id.term > term) {
            // A deposed leader can have conflicting entries. openraft rejects them, but would still trust its commit
            // position.
            request.leader_commit = None;
            return Some(request);
        }
        (!self.is_rival(&request.vote) && self.keeps_committed(&request)).then_some(request)
    }

    fn keeps_committed(&self, request: &Append) -> bool {
        let Some(committed) = self.committed() else {
            return true;
        };
        // If one entry matches, so do all before it.
        let entries = request.entries.iter().map(|it| &it.log_id);
        let mut ids = request.prev_log_id.iter().chain(entries).peekable();
        let first = ids.peek().copied();
        let nearest = ids
            .take_while(|it| it.index <= committed.index)
            .last()
            .or(first);
        let mut telling = nearest.into_iter().chain(&request.leader_commit);
        telling.all(|it| self.fits_after(committed, position_of(it)))
    }
}
