//! Checks that a spare takes a dead voter's vote in time.

use super::{Checked, SAMPLE_DELAY, happened, may_be_damaged, recovered_at, violation};
use crate::judge::clients::life_at;
use crate::judge::liveness::{RECOVERS_WITHIN, seconds};
use crate::judge::voters::{Voters, is_majority};
use crate::record::recording::Recording;
use crate::record::timeline::{Life, Window};
use crate::schedule::fault::Fault;
use crate::schedule::nemesis::LAST_ACT;
use std::collections::BTreeMap;
use std::ops::Range;

/// The time that a swap can take once it is due.
const SWAP: u64 = 1_000_000;
/// The longest that a spare must have been healthy, if no vote has moved before.
const HEALTHY_MAX: u64 = 10_000_000;
/// A spare must have been healthy this many times longer if it or the voter has lost a vote before. If both have, the
/// spare waits for an hour, which no run lasts.
const PROBATION: u64 = 3;

/// A period in which a voter's process didn't run.
struct Death {
    node: usize,
    time: Range<u64>,
}

struct Run<'a> {
    recording: &'a Recording,
    voters: &'a Voters,
    replace_after: u64,
    /// When each node was first and last sampled.
    sampled: BTreeMap<usize, Range<u64>>,
}

pub(super) fn check(recording: &Recording, voters: &Voters) -> Checked {
    let mut sampled = BTreeMap::new();
    for sample in &recording.samples {
        sampled.entry(sample.node).or_insert(sample.at..0).end = sample.at;
    }
    let replicas = recording.schedule.replicas;
    let run = Run {
        recording,
        voters,
        replace_after: replicas.map_or(0, |it| it.replace_after_ms * 1000),
        sampled,
    };
    let (mut moved, mut slowest, mut violations) = (0, None, Vec::new());
    for death in run.deaths() {
        let (node, died) = (death.node, death.time.start);
        let mut later = voters
            .changes()
            .iter()
            .filter(|it| it.at + SAMPLE_DELAY >= died);
        let done = later.find(|it| it.is_complete() && !it.voters.contains(&node));
        let done = done.map(|it| it.at).filter(|it| *it < death.time.end);
        moved += usize::from(done.is_some());
        if let Some((spare, due)) = run
            .deadline(&death)
            .filter(|it| done.is_none_or(|at| at > it.1))
        {
            violations.push(violation(
                due,
                format!(
                    "n{node} kept its vote for {} after it died",
                    seconds(due - died)
                ),
                format!("n{spare} was a healthy spare"),
            ));
        }
        // An earlier silence still counts, until the voter has worked for as long as the timeout.
        let since = died.saturating_sub(run.replace_after);
        let Some(done) = done.filter(|it| run.is_calm(&death, &(since..*it))) else {
            continue;
        };
        let took = done.saturating_sub(died);
        slowest = slowest.max(Some(took));
        if took + SAMPLE_DELAY < run.replace_after {
            violations.push(violation(
                done,
                format!("n{node} lost its vote only {} after it died", seconds(took)),
                format!("a timeout of {}", seconds(run.replace_after)),
            ));
        }
    }
    let slowest =
        slowest.map(|it| format!("; the slowest without another fault took {}", seconds(it)));
    let summary = format!(
        "{moved} votes of dead voters moved{}",
        slowest.unwrap_or_default()
    );
    (moved + violations.len(), summary, violations)
}

impl Run<'_> {
    fn deaths(&self) -> Vec<Death> {
        let (mut since, mut deaths) = (BTreeMap::new(), Vec::new());
        for change in &self.recording.lives {
            let node = change.node;
            if change.life >= Life::Paused {
                since.entry(node).or_insert(change.at);
            } else if let Some(start) = since.remove(&node) {
                let time = start..change.at;
                deaths.push(Death { node, time });
            }
        }
        for (node, start) in since {
            let time = start..self.recording.about.stopped;
            deaths.push(Death { node, time });
        }
        deaths.retain(|it| self.voters.includes(it.node, it.time.start));
        deaths
    }

    /// The faults other than this death.
    fn other_faults(&self, death: &Death) -> impl Iterator<Item = &Window> {
        let (node, died) = (death.node, death.time.start);
        happened(self.recording).filter(move |it| match it.fault {
            Fault::Destroy { .. } => false,
            // The last act keeps earlier faults, which its window doesn't list.
            Fault::Kill { .. } | Fault::PowerCut { .. } | Fault::Pause { .. } => {
                it.nemesis == LAST_ACT || it.struck != [node] || it.ended < died
            }
            _ => true,
        })
    }

    fn is_calm(&self, death: &Death, time: &Range<u64>) -> bool {
        let mut faults = self.other_faults(death);
        faults.all(|it| time.end < it.began || recovered_at(self.recording, it) <= time.start)
    }

    fn is_healthy(&self, node: usize, time: &Range<u64>) -> bool {
        let mut lives = self.recording.lives.iter();
        (self.sampled.get(&node)).is_some_and(|it| it.start <= time.start && time.end <= it.end)
            && life_at(self.recording, node, time.start) == Life::Up
            && !lives.any(|it| it.node == node && time.contains(&it.at))
            && !may_be_damaged(self.recording, node, time.end)
    }

    /// A spare that must have taken the vote, and by when. That needs a period without other faults, in which the spare
    /// and a majority are healthy.
    fn deadline(&self, death: &Death) -> Option<(usize, u64)> {
        let recoveries = self
            .other_faults(death)
            .map(|it| recovered_at(self.recording, it));
        let arrivals = self.sampled.values().map(|it| it.start);
        let starts = recoveries
            .chain(arrivals)
            .map(|it| it.max(death.time.start));
        let options = starts.flat_map(|start| self.sampled.keys().map(move |it| (*it, start)));
        let due =
            options.filter_map(|(spare, start)| Some((spare, self.due(death, spare, start)?)));
        due.min_by_key(|it| it.1)
    }

    fn due(&self, death: &Death, spare: usize, start: u64) -> Option<u64> {
        let has_lost = |node| self.voters.losses().any(|it| it.1 == node && it.0 < start);
        let probation = match (has_lost(spare), has_lost(death.node)) {
            (false, false) => 1,
            (true, true) => return None,
            _ => PROBATION,
        };
        let wait = (probation * self.replace_after.min(HEALTHY_MAX)).max(self.replace_after);
        // A new leader starts the timers again.
        let due = start + RECOVERS_WITHIN * self.recording.election_timeout_us() + wait + SWAP;
        let (time, voters) = (start..due, &self.voters.at(due)?.voters);
        let healthy = Vec::from_iter(
            voters
                .iter()
                .copied()
                .filter(|it| self.is_healthy(*it, &time)),
        );
        // A spare that votes by then has taken this vote late, or that of another dead voter.
        (due < death.time.end
            && self.is_calm(death, &time)
            && self.is_healthy(spare, &time)
            && !voters.contains(&spare)
            && is_majority(&healthy, voters))
        .then_some(due)
    }
}
