//! Checks that swaps and reads rest on a majority of the voters, given the links that worked at the time.

use super::{Checked, ROLL_CALL, SAMPLE_DELAY, violation};
use crate::judge::clients::life_at;
use crate::judge::voters::{Quorums, Voters, is_majority, nodes_by_id};
use crate::record::call::Call;
use crate::record::recording::Recording;
use crate::record::timeline::{Fact, Life, LinkChange, Note};
use quorate_fault_injection::links::link_state::Cut;
use std::collections::{BTreeMap, BTreeSet};

/// How long a simulated leader can take to act on an answer that has arrived.
const REACTION: u64 = 15_000;

/// Whether nothing gets through from one member to the other.
fn is_severed(links: Option<&LinkChange>, from: usize, to: usize) -> bool {
    let mut ways = links.into_iter().flat_map(|it| &it.ways);
    ways.any(|it| (it.0, it.1) == (from, to) && matches!(it.2.cut, Some(Cut::Drop | Cut::Reset)))
}

pub(super) fn entries(recording: &Recording, voters: &Voters) -> Checked {
    let nodes = nodes_by_id(&recording.samples);
    // For each index: when the entry was first applied, and its voters.
    let mut memberships = BTreeMap::<u64, (u64, BTreeSet<u64>)>::new();
    let (mut demotions, mut violations) = (0, Vec::new());
    for note in &recording.notes {
        match note.fact {
            Fact::Voter { index, member } => {
                let entry = memberships
                    .entry(index)
                    .or_insert((note.at, BTreeSet::new()));
                entry.1.insert(member);
            }
            Fact::Demoting { member } if let Some(&demoted) = nodes.get(&member) => {
                demotions += 1;
                if !could_call_roll(recording, voters, note, demoted) {
                    violations.push(violation(
                        note.at,
                        format!(
                            "n{} took the vote of n{demoted} without a roll call",
                            note.node
                        ),
                        "no majority of the other voters could have answered".to_owned(),
                    ));
                }
            }
            _ => {}
        }
    }
    for ((_, before), (index, (at, after))) in memberships.values().zip(memberships.iter().skip(1))
    {
        let changed = before.symmetric_difference(after).count();
        if changed > 1 {
            violations.push(violation(
                *at,
                format!("Entry {index} changed {changed} voters at once"),
                "the old and the new voters can then form two separate majorities".to_owned(),
            ));
        }
    }
    let entries = memberships.len();
    (
        entries + demotions,
        format!("{entries} membership entries, {demotions} roll calls"),
        violations,
    )
}

/// Whether a majority of the voters that remain could have answered the leader's roll call. The entry follows the last
/// answer at once, so one of them must have been able to answer just before it.
fn could_call_roll(recording: &Recording, voters: &Voters, entry: &Note, demoted: usize) -> bool {
    // The start of the period of this length before the entry, and every change in it.
    let moments = |length: u64| {
        let time = entry.at.saturating_sub(length)..=entry.at;
        let links = recording.links.iter().map(|it| it.at);
        let changes = links.chain(recording.lives.iter().map(|it| it.at));
        Vec::from_iter(
            changes
                .filter(|it| time.contains(it))
                .chain([*time.start()]),
        )
    };
    let in_flight = recording.about.latency_max.unwrap_or(0) + REACTION;
    let (during, just_before) = (moments(ROLL_CALL), moments(in_flight));
    let links = |at: u64| recording.links.iter().rfind(|it| it.at <= at);
    // A leader that was paused can act on answers from before its pause.
    if (during.iter()).any(|at| life_at(recording, entry.node, *at) != Life::Up) {
        return true;
    }
    let could_answer = |node: usize, moments: &[u64]| {
        let is_able = |at: &u64| {
            life_at(recording, node, *at) < Life::Paused
                && !is_severed(links(*at), node, entry.node)
        };
        moments.iter().any(is_able)
    };
    // A faulty link can deliver an answer long after it was sent.
    let could_be_last = |node: &usize| {
        let mut ways = during
            .iter()
            .filter_map(|at| links(*at))
            .flat_map(|it| &it.ways);
        let is_faulty = ways.any(|it| (it.0, it.1) == (*node, entry.node));
        *node != entry.node && could_answer(*node, if is_faulty { &during } else { &just_before })
    };
    // A member that doesn't vote yet can be replaced without changing the voters.
    let before = voters.at(entry.at.saturating_sub(SAMPLE_DELAY));
    let Some(before) = before.filter(|it| it.voters.contains(&demoted)) else {
        return true;
    };
    let mut others = before.voters.clone();
    others.retain(|it| *it != demoted);
    let mut able = others.clone();
    able.retain(|it| could_answer(*it, &during));
    is_majority(&able, &others) && able.iter().any(could_be_last)
}

pub(super) fn reads(recording: &Recording, _: &Voters) -> Checked {
    if recording.about.carrier != "simulation" {
        return (0, "only the simulation checks this".to_owned(), Vec::new());
    }
    let nodes = BTreeSet::from_iter(recording.samples.iter().map(|it| it.node));
    let ends = recording.links.iter().skip(1).map(|it| it.at);
    let (mut judged, mut violations) = (0, Vec::new());
    for (links, end) in recording.links.iter().zip(ends) {
        let mut has_quorum = BTreeMap::new();
        let reads = recording.operations.iter().enumerate().filter(|(_, it)| {
            matches!(&it.call, Call::Range(range) if !range.serializable && range.revision == 0)
                && links.at < it.invoked
                && it.completed < end
        });
        for (number, read) in reads {
            let has_quorum = *has_quorum.entry(read.node).or_insert_with(|| {
                let side = side_of(recording, links, &nodes, read.node);
                let at = [links.at, links.at + SAMPLE_DELAY, end].into_iter();
                at.map(|at| Quorums::at(recording, &[], at))
                    .any(|it| it.is_among(&side))
            });
            judged += usize::from(!has_quorum);
            if !has_quorum && read.is_ok() {
                let mut violation = violation(
                    read.completed,
                    format!("n{} served a linearizable read without a quorum", read.node),
                    "a partition had left it no path to a majority of the voters".to_owned(),
                );
                (violation.operations, violation.offender) = (vec![number], Some(number));
                violations.push(violation);
            }
        }
    }
    (judged, format!("{judged} reads had to fail"), violations)
}

/// The members that have any path to or from `node`, and `node` itself.
fn side_of(
    recording: &Recording,
    links: &LinkChange,
    nodes: &BTreeSet<usize>,
    node: usize,
) -> Vec<usize> {
    let mut others = nodes.clone();
    others.retain(|it| *it != node && life_at(recording, *it, links.at) != Life::Gone);
    let (mut side, mut next) = (vec![node], 0);
    while let Some(&from) = side.get(next) {
        let is_linked =
            |to: &usize| !is_severed(Some(links), from, *to) || !is_severed(Some(links), *to, from);
        side.extend(others.extract_if(.., is_linked));
        next += 1;
    }
    side
}
