//! Detects that the leader has failed, and starts elections.
//!
//! openraft's timers are fixed at startup, and no fixed value suits both a healthy cluster and one with slow disks or
//! links. So openraft gets timers of ten seconds or more as a backstop, and this module takes over their decisions:
//!
//! | decision | where |
//! |---|---|
//! | when to campaign, and how to back off | [`timer`] |
//! | whether to vote for a candidate while a leader might be alive | [`votes`] |
//! | whom to vote for after a power failure | [`torn_write`] |
//! | whom to vote for if a disk may have been rolled back | [`rollback`] |
//! | whether a leader still has a majority, and so accepts writes | [`Consensus::has_quorum`] |
//!
//! The checks need no wake-ups of their own. A leader sends its [`heartbeats`] from them, and a follower runs one
//! whenever it answers one.
//!
//! With intact files, none of this affects safety. openraft still grants one vote per term, and only to a candidate whose log is up to
//! date. Reads are confirmed by their own quorum round.

pub(crate) mod heartbeats;
mod rollback;
pub(crate) mod state;
mod timer;
mod torn_write;
mod votes;

use super::disk_space::DiskSpace;
use super::facade::{Consensus, WeakConsensus};
use super::quorum_round::is_quorum;
use crate::peer::link_times::STRETCH_MAX;
use crate::stopwatch::LATENESS_MAX;
use crate::type_config::{TypeConfig, Vote, log_id_of, vote_of};
use heartbeats::Heartbeats;
use openraft::alias::InstantOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::metrics::SerdeInstant;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use openraft::{Instant as _, RaftMetrics, ServerState};
use quorate_base::env::Randomness;
use quorate_base::mark::reached;
use quorate_base::types::NodeId;
use state::{ElectionState, Stretched};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use timer::Timeouts;
use tokio::time::{Instant, timeout_at};

/// How many times a member that hears no leader checks the election timer per election timeout.
const CHECKS: u32 = 6;
/// The check interval in a single-member cluster. Leadership can't be lost there, so checks only track disk speed.
const SOLE_INTERVAL: Duration = Duration::from_secs(1);
/// An election waits for two disk writes in a row: the candidate's vote, and the voters'.
const WRITES_PER_ELECTION: u32 = 2;

/// How a campaign begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ballot {
    /// openraft turns it into an election if a majority agrees.
    PreVote,
    /// Raises the term at once.
    Binding,
}

impl Consensus {
    /// `--election-timeout`, extended while the round trip to a peer is long. Suitable as the timeout for a call that
    /// doesn't wait for a disk.
    pub fn election_timeout(&self) -> Duration {
        self.election().stretched.lock().network
    }

    /// How long an election can take at the current speed of the links and of a majority's disks.
    pub fn election_duration(&self) -> Duration {
        self.election().stretched.lock().election
    }

    /// The last index that a leader has reported as applied; 0 if none has.
    pub fn leader_applied(&self) -> u64 {
        self.election().leader_applied.load(Relaxed)
    }

    /// A counter that grows while entries are arriving, even if none of them is complete yet.
    pub fn arrivals(&self) -> u64 {
        self.election().arrivals.load(Relaxed)
    }

    /// The leader that this member follows, and how long nothing has arrived from it.
    pub fn leader_silence(&self) -> Option<(NodeId, Duration)> {
        let timer = self.election().timer.lock();
        let leader = timer.leader().filter(|it| *it != self.links().me().node)?;
        Some((leader, timer.silence(timer.term(), Instant::now())?))
    }

    /// Whether a majority has responded to this leader recently. Each voter is judged by its own election timeout.
    pub(super) fn has_quorum(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let acked = metrics.last_quorum_acked;
        if acked.is_some_and(|at| at.into_inner().elapsed() < self.timers().election) {
            return true;
        }
        let answers = metrics.heartbeat.iter().flatten().filter(|(node, at)| {
            if **node == metrics.id {
                return false;
            }
            let followed = self.peers().of(**node).followed(metrics.current_term);
            let is_recent = |age| age < self.links().election_timeout(**node);
            followed.is_some_and(|at| is_recent(at.elapsed()))
                || at.is_some_and(|at| is_recent(at.into_inner().elapsed()))
        });
        let followers = answers.map(|(node, _)| *node).chain([metrics.id]).collect();
        let membership = metrics.membership_config.membership();
        is_quorum(membership.get_joint_config(), &followers)
    }

