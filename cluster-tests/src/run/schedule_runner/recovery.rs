//! Decides whether the cluster has recovered, so that the next fault can begin.

use crate::history::recorder::Notes;
use crate::judge::coverage::CALM_WRITES;
use crate::judge::liveness::bound;
use std::collections::BTreeSet;

/// How long the clients get to make progress before the first fault, in microseconds.
const CALM_MAX: u64 = 5_000_000;

/// Whether each of `members` has acknowledged a write since the last fault, or has had all the time that the judges allow.
/// Times are in microseconds.
pub(super) fn is_over(notes: &Notes, members: &[usize], now: u64, election_timeout: u64) -> bool {
    let writes = notes.operations.iter().rev();
    let Some(since) = notes.windows.iter().map(|it| it.ended).max() else {
        let count = writes.filter(|it| it.is_acknowledged_write()).count();
        return count >= CALM_WRITES || now > CALM_MAX;
    };
    let served: BTreeSet<usize> = writes
        .take_while(|it| it.completed >= since)
        .filter(|it| it.invoked >= since && it.is_acknowledged_write())
        .map(|it| it.node)
        .collect();
    let mut windows = notes.windows.iter();
    members.iter().all(|node| served.contains(node))
        || windows.all(|it| now > it.ended + bound(it, election_timeout))
}
