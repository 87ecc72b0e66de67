//! Checks availability for a client that knows all endpoints. While a majority of the members are connected and can
//! write, the client must keep its leases and watches. After a short settling time, none of its requests may fail.
//!
//! Only simulations record such a client, because the bounds are too tight for a shared machine. `cluster-tests/README.md` lists
//! the cases in which a failure is allowed.

mod excuses;
mod first_commit;
mod links;
mod repairs;

pub(super) use excuses::{life as life_at, needs_snapshot};

use super::finding::{Finding, Violation};
use super::liveness::seconds;
use super::voters::Quorums;
use crate::record::recording::Recording;
use crate::record::request::{Kind, Request};
use crate::record::timeline::{Life, Window};
use repairs::Repairs;
use std::collections::BTreeMap;

const JUDGE: &str = "liveness-clients";
const PROMISE: &str = "While a majority can write, a client that knows all endpoints keeps its leases and watches, and its requests succeed.";
/// The longest time between two TCP retransmissions. A connection to a machine that lost power can stay silent for this
/// long, even if the machine is back.
pub(super) const RETRANSMISSION_MAX: u64 = 10_000_000;
/// How late a kill by a trap can be recorded. The schedule's runner records it only on its next turn.
const RECORDING_DELAY: u64 = 30_000;
/// A member can take this long, plus an election timeout, to find its leader after its links are healed. It is the time
/// after which TCP retries a lost dial.
const REJOIN: u64 = 1_000_000;

pub fn judge(recording: &Recording) -> Finding {
    if recording.requests.is_empty() {
        let why = "only the simulation checks this";
        return Finding::not_applicable(JUDGE, PROMISE, why);
    }
    let repairs = Repairs::of(recording);
    let excuses = excuses::all(recording, &repairs);
    let (mut judged, mut excused_failures) = (0, 0);
    // Group failures by the most recent fault, so that one outage produces only one violation of each kind.
    let mut failures: BTreeMap<(Option<usize>, Kind), Vec<&Request>> = BTreeMap::new();
    let requests = recording.requests.iter();
    let requests: Vec<&Request> = requests
        .filter(|it| !matches!(it.kind, Kind::PlainPut | Kind::Undo))
        .collect();
    for &request in &requests {
        if excuses.iter().any(|it| it.covers(request))
            || was_unreachable(recording, &repairs, request)
            || had_only_dead_dials(recording, request)
        {
            excused_failures += u64::from(request.error.is_some());
            continue;
        }
        judged += 1;
        if request.error.is_some() {
            let step = latest_fault(recording, request).map(|window| window.step);
            failures
                .entry((step, request.kind))
                .or_default()
                .push(request);
        }
    }
    let violations = failures.values().filter_map(|it| violation(recording, it));
    let mut violations: Vec<Violation> = violations.collect();
    violations.sort_by_key(|violation| violation.at);
    let summary = format!(
        "{judged} of {} requests and renewals had to succeed; {excused_failures} of the others failed",
        requests.len()
    );
    Finding::of(JUDGE, PROMISE, judged, summary, violations)
}

/// Whether the member lacked links to a majority when the request ended, or shortly before.
fn was_isolated(recording: &Recording, request: &Request, node: usize) -> bool {
    [0, REJOIN, REJOIN + recording.election_timeout_us()]
        .map(|ago| request.completed.saturating_sub(ago))
        .into_iter()
        .any(|at| {
            let links = links::BrokenLinks::at(recording, at);
            let runs = |other: usize| life_at(recording, other, at) <= Life::Slowed(100);
            let reached = request
                .members
                .iter()
                .copied()
                .filter(|other| runs(*other) && links.connects(node, *other));
            !Quorums::at(recording, &request.members, at).is_among(&Vec::from_iter(reached))
        })
}

/// Whether the member's slow links explain an election that outlasted the watch's wait for a leader.
///
/// After a split vote, the member knows a leader only after one election timeout and five round trips: two pre-votes,
/// two votes and the leader's first entry.
fn awaited_distant_election(recording: &Recording, request: &Request, node: usize) -> bool {
    let at = request
        .completed
        .saturating_sub(excuses::LEADERLESS_MAX / 2);
    let nearby =
        (recording.samples.iter()).filter(|it| it.at.abs_diff(at) < excuses::LEADERLESS_MAX / 3);
    let links = links::BrokenLinks::at(recording, at);
    let reached = (request.members.iter()).filter(|it| {
        life_at(recording, **it, at) <= Life::Slowed(100) && links.connects(node, **it)
    });
    let mut trips =
        Vec::from_iter(reached.map(|it| (links::round_trip(recording, node, *it, at), *it)));
    trips.sort_unstable();
    let (quorums, mut nearest) = (Quorums::at(recording, &request.members, at), Vec::new());
    let last_needed = trips.iter().find(|(_, other)| {
        nearest.push(*other);
        quorums.is_among(&nearest)
    });
    nearby.map(|it| it.leader).max() == Some(0)
        && last_needed.is_some_and(|(trip, _)| {
            *trip > 0 && 5 * trip + recording.election_timeout_us() > excuses::LEADERLESS_MAX
        })
}

