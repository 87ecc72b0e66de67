//! Checks that every change was requested, and was applied only once.
//!
//! Most revisions were acknowledged to the client that created them. Any other revision must come from a lease that
//! ended, or from a request with an unknown outcome. Such a request explains a revision if its comparisons hold on the
//! previous state, its effect is exactly the whole change (transactions are atomic), and it was sent before any client
//! had seen that revision or a later one.
//!
//! No request can explain two revisions, because that would be a write applied twice. Assigning requests to revisions
//! is a bipartite matching. Both sides are small, so Kuhn's augmenting paths are fast enough.

use super::realtime::Floor;
use super::{EXACTLY_ONCE, EXACTLY_ONCE_PROMISE, SHOWN};
use crate::judge::case::Case;
use crate::judge::finding::{Finding, Violation};
use crate::judge::lock_queue::is_queued;
use crate::judge::log::Revision;
use crate::judge::log::state::Change;
use crate::record::call::{Act, Call, Txn};
use crate::record::operation::Outcome;
use crate::workload::PROBE;
use crate::workload::Workload;
use rustc_hash::{FxHashMap, FxHashSet};

pub const APPLIED_TWICE: &str = "A write was applied twice";

/// Unacknowledged requests, indexed by the changes that they could have made.
#[derive(Default)]
struct Candidates<'a> {
    /// Indexed by the key and value of a put.
    puts: FxHashMap<(&'a str, &'a str), Vec<usize>>,
    deletes: Vec<usize>,
}

impl<'a> Candidates<'a> {
    fn note(&mut self, number: usize, txn: &'a Txn) {
        let mut deletes = false;
        for act in txn.then.iter().chain(&txn.otherwise) {
            match act {
                Act::Put { key, value, .. } => {
                    self.puts.entry((key, value)).or_default().push(number);
                }
                Act::Delete(_) => deletes = true,
                Act::Get(_) => {}
            }
        }
        if deletes {
            self.deletes.push(number);
        }
    }

    fn of(&self, changes: &[Change<'a>]) -> &[usize] {
        let put = changes
            .iter()
            .find_map(|(key, put)| put.map(|(value, _)| (*key, value)));
        match put {
            Some(put) => self.puts.get(&put).map_or(&[], Vec::as_slice),
            None => &self.deletes,
        }
    }
}

pub fn finding(case: &Case<'_>, floors: &[Floor]) -> Finding {
    let operations = &case.recording.operations;
    let (mut unknown, mut refused) = (Candidates::default(), Candidates::default());
    for (number, operation) in operations.iter().enumerate() {
        if let Call::Txn(txn) = &operation.call {
            match &operation.outcome {
                Outcome::Ok { .. } => {}
                Outcome::Refused(_) => refused.note(number, txn),
                Outcome::Unknown(_) => unknown.note(number, txn),
            }
        }
    }
    let leased = leased(case);
    let mut unacknowledged: Vec<(&Revision, Vec<usize>)> = Vec::new();
    let (mut expired, mut foreign, mut told) = (0, 0, 0);
    for revision in case.log.revisions.iter().filter(|one| one.whole) {
        if revision.operation.is_some() {
            told += 1;
            continue;
        }
        let changes = changes(case, revision);
        if !changes.iter().any(|(key, _)| is_ours(key)) {
            foreign += 1;
        } else if is_end_of_a_lease(case, &leased, revision) {
            expired += 1;
        } else if matches!(changes.as_slice(), [(key, _)] if is_queued(key)) {
            // Skip the lock's queue, because a Lock or a Campaign writes several times. The judge `lock-holder` checks
            // the effect of those writes.
        } else {
            let may = unknown.of(&changes).iter().copied();
            let may = may.filter(|number| fits(case, floors, *number, revision.revision, &changes));
            unacknowledged.push((revision, may.collect()));
        }
    }
    let unmatched = unmatched(&unacknowledged);
    let mut violations = Vec::new();
    for at in unmatched.iter().take(SHOWN) {
        if let Some((revision, may)) = unacknowledged.get(*at) {
            let changes = changes(case, revision);
            let original = original(case, floors, revision.revision, &changes);
            let candidates = (&refused, &unknown);
            violations.push(violation(
                case, revision, may, original, &changes, candidates,
            ));
        }
    }
    let placed = unacknowledged.len() - unmatched.len();
    let mut summary = format!(
        "{told} acknowledged writes, each at its own revision; {placed} of {} writes with an \
         unknown outcome applied, once each; {expired} leases expired or revoked",
        unanswered(case)
    );
    if foreign > 0 {
        summary.push_str(&format!("; {foreign} changes by other clients"));
    }
    let evaluated = (told + unacknowledged.len() + expired) as u64;
    Finding::of(
        EXACTLY_ONCE,
        EXACTLY_ONCE_PROMISE,
        evaluated,
        summary,
        violations,
    )
}

fn unanswered(case: &Case<'_>) -> usize {
    let operations = case.recording.operations.iter();
    operations
        .filter(|one| matches!((&one.call, &one.outcome), (Call::Txn(txn), Outcome::Unknown(_)) if txn.writes()))
        .count()
}

/// Whether the key belongs to a workload. Other clients can be using the cluster too.
fn is_ours(key: &str) -> bool {
    let workload = key.split_once('/').map(|(workload, _)| workload);
    workload.is_some_and(|name| name == PROBE || Workload::ALL.iter().any(|one| one.name() == name))
}

fn changes<'a>(case: &Case<'a>, revision: &Revision) -> Vec<Change<'a>> {
    let log = &case.log;
    let mut changes: Vec<Change<'a>> = log
        .changed(revision)
        .iter()
        .filter_map(|key| {
            let versions = log.history(*key);
            let at = versions.binary_search_by_key(&revision.revision, |one| one.revision);
            let version = versions.get(at.ok()?)?;
            let put = version.value.map(|value| (value, version.lease));
            Some((log.keys.name(*key), put))
        })
        .collect();
    changes.sort_unstable();
    changes
}

