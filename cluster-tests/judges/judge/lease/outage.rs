//! A lease must not run out while a majority is down, because its holder cannot renew it then.
//!
//! A leader needs some time to notice that it has lost its quorum. A lease is allowed to expire during that time, as it
//! can in etcd. Any other lease must have at least as much TTL left when the cluster recovers as it had when the leader
//! noticed. A store can either pause its leases or restart them.

use super::{Extensions, Lease, SECOND, SHOWN, by_clock, violation};
use crate::judge::case::Case;
use crate::judge::finding::Finding;
use crate::record::timeline::Window;
use crate::schedule::fault::{Fault, Who};
use crate::schedule::nemesis::COMBINED;
use std::collections::BTreeMap;

pub const OUTAGE: &str = "lease-outage";
const PROMISE: &str = "A lease does not run out while there is no quorum to renew it.";

pub(super) fn judge(
    case: &Case<'_>,
    leases: &BTreeMap<i64, Lease<'_>>,
    extensions: &Extensions,
) -> Finding {
    // etcd's leader steps down within two election timeouts.
    let notice = 2 * extensions.election_timeout + SECOND / 2;
    let (mut evaluated, mut violations) = (0, Vec::new());
    for window in case.windows().filter(|window| kills_majority(window)) {
        let Some((began, ended)) = outage(window, extensions, notice) else {
            continue;
        };
        for lease in leases.values() {
            let before = lease.renewed.iter().filter(|it| it.1 <= began);
            let Some((renewed, _, by)) = before.max() else {
                continue;
            };
            let Some(left) = (renewed + lease.ttl).checked_sub(began + notice) else {
                continue;
            };
            let mut reads = lease.reads.iter().filter(|it| it.1 > began).peekable();
            evaluated += u64::from(reads.peek().is_some());
            let Some((_, gone, _, read)) = reads.find(|(_, _, there, _)| !there) else {
                continue;
            };
            let is_revoked = lease.revoked.is_some_and(|(asked, ..)| asked <= *gone);
            if !is_revoked && *gone < ended + by_clock(case, left, ended, *gone) {
                let why = format!(
                    "it was gone {} ms after an outage of {} ms, although its lease had {} ms left when the outage began",
                    gone.saturating_sub(ended) / 1000,
                    (ended - began) / 1000,
                    (left + notice) / 1000
                );
                let title = "A lease expired while it could not be renewed";
                violations.push(violation(case, lease, title, &why, Some(*by), *read));
            }
        }
    }
    if evaluated == 0 {
        let why = "no lease was held through a long loss of quorum";
        return Finding::not_applicable(OUTAGE, PROMISE, why);
    }
    violations.truncate(SHOWN);
    let summary = format!("{evaluated} leases were held through an outage");
    Finding::of(OUTAGE, PROMISE, evaluated, summary, violations)
}

/// Whether the fault kills a majority. Combined faults don't count, because a second fault can keep the leader from
/// noticing the lost quorum.
fn kills_majority(window: &Window) -> bool {
    let (Fault::Kill { who } | Fault::PowerCut { who }) = window.fault else {
        return false;
    };
    !window.nemesis.starts_with(COMBINED)
        && matches!(who, Who::Followers | Who::Majority | Who::All)
}

/// The period in which this fault kept the cluster from serving, if it was long enough for a leader to notice. If the
/// stall outlasts the fault, the period ends at most `notice` after the fault does.
fn outage(window: &Window, extensions: &Extensions, notice: u64) -> Option<(u64, u64)> {
    let mut stalls = extensions.stalls.iter().map(|(began, ended)| {
        (
            window.began.max(*began),
            (window.ended + notice).min(*ended),
        )
    });
    stalls.find(|(began, ended)| began + notice < window.ended.min(*ended))
}
