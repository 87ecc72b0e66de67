//! Who votes at each moment, according to the members' samples. In a run without replicas, every member votes.

use crate::record::recording::Recording;
use crate::record::timeline::Sample;
use std::collections::BTreeMap;

/// The node of a voter that was never sampled.
const UNKNOWN: usize = 0;

/// The voters in the leaders' logs, over time.
#[derive(Debug)]
pub struct Voters {
    changes: Vec<Change>,
}

/// The leader's membership, from `at` until the next change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub at: u64,
    /// Sorted nodes.
    pub voters: Vec<usize>,
    /// The voters, plus the members that are about to become voters.
    pub votes: usize,
}

impl Change {
    /// False between the two entries of a swap.
    pub fn is_complete(&self) -> bool {
        self.voters.len() == self.votes
    }
}

impl Voters {
    pub fn of(recording: &Recording) -> Self {
        Self::sampled(relevant(recording))
    }

    pub fn sampled(samples: &[Sample]) -> Self {
        let nodes = nodes_by_id(samples);
        let (mut changes, mut term) = (Vec::<Change>::new(), 0);
        for sample in samples.iter().filter(|it| it.role == "leader") {
            // A deposed leader can report its role for a while.
            if sample.term < term {
                continue;
            }
            term = sample.term;
            let (voters, votes) = (voters_of(sample, &nodes), sample.votes);
            if (changes.last()).is_none_or(|it| it.voters != voters || it.votes != votes) {
                let at = sample.at;
                changes.push(Change { at, voters, votes });
            }
        }
        Self { changes }
    }

    /// Begins with the first membership that was sampled.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    pub fn at(&self, at: u64) -> Option<&Change> {
        let latest = self.changes.iter().rfind(|it| it.at <= at);
        latest.or(self.changes.first())
    }

    pub fn includes(&self, node: usize, at: u64) -> bool {
        self.at(at).is_none_or(|it| it.voters.contains(&node))
    }

    /// Each time that a member lost its vote, with the member.
    pub fn losses(&self) -> impl Iterator<Item = (u64, usize)> {
        self.changes.windows(2).flat_map(|pair| {
            let lost = pair[0]
                .voters
                .iter()
                .filter(|it| !pair[1].voters.contains(it));
            lost.map(|node| (pair[1].at, *node))
        })
    }
}

/// Decides which sets of members contain a quorum at one moment.
///
/// Members can disagree about the voters, because a membership counts as soon as it is in a member's log. As in an
/// election, the member with the newest log in the set decides.
#[derive(Debug)]
pub struct Quorums {
    members: usize,
    /// Each node's term and last index, and the voters in its log.
    logs: BTreeMap<usize, ((u64, u64), Vec<usize>)>,
}

impl Quorums {
    /// `members` count as the voters if the run has no replicas.
    pub fn at(recording: &Recording, members: &[usize], at: u64) -> Self {
        let samples = relevant(recording);
        let nodes = nodes_by_id(samples);
        let earlier = samples
            .iter()
            .filter(|it| it.at <= at && !it.voters.is_empty());
        let latest: BTreeMap<usize, &Sample> = earlier.map(|it| (it.node, it)).collect();
        let logs = latest.into_iter();
        let logs = logs.map(|(node, it)| (node, ((it.term, it.last_log), voters_of(it, &nodes))));
        Self {
            members: members.len(),
            logs: logs.collect(),
        }
    }

    pub fn is_among(&self, nodes: &[usize]) -> bool {
        if self.logs.is_empty() {
            return nodes.len() > self.members / 2;
        }
        let newest = nodes.iter().filter_map(|it| self.logs.get(it)).max();
        newest.is_some_and(|(_, voters)| is_majority(nodes, voters))
    }
}

pub fn is_majority(nodes: &[usize], voters: &[usize]) -> bool {
    voters.iter().filter(|it| nodes.contains(it)).count() > voters.len() / 2
}

pub fn nodes_by_id(samples: &[Sample]) -> BTreeMap<u64, usize> {
    let mut nodes = BTreeMap::new();
    nodes.extend(samples.iter().map(|it| (it.member, it.node)));
    nodes
}

fn relevant(recording: &Recording) -> &[Sample] {
    match recording.schedule.replicas {
        Some(_) => &recording.samples,
        None => &[],
    }
}

fn voters_of(sample: &Sample, nodes: &BTreeMap<u64, usize>) -> Vec<usize> {
    let ids = sample.voters.iter();
    let mut voters = Vec::from_iter(ids.map(|it| nodes.get(it).copied().unwrap_or(UNKNOWN)));
    voters.sort_unstable();
    voters
}
