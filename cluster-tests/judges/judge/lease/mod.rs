//! Checks that a leased key lives for its full TTL, and not much longer.
//!
//! - *Not early*: if a grant or renewal succeeds, the lease lives for a full TTL from when the client sent it. Until
//!   then, the key exists and no renewal is denied. Server and client each measure a duration, so their clocks are
//!   never compared. A server whose clock runs fast can expire the lease proportionally earlier.
//! - *Not late*: without a renewal, the key is deleted within the TTL plus [`GRACE`]. As in etcd, a new leader resets
//!   every lease to its full TTL. So time also counts from the last leader change, and from the end of any fault that
//!   can block commits. A leader with a slow disk gets extra time for five syncs.
//! - *Not again*: a key that expired or was revoked never reappears.
//! - *Expires* ([`expiry`]): a weaker "not late" that every store must meet. It applies only while there are no faults,
//!   elections or stalls.
//! - *Outage* ([`outage`]): time without a quorum does not use up a lease.

pub mod expiry;
pub mod outage;

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::record::call::{Act, Answer, Call};
use crate::record::operation::{Operation, Outcome};
use crate::schedule::fault::Fault;
use crate::schedule::nemesis;
use crate::workload::Workload;
use rustc_hash::FxHashMap;
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub const EARLY: &str = "lease-early";
pub const LATE: &str = "lease-late";
pub const AGAIN: &str = "lease-again";
const EARLY_PROMISE: &str = "A leased key exists as long as its lease is renewed on time.";
const LATE_PROMISE: &str = "A leased key is deleted soon after its lease expires.";
const AGAIN_PROMISE: &str = "A key deleted with its lease never reappears.";

const SECOND: u64 = 1_000_000;
/// Time allowed beyond the TTL, to find expired leases and commit each revoke on a busy machine.
const GRACE: u64 = 4 * SECOND;
/// A renewal without a response can still reach the leader this long after its client gave up.
const RENEWAL_DELAY_MAX: u64 = 3 * SECOND;
/// A period without an acknowledged write is a stall if it is longer than this. The cluster may have lost its quorum
/// during a stall, which resets the TTLs of leases.
const STALL: u64 = SECOND;
const SHOWN: usize = 3;

#[derive(Default)]
struct Lease<'a> {
    key: Option<&'a str>,
    /// The acknowledged put: (time completed, operation number).
    put: Option<(u64, usize)>,
    ttl: u64,
    /// Acknowledged grants and renewals: (time sent, time completed, operation number).
    renewed: Vec<(u64, u64, usize)>,
    /// Renewals that were told that the lease had ended: (time sent, time completed, operation number).
    denied: Vec<(u64, u64, usize)>,
    /// The latest time at which a grant or renewal with an unknown outcome can take effect.
    maybe_renewed_until: u64,
    /// The revoke: (time sent, time acknowledged, operation number).
    revoked: Option<(u64, Option<u64>, usize)>,
    /// Reads of the key: (time sent, time completed, whether it existed, operation number).
    reads: Vec<(u64, u64, bool, usize)>,
}

impl Lease<'_> {
    /// The latest time at which the lease may have been renewed, and the operation number of the last acknowledged
    /// renewal.
    fn last_renewal(&self) -> Option<(u64, usize)> {
        let (_, answered, number) = self.renewed.iter().max_by_key(|it| it.1)?;
        Some((self.maybe_renewed_until.max(*answered), *number))
    }
}

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    let leases = leases(case);
    let extensions = extensions(case, &leases);
    let mut findings = lifetimes(case, &leases, &extensions);
    findings.push(expiry::judge(case, &leases, &extensions));
    findings.push(outage::judge(case, &leases, &extensions));
    findings
}

