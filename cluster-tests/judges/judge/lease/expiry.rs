//! Checks that a lease that isn't renewed expires while the cluster has no faults, elections or stalls.
//!
//! Each of those disruptions can reset a lease to its full TTL, so the TTL is counted from the last one. A stall is a
//! second in the recording without an acknowledged write. Allowing for stalls keeps a busy machine from causing a false
//! alarm.

use super::{Extensions, Lease, SECOND, SHOWN, violation};
use crate::judge::case::Case;
use crate::judge::finding::Finding;
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub const EXPIRES: &str = "lease-expires";
const PROMISE: &str = "In a healthy cluster, a lease that is not renewed expires.";

/// The time allowed for the leader to find an expired lease and commit its revocation. etcd checks twice a second.
const GRACE: u64 = 3 * SECOND;

pub(super) fn judge(
    case: &Case<'_>,
    leases: &BTreeMap<i64, Lease<'_>>,
    extensions: &Extensions,
) -> Finding {
    // etcd's new leader adds an election timeout to every lease.
    let allowed = extensions.election_timeout + GRACE;
    let (mut evaluated, mut overruns) = (0, Vec::new());
    for lease in leases.values() {
        let Some((renewed, by)) = lease.last_renewal() else {
            continue;
        };
        let overdue = lease.reads.iter().filter_map(|(asked, _, there, read)| {
            let since = renewed.max(quiet_since(case, extensions, *asked)?);
            Some((asked.checked_sub(since + lease.ttl)?, *there, *read))
        });
        let overdue: Vec<_> = overdue.collect();
        evaluated += u64::from(!overdue.is_empty());
        let longest = overdue.into_iter().filter(|(_, there, _)| *there).max();
        overruns.extend(longest.map(|(overrun, _, read)| (overrun, lease, by, read)));
    }
    if evaluated == 0 {
        let why = "no lease ran out in a quiet period";
        return Finding::not_applicable(EXPIRES, PROMISE, why);
    }
    overruns.sort_by_key(|(overrun, ..)| Reverse(*overrun));
    let longest_ms = overruns.first().map_or(0, |(overrun, ..)| overrun / 1000);
    let broken = overruns.iter().filter(|(overrun, ..)| *overrun > allowed);
    let violations = broken.take(SHOWN).map(|(overrun, lease, by, read)| {
        let why = format!(
            "it still existed {} ms after its TTL ran out, with no renewal, fault or election in that time",
            overrun / 1000
        );
        violation(case, lease, "A lease did not expire", &why, Some(*by), *read)
    });
    let summary = format!("{evaluated} leases ran out in a quiet period");
    let margin = format!("longest overrun {longest_ms} of {} ms", allowed / 1000);
    Finding::of(EXPIRES, PROMISE, evaluated, summary, violations.collect()).with_margin(margin)
}

/// When the last fault, election or stall before `at` ended. `None` if one is still in progress at `at`.
fn quiet_since(case: &Case<'_>, extensions: &Extensions, at: u64) -> Option<u64> {
    let faults = case.windows().map(|window| (window.began, window.ended));
    let elections = extensions.elections.iter().map(|at| (*at, *at));
    let disruptions = faults
        .chain(elections)
        .chain(extensions.stalls.iter().copied());
    let ended = disruptions.filter(|(began, _)| *began <= at).map(|it| it.1);
    Some(ended.max().unwrap_or(0)).filter(|ended| *ended < at)
}
