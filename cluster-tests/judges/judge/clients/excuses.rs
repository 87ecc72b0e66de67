//! Exemptions from the client availability check: periods in which client failures are allowed. Times are in
//! microseconds.

use super::RECORDING_DELAY;
use super::first_commit;
use super::links::BrokenLinks;
use super::repairs::Repairs;
use crate::judge::liveness;
use crate::judge::voters::{Quorums, Voters};
use crate::record::recording::Recording;
use crate::record::request::{DEADLINE, Kind, Request};
use crate::record::timeline::{Life, Sample, Window};
use crate::schedule::fault::{DiskFault, Fault, SYNCS_IN_A_ROW, Scope, Who};
use crate::schedule::nemesis::AT_MARKS;
use std::collections::{BTreeMap, BTreeSet};

const SECOND: u64 = 1_000_000;
/// How long requests can fail after a fault begins or ends, if only one member is faulty. The limit is
/// [`SETTLING_TIMEOUTS`] election timeouts if that is longer.
const SETTLING: u64 = 2 * SECOND;
const SETTLING_TIMEOUTS: u64 = 4;
/// The longest delay that a fault can add without making requests miss their deadline. One second of the deadline is
/// reserved for normal latency.
const DELAY_MAX: u64 = (DEADLINE.as_secs() - 1) * SECOND;
/// The sequential syncs that installing a small snapshot takes: for its directory, its files, their names, the switch
/// to the new state, and the log's new start. etcd needs the same number.
const SNAPSHOT_SYNCS: u64 = 5;
/// How long a damaged member can take to copy a peer's intact state, if the quorum needs that member. It checks every
/// second whether it is needed, and a simulated state is quick to copy.
const REPAIR: u64 = 2 * SECOND;
/// etcd cancels watches that require a leader once the member has had no leader for this long.
pub(super) const LEADERLESS_MAX: u64 = 3 * SECOND;

pub(super) struct Excuse {
    from: u64,
    to: u64,
    allows: fn(&Request) -> bool,
}

impl Excuse {
    fn total(from: u64, to: u64) -> Self {
        Self {
            from,
            to,
            allows: |_| true,
        }
    }

    fn of_requests(from: u64, to: u64) -> Self {
        Self {
            from,
            to,
            allows: |it| !matches!(it.kind, Kind::Lease | Kind::Watch),
        }
    }

    fn of_nospace(from: u64, to: u64) -> Self {
        Self {
            from,
            to,
            allows: |it| it.kind == Kind::Put && it.is_nospace(),
        }
    }

    pub(super) fn covers(&self, request: &Request) -> bool {
        (self.allows)(request) && self.from <= request.completed && request.invoked <= self.to
    }
}

pub(super) fn all(recording: &Recording, repairs: &Repairs) -> Vec<Excuse> {
    let mut excuses = Vec::new();
    for window in happened(recording) {
        excuses.extend(large_puts(recording, window));
        let waits = first_commit::waits(recording, window).into_iter();
        excuses.extend(waits.map(|it| Excuse {
            from: it.start,
            to: it.end,
            allows: |it| it.kind == Kind::Lease,
        }));
        excuses.extend(slow_failover(recording, repairs, window));
        if window.nemesis == AT_MARKS {
            let struck = window.began.saturating_sub(RECORDING_DELAY);
            excuses.push(Excuse::of_requests(struck, window.began));
        }
        if window.fault == Fault::OverQuota {
            excuses.push(Excuse {
                from: window.began,
                to: window.ended,
                allows: |it| !matches!(it.kind, Kind::Get | Kind::Lease | Kind::Watch),
            });
        }
        if window.fault == Fault::Diverge {
            let recovery = liveness::bound(window, recording.election_timeout_us());
            excuses.push(Excuse::total(window.began, window.ended + recovery));
        }
    }
    for &at in &recording.about.first_losses {
        excuses.push(Excuse::of_requests(at, at + settling(recording, at)));
    }
    let windows = happened(recording).flat_map(|it| [it.began, it.ended]);
    let links = recording.links.iter().map(|it| it.at);
    let lives = recording.lives.iter().map(|it| it.at);
    let changes = windows.chain(links).chain(lives).chain(repairs.changes());
    let mut changes: BTreeSet<u64> = changes.collect();
    for &at in &changes {
        excuses.push(Excuse::of_requests(at, at + settling(recording, at)));
    }
    // A vote that moves can make or break a majority. But clients must not notice the move itself, so it gets no
    // settling time.
    changes.extend(Voters::of(recording).changes().iter().map(|it| it.at));
    let ends = changes
        .iter()
        .copied()
        .skip(1)
        .chain([recording.about.stopped]);
    for (from, to) in changes.iter().copied().zip(ends) {
        // After the fault, members may need time to restart and to resolve each other's names.
        let aftermath = lasting(recording, to).map(|it| it.fault.aftermath_ms() * 1000);
        let recovery = settling(recording, to) + liveness::START + aftermath.max().unwrap_or(0);
        if majority_delay(recording, repairs, from, Space::Needed).is_none() {
            excuses.push(Excuse::of_nospace(from, to + recovery));
        }
        match majority_delay(recording, repairs, from, Space::Ignored) {
            None => {
                let end = repair_deadline(recording, repairs, from).map_or(to, |it| it.min(to));
                excuses.push(Excuse::total(from, end + recovery));
            }
            Some(delay) if delay > DELAY_MAX => excuses.push(Excuse::of_requests(from, to + delay)),
            Some(_) => {}
        }
        excuses.extend(slow_snapshot(recording, repairs, from));
    }
    excuses
}