/// Checks the promises "not early", "not late" and "not again".
fn lifetimes(
    case: &Case<'_>,
    leases: &BTreeMap<i64, Lease<'_>>,
    extensions: &Extensions,
) -> Vec<Finding> {
    let reads: u64 = leases.values().map(|lease| lease.reads.len() as u64).sum();
    if reads == 0 {
        let why = "no leased key was read";
        return vec![
            Finding::not_applicable(EARLY, EARLY_PROMISE, why),
            Finding::not_applicable(LATE, LATE_PROMISE, why),
            Finding::not_applicable(AGAIN, AGAIN_PROMISE, why),
        ];
    }
    let (mut early, mut late, mut again) = (Vec::new(), Vec::new(), Vec::new());
    let (mut absent, mut slowest, mut nearest) = (0_u64, 0_u64, u64::MAX);
    for lease in leases.values() {
        let Some((put_at, _)) = lease.put else {
            continue;
        };
        early.extend(early_denial(case, lease));
        let mut gone: Option<(u64, usize)> = None;
        for (asked, answered, there, number) in &lease.reads {
            if *asked <= put_at {
                continue;
            }
            let violation = |title, why: &str, by| violation(case, lease, title, why, by, *number);
            if *there {
                if let Some(limit) = deadline(lease, *asked, extensions) {
                    slowest = slowest.max(asked.saturating_sub(limit.saturating_sub(GRACE)));
                    if *asked > limit {
                        let last = lease.renewed.iter().map(|(.., number)| *number).max();
                        let ms = (asked - limit) / 1000;
                        let why = format!("it still existed {ms} ms past its TTL and grace period");
                        late.push((ms, violation("A key outlived its lease", &why, last)));
                    }
                }
                let revoked = lease.revoked.and_then(|(_, at, by)| Some((at?, by)));
                if let Some((_, by)) = gone.or(revoked).filter(|(at, _)| at < asked) {
                    let title = "A key reappeared after its lease ended";
                    let why = "it existed, but had been deleted before the read began";
                    again.push(violation(title, why, Some(by)));
                }
                continue;
            }
            absent += 1;
            if gone.is_none_or(|(at, _)| *answered < at) {
                gone = Some((*answered, *number));
            }
            if lease.revoked.is_some_and(|(asked, ..)| asked <= *answered) {
                continue;
            }
            if let Some((renewed, _, by)) = lease.renewed.iter().max_by_key(|(asked, ..)| *asked) {
                let until = renewed + by_clock(case, lease.ttl, *renewed, *answered);
                nearest = nearest.min(answered.saturating_sub(until));
                if *answered < until {
                    let (title, ms) = (
                        "A key was deleted before its lease expired",
                        (until - answered) / 1000,
                    );
                    let why = format!("it was gone with {ms} ms left on its lease");
                    early.push(violation(title, &why, Some(*by)));
                }
            }
        }
    }
    late.sort_by_key(|(ms, _)| Reverse(*ms));
    let mut late: Vec<Violation> = late.into_iter().map(|it| it.1).collect();
    for violations in [&mut early, &mut late, &mut again] {
        violations.truncate(SHOWN);
    }
    let count = leases.len();
    let summary =
        format!("{count} leases, {reads} reads, {absent} of them after the key was deleted");
    let mut early = Finding::of(EARLY, EARLY_PROMISE, absent, &summary, early);
    if nearest != u64::MAX {
        let ms = nearest / 1000;
        early = early.with_margin(format!("earliest deletion seen {ms} ms after the TTL"));
    }
    let (slowest, grace) = (slowest / 1000, GRACE / 1000);
    let late = Finding::of(LATE, LATE_PROMISE, reads - absent, &summary, late);
    let late = late.with_margin(format!("at most {slowest} of {grace} ms of grace used"));
    let again = Finding::of(AGAIN, AGAIN_PROMISE, reads - absent, &summary, again);
    vec![early, late, again]
}

/// Reports the first renewal that was denied while the lease still had time left. That is harmful even if the key
/// stays, because a client gives up its lock after a denial.
fn early_denial(case: &Case<'_>, lease: &Lease<'_>) -> Option<Violation> {
    lease.denied.iter().find_map(|&(asked, answered, number)| {
        let earlier = lease.renewed.iter().filter(|it| it.1 <= asked);
        let &(renewed, _, by) = earlier.max_by_key(|it| it.0)?;
        let until = renewed + by_clock(case, lease.ttl, renewed, answered);
        let was_revoked = lease.revoked.is_some_and(|(sent, ..)| sent <= answered);
        (answered < until && !was_revoked).then(|| {
            let title = "A renewal was denied before its lease expired";
            let ms = (until - answered) / 1000;
            Violation {
                explanation: format!("it got a TTL of 0 with {ms} ms left on the lease"),
                ..violation(case, lease, title, "", Some(by), number)
            }
        })
    })
}

/// The real time in which `length` elapses on the fastest clock that any member had between `from` and `to`.
fn by_clock(case: &Case<'_>, length: u64, from: u64, to: u64) -> u64 {
    let lasting = case
        .windows()
        .filter(|window| window.began <= to && from <= window.ended);
    let rates = lasting.filter_map(|window| match window.fault {
        Fault::Clock { rate_per_mille, .. } => u64::try_from(rate_per_mille).ok(),
        _ => None,
    });
    length * 1000 / (1000 + rates.max().unwrap_or(0))
}

