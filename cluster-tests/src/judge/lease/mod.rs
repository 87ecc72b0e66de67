//! Leases: a key lives as long as it was promised, and not much longer.
//!
//! - *Not early*: while an acknowledged grant or renewal is younger than its time to live, counted from
//!   the moment it was asked for, the key is there. (Server and client each measure a length of time; no
//!   clock is compared with another. Where a server's runs too fast, its lengths are so much shorter:
//!   more is not promised.)
//! - *Not late*: without a renewal, the key goes within its time to live and [`GRACE`]. A new leader
//!   gives every lease its whole time again, as etcd does, so time counts from the last change of
//!   leadership too, and from the end of a fault under which nothing could be decided.
//! - *Not again*: what was gone, or revoked, does not come back.
//! - *Expires* ([`expiry`]): the part of "not late" that every store must keep, in a quiet period.
//! - *Outage* ([`outage`]): time without a quorum does not use up a lease.

pub mod expiry;
pub mod outage;

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::history::call::{Act, Answer, Call};
use crate::history::operation::{Operation, Outcome};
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
/// Beside the time to live: looking for expired leases, agreeing on each, a busy machine.
const GRACE: u64 = 4 * SECOND;
/// An unanswered renewal may reach the leader so much later than its client gave up.
const STRAY: u64 = 3 * SECOND;
/// A longer time without an acknowledged write is a stall. It may have been a lost quorum, which restarts leases.
const STALL: u64 = SECOND;
const SHOWN: usize = 3;

#[derive(Default)]
struct Lease<'a> {
    key: Option<&'a str>,
    /// The acknowledged put.
    put: Option<(u64, usize)>,
    ttl: u64,
    /// Acknowledged grants and renewals: (asked, answered, number).
    renewed: Vec<(u64, u64, usize)>,
    /// Until when one without an answer may still take effect.
    maybe: u64,
    /// The revocation: (asked, acknowledged at, number).
    revoked: Option<(u64, Option<u64>, usize)>,
    /// Reads of the key: (asked, answered, there, number).
    looks: Vec<(u64, u64, bool, usize)>,
}