/// Excuses the time that a member with a slow disk takes to install a snapshot, if every majority needs such a member
/// from `at` on.
fn slow_snapshot(recording: &Recording, repairs: &Repairs, at: u64) -> Option<Excuse> {
    let delay = |node: usize| member_delay(recording, node, at, Space::Ignored);
    let is_slow = |node: usize| delay(node) > Some(0);
    if !lasting(recording, at).any(|it| it.struck.iter().any(|node| is_slow(*node))) {
        return None;
    }
    let install = |node: usize| {
        let syncs = SNAPSHOT_SYNCS * u64::from(needs_snapshot(recording, node, at));
        Some(delay(node)? / SYNCS_IN_A_ROW * syncs)
    };
    let install = fastest_majority(recording, repairs, at, install).filter(|it| *it > 0)?;
    let failover = majority_delay(recording, repairs, at, Space::Ignored)?;
    let end = at + install + failover + settling(recording, at);
    Some(match install + failover > LEADERLESS_MAX {
        true => Excuse::total(at, end),
        false => Excuse::of_requests(at, end),
    })
}

/// The time by which repairs must have restored a majority.
///
/// Returns a time only if a healthy majority would exist at `at` once the damaged members that can reach an intact copy
/// are repaired. Other repairs may have to wait, so they have no deadline.
fn repair_deadline(recording: &Recording, repairs: &Repairs, at: u64) -> Option<u64> {
    let waiting = repairs.without_donor(recording, at);
    (majority_delay(recording, &waiting, at, Space::Ignored) == Some(0)).then_some(at + REPAIR)
}

pub(super) fn happened(recording: &Recording) -> impl Iterator<Item = &Window> {
    recording.windows.iter().filter(|it| it.skipped.is_none())
}

pub(super) fn lasting(recording: &Recording, at: u64) -> impl Iterator<Item = &Window> {
    happened(recording).filter(move |it| (it.began..=it.ended).contains(&at))
}

pub(in crate::judge) fn life(recording: &Recording, node: usize, at: u64) -> Life {
    let change = recording
        .lives
        .iter()
        .rfind(|it| it.node == node && it.at <= at);
    change.map_or(Life::Up, |it| it.life)
}

fn delay(window: &Window) -> u64 {
    window.fault.delay_ms() * 1000
}

/// How long requests are allowed to fail after the set of faults changes at time `at`.
fn settling(recording: &Recording, at: u64) -> u64 {
    let usual = SETTLING.max(SETTLING_TIMEOUTS * recording.election_timeout_us());
    let hits_several = |window: &Window| match window.fault {
        Fault::Degrade { scope, .. } | Fault::LargeValues { scope, .. } => scope == Scope::All,
        Fault::Disk { who, .. } => who == Who::All,
        _ => window.struck.len() > 1,
    };
    if lasting(recording, at).count() <= 1 && !lasting(recording, at).any(hits_several) {
        return usual;
    }
    // Only disks add delay here. A low-bandwidth link delays requests only while it carries a large value, and that
    // period is exempted separately.
    let disks = lasting(recording, at).filter(|it| matches!(it.fault, Fault::Disk { .. }));
    2 * usual + disks.map(delay).max().unwrap_or(0)
}