/// The time by which the key must be deleted, for a read that was sent at `asked`.
fn deadline(lease: &Lease<'_>, asked: u64, extensions: &Extensions) -> Option<u64> {
    let (mut latest, _) = lease.last_renewal()?;
    let blocking_faults = extensions.blocking_faults.iter().chain(&extensions.stalls);
    for (_, ended) in blocking_faults.filter(|(began, _)| *began <= asked) {
        // The fault or stall is still in progress, so there is no deadline.
        if *ended >= asked {
            return None;
        }
        latest = latest.max(*ended);
    }
    let led = extensions.elections.iter().filter(|at| **at <= asked).max();
    latest = latest.max(led.copied().unwrap_or(0));
    let slow = extensions.slow_leaders.iter();
    let delays = slow.filter(|(began, ended, _)| *began <= asked && latest <= *ended);
    Some(latest + lease.ttl + GRACE + delays.map(|it| it.2).max().unwrap_or(0))
}

/// The events that can reset a lease to its full TTL.
struct Extensions {
    /// When each term first appeared, in a leader's status sample or in a response header.
    elections: Vec<u64>,
    /// Faults during which the cluster is allowed to stall.
    blocking_faults: Vec<(u64, u64)>,
    /// Periods longer than [`STALL`] in which no write was acknowledged.
    stalls: Vec<(u64, u64)>,
    /// Disk faults that hit a leader: (start, end, delay that the fault causes).
    slow_leaders: Vec<(u64, u64, u64)>,
    /// The recorded election timeout, or two thirds of the shortest granted TTL if that is longer. A long TTL can
    /// reveal a long timeout, because etcd never grants less than 1.5 election timeouts.
    election_timeout: u64,
}

fn stalls(case: &Case<'_>) -> Vec<(u64, u64)> {
    let operations = case.recording.operations.iter();
    let writes = operations.filter(|it| it.is_acknowledged_write());
    let mut times: Vec<u64> = writes.map(|it| it.completed).chain([0, u64::MAX]).collect();
    times.sort_unstable();
    let gaps = times.iter().copied().zip(times.iter().copied().skip(1));
    gaps.filter(|(from, to)| to - from > STALL).collect()
}

/// Finds the disk faults that hit a leader. They delay expiry, because a leader waits for its own disk before it starts
/// its lease clock, confirms an expiry or sends the revoke.
fn slow_leaders(case: &Case<'_>) -> Vec<(u64, u64, u64)> {
    let disks = case
        .windows()
        .filter(|it| matches!(it.fault, Fault::Disk { .. }));
    let of_leaders = disks.filter(|window| {
        case.recording.samples.iter().any(|it| {
            it.role == "leader"
                && window.struck.contains(&it.node)
                && (window.began..=window.ended).contains(&it.at)
        })
    });
    of_leaders
        .map(|it| (it.began, it.ended, it.fault.delay_ms() * 1000))
        .collect()
}

fn extensions(case: &Case<'_>, leases: &BTreeMap<i64, Lease<'_>>) -> Extensions {
    let mut first: FxHashMap<u64, u64> = FxHashMap::default();
    let led = case
        .recording
        .samples
        .iter()
        .filter(|sample| sample.role == "leader");
    let led = led.map(|sample| (sample.term, sample.at));
    let spoken = case.recording.operations.iter().filter_map(|operation| {
        let (header, _) = operation.answer()?;
        Some((header.term, operation.completed))
    });
    for (term, at) in led.chain(spoken) {
        let seen = first.entry(term).or_insert(at);
        *seen = at.min(*seen);
    }
    let blocking_faults = case.windows().filter(|window| {
        nemesis::find(&window.nemesis).is_none_or(|one| one.expects.serves_within.is_none())
    });
    let recovery = case.recording.election_timeout_us() * 3;
    let ttls = leases.values().map(|lease| lease.ttl);
    let ttl_min = ttls.filter(|ttl| *ttl > 0).min().unwrap_or(0);
    Extensions {
        stalls: stalls(case),
        slow_leaders: slow_leaders(case),
        election_timeout: case.recording.election_timeout_us().max(ttl_min * 2 / 3),
        elections: first.into_values().collect(),
        blocking_faults: blocking_faults
            .map(|window| (window.began, window.ended + recovery))
            .collect(),
    }
}