/// Whether a power cut left the client's dial to a member hanging, and every other member was in the same state or cut
/// off from a majority.
///
/// A dial hangs if the machine loses power after it has accepted the connection but before it has responded. Nothing
/// tells the client, and gRPC waits 20 s before it dials again.
fn had_only_dead_dials(recording: &Recording, request: &Request) -> bool {
    let has_dead_dial = |node: usize| {
        let dial = request.dialed.iter().find(|it| it.0 == node);
        dial.is_some_and(|&(_, dialed)| {
            let mut changes = recording.lives.iter().filter(|it| it.node == node);
            changes
                .any(|it| it.life == Life::PowerCut && (dialed..=request.invoked).contains(&it.at))
        })
    };
    let mut members = request.members.iter().copied();
    members.clone().any(has_dead_dial)
        && members.all(|node| has_dead_dial(node) || was_isolated(recording, request, node))
}

/// Whether the request is excused because it waited for a member that couldn't serve it.
///
/// Waiting doesn't end a watch, but a "no leader" error does. So a watch is excused only if its member had a good
/// reason to send that error.
fn was_unreachable(recording: &Recording, repairs: &Repairs, request: &Request) -> bool {
    let was = |node: usize, life: Life, before: u64| {
        let from = request.invoked.saturating_sub(before);
        let changes = recording.lives.iter().filter(|it| it.node == node);
        let mut during =
            changes.filter(|it| (from..=request.completed + RECORDING_DELAY).contains(&it.at));
        life_at(recording, node, from) == life || during.any(|it| it.life == life)
    };
    // A silent member excuses the request if any attempt went to it. A killed member does so only if it got the last
    // attempt. Its connections are reset immediately, so the client has time to retry on another member, and that retry
    // must succeed.
    let is_silent = |node: &usize| {
        was(*node, Life::Paused, 0) || was(*node, Life::PowerCut, RETRANSMISSION_MAX)
    };
    let is_dead = |node: &usize| {
        was(*node, Life::Down, 0)
            || was(*node, Life::Gone, 0)
            || !request.members.contains(node)
            || repairs.occupy(*node, request.invoked..=request.completed)
    };
    match request.kind {
        Kind::Watch => request.asked.last().is_some_and(|node| {
            was_isolated(recording, request, *node)
                || awaited_distant_election(recording, request, *node)
        }),
        Kind::Lease | Kind::Event => request.asked.iter().any(is_silent),
        Kind::Put | Kind::Get | Kind::PlainPut | Kind::Undo => {
            request.asked.iter().any(is_silent) || request.asked.last().is_some_and(is_dead)
        }
    }
}

fn latest_fault<'a>(recording: &'a Recording, request: &Request) -> Option<&'a Window> {
    let begun = excuses::happened(recording).filter(|it| it.began <= request.completed);
    begun.max_by_key(|it| (it.ended >= request.invoked, it.began))
}

/// Describes the first of several failures of one kind.
fn violation(recording: &Recording, failures: &[&Request]) -> Option<Violation> {
    let (first, last) = (failures.first()?, failures.last()?);
    let member = first
        .asked
        .last()
        .map_or("no member".to_owned(), |node| format!("n{node}"));
    let fault = latest_fault(recording, first).map_or("there had been no fault".to_owned(), |it| {
        let (began, ended) = (seconds(it.began), seconds(it.ended));
        format!("{} lasted from {began} to {ended}: {}", it.nemesis, it.text)
    });
    Some(Violation {
        title: format!(
            "{} at {} on {member}: {}",
            first.kind.failure(),
            seconds(first.completed),
            first.error.as_deref()?
        ),
        explanation: format!(
            "it began at {}; failures of this kind: {}, the last at {}; {fault}",
            seconds(first.invoked),
            failures.len(),
            seconds(last.completed)
        ),
        contradicts: "a majority could talk to each other and write".to_owned(),
        at: Some(first.completed),
        ..Violation::default()
    })
}

#[cfg(test)]
mod tests;