    /// Whether this member is a leader without a majority. It accepts no entries then, because they would probably be
    /// replaced and their clients wouldn't know the outcome.
    pub(super) fn leads_alone(&self) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        metrics.state == ServerState::Leader && !self.has_quorum(&metrics)
    }

    /// The leader, unless it has been silent for too long, and its term.
    pub(super) fn active_leader(&self, metrics: &RaftMetrics<TypeConfig>) -> (Option<NodeId>, u64) {
        let newer = self.election().leader_after(metrics.current_term);
        let (leader, term) = match newer {
            _ if metrics.running_state.is_err() || metrics.state == ServerState::Shutdown => {
                return (None, metrics.current_term);
            }
            Some((leader, term)) => (Some(leader), term),
            None => (metrics.current_leader, metrics.current_term),
        };
        let is_active = |leader: &NodeId| match newer.is_none() && metrics.state.is_leader() {
            // A leader that has had no response from a quorum for an election timeout may have been deposed.
            true => self.is_answered(metrics),
            false => self.is_leader_active(*leader, term),
        };
        (leader.filter(is_active), term)
    }

    /// Whether [`Self::status`] would name a leader. This is much cheaper.
    pub fn has_leader(&self) -> bool {
        self.leader().is_some()
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        let metrics = self.raft().metrics();
        self.active_leader(&metrics.borrow_watched()).0
    }

    /// Whether this leader can keep reporting itself as the leader. Unlike the quorum check for writes, this doesn't
    /// count time in which the process was paused, which is harmless for a status report. Otherwise a member that is
    /// often paused would conclude that it is partitioned.
    fn is_answered(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        self.election().is_answered.load(Relaxed) || self.has_quorum(metrics)
    }

    /// Whether a follower has heard from the leader of `term` recently enough to report it as the leader. After a
    /// longer silence, the follower is campaigning.
    fn is_leader_active(&self, leader: NodeId, term: u64) -> bool {
        let configured = self.timers().election;
        let awake_until = *self.election().next_check.lock() + LATENESS_MAX;
        let now = Instant::now().min(awake_until);
        let silence = self.election().timer.lock().silence(term, now);
        silence.is_some_and(|silence| {
            silence < configured * 2 || silence < configured + self.links().election_timeout(leader)
        })
    }

    /// How long a silent leader counts as alive.
    fn wait_for(&self, leader: NodeId) -> Duration {
        let peers = self.links().peers();
        match peers.is_gone(leader) {
            true => timer::grace(self.timers().election, peers.of(leader).round_trip()),
            false => self.links().election_timeout(leader),
        }
    }

    /// Recomputes the timeouts, which are extended for slow links and disks.
    fn stretch(&self, voters: &[NodeId]) -> Timeouts {
        let (links, configured) = (self.links(), self.timers().election);
        let each = voters.iter().filter(|node| **node != links.me().node);
        let each = each.map(|node| links.election_timeout(*node));
        let network = each.max().unwrap_or(configured);
        let writes = self.majority_write_delay(voters) * WRITES_PER_ELECTION;
        let election = network + writes.min(STRETCH_MAX);
        *self.election().stretched.lock() = Stretched { network, election };
        let [leader, candidate] = {
            let timer = self.election().timer.lock();
            [timer.leader(), timer.candidate()].map(|it| it.filter(|it| *it != links.me().node))
        };
        Timeouts {
            configured,
            leader: leader.map_or(configured, |leader| self.wait_for(leader)),
            is_candidate_gone: candidate.is_some_and(|it| links.peers().is_gone(it)),
            network,
            election,
        }
    }

    /// Starts a pre-vote round or an election. `vote` is this member's current vote.
    pub(super) async fn campaign(
        &self,
        vote: Vote,
        ballot: Ballot,
    ) -> Result<(), Fatal<TypeConfig>> {
        let leader = vote.leader_id.voted_for;
        if vote.committed && leader != self.links().me().node {
            // openraft doesn't campaign until the leader's lease has expired. The only way to end the lease early is to
            // tell openraft that leadership is being transferred to another member. So report a transfer from the
            // leader to itself.
            let handover = TransferLeaderRequest::new(vote, leader, None);
            drop(self.raft().handle_transfer_leader(handover).await?);
        }
        self.raft().trigger().elect(ballot == Ballot::PreVote).await
    }

    /// Makes this leader a follower after a failed handover, so that it can campaign again. It may be the only member
    /// whose log is recent enough to win.
    ///
    /// After a handover, openraft keeps a member in the leader role for ten seconds or more, unless the member votes in
    /// a later term.
    ///
    /// So this casts a vote in the next term, for node 0. The vote can't be for a real member, because openraft doesn't
    /// expect a member to get a vote that it never asked for. The higher term disrupts no leader, because the next
    /// leader needs at least that term.
    async fn step_down(&self, vote: Vote) -> Result<(), RaftError<TypeConfig>> {
        let log = self.log().state();
        let next = vote_of(vote.leader_id.term.saturating_add(1), 0, false);
        let mut request = VoteRequest::new(next, log.last.or(log.purged).map(log_id_of));
        request.leadership_transfer_from = Some(vote);
        self.raft().vote(request).await.map(drop)
    }
}