/// The leases by ID. The map is ordered, so that reports are deterministic.
fn leases<'a>(case: &Case<'a>) -> BTreeMap<i64, Lease<'a>> {
    let mut leases: BTreeMap<i64, Lease<'a>> = BTreeMap::new();
    let mut by_key: FxHashMap<&str, i64> = FxHashMap::default();
    let mut operations: Vec<(usize, &Operation)> = case.of(Workload::Lease).collect();
    operations.sort_by_key(|(_, operation)| operation.invoked);
    for (number, operation) in operations {
        let (asked, answered) = (operation.invoked, operation.completed);
        let told = operation.answer().map(|(_, answer)| answer);
        match (&operation.call, told) {
            (Call::Grant { id, .. } | Call::KeepAlive { id }, Some(Answer::Lease { ttl, .. })) => {
                let lease = leases.entry(*id).or_default();
                if *ttl > 0 {
                    lease.ttl = lease.ttl.max(u64::try_from(*ttl).unwrap_or(0) * SECOND);
                    lease.renewed.push((asked, answered, number));
                } else {
                    lease.denied.push((asked, answered, number));
                }
            }
            (Call::Grant { id, .. } | Call::KeepAlive { id }, _) => {
                if matches!(operation.outcome, Outcome::Unknown(_)) {
                    let lease = leases.entry(*id).or_default();
                    lease.maybe_renewed_until =
                        lease.maybe_renewed_until.max(answered + RENEWAL_DELAY_MAX);
                }
            }
            (Call::Revoke { id }, told) if !matches!(operation.outcome, Outcome::Refused(_)) => {
                let at = told.map(|_| answered);
                leases.entry(*id).or_default().revoked = Some((asked, at, number));
            }
            (Call::Txn(txn), Some(_)) => {
                if let [Act::Put { key, lease: id, .. }] = txn.then.as_slice()
                    && *id != 0
                {
                    by_key.insert(key, *id);
                    let lease = leases.entry(*id).or_default();
                    (lease.key, lease.put) = (Some(key.as_str()), Some((answered, number)));
                }
            }
            (Call::Range(range), Some(Answer::Range(found))) => {
                let fresh = range.end.is_none() && range.revision == 0 && !range.serializable;
                if let Some(lease) = by_key
                    .get(range.key.as_str())
                    .and_then(|id| leases.get_mut(id))
                    && fresh
                {
                    lease
                        .reads
                        .push((asked, answered, !found.kvs.is_empty(), number));
                }
            }
            _ => {}
        }
    }
    leases
}

