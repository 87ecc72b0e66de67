//! Watches peers: every member watches the voters, and the leader also watches the members without a vote. So a
//! cluster's idle traffic grows only in proportion to its replicas.
//!
//! Each watched peer has one task, which makes all periodic calls to it but the heartbeats. It probes the peer once a
//! second, unless the response to a heartbeat has stood in for the probe. The probes measure the round trip, update
//! [`super::state`], and show when to fetch a [report](super::reports).

use super::large_packets::Padded;
use super::links::{Lane, Links};
use super::locator::Locator;
use super::reports::FETCH_TIMEOUT;
use super::survey::{Rejection, Seen, ask};
use crate::consensus::facade::Consensus;
use crate::consensus::leader_watch::LeaderHint;
use crate::consensus::membership::Member;
use crate::stopwatch::timed;
use futures_util::future::join_all;
use quorate_base::env::tasks::TaskSet;
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the next heartbeat that stands in for a probe.
const CARRIED_WAIT: Duration = Duration::from_millis(1100);
/// The timeout for a probe. It is long enough to tolerate the delays on a heavily loaded machine.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a connection to a peer that isn't watched can stay open after a call.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// The announcement of a stop must not delay it much.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to wait before reporting a member that has never responded. Initial members start one after another.
const STARTUP_GRACE: Duration = Duration::from_secs(10);
/// The interval between repeated warnings that a member is unreachable or has a high round-trip time.
const REMINDER_INTERVAL: Duration = Duration::from_secs(600);
/// This many slow probes in a row indicate a high-latency link rather than a brief load spike.
const SLOW_PROBES: u32 = 5;

/// Runs until it is dropped. `separate` has the connections for reports.
pub async fn probe(consensus: Consensus, separate: Links, locator: Locator) {
    let (links, mut leaders) = (consensus.links(), consensus.leader_watch());
    let (mut tasks, mut passed_on) = (BTreeMap::new(), BTreeSet::new());
    loop {
        let (leader, membership) = (leaders.hint(), consensus.effective_membership().membership);
        let others = membership.nodes().filter(|it| *it.0 != links.me().node);
        let (voters, rest): (Vec<_>, Vec<_>) = others.partition(|(node, member)| {
            member.votes
                || membership.voter_ids().any(|it| it == **node)
                || matches!(leader, LeaderHint::Other(it, _) if it == **node)
        });
        let rest = rest.into_iter().filter(|_| leader == LeaderHint::Me);
        let rest = BTreeSet::from_iter(rest.map(|it| *it.0));
        let watched = &BTreeSet::from_iter(voters.into_iter().map(|it| *it.0)) | &rest;
        if !tasks.keys().eq(&watched) || rest != passed_on {
            tasks.retain(|node, _| watched.contains(node));
            for &node in &watched {
                tasks.entry(node).or_insert_with(|| {
                    // Add the record now, so that the loop below finds it.
                    links.peers().of(node);
                    let mut task = TaskSet::new();
                    let (consensus, separate) = (consensus.clone(), separate.clone());
                    task.spawn(watch_peer(consensus, separate, locator.clone(), node));
                    task
                });
            }
            for (node, peer) in links.peers().all() {
                peer.state.lock().set_watched(watched.contains(&node));
            }
            passed_on = rest;
            links.peers().pass_on(|node| passed_on.contains(&node));
        }
        links.close_unwatched();
        separate.close_unwatched();
        leaders.changed(SWEEP_INTERVAL).await;
    }
}

async fn watch_peer(consensus: Consensus, separate: Links, locator: Locator, node: NodeId) {
    let (links, peer) = (consensus.links(), consensus.peers().of(node));
    let (offers, offered) = watch::channel(None);
    let probes = async {
        let (mut carried, mut due) = (peer.carried_probe.subscribe(), Instant::now());
        let mut reachability = Reachability::new(Instant::now());
        loop {
            let (answer, round_trip) = if timeout_at(due, carried.changed()).await.is_ok() {
                due = Instant::now() + CARRIED_WAIT;
                let (answer, round_trip) = carried.borrow_and_update().clone();
                (Ok(answer), round_trip)
            } else {
                due = links.ticker().next(PROBE_INTERVAL);
                let probed = timed(send_probe(&consensus, node)).await;
                // A heartbeat that was slow at the same time must not count as a second slow probe.
                carried.mark_unchanged();
                probed
            };
            let was_active = peer.is_active();
            peer.record_probe(&answer, round_trip);
            if was_active != answer.is_ok() {
                links.peers().add_news();
            }
            match &answer {
                Ok(answer) => locator.record_probe(node, answer),
                Err(_) if was_active => links.peers().hold(node, None),
                Err(_) => {}
            }
            offers.send_replace(
                answer
                    .as_ref()
                    .ok()
                    .map(|it| (it.process, it.reports_version)),
            );
            log_probe(
                &consensus,
                node,
                &mut reachability,
                answer.err(),
                round_trip,
            );
        }
    };
    // A report or a padded call can take seconds, and the probes must go on meanwhile.
    tokio::join!(probes, poll(&consensus, &separate, node, offered));
}