/// Keys that ever had a lease, by lease.
fn leased(case: &Case<'_>) -> FxHashMap<i64, FxHashSet<usize>> {
    let mut leased: FxHashMap<i64, FxHashSet<usize>> = FxHashMap::default();
    for key in 0..case.log.keys.len() {
        for version in case.log.history(key) {
            if version.lease != 0 {
                leased.entry(version.lease).or_default().insert(key);
            }
        }
    }
    leased
}

/// Whether the revision deletes exactly the keys of one lease. The lease judge checks the timing.
fn is_end_of_a_lease(
    case: &Case<'_>,
    leased: &FxHashMap<i64, FxHashSet<usize>>,
    revision: &Revision,
) -> bool {
    let before = revision.revision - 1;
    let mut lease = None;
    for key in case.log.changed(revision) {
        let deleted = matches!(case.log.at(*key, revision.revision), Ok(None));
        let Ok(Some(view)) = case.log.at(*key, before) else {
            return false;
        };
        if !deleted || view.lease == 0 || lease.is_some_and(|lease| lease != view.lease) {
            return false;
        }
        lease = Some(view.lease);
    }
    let Some(lease) = lease else { return false };
    let attached = leased.get(&lease).into_iter().flatten().filter(|key| {
        let view = case.log.at(**key, before);
        matches!(view, Ok(Some(view)) if view.lease == lease)
    });
    attached.count() == case.log.changed(revision).len()
}