/// The sending times of the last calls that a majority has answered: openraft's, and the [`heartbeats`].
type Acked = (Option<InstantOf<TypeConfig>>, Option<Instant>);

/// The task that checks the election timer and starts a campaign when it expires.
pub(super) struct ElectionTask {
    randomness: Arc<dyn Randomness>,
    /// The random fraction of each election wait that this member uses, and the term for which it was chosen.
    per_mille: u32,
    drawn_for: Option<u64>,
    /// While this member leads: the time of a majority's last response, and how long the process has run since then.
    answered: Option<(Acked, Duration)>,
    heartbeats: Heartbeats,
    /// The last leadership that this member has tried to end after a failed handover.
    given_up: Option<Vote>,
}

impl ElectionTask {
    /// Runs until consensus stops.
    pub(super) async fn run(consensus: WeakConsensus, randomness: Arc<dyn Randomness>) {
        let mut task = Self {
            randomness,
            per_mille: 1000,
            drawn_for: None,
            answered: None,
            heartbeats: Heartbeats::default(),
            given_up: None,
        };
        let handles = |it: Consensus| (it.leader_watch(), it.election().clone());
        let Some((mut leaders, state)) = consensus.upgrade().map(handles) else {
            return;
        };
        let mut due = Instant::now();
        while let Some(running) = consensus.upgrade() {
            let now = Instant::now();
            if now - due > LATENESS_MAX {
                state.timer.lock().discount(now - due, now);
            }
            let Some(next) = task.check(&running).await else {
                return;
            };
            *state.next_check.lock() = next;
            drop(running);
            due = next;
            tokio::select! {
                biased;
                () = state.heartbeat.notified() => {}
                () = leaders.changed(due - Instant::now()) => {}
            }
        }
    }