async fn send_probe(consensus: &Consensus, node: NodeId) -> Result<peer::HelloResponse, String> {
    let links = consensus.links();
    let peer = links.to_member(node).ok_or("it has no dialable peer URL")?;
    let call = peer.call(Lane::Control, peer::HelloRequest::default());
    let seen = ask(PROBE_TIMEOUT, call).await;
    match &seen {
        Seen::Rejected(Rejection::Removed | Rejection::Duplicate, _) => {
            consensus.membership_doubts().notify_one();
        }
        Seen::Rejected(..) => links.suspect(node),
        Seen::Answered(_) | Seen::Failed(_) | Seen::Late(_) => {}
    }
    seen.into_result()
}

/// After each probe, fetches the reports that have changed, and sends a padded call if [one is due](super::large_packets).
async fn poll(
    consensus: &Consensus,
    links: &Links,
    node: NodeId,
    mut offers: watch::Receiver<Option<(u64, u64)>>,
) {
    let peer = links.peers().of(node);
    while offers.changed().await.is_ok() {
        let offered = *offers.borrow_and_update();
        let is_fetched = links.fetch(node, offered).await;
        let is_current = offered.is_some() && is_fetched != Some(false);
        let is_source = |it| it == links.me().node || (it == node && is_current);
        let is_confirmed = consensus.leader().is_some_and(is_source);
        links.peers().review_relayed(node, is_confirmed);
        let (padding, has_losses) = {
            let mut large = peer.large_packets();
            large.note(*consensus.applied().borrow(), peer.send_failures.value());
            (large.padding(), large.has_losses())
        };
        let begun = Instant::now();
        let is_answered = match is_fetched {
            _ if let Some(bytes) = padding => {
                links
                    .send_padding(node, Lane::Control, bytes, FETCH_TIMEOUT)
                    .await
                    == Padded::Answered
            }
            None if has_losses => links.inspect(node).await.is_some(),
            _ => is_fetched.unwrap_or(true),
        };
        peer.large_packets().record(is_answered, begun.elapsed());
    }
}

impl Consensus {
    /// Tells the responding peers that this member's coming silence is intended.
    pub async fn announce_stop(&self) {
        let (stopping_process, mut peers) = (self.links().pins().process(), self.links().to_all());
        peers.retain(|node, _| self.peers().is_responding(*node));
        let calls = peers.into_values().map(|mut links| async move {
            ask(
                ANNOUNCEMENT_TIMEOUT,
                links.control.hello(peer::HelloRequest { stopping_process }),
            )
            .await;
        });
        join_all(calls).await;
    }

    /// Asks the peers that have reported a full disk whether it is still full, without waiting for the next probe.
    pub async fn recheck_full_peers(&self, limit: Duration) {
        let (peers, mut full) = (self.peers(), self.links().to_all());
        full.retain(|node, _| peers.connected_for(*node).is_some() && !peers.has_disk_space(*node));
        let calls = full.into_iter().map(|(node, mut links)| async move {
            let seen = ask(limit, links.control.hello(peer::HelloRequest::default())).await;
            if let Some(answer) = seen.answer() {
                peers.of(node).state.lock().set_disk(answer.disk());
            }
        });
        join_all(calls).await;
    }
}

/// Logs what a probe changes about a member.
fn log_probe(
    consensus: &Consensus,
    node: NodeId,
    known: &mut Reachability,
    failure: Option<String>,
    round_trip: Duration,
) {
    let timers = consensus.timers();
    if known.note_speed(
        failure.is_none() && round_trip > timers.heartbeat,
        Instant::now(),
    ) {
        tracing::warn!(
            peer = %HexId(node),
            ?round_trip,
            heartbeat_interval = ?timers.heartbeat,
            election_timeout = ?timers.election,
            "the round trip to a member exceeds the heartbeat interval; on all members, set \
        --heartbeat-interval to at least one round trip and --election-timeout to at \
        least ten round trips"
        );
    }
    if let Some(transition) = known.note(failure.is_none(), Instant::now()) {
        let members = consensus.members();
        let member = members.iter().find(|member| member.id == node);
        let name = member.map(Member::label).unwrap_or_default();
        log_transition(transition, node, &name, &failure.unwrap_or_default());
    }
}