fn violation(
    case: &Case<'_>,
    lease: &Lease<'_>,
    title: &str,
    why: &str,
    by: Option<usize>,
    number: usize,
) -> Violation {
    let key = lease.key.unwrap_or_default();
    let put = lease.put.map(|(_, put)| put);
    let read = case.operation(number);
    let node = read.map_or(0, |read| read.node);
    Violation {
        title: title.to_owned(),
        explanation: format!("read of {key} on n{node}: {why}"),
        contradicts: format!("{key} had a lease with a TTL of {} s", lease.ttl / SECOND),
        operations: case.in_order(put.into_iter().chain(by).chain([number]).collect()),
        offender: Some(number),
        key: Some(key.to_owned()),
        at: read.map(|read| read.completed),
        ..Violation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::cause::Cause;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::{ModelStore, answer_of, finding, header_of};
    use crate::record::call::Txn;
    use crate::record::recording::Recording;
    use crate::record::timeline::{Sample, Window};
    use crate::schedule::fault::{DiskFault, Who};

    /// The judges that fail for a 10 s lease that is renewed at 3 s, expires at `ends` and is read at `read`, in
    /// seconds.
    fn judged(ends: Option<u64>, read: u64, revoke: bool, back: bool) -> Vec<String> {
        failed_in(&told(ends, read, revoke, back))
    }

    /// Advances the time to `ms`, with a write by another client every 200 ms.
    fn serve_until(store: &mut ModelStore, ms: u64) {
        while store.now < ms * 1000 {
            store.now = (store.now + SECOND / 5).min(ms * 1000);
            store.put("probe.0", "probe/0", &store.now.to_string());
        }
    }

    /// Grants a lease whose ID is its TTL, with the key `lease/TTL`.
    fn grant(store: &mut ModelStore, ttl: i64) {
        store.call("lease.0", Call::Grant { id: ttl, ttl });
        let then = vec![Act::Put {
            key: format!("lease/{ttl}"),
            value: ttl.to_string(),
            lease: ttl,
        }];
        let txn = Txn {
            then,
            ..Txn::default()
        };
        store.call("lease.0", Call::Txn(txn));
    }

    fn window(nemesis: &str, fault: Fault, began: u64, ended: u64) -> Window {
        Window {
            step: 0,
            nemesis: nemesis.to_owned(),
            fault,
            text: String::new(),
            began: began * SECOND,
            ended: ended * SECOND,
            leader: None,
            struck: vec![1],
            skipped: None,
        }
    }

    fn failed_in(recording: &Recording) -> Vec<String> {
        let findings = judge(&Case::new(recording)).into_iter();
        let failed = findings.filter(|one| one.verdict == Verdict::Failed);
        failed.map(|one| one.judge).collect()
    }

    fn told(ends: Option<u64>, read: u64, revoke: bool, back: bool) -> Recording {
        let mut store = ModelStore::new();
        store.call("lease.0", Call::Grant { id: 7, ttl: 10 });
        let put = |store: &mut ModelStore| {
            let act = Act::Put {
                key: "lease/a".into(),
                value: "7".into(),
                lease: 7,
            };
            store.call(
                "lease.0",
                Call::Txn(Txn {
                    then: vec![act],
                    ..Txn::default()
                }),
            );
        };
        put(&mut store);
        serve_until(&mut store, 3000);
        store.call("lease.0", Call::KeepAlive { id: 7 });
        if revoke {
            store.call("lease.0", Call::Revoke { id: 7 });
        }
        if let Some(ends) = ends {
            serve_until(&mut store, ends * 1000);
            store.expire(7);
            store.get("lease.0", "lease/a");
        }
        if back {
            let act = Act::Put {
                key: "lease/a".into(),
                value: "7".into(),
                lease: 7,
            };
            store.call(
                "lock.0",
                Call::Txn(Txn {
                    then: vec![act],
                    ..Txn::default()
                }),
            );
        }
        serve_until(&mut store, read * 1000);
        store.get("lease.0", "lease/a");
        store.put("probe.0", "probe/0", "last");
        store.end()
    }

    #[test]
    fn accepts_a_lease_that_expires_on_time() {
        assert_eq!(judged(Some(14), 15, false, false), [] as [String; 0]);
        assert_eq!(judged(None, 16, false, false), [] as [String; 0]);
        // A revoke can end a lease early.
        assert_eq!(judged(None, 4, true, false), [] as [String; 0]);
    }

    #[test]
    fn flags_a_lease_that_expires_early() {
        assert_eq!(judged(Some(12), 20, false, false), [EARLY]);
    }

    #[test]
    fn flags_a_renewal_that_is_denied_while_the_lease_lasts() {
        for (at_ms, revokes, is_early) in [
            (9000, false, true),
            (9000, true, false),
            (10_100, false, false),
        ] {
            let mut store = ModelStore::new();
            grant(&mut store, 10);
            store.get("lease.0", "lease/10");
            serve_until(&mut store, at_ms);
            if revokes {
                store.call("lease.0", Call::Revoke { id: 10 });
            }
            store.expire(10);
            let renewal = store.recording.operations.len();
            store.call("lease.0", Call::KeepAlive { id: 10 });
            let mut recording = store.end();
            *answer_of(&mut recording, renewal) = Answer::Lease { id: 10, ttl: 0 };
            let failed = failed_in(&recording);
            assert_eq!(failed == [EARLY], is_early, "{at_ms} {failed:?}");
        }
    }

    /// A leader whose clock runs fast measures the TTL in less real time, so the judge must allow for that.
    #[test]
    fn accepts_an_early_expiry_that_a_fast_clock_explains() {
        let mut recording = told(Some(12), 20, false, false);
        let mut run_by = |rate_per_mille| {
            let fault = Fault::Clock {
                who: Who::Leader,
                offset_ms: 0,
                rate_per_mille,
            };
            recording.windows = vec![window("clock-rate", fault, 5, 20)];
            failed_in(&recording)
        };
        assert_eq!(run_by(200), [] as [String; 0]);
        assert_eq!(
            run_by(50),
            [EARLY],
            "a clock that is 5% fast doesn't explain this expiry"
        );
        assert_eq!(run_by(-50), [EARLY]);
    }

    #[test]
    fn flags_a_lease_that_expires_late() {
        assert_eq!(judged(None, 18, false, false), [LATE]);
    }

    #[test]
    fn slow_disk_excuses_five_syncs_and_only_on_the_leader() {
        for (leader, ms, is_late) in [(1, 400, false), (1, 100, true), (2, 400, true)] {
            let mut recording = told(None, 18, false, false);
            let fault = Fault::Disk {
                who: Who::One,
                trouble: DiskFault::Slow { ms },
            };
            recording.windows.push(window("disk-slow", fault, 0, 30));
            recording.samples = vec![Sample {
                node: leader,
                role: "leader".to_owned(),
                ..Sample::default()
            }];
            assert_eq!(
                failed_in(&recording) == [LATE],
                is_late,
                "n{leader}, {ms} ms"
            );
        }
    }

    /// A 2 s lease that never expires. Its key is read every second until `seconds`.
    fn immortal(seconds: u64, stalls_at: Option<u64>) -> Recording {
        let mut store = ModelStore::new();
        grant(&mut store, 2);
        for second in 1..=seconds {
            if stalls_at == Some(second) {
                store.now += 3 * SECOND / 2;
            }
            serve_until(&mut store, second * 1000);
            store.get("lease.0", "lease/2");
        }
        store.put("probe.0", "probe/0", "last");
        store.end()
    }

    #[test]
    fn overdue_lease_is_flagged_once_with_its_longest_overrun() {
        let found = finding(judge, expiry::EXPIRES, &immortal(10, None));
        assert!(found.is_broken_promise() && Cause::of(&found).is_promise());
        assert_eq!(
            found.violations.len(),
            1,
            "each lease has at most one violation"
        );
        assert!(found.explanation().contains("7999 ms"), "{found:?}");
        let found = finding(judge, expiry::EXPIRES, &immortal(5, None));
        assert_eq!(found.verdict, Verdict::Passed);
        assert_eq!(found.margin.unwrap(), "longest overrun 2999 of 4333 ms");
    }

    #[test]
    fn expiry_deadline_restarts_after_any_disruption() {
        let stalled = immortal(10, Some(5));
        let mut faulty = immortal(10, None);
        let pause = Fault::Pause { who: Who::Follower };
        faulty.windows = vec![window("pause-follower", pause, 4, 5)];
        let mut elected = immortal(10, None);
        let halfway = elected.operations.len() / 2;
        header_of(&mut elected, halfway).term += 1;
        for recording in [stalled, faulty, elected] {
            let found = finding(judge, expiry::EXPIRES, &recording);
            assert_eq!(found.verdict, Verdict::Passed, "{found:?}");
        }
    }

    /// The verdict on an outage from second 1 to second 10. Leases of 2 and 6 s are granted just before it, and the
    /// lease whose TTL is `ttl` is gone at `gone_ms`.
    fn after_outage(who: Who, ttl: i64, gone_ms: u64) -> Verdict {
        let mut store = ModelStore::new();
        serve_until(&mut store, 1000);
        grant(&mut store, 2);
        grant(&mut store, 6);
        store.now = 10 * SECOND - SECOND / 5;
        serve_until(&mut store, gone_ms);
        store.expire(ttl);
        for key in ["lease/2", "lease/6"] {
            store.get("lease.0", key);
        }
        let mut recording = store.end();
        recording.windows = vec![window("kill", Fault::Kill { who }, 1, 9)];
        finding(judge, outage::OUTAGE, &recording).verdict
    }

    #[test]
    fn flags_a_lease_that_is_revoked_as_soon_as_the_quorum_returns() {
        for who in [Who::Followers, Who::All] {
            assert_eq!(after_outage(who, 6, 10_100), Verdict::Failed);
        }
    }

    #[test]
    fn accepts_a_lease_whose_ttl_was_not_used_up_by_the_outage() {
        for (ttl, gone_ms) in [(6, 15_000), (6, 17_000), (2, 10_100)] {
            assert_eq!(after_outage(Who::Followers, ttl, gone_ms), Verdict::Passed);
        }
    }

    #[test]
    fn stall_with_a_live_majority_is_not_an_outage() {
        assert_eq!(after_outage(Who::One, 6, 10_100), Verdict::NotApplicable);
    }

    #[test]
    fn flags_a_key_that_reappears_after_its_lease_ended() {
        assert_eq!(judged(Some(14), 15, false, true), [AGAIN]);
        assert_eq!(judged(None, 5, true, true), [AGAIN]);
    }
}
