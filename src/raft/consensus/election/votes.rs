//! Handles requests for votes and pre-votes.

use crate::consensus::facade::Consensus;
use crate::type_config::{TypeConfig, Vote, log_id_of, position_of, vote_of};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use std::time::Duration;
use tokio::time::Instant;

/// A margin on top of two round trips. Two pre-vote requests within that total time count as concurrent.
const CROSSING_MARGIN: Duration = Duration::from_millis(10);

impl Consensus {
    /// Decides a pre-vote without openraft, because openraft's leader lease is too long and its task may be waiting for
    /// the disk. A pre-vote isn't binding, so a wrong response can only make an election start later or earlier.
    ///
    /// Returns `None` while a vote is being saved. That election is still making progress, and a new one must not
    /// replace it.
    pub(crate) fn pre_vote(
        &self,
        request: &VoteRequest<TypeConfig>,
    ) -> Option<VoteResponse<TypeConfig>> {
        let mut response = self.rejection();
        let last = request.last_log_id.as_ref().map(position_of);
        if self.protects_leader_from(request)
            || self.is_below_floor(last)
            || self.lacks_committed(request)
            || !self.voters_beyond(last).is_empty()
        {
            return Some(response);
        }
        let (me, candidate) = (self.links().me().node, request.vote.leader_id.voted_for);
        let peer = self.links().peers().of(candidate);
        peer.note_call();
        let round_trip = peer.round_trip();
        let (mut timer, now) = (self.election().timer.lock(), Instant::now());
        if timer.is_saving_vote() {
            return None;
        }
        // If two members granted each other's concurrent pre-votes, both would become candidates and split the vote.
        let wins_tie = timer.has_crossed(round_trip * 2 + CROSSING_MARGIN, now)
            && request.last_log_id == response.last_log_id
            && me > candidate;
        response.vote_granted = request.vote >= response.vote
            && request.last_log_id >= response.last_log_id
            && !wins_tie;
        if response.vote_granted {
            timer.defer(candidate, now);
        }
        Some(response)
    }

    /// Rejects the request while the current leader is alive, unless that leader is transferring leadership or was
    /// deposed. Otherwise openraft checks the term and the log, and saves the vote.
    pub(crate) async fn vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
        is_transfer: bool,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let last = request.last_log_id.as_ref().map(position_of);
        if !is_transfer && (self.protects_leader_from(&request) || self.is_below_floor(last))
            || self.lacks_committed(&request)
        {
            return Ok(self.rejection());
        }
        // Record the request as a sign of life, because a candidate that has just restarted may still be marked as
        // gone.
        let candidate = request.vote.leader_id.voted_for;
        self.links().peers().of(candidate).note_call();
        // Present every request as a leadership transfer. openraft ignores its long leader lease only for a transfer
        // from the leader that it currently follows.
        let followed = self.raft().with_raft_state(|state| *state.vote_ref());
        request.leadership_transfer_from = Some(followed.await?);
        self.raft().vote(request).await
    }

    /// Whether a candidate's log looks up to date, but lacks entries that this member has committed. That happens only after a
    /// disk was rolled back.
    fn lacks_committed(&self, request: &VoteRequest<TypeConfig>) -> bool {
        let last = request.last_log_id.as_ref().map(position_of);
        let lacks = last >= self.log().state().last && last.is_some_and(|it| !self.fits(it));
        if lacks {
            self.links().suspect(request.vote.leader_id.voted_for);
        }
        lacks
    }

    fn rejection(&self) -> VoteResponse<TypeConfig> {
        let log = self.log().state();
        let vote: Vote = self.last_vote().unwrap_or_else(|| vote_of(0, 0, false));
        VoteResponse::new(vote, log.last.or(log.purged).map(log_id_of), false)
    }

    fn protects_leader_from(&self, request: &VoteRequest<TypeConfig>) -> bool {
        let asked = request.vote.leader_id;
        let timer = &self.election().timer;
        self.has_live_leader() && !timer.lock().is_deposed_leader(asked.voted_for, asked.term)
    }

    /// Whether this member has recently heard from a leader, or is itself a leader with a majority.
    pub(super) fn has_live_leader(&self) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let timer = self.election().timer.lock();
        match timer.leader() {
            None => false,
            Some(leader) if leader == metrics.id => {
                metrics.state == ServerState::Leader && self.has_quorum(&metrics)
            }
            Some(leader) => timer.follows(self.wait_for(leader), Instant::now()),
        }
    }
}
