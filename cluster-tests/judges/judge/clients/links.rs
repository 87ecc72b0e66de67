//! Which members could talk to each other at a given time, according to the recorded faults.

use super::REJOIN;
use crate::record::recording::Recording;
use crate::record::timeline::{Life, LinkChange};
use quorate_fault_injection::links::link_state::{Cut, LinkState};

/// The pairs of members that lack a working connection in at least one direction.
pub(super) struct BrokenLinks(Vec<(usize, usize)>);

impl BrokenLinks {
    pub(super) fn at(recording: &Recording, at: u64) -> Self {
        let changes = &recording.links[..recording.links.partition_point(|it| it.at <= at)];
        let ways = changes.last().into_iter().flat_map(|it| &it.ways);
        let broken = ways.filter(|(from, to, way)| {
            is_severed(way)
                || (way.cut.is_some() && must_redial(recording, changes, (*from, *to), at))
        });
        Self(broken.map(|(from, to, _)| (*from, *to)).collect())
    }

    pub(super) fn connects(&self, a: usize, b: usize) -> bool {
        !self.0.contains(&(a, b)) && !self.0.contains(&(b, a))
    }
}

/// Whether the link between two members has any fault, even one that only slows it down.
pub(super) fn is_impaired(recording: &Recording, a: usize, b: usize, at: u64) -> bool {
    let change = recording.links.iter().rfind(|it| it.at <= at);
    let mut ways = change.into_iter().flat_map(|it| &it.ways);
    ways.any(|it| [(a, b), (b, a)].contains(&(it.0, it.1)))
}

/// Whether the link from one member to another has a limited rate.
pub(super) fn is_thin(recording: &Recording, from: usize, to: usize, at: u64) -> bool {
    let change = recording.links.iter().rfind(|it| it.at <= at);
    let mut ways = change.into_iter().flat_map(|it| &it.ways);
    ways.any(|it| (it.0, it.1) == (from, to) && it.2.rate.is_some())
}

/// The microseconds that faults add to every round trip between two members.
pub(super) fn round_trip(recording: &Recording, a: usize, b: usize, at: u64) -> u64 {
    let change = recording.links.iter().rfind(|it| it.at <= at);
    let ways = change.into_iter().flat_map(|it| &it.ways);
    let between = ways.filter(|it| [(a, b), (b, a)].contains(&(it.0, it.1)));
    between.map(|it| it.2.delay_ms * 1000).sum()
}

fn is_severed(way: &LinkState) -> bool {
    way.largest.is_some() || matches!(way.cut, Some(Cut::Drop | Cut::Reset | Cut::Closed))
}

/// Whether two members need a new connection on a link that refuses new ones but keeps existing ones. They do if the
/// link was also cut, or if one of them wasn't running.
fn must_redial(
    recording: &Recording,
    changes: &[LinkChange],
    (a, b): (usize, usize),
    at: u64,
) -> bool {
    let mut since = at;
    for change in changes.iter().rev() {
        let mut ways = change
            .ways
            .iter()
            .filter(|it| [(a, b), (b, a)].contains(&(it.0, it.1)));
        if ways.clone().any(|it| is_severed(&it.2)) {
            return true;
        }
        if !ways.any(|it| it.2.cut.is_some()) {
            break;
        }
        since = change.at;
    }
    // A cut that ended just before `since` counts too. A dial that it dropped is retried only a second later, when the
    // link may already refuse new connections.
    let was_just_cut = changes.windows(2).any(|pair| {
        let mut ways = pair[0].ways.iter();
        (since.saturating_sub(REJOIN)..=since).contains(&pair[1].at)
            && ways
                .any(|it| [(a, b), (b, a)].contains(&(it.0, it.1)) && it.2.cut == Some(Cut::Drop))
    });
    was_just_cut
        || [a, b].into_iter().any(|node| {
            let mut lives = recording.lives.iter().filter(|it| it.node == node);
            super::excuses::life(recording, node, since) > Life::Slowed(100)
                || lives.any(|it| (since..=at).contains(&it.at) && it.life > Life::Slowed(100))
        })
}
