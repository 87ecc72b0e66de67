//! The leader's heartbeats, and what their responses prove.
//!
//! They bypass openraft, which would triple their cost. openraft sends one of its own only to renew its long lease, or
//! to see a rejection for itself.
//!
//! A response costs as much as a heartbeat. So while all voters are healthy, they take turns, and only a majority's worth
//! respond in each round. The leader then hears from a majority as often as if all responded.

use crate::consensus::facade::{Consensus, Timers};
use crate::peer::append::client::{heartbeat_call, send_heartbeat};
use crate::peer::append::heartbeat::Route;
use crate::peer::calls::line::Line;
use crate::stopwatch::timed;
use crate::type_config::{TypeConfig, Vote};
use crate::{Applier, Links, PeerLinks};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{Instant as _, Raft, RaftMetrics};
use quorate_base::env::tasks::TaskSet;
use quorate_base::types::NodeId;
use quorate_proto::peer::LeaderReport;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// openraft sees a heartbeat at least this often, on both sides. Its own timers are ten seconds or more.
pub(crate) const OPENRAFT_INTERVAL: Duration = Duration::from_secs(4);
/// A leader calls itself confirmed if a majority has answered a heartbeat that is at most this old.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(250);

#[derive(Clone)]
struct Heartbeat {
    request: AppendEntriesRequest<TypeConfig>,
    report: LeaderReport,
    /// openraft's core may be waiting for a disk. Such a leader can't even hand over, so it must fall silent.
    waits_for_core: bool,
    wants_response: bool,
}

/// The tasks that send one term's heartbeats, one for each follower. Dropping this ends them.
#[derive(Default)]
pub(super) struct Heartbeats {
    term: u64,
    rounds: usize,
    followers: BTreeMap<NodeId, (watch::Sender<Heartbeat>, TaskSet<()>)>,
}

impl Heartbeats {
    /// Starts one round. Returns whether openraft needs a round of its own.
    pub(super) fn send(&mut self, consensus: &Consensus) -> bool {
        let metrics = consensus.raft().metrics();
        let metrics = metrics.borrow_watched();
        let (vote, term) = (metrics.vote, metrics.current_term);
        // The timer is the first to learn of a handover or a later vote.
        let leads = consensus.election().timer.lock().leader() == Some(metrics.id);
        let is_saved = vote.committed && vote.leader_id.term == term;
        let (Some(followers), true) = (&metrics.replication, leads && is_saved) else {
            *self = Self::default();
            return true;
        };
        if std::mem::replace(&mut self.term, term) != term {
            self.followers.clear();
        }
        self.followers
            .retain(|node, _| followers.contains_key(node));
        let acked = metrics.last_quorum_acked;
        let is_due = acked.is_none_or(|at| at.into_inner().elapsed() > OPENRAFT_INTERVAL);
        let waits_for_core = is_due
            || metrics.last_applied.map(|it| it.index) != metrics.last_log_index
            || consensus.log().oldest_pending().is_some();
        let confirmed = consensus.confirmed_as_leader(&metrics);
        let report = LeaderReport {
            round_trip_ms: None,
            lacks_quorum: consensus.election().lacks_quorum(),
            applied: *consensus.applied().borrow(),
            is_confirmed: confirmed.is_some_and(|at| at.elapsed() <= CONFIRMED_WITHIN),
        };
        // No election depends on a member without a vote, so two heartbeats per election timeout are enough for it.
        let timers = consensus.timers();
        let stride = (timers.election / 2).as_millis() / timers.heartbeat.as_millis().max(1);
        self.rounds += 1;
        let is_for_all = (self.rounds as u128).is_multiple_of(stride.max(1));
        let configs = metrics.membership_config.membership().get_joint_config();
        let is_healthy = |node: &NodeId| {
            let followed = consensus.peers().of(*node).followed(term);
            followed.is_some_and(|at| at.elapsed() < timers.heartbeat * 5 / 2)
        };
        let turns = match &configs[..] {
            [voters] if voters.contains(&metrics.id) => {
                Vec::from_iter(voters.iter().filter(|it| **it != metrics.id))
            }
            _ => Vec::new(),
        };
        let takes_turns = turns.iter().copied().all(is_healthy);
        for (&node, &matched) in followers.iter().filter(|it| *it.0 != metrics.id) {
            let place = turns.iter().position(|it| takes_turns && **it == node);
            let heartbeat = Heartbeat {
                request: AppendEntriesRequest {
                    vote,
                    prev_log_id: matched,
                    entries: Vec::new(),
                    leader_commit: metrics.cluster_committed,
                },
                report,
                waits_for_core,
                wants_response: place.is_none_or(|it| has_turn(it, turns.len(), self.rounds)),
            };
            match self.followers.get(&node) {
                Some((next, _)) if is_for_all || configs.iter().any(|it| it.contains(&node)) => {
                    next.send_replace(heartbeat);
                }
                Some(_) => {}
                None => {
                    let ((next, due), mut task) = (watch::channel(heartbeat), TaskSet::new());
                    let (raft, links) = (consensus.raft().clone(), consensus.links().clone());
                    task.spawn(keep_sending(raft, links, timers, node, due));
                    self.followers.insert(node, (next, task));
                }
            }
        }
        is_due
    }
}