fn log_transition(transition: Transition, node: NodeId, name: &str, why: &str) {
    let peer = HexId(node);
    match transition {
        Transition::Gone => tracing::warn!(%peer, name, why, "member is not responding"),
        Transition::StillGone(since) => {
            let seconds = since.as_secs();
            tracing::warn!(%peer, name, why, seconds, "member is still not responding");
        }
        Transition::Back(after) => {
            let after_seconds = after.as_secs();
            tracing::info!(%peer, name, after_seconds, "member is responding again");
        }
    }
}

/// A change in a member's reachability that should be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transition {
    Gone,
    StillGone(Duration),
    Back(Duration),
}

/// Whether a member is responding, and what has been logged about it.
struct Reachability {
    is_responding: bool,
    since: Instant,
    /// When the member's absence was last logged.
    logged_at: Option<Instant>,
    slow_probes: u32,
    warned_of_distance: Option<Instant>,
}

impl Reachability {
    fn new(now: Instant) -> Self {
        Self {
            is_responding: false,
            since: now,
            logged_at: None,
            slow_probes: 0,
            warned_of_distance: None,
        }
    }

    /// Counts a probe, and returns whether a warning about high latency is due.
    fn note_speed(&mut self, is_slow: bool, now: Instant) -> bool {
        self.slow_probes = if is_slow {
            self.slow_probes.saturating_add(1)
        } else {
            0
        };
        let is_due = self.slow_probes >= SLOW_PROBES
            && self
                .warned_of_distance
                .is_none_or(|at| now - at >= REMINDER_INTERVAL);
        if is_due {
            self.warned_of_distance = Some(now);
        }
        is_due
    }

    fn note(&mut self, answered: bool, now: Instant) -> Option<Transition> {
        let lasted = now - self.since;
        match (self.is_responding, answered) {
            (true, true) => None,
            (true, false) => {
                (self.is_responding, self.since, self.logged_at) = (false, now, Some(now));
                Some(Transition::Gone)
            }
            (false, true) => {
                (self.is_responding, self.since) = (true, now);
                self.logged_at.take().map(|_| Transition::Back(lasted))
            }
            (false, false) => {
                let transition = match self.logged_at {
                    Some(logged_at) if now - logged_at >= REMINDER_INTERVAL => {
                        Transition::StillGone(lasted)
                    }
                    None if lasted >= STARTUP_GRACE => Transition::Gone,
                    Some(_) | None => return None,
                };
                self.logged_at = Some(now);
                Some(transition)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_member_is_logged_once_and_then_at_intervals() {
        let begun = Instant::now();
        let mut member = Reachability::new(begun);
        let mut transitions = Vec::new();
        for second in 0..5000 {
            let answered = !(100..1500).contains(&second) && second > 3;
            let now = begun + Duration::from_secs(second);
            transitions.extend(
                member
                    .note(answered, now)
                    .map(|transition| (second, transition)),
            );
        }
        let seconds = Duration::from_secs;
        let expected = [
            (100, Transition::Gone),
            (700, Transition::StillGone(seconds(600))),
            (1300, Transition::StillGone(seconds(1200))),
            (1500, Transition::Back(seconds(1400))),
        ];
        assert_eq!(transitions, expected);
    }

    #[test]
    fn member_that_never_responds_is_reported_after_a_grace_period() {
        let begun = Instant::now();
        let mut member = Reachability::new(begun);
        let mut absent_at = |second| member.note(false, begun + Duration::from_secs(second));
        assert_eq!(absent_at(9), None);
        assert_eq!(absent_at(10), Some(Transition::Gone));
        assert_eq!(absent_at(11), None);
    }

    #[test]
    fn only_consistently_slow_probes_cause_a_latency_warning() {
        let start = Instant::now();
        let mut member = Reachability::new(start);
        let warnings = (0..1000).filter(|&second| {
            let is_slow = second > 100 || second % 5 != 0;
            member.note_speed(is_slow, start + Duration::from_secs(second))
        });
        assert_eq!(warnings.collect::<Vec<_>>(), [105, 705]);
    }
}