/// Whether the request could have created this revision.
fn fits(
    case: &Case<'_>,
    floors: &[Floor],
    number: usize,
    revision: i64,
    changes: &[Change<'_>],
) -> bool {
    let floor = floors.get(number).copied().unwrap_or_default();
    let Some(Call::Txn(txn)) = case.operation(number).map(|operation| &operation.call) else {
        return false;
    };
    if floor.revision >= revision {
        return false;
    }
    let before = revision - 1;
    let branches: &[&Vec<Act>] = match case.log.holds(txn, before) {
        Ok(true) => &[&txn.then],
        Ok(false) => &[&txn.otherwise],
        // Across a gap, either branch is possible.
        Err(_) => &[&txn.then, &txn.otherwise],
    };
    branches.iter().any(|acts| {
        let effects = case.log.effects(acts, before);
        effects.map_or(true, |effects| effects == changes)
    })
}

/// Matches revisions with the requests that could have created them, and returns the revisions that are left over.
fn unmatched(unacknowledged: &[(&Revision, Vec<usize>)]) -> Vec<usize> {
    let mut cause_of: FxHashMap<usize, usize> = FxHashMap::default();
    let mut left = Vec::new();
    for at in 0..unacknowledged.len() {
        let mut tried = FxHashSet::default();
        if !augment(unacknowledged, at, &mut cause_of, &mut tried) {
            left.push(at);
        }
    }
    left
}

/// Finds a request for a revision, reassigning other revisions if necessary.
fn augment(
    unacknowledged: &[(&Revision, Vec<usize>)],
    at: usize,
    cause_of: &mut FxHashMap<usize, usize>,
    tried: &mut FxHashSet<usize>,
) -> bool {
    let Some((_, may)) = unacknowledged.get(at) else {
        return false;
    };
    for cause in may {
        if !tried.insert(*cause) {
            continue;
        }
        let free = match cause_of.get(cause).copied() {
            None => true,
            Some(other) => augment(unacknowledged, other, cause_of, tried),
        };
        if free {
            cause_of.insert(*cause, at);
            return true;
        }
    }
    false
}

/// If `revision` is a second application of an acknowledged put, returns that put and the revision in its response. The
/// put must have been sent before any client saw `revision`.
fn original<'a>(
    case: &Case<'a>,
    floors: &[Floor],
    revision: i64,
    repeated: &[Change<'a>],
) -> Option<(usize, i64)> {
    repeated.iter().find(|(_, put)| put.is_some())?;
    let acknowledged = case.log.revisions.iter().filter_map(|other| {
        let write = other.operation?;
        let was_sent = floors.get(write)?.revision < revision;
        (was_sent && changes(case, other) == repeated).then_some((write, other.revision))
    });
    acknowledged.min_by_key(|(_, other)| other.abs_diff(revision))
}

fn violation<'a>(
    case: &Case<'a>,
    revision: &Revision,
    may: &[usize],
    original: Option<(usize, i64)>,
    changes: &[Change<'a>],
    (refused, unknown): (&Candidates<'a>, &Candidates<'a>),
) -> Violation {
    let at = revision.revision;
    let words = changes.iter().map(|(key, put)| match put {
        Some((value, _)) => format!("{key} = {value}"),
        None => format!("{key} deleted"),
    });
    let words = words.collect::<Vec<String>>().join(", ");
    let rejected = refused.of(changes);
    let near = unknown.of(changes);
    let (title, explanation, operations) = if !may.is_empty() {
        (
            APPLIED_TWICE,
            format!(
                "every request that could explain revision {at} ({words}) had already been applied"
            ),
            may.to_vec(),
        )
    } else if !rejected.is_empty() {
        (
            "A rejected write was applied",
            format!("the only request that could explain revision {at} ({words}) was rejected"),
            rejected.to_vec(),
        )
    } else if let Some((write, acknowledged)) = original {
        (
            APPLIED_TWICE,
            format!(
                "a write ({words}) was acknowledged with revision {acknowledged}, and also applied at revision {at}"
            ),
            vec![write],
        )
    } else if !near.is_empty() {
        (
            "A write was applied partially, too early, or despite its comparisons",
            format!(
                "revision {at} ({words}) resembles requests with an unknown outcome, but none of \
                 them would make this exact change at that revision"
            ),
            near.to_vec(),
        )
    } else {
        (
            "The store made a change that no client requested",
            format!("no request or lease expiration explains revision {at} ({words})"),
            Vec::new(),
        )
    };
    Violation {
        title: title.to_owned(),
        explanation,
        contradicts: format!("revision {at}: {words}"),
        operations: case.in_order(operations.into_iter().take(8).collect()),
        offender: None,
        watch: revision.told,
        key: changes.first().map(|(key, _)| (*key).to_owned()),
        at: revision.told.and_then(|(stream, response)| {
            let told = case.recording.watches.get(stream)?.told.get(response)?;
            Some(told.at)
        }),
    }
}