/// Whether the voter at `place` among the `others` responds in this round. None skips two rounds in a row.
fn has_turn(place: usize, others: usize, round: usize) -> bool {
    let needed = others.div_ceil(2);
    (place + round % others * needed) % others < needed
}

/// Sends one heartbeat at a time. If more become due meanwhile, the newest follows at once.
async fn keep_sending(
    raft: Raft<TypeConfig, Applier>,
    links: Links,
    timers: Timers,
    node: NodeId,
    mut due: watch::Receiver<Heartbeat>,
) {
    let (meter, mut changes) = (links.peers().of(node), links.changes());
    let (mut peer, mut round_trip) = (None::<PeerLinks>, None);
    // This leaves time to repeat a heartbeat on the control connection before the follower misses its leader.
    let (mut line, limit) = (Line::default(), timers.election / 3);
    due.mark_changed();
    while due.changed().await.is_ok() {
        let waits_for_core = due.borrow().waits_for_core;
        if waits_for_core && !core_answers(&raft).await {
            return;
        }
        if peer.is_none() || changes.has_changed().unwrap_or(true) {
            changes.mark_unchanged();
            let before = std::mem::replace(&mut peer, links.to_member(node));
            if before
                .as_ref()
                .zip(peer.as_ref())
                .is_none_or(|(before, now)| !before.is(now))
            {
                line = Line::default();
            }
        }
        let Some(peer) = &peer else { continue };
        let Heartbeat {
            request,
            mut report,
            wants_response,
            ..
        } = due.borrow_and_update().clone();
        // Only a heartbeat with a round trip can shrink to a repeat.
        report.round_trip_ms = Some(0);
        if !wants_response
            && line
                .tell(heartbeat_call(&meter, &request, Some(report)), limit)
                .await
        {
            continue;
        }
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        report.round_trip_ms = round_trip.take().map(millis);
        let sent = Instant::now();
        let exchange = send_heartbeat(
            peer,
            Some((&mut line, limit)),
            &meter,
            &request,
            Some(report),
        );
        let (response, took) = timed(exchange).await;
        let stood_in = response.as_ref().is_ok_and(|it| it.1.hello.is_some());
        line.note_response(peer, response.is_ok() && took < limit, stood_in);
        let Ok((answer, response)) = response else {
            continue;
        };
        round_trip = Some(took);
        let followed = answer
            .is_ok()
            .then_some((request.vote.leader_id.term, sent));
        meter.record_heartbeat(took, response, followed);
        if answer.is_err() && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// Unlike openraft's `with_raft_state`, this logs no error if it is dropped while it waits.
async fn core_answers(raft: &Raft<TypeConfig, Applier>) -> bool {
    let (answer, answered) = oneshot::channel();
    let asked = raft.external_request(move |_| answer.send(()).unwrap_or(()));
    asked.await.is_ok() && answered.await.is_ok()
}

/// What a follower has learned from the last heartbeats about how current it is.
#[derive(Default)]
pub(super) struct Heard {
    /// The term and arrival time of the last heartbeat on the control connection.
    last: Option<(u64, Instant)>,
    /// No write beyond this index had been acknowledged at this time.
    confirmed: Option<(u64, Instant)>,
}

impl Heard {
    pub(super) fn note(
        &mut self,
        leader: &Vote,
        commit: u64,
        report: LeaderReport,
        route: Route,
        now: Instant,
    ) {
        let term = leader.leader_id.term;
        // A heartbeat can be delayed for any time. But one with a round trip was sent after its predecessor on the same
        // connection arrived.
        let sent_after = match route {
            Route::Call => self
                .last
                .replace((term, now))
                .filter(|it| it.0 == term)
                .map(|it| it.1),
            Route::Line(previous) => previous,
            Route::Unanswered => None,
        };
        let sent_after =
            sent_after.filter(|_| report.is_confirmed && report.round_trip_ms.is_some());
        if let Some(at) = sent_after.and_then(|it| it.checked_sub(CONFIRMED_WITHIN))
            && self.confirmed.is_none_or(|known| known.1 <= at)
        {
            self.confirmed = Some((commit, at));
        }
    }
}

impl Consensus {
    /// When this leader sent the newest heartbeats that a majority of the current voters has accepted.
    pub(super) fn quorum_answered(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<Instant> {
        let followed = |node: &NodeId| match *node == metrics.id {
            true => Some(Instant::now()),
            false => self.peers().of(*node).followed(metrics.current_term),
        };
        let configs = metrics.membership_config.membership().get_joint_config();
        let majorities = configs.iter().map(|voters| {
            let mut times = Vec::from_iter(voters.iter().map(followed));
            times.sort_unstable();
            times.into_iter().nth_back(voters.len() / 2).flatten()
        });
        majorities.min().flatten()
    }

    /// Like [`Self::quorum_answered`], but only once this leader knows what is committed.
    fn confirmed_as_leader(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<Instant> {
        let term = metrics.cluster_committed?.leader_id.term;
        (metrics.state.is_leader() && term == metrics.current_term)
            .then(|| self.quorum_answered(metrics))?
    }

    /// The latest time for which the heartbeats prove that this member's state has every write that was acknowledged by
    /// then. It is `None` while entries are unapplied.
    ///
    /// That time is in the past, so this can't replace the quorum round of a read.
    pub fn current_as_of(&self) -> Option<Instant> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let applied = *self.applied().borrow();
        if Some(applied) < metrics.last_log_index {
            return None;
        }
        if metrics.state.is_leader() {
            return self.confirmed_as_leader(&metrics);
        }
        let (commit, at) = self.election().heard.lock().confirmed?;
        (applied >= commit).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::vote_of;

    #[test]
    fn heartbeat_is_only_known_to_be_newer_than_its_answered_predecessor() {
        let (mut heard, start) = (Heard::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let mut confirms = |route, term, second, is_confirmed, round_trip_ms| {
            let report = LeaderReport {
                is_confirmed,
                round_trip_ms,
                ..LeaderReport::default()
            };
            heard.note(&vote_of(term, 1, true), 7, report, route, at(second));
            let (_, at) = heard.confirmed?;
            Some((at + CONFIRMED_WITHIN - start).as_secs())
        };
        let (call, line) = (Route::Call, |second| Route::Line(Some(at(second))));
        assert_eq!(confirms(call, 2, 1, true, Some(0)), None);
        assert_eq!(
            confirms(call, 2, 60, true, Some(0)),
            Some(1),
            "it was delayed"
        );
        assert_eq!(confirms(call, 2, 61, true, Some(0)), Some(60));
        assert_eq!(
            confirms(call, 2, 62, false, Some(0)),
            Some(60),
            "no majority"
        );
        assert_eq!(
            confirms(call, 2, 63, true, None),
            Some(60),
            "a response was lost"
        );
        assert_eq!(
            confirms(call, 3, 64, true, Some(0)),
            Some(60),
            "another leader"
        );
        assert_eq!(confirms(line(65), 3, 66, true, Some(0)), Some(65));
        assert_eq!(confirms(Route::Unanswered, 3, 67, true, Some(0)), Some(65));
        assert_eq!(
            confirms(line(9), 3, 68, true, Some(0)),
            Some(65),
            "a line that was given up"
        );
    }

    #[test]
    fn each_round_hears_from_a_majority_and_no_voter_skips_two_rounds() {
        for (others, round) in (1..9).flat_map(|others| (0..20).map(move |round| (others, round))) {
            let asked = (0..others).filter(|it| has_turn(*it, others, round));
            let voters = others + 1;
            assert_eq!(asked.count(), voters / 2);
            assert!(
                (0..others)
                    .all(|it| has_turn(it, others, round) || has_turn(it, others, round + 1))
            );
        }
    }
}