/// Excuses the periods in which a large value crosses a low-bandwidth link and delays the log entries behind it.
///
/// If only a follower's links are slow and there is no other fault, the cluster can commit without that follower. Then
/// only the settling time is excused.
fn large_puts(recording: &Recording, window: &Window) -> Vec<Excuse> {
    let Fault::LargeValues { scope, quality, .. } = &window.fault else {
        return Vec::new();
    };
    let times = window
        .fault
        .large_puts_ms()
        .map(|ms| window.began + ms * 1000);
    let times = times.take_while(|at| *at < window.ended);
    if quality.rate.is_none() {
        // Without a rate limit, this fault drops large packets. It has no effect until the first large value is sent,
        // so the settling time starts then.
        return times
            .take(1)
            .map(|at| Excuse::of_requests(at, at + settling(recording, at)))
            .collect();
    }
    let too_slow = times.filter(|_| delay(window) > DELAY_MAX).map(|at| {
        let arrived = (at + delay(window)).min(window.ended);
        let is_alone = happened(recording)
            .all(|it| it.step == window.step || it.ended < at || arrived < it.began);
        let until = if *scope == Scope::Follower && is_alone {
            at
        } else {
            arrived
        };
        Excuse::of_requests(at, until + settling(recording, at))
    });
    too_slow.collect()
}

fn slow_failover(recording: &Recording, repairs: &Repairs, window: &Window) -> Option<Excuse> {
    let kills_leader = matches!(window.fault, Fault::Kill { .. })
        && window.leader.is_none_or(|it| window.struck.contains(&it));
    // Use the middle of the window. At its start, the killed member may not be recorded as down yet, and would count
    // toward the majority.
    let middle = window.began.midpoint(window.ended);
    let disks = majority_delay(recording, repairs, middle, Space::Ignored)?;
    let is_slow = disks + 2 * recording.election_timeout_us() > LEADERLESS_MAX;
    let settled = window.began + settling(recording, window.began);
    (kills_leader && is_slow).then(|| Excuse::total(window.began, settled))
}

/// Whether a member needs its reserve of disk space to count toward a majority. A member that lacks the reserve can
/// still write its log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Space {
    Needed,
    Ignored,
}

/// The delay that slow disks add for the fastest majority whose members are connected and can write. `None` if there is
/// no such majority.
fn majority_delay(recording: &Recording, repairs: &Repairs, at: u64, space: Space) -> Option<u64> {
    fastest_majority(recording, repairs, at, |node| {
        member_delay(recording, node, at, space)
    })
}

/// The delay of the fastest connected majority, which is the `delay` of its slowest member. Members whose `delay` is
/// `None` are left out.
fn fastest_majority(
    recording: &Recording,
    repairs: &Repairs,
    at: u64,
    delay: impl Fn(usize) -> Option<u64>,
) -> Option<u64> {
    let requests = &recording.requests;
    let request = requests
        .iter()
        .find(|it| it.completed >= at)
        .or(requests.last())?;
    let able = request
        .members
        .iter()
        .filter(|node| !repairs.occupy(**node, at..=at))
        .filter_map(|node| Some((*node, delay(*node)?)));
    let able: Vec<(usize, u64)> = able.collect();
    let links = BrokenLinks::at(recording, at);
    let quorums = Quorums::at(recording, &request.members, at);
    let delays = (0..1_usize << able.len()).filter_map(|set| {
        let chosen = || {
            able.iter()
                .enumerate()
                .filter(|(bit, _)| set >> bit & 1 == 1)
                .map(|it| it.1)
        };
        let is_majority = quorums.is_among(&Vec::from_iter(chosen().map(|it| it.0)));
        let is_connected = chosen().all(|a| chosen().all(|b| links.connects(a.0, b.0)));
        chosen()
            .map(|it| it.1)
            .max()
            .filter(|_| is_majority && is_connected)
    });
    delays.min()
}

/// The delay that a member's disk causes, if the member runs and can write.
fn member_delay(recording: &Recording, node: usize, at: u64, space: Space) -> Option<u64> {
    let mut slowest = 0;
    for window in lasting(recording, at).filter(|it| at < it.ended && it.struck.contains(&node)) {
        match window.fault {
            Fault::Disk {
                trouble: DiskFault::Slow { .. },
                ..
            } => slowest = slowest.max(delay(window)),
            Fault::Disk {
                trouble: DiskFault::NearlyFull { .. },
                ..
            } if space == Space::Ignored => {}
            Fault::Disk { .. } => return None,
            _ => {}
        }
    }
    matches!(life(recording, node, at), Life::Up | Life::Slowed(_)).then_some(slowest)
}

/// Whether every other running member had purged the entries that `node` lacked at time `at`.
pub(in crate::judge) fn needs_snapshot(recording: &Recording, node: usize, at: u64) -> bool {
    let samples = recording.samples.iter().filter(|it| it.at <= at);
    let latest: BTreeMap<usize, &Sample> = samples.map(|it| (it.node, it)).collect();
    let others = latest
        .values()
        .filter(|it| it.node != node && it.at + SECOND > at)
        .filter(|it| life(recording, it.node, at) <= Life::Slowed(100));
    (latest.get(&node).zip(others.map(|it| it.purged).min()))
        .is_some_and(|(own, purged)| own.last_log < purged)
}
