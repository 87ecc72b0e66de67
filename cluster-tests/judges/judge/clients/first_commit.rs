//! Finds the new leaders whose first commit had to wait for a large value on a low-bandwidth link.
//!
//! Such a leader can't renew leases, in Quorate or in etcd. Until it has committed, another member's log can still
//! replace its own, and that log may revoke the lease.

use super::excuses::life;
use super::links::{BrokenLinks, is_thin};
use crate::judge::voters::Quorums;
use crate::record::recording::Recording;
use crate::record::timeline::{Life, Sample, Window};
use crate::schedule::fault::Fault;
use std::collections::BTreeMap;
use std::ops::Range;

/// A lost lease is excused only if the new leader waited at least this long for its first commit. A lease must survive
/// a failover with a shorter wait.
const WAIT_MIN: u64 = 3_000_000;

/// The periods in which a large value of this fault kept a new leader from its first commit, in microseconds.
pub(super) fn waits(recording: &Recording, window: &Window) -> Vec<Range<u64>> {
    let Fault::LargeValues { quality, bytes, .. } = &window.fault else {
        return Vec::new();
    };
    let transfer = quality.rate.map_or(0, |it| bytes * 1_000_000 / it.max(1));
    if transfer < WAIT_MIN {
        return Vec::new();
    }
    let allowed = window.fault.delay_ms() * 1000;
    let puts = window.fault.large_puts_ms();
    let puts = (puts.map(|ms| window.began + ms * 1000)).take_while(|at| *at < window.ended);
    let under_way = Vec::from_iter(puts.map(|at| at..window.ended.min(at + allowed)));
    let explained = |(elected, until): (&Sample, u64)| {
        let put = under_way.iter().find(|it| it.contains(&elected.at))?;
        let wait = elected.at..until.min(put.end);
        (wait.end - wait.start >= WAIT_MIN && needs_thin_link(recording, elected)).then_some(wait)
    };
    let terms = without_commit(recording).into_values();
    terms.filter_map(explained).collect()
}

/// For each term, the leader's first sample, and the time of its last sample that still has the same commit index.
fn without_commit(recording: &Recording) -> BTreeMap<u64, (&Sample, u64)> {
    let mut terms = BTreeMap::new();
    for sample in recording.samples.iter().filter(|it| it.role == "leader") {
        let (first, until) = terms.entry(sample.term).or_insert((sample, sample.at));
        if sample.committed == first.committed {
            *until = sample.at;
        }
    }
    terms
}

fn needs_thin_link(recording: &Recording, leader: &Sample) -> bool {
    let (requests, at) = (&recording.requests, leader.at);
    let request = requests.iter().find(|it| it.completed >= at);
    let members = request.map_or(&[][..], |it| &it.members);
    let links = BrokenLinks::at(recording, at);
    let is_quick = |node: &&usize| {
        life(recording, **node, at) <= Life::Slowed(100)
            && links.connects(leader.node, **node)
            && !is_thin(recording, leader.node, **node, at)
    };
    let quick = Vec::from_iter(members.iter().filter(is_quick).copied());
    !Quorums::at(recording, members, at).is_among(&quick)
}