impl Lease<'_> {
    /// The latest time at which it may have been renewed, and the last acknowledged renewal.
    fn last_renewal(&self) -> Option<(u64, usize)> {
        let (_, answered, number) = self.renewed.iter().max_by_key(|it| it.1)?;
        Some((self.maybe.max(*answered), *number))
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

/// Not early, not late, not again.
fn lifetimes(
    case: &Case<'_>,
    leases: &BTreeMap<i64, Lease<'_>>,
    extensions: &Extensions,
) -> Vec<Finding> {
    let looks: u64 = leases.values().map(|lease| lease.looks.len() as u64).sum();
    if looks == 0 {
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
        let mut gone: Option<(u64, usize)> = None;
        for (asked, answered, there, number) in &lease.looks {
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
        format!("{count} leases, {looks} reads, {absent} of them after the key was deleted");
    let mut early = Finding::of(EARLY, EARLY_PROMISE, absent, &summary, early);
    if nearest != u64::MAX {
        let ms = nearest / 1000;
        early = early.with_margin(format!("earliest deletion seen {ms} ms after the TTL"));
    }
    let (slowest, grace) = (slowest / 1000, GRACE / 1000);
    let late = Finding::of(LATE, LATE_PROMISE, looks - absent, &summary, late);
    let late = late.with_margin(format!("at most {slowest} of {grace} ms of grace used"));
    let again = Finding::of(AGAIN, AGAIN_PROMISE, looks - absent, &summary, again);
    vec![early, late, again]
}

/// A length of time as the fastest clock measures it that some member had between these moments.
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

/// When the key must be gone, if it is not renewed after `asked`.
fn deadline(lease: &Lease<'_>, asked: u64, extensions: &Extensions) -> Option<u64> {
    let (mut latest, _) = lease.last_renewal()?;
    let standing = extensions.standing.iter().chain(&extensions.stalls);
    for (_, ended) in standing.filter(|(began, _)| *began <= asked) {
        // Still lasting: nothing can be demanded.
        if *ended >= asked {
            return None;
        }
        latest = latest.max(*ended);
    }
    let led = extensions.elections.iter().filter(|at| **at <= asked).max();
    latest = latest.max(led.copied().unwrap_or(0));
    Some(latest + lease.ttl + GRACE)
}

/// What gives leases their time again.
struct Extensions {
    /// When a new term was first seen to be led, or spoken of by an answer.
    elections: Vec<u64>,
    /// Faults under which the cluster may stand still.
    standing: Vec<(u64, u64)>,
    /// Periods longer than [`STALL`] in which no write was acknowledged.
    stalls: Vec<(u64, u64)>,
    /// The recorded one, or more if the TTLs suggest so. etcd grants at least one and a half election timeouts.
    election_timeout: u64,
}

fn stalls(case: &Case<'_>) -> Vec<(u64, u64)> {
    let operations = case.recording.operations.iter();
    // etcd acknowledges a renewal without a quorum for a while, so only transactions count.
    let writes =
        operations.filter(|it| matches!(it.call, Call::Txn(_)) && it.is_acknowledged_write());
    let mut times: Vec<u64> = writes.map(|it| it.completed).chain([0, u64::MAX]).collect();
    times.sort_unstable();
    let gaps = times.iter().copied().zip(times.iter().copied().skip(1));
    gaps.filter(|(from, to)| to - from > STALL).collect()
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
    let standing = case.windows().filter(|window| {
        nemesis::find(&window.nemesis).is_none_or(|one| one.expects.serves_within.is_none())
    });
    let patience = case.recording.election_timeout_us() * 3;
    let ttls = leases.values().map(|lease| lease.ttl);
    let ttl_min = ttls.filter(|ttl| *ttl > 0).min().unwrap_or(0);
    Extensions {
        stalls: stalls(case),
        election_timeout: case.recording.election_timeout_us().max(ttl_min * 2 / 3),
        elections: first.into_values().collect(),
        standing: standing
            .map(|window| (window.began, window.ended + patience))
            .collect(),
    }
}

/// By lease, in the order of ids, so that what is shown is always the same.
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
                }
            }
            (Call::Grant { id, .. } | Call::KeepAlive { id }, _) => {
                if matches!(operation.outcome, Outcome::Unknown(_)) {
                    let lease = leases.entry(*id).or_default();
                    lease.maybe = lease.maybe.max(answered + STRAY);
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
                        .looks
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
    let look = case.operation(number);
    let node = look.map_or(0, |look| look.node);
    Violation {
        title: title.to_owned(),
        explanation: format!("read of {key} on n{node}: {why}"),
        contradicts: format!("{key} had a lease with a TTL of {} s", lease.ttl / SECOND),
        operations: case.in_order(put.into_iter().chain(by).chain([number]).collect()),
        offender: Some(number),
        key: Some(key.to_owned()),
        at: look.map(|look| look.completed),
        ..Violation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::call::Txn;
    use crate::history::recording::Recording;
    use crate::history::timeline::Window;
    use crate::judge::cause::Cause;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::{ModelStore, finding, header_of};
    use crate::schedule::fault::Who;

    /// A lease of ten seconds, renewed once after three; its end after so many, a look after so many.
    fn judged(ends: Option<u64>, look: u64, revoke: bool, back: bool) -> Vec<String> {
        failed_in(&told(ends, look, revoke, back))
    }

    /// Other clients write every 200 ms.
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

    fn told(ends: Option<u64>, look: u64, revoke: bool, back: bool) -> Recording {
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
        serve_until(&mut store, look * 1000);
        store.get("lease.0", "lease/a");
        store.put("probe.0", "probe/0", "last");
        store.end()
    }

    #[test]
    fn in_time_passes() {
        assert_eq!(judged(Some(14), 15, false, false), [] as [String; 0]);
        assert_eq!(judged(None, 16, false, false), [] as [String; 0]);
        // A revocation is an end of its own.
        assert_eq!(judged(None, 4, true, false), [] as [String; 0]);
    }

    #[test]
    fn too_early_fails() {
        assert_eq!(judged(Some(12), 20, false, false), [EARLY]);
    }

    /// Seed 0 of the simulation, 300 s: 42 ms of 2 s, by a leader whose clock ran 42 thousandths too fast.
    #[test]
    fn a_fast_clock_ends_a_lease_earlier_by_as_much() {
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
        assert_eq!(run_by(50), [EARLY], "not by as much");
        assert_eq!(run_by(-50), [EARLY]);
    }

    #[test]
    fn too_late_fails() {
        assert_eq!(judged(None, 18, false, false), [LATE]);
    }

    /// A lease of 2 s whose key is read every second until `seconds`, and is always there.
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
    fn a_lease_that_outlives_a_quiet_period_breaks_a_promise_with_its_longest_overrun() {
        let found = finding(judge, expiry::EXPIRES, &immortal(10, None));
        assert!(found.is_broken_promise() && Cause::of(&found).is_promise());
        assert_eq!(found.violations.len(), 1, "one for each lease");
        assert!(found.explanation().contains("7999 ms"), "{found:?}");
        let found = finding(judge, expiry::EXPIRES, &immortal(5, None));
        assert_eq!(found.verdict, Verdict::Passed);
        assert_eq!(found.margin.unwrap(), "longest overrun 2999 of 4333 ms");
    }

    #[test]
    fn a_stall_a_fault_or_an_election_gives_a_lease_its_time_again() {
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

    /// Leases of 2 and 6 s are granted at second 1. Nothing is served from then until second 10, and the lease of `ttl` is
    /// gone at `gone_ms`.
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
    fn a_lease_that_is_revoked_when_the_quorum_returns_fails() {
        for who in [Who::Followers, Who::All] {
            assert_eq!(after_outage(who, 6, 10_100), Verdict::Failed);
        }
    }

    #[test]
    fn a_lease_can_be_paused_or_restarted_by_an_outage_or_expire_before_it_is_noticed() {
        for (ttl, gone_ms) in [(6, 15_000), (6, 17_000), (2, 10_100)] {
            assert_eq!(after_outage(Who::Followers, ttl, gone_ms), Verdict::Passed);
        }
    }

    #[test]
    fn a_stall_with_a_live_majority_is_no_outage() {
        assert_eq!(after_outage(Who::One, 6, 10_100), Verdict::NotApplicable);
    }

    #[test]
    fn what_comes_back_fails() {
        assert_eq!(judged(Some(14), 15, false, true), [AGAIN]);
        assert_eq!(judged(None, 5, true, true), [AGAIN]);
    }
}