    /// Returns the time of the next check, or `None` if consensus has stopped.
    async fn check(&mut self, consensus: &Consensus) -> Option<Instant> {
        let (vote, voters, acked, is_sole) = {
            let metrics = consensus.raft().metrics();
            let metrics = metrics.borrow_watched();
            metrics.running_state.as_ref().ok()?;
            let membership = metrics.membership_config.membership();
            let voters = Vec::from_iter(membership.voter_ids());
            let leads = metrics.state == ServerState::Leader;
            let is_sole = leads && membership.nodes().all(|(node, _)| *node == metrics.id);
            let acked = metrics.last_quorum_acked.map(SerdeInstant::into_inner);
            let acked = leads.then(|| (acked, consensus.quorum_answered(&metrics)));
            (metrics.vote, voters, acked, is_sole)
        };
        let (state, timeouts, now) = (
            consensus.election(),
            consensus.stretch(&voters),
            Instant::now(),
        );
        let interval = match acked {
            Some(_) => consensus.timers().heartbeat,
            None => timeouts.configured / CHECKS,
        };
        let interval = interval.max(Duration::from_millis(1));
        let next = (consensus.ticker()).next(if is_sole { SOLE_INTERVAL } else { interval });
        self.note_answers(state, acked, interval, timeouts.network);
        if acked.is_some() {
            state.renew(&vote);
            if self.heartbeats.send(consensus) && !is_sole {
                let sent = timeout_at(next, consensus.raft().trigger().heartbeat()).await;
                sent.unwrap_or(Ok(())).ok()?;
            }
            let has_failed = state.timer.lock().has_handover_failed(timeouts, now);
            // Step down only if this member can campaign. If it can't, it is more useful as a leader, which still sends
            // its entries.
            if has_failed
                && voters.contains(&vote.leader_id.voted_for)
                && consensus.disk_space() != DiskSpace::Standby
            {
                if self.given_up.replace(vote) != Some(vote) {
                    reached("failed-handover-ends-term");
                    tracing::info!("no member has taken over leadership; stepping down");
                }
                // The vote waits for the disk, and the checks must go on meanwhile.
                let stepped_down = timeout_at(next, consensus.step_down(vote)).await;
                stepped_down.unwrap_or(Ok(())).ok()?;
            }
            return Some(next);
        }
        self.heartbeats = Heartbeats::default();
        let votes = voters.contains(&consensus.links().me().node);
        let next = follow(consensus, votes).map_or(next, |calm| calm.max(next));
        let log = consensus.log().state();
        if consensus.is_below_floor(log.last.or(log.purged)) {
            return Some(next);
        }
        {
            let mut timer = state.timer.lock();
            if self.drawn_for.replace(timer.term()) != Some(timer.term()) {
                self.per_mille = 500 + u32::try_from(self.randomness.next_u64() % 500).unwrap_or(0);
            }
            match timer.deadline(timeouts, self.per_mille) {
                Some(deadline) if deadline > now => return Some(next.min(deadline)),
                Some(_) if consensus.disk_space() != DiskSpace::Standby => timer.campaign(now),
                Some(_) | None => return Some(next),
            }
        }
        self.drawn_for = None;
        // Don't campaign if a voter has applied entries beyond this log, because this member must not win. If all such
        // voters still have a leader, the campaign is harmless, because they will reject it.
        let beyond = consensus.voters_beyond(log.last.or(log.purged));
        if !consensus.misses_commits() && beyond.iter().all(|it| it.has_leader) {
            consensus.campaign(vote, Ballot::PreVote).await.ok()?;
        }
        Some(next)
    }

    /// Tracks whether a majority is still responding to this leader. `acked` is `None` unless this member leads. Time
    /// without a response is measured by counting checks, so a pause of this process doesn't add to it.
    fn note_answers(
        &mut self,
        state: &ElectionState,
        acked: Option<Acked>,
        interval: Duration,
        timeout: Duration,
    ) {
        self.answered = acked.map(|acked| match self.answered {
            Some((before, silence)) if before == acked => (acked, silence + interval),
            _ => (acked, Duration::ZERO),
        });
        let (acked, silence) = self.answered.unwrap_or_default();
        let is_answered = acked != (None, None) && silence + interval < timeout;
        state.is_answered.store(is_answered, Relaxed);
        state.lacks_quorum.store(silence > timeout, Relaxed);
    }
}

/// A follower's part of a check. If the leader has been heard recently, returns until when no other check is needed.
fn follow(consensus: &Consensus, votes: bool) -> Option<Instant> {
    let (state, timeout) = (consensus.election(), consensus.timers().election);
    let is_receiving = state.renew_while_receiving();
    let heard = state.timer.lock().heard();
    if heard.is_none_or(|at| at.elapsed() >= timeout) {
        // An election or a detour may soon need the unused connections.
        let peers = consensus.peers().all();
        peers.iter().for_each(|(_, peer)| peer.doubt());
    }
    // Even if the leader has exited, no campaign is due within half a timeout. A member without a vote gets its
    // heartbeats only that often.
    let calm = if votes { timeout / 2 } else { timeout };
    heard.filter(|_| !is_receiving).map(|at| at + calm)
}
