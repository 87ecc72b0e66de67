//! Calls every other member at intervals, on leaders and followers alike: measures the round trip, knows who is there
//! ([`super::liveness`]), and says in the log when a member goes and when it is back.

use super::identity::{tells_duplicate, tells_removal};
use super::links::Links;
use super::locator::Locator;
use crate::proto::peer;
use crate::raft::consensus::facade::Consensus;
use crate::raft::consensus::membership::Member;
use crate::types::{HexId, NodeId};
use std::collections::HashMap;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than a loaded machine makes others wait.
const PROBE_PATIENCE: Duration = Duration::from_secs(2);
/// How long a member that was never there may take to come, before it is missed: founders start one after another.
const START_PATIENCE: Duration = Duration::from_secs(10);
/// Between two reminders that a member is away or distant.
const REMINDER: Duration = Duration::from_secs(600);
/// This many slow probes in a row indicate distance rather than a busy moment.
const SLOW_PROBES: u32 = 5;

/// Runs until it is dropped.
pub async fn probe(consensus: Consensus, links: Links, locator: Locator) {
    let mut attendance: HashMap<NodeId, Attendance> = HashMap::new();
    let mut ticks = interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let membership = consensus.in_force().membership;
        attendance.retain(|node, _| membership.get_node(node).is_some());
        let mut probes = JoinSet::new();
        for (node, member) in membership.nodes() {
            let node = *node;
            if node == links.me().node {
                continue;
            }
            let meter = links.meters().of(node);
            let peer = links.to(node, member);
            let liveness = links.liveness().clone();
            let (consensus, locator) = (consensus.clone(), locator.clone());
            probes.spawn(async move {
                let begun = Instant::now();
                let answer = async {
                    let mut client = peer.map_err(|error| error.to_string())?.control;
                    let hello = client.hello(peer::HelloRequest {});
                    let answer = timeout(PROBE_PATIENCE, hello).await;
                    let answer =
                        answer.map_err(|_| format!("no response for {PROBE_PATIENCE:?}"))?;
                    if let Err(status) = &answer
                        && (tells_removal(status) || tells_duplicate(status))
                    {
                        consensus.membership_doubts().notify_one();
                    }
                    answer.map_err(|status| reason(&status))
                };
                let answer = answer.await;
                match &answer {
                    Ok(answer) => {
                        let answer = answer.get_ref();
                        meter.answered(begun.elapsed(), answer.last_log);
                        liveness.said(node, answer);
                        locator.heard(node, answer);
                    }
                    Err(_) => meter.was_silent(),
                }
                (node, answer.err(), begun.elapsed())
            });
        }
        while let Some(probed) = probes.join_next().await {
            let Ok((node, failure, round_trip)) = probed else {
                continue;
            };
            let known = attendance.entry(node);
            let known = known.or_insert_with(|| Attendance::new(Instant::now()));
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
            if let Some(news) = known.note(failure.is_none(), Instant::now()) {
                let members = consensus.members();
                let member = members.iter().find(|member| member.id == node);
                let name = member.map(Member::label).unwrap_or_default();
                tell(news, node, &name, &failure.unwrap_or_default());
            }
        }
    }
}

/// The innermost cause: what lies around it says only that a call failed.
fn reason(status: &tonic::Status) -> String {
    let mut reason = status.message().to_owned();
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        reason = error.to_string();
        cause = error.source();
    }
    reason
}

fn tell(news: News, node: NodeId, name: &str, why: &str) {
    let peer = HexId(node);
    match news {
        News::Gone => tracing::warn!(%peer, name, why, "member is not responding"),
        News::StillGone(since) => {
            let seconds = since.as_secs();
            tracing::warn!(%peer, name, why, seconds, "member is still not responding");
        }
        News::Back(after) => {
            let after_seconds = after.as_secs();
            tracing::info!(%peer, name, after_seconds, "member is responding again");
        }
    }
}

/// What is worth a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum News {
    Gone,
    StillGone(Duration),
    Back(Duration),
}

/// Whether a member is there, and what was said of it.
struct Attendance {
    is_there: bool,
    since: Instant,
    /// The last line about its absence.
    told: Option<Instant>,
    slow_probes: u32,
    warned_of_distance: Option<Instant>,
}

impl Attendance {
    fn new(now: Instant) -> Self {
        Self {
            is_there: false,
            since: now,
            told: None,
            slow_probes: 0,
            warned_of_distance: None,
        }
    }

    /// Counts a probe, and returns whether a warning about the distance is due.
    fn note_speed(&mut self, is_slow: bool, now: Instant) -> bool {
        self.slow_probes = if is_slow {
            self.slow_probes.saturating_add(1)
        } else {
            0
        };
        let is_due = self.slow_probes >= SLOW_PROBES
            && self
                .warned_of_distance
                .is_none_or(|at| now - at >= REMINDER);
        if is_due {
            self.warned_of_distance = Some(now);
        }
        is_due
    }

    fn note(&mut self, answered: bool, now: Instant) -> Option<News> {
        let lasted = now - self.since;
        match (self.is_there, answered) {
            (true, true) => None,
            (true, false) => {
                (self.is_there, self.since, self.told) = (false, now, Some(now));
                Some(News::Gone)
            }
            (false, true) => {
                (self.is_there, self.since) = (true, now);
                self.told.take().map(|_| News::Back(lasted))
            }
            (false, false) => {
                let news = match self.told {
                    Some(told) if now - told >= REMINDER => News::StillGone(lasted),
                    None if lasted >= START_PATIENCE => News::Gone,
                    Some(_) | None => return None,
                };
                self.told = Some(now);
                Some(news)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absence_is_told_once_and_called_to_mind() {
        let begun = Instant::now();
        let mut member = Attendance::new(begun);
        let mut news = Vec::new();
        for second in 0..5000 {
            let answered = !(100..1500).contains(&second) && second > 3;
            let now = begun + Duration::from_secs(second);
            news.extend(member.note(answered, now).map(|news| (second, news)));
        }
        let seconds = Duration::from_secs;
        let expected = [
            (100, News::Gone),
            (700, News::StillGone(seconds(600))),
            (1300, News::StillGone(seconds(1200))),
            (1500, News::Back(seconds(1400))),
        ];
        assert_eq!(news, expected);
    }

    #[test]
    fn a_member_that_never_comes_is_missed_after_a_while() {
        let begun = Instant::now();
        let mut member = Attendance::new(begun);
        let mut absent_at = |second| member.note(false, begun + Duration::from_secs(second));
        assert_eq!(absent_at(9), None);
        assert_eq!(absent_at(10), Some(News::Gone));
        assert_eq!(absent_at(11), None);
    }

    #[test]
    fn only_lasting_slowness_gets_a_warning() {
        let start = Instant::now();
        let mut member = Attendance::new(start);
        let warnings = (0..1000).filter(|&second| {
            let is_slow = second > 100 || second % 5 != 0;
            member.note_speed(is_slow, start + Duration::from_secs(second))
        });
        assert_eq!(warnings.collect::<Vec<_>>(), [105, 705]);
    }
}
