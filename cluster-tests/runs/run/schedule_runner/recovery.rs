//! Decides whether the cluster has recovered enough for the next fault to begin, and which member that fault should
//! hit.

use lab_judges::judge::coverage::CALM_WRITES;
use lab_judges::judge::liveness::bound;
use lab_judges::record::recorder::Notes;
use std::collections::BTreeSet;

/// How long the clients get to make progress before the first fault, in microseconds.
const CALM_MAX: u64 = 5_000_000;
/// A follower counts as behind if its log is more than this many entries shorter than another follower's. The sampled
/// logs of healthy members differ by less.
const BEHIND_MIN: u64 = 12;

/// Whether each of `members` has caught up and acknowledged a write since the last fault, or has had all the time that the judges allow.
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
    (members.iter().all(|node| served.contains(node)) && !has_straggler(notes, members))
        || windows.all(|it| now > it.ended + bound(it, election_timeout))
}

/// Whether a member still lacks entries that were committed when the last fault ended. Its responses don't reveal that,
/// because it can relay calls to a peer.
pub(super) fn has_straggler(notes: &Notes, members: &[usize]) -> bool {
    let since = notes.windows.iter().map(|it| it.ended).max().unwrap_or(0);
    let samples = notes.samples.iter().rev();
    let before = samples
        .clone()
        .filter(|it| it.at <= since)
        .take(members.len());
    let committed = before.map(|it| it.committed).max().unwrap_or(0);
    members.iter().any(|node| {
        let latest = samples.clone().find(|it| it.node == *node);
        latest.is_some_and(|it| it.applied < committed)
    })
}

/// The follower that the quorum needs most: the one with the longest log. Returns `None` unless another follower is far
/// behind or silent.
pub(super) fn needed_follower(notes: &Notes, followers: &[usize]) -> Option<usize> {
    let logs = followers.iter().map(|node| {
        let latest = notes.samples.iter().rfind(|it| it.node == *node);
        (latest.map_or(0, |it| it.last_log), *node)
    });
    let ((longest, node), (shortest, _)) = (logs.clone().max()?, logs.min()?);
    (longest > shortest + BEHIND_MIN).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab_judges::record::timeline::Sample;

    #[test]
    fn follower_is_needed_only_while_another_is_behind() {
        let needed = |logs: [u64; 2]| {
            let mut notes = Notes::default();
            notes.samples.extend([2, 3].map(|node| Sample {
                node,
                last_log: logs[node - 2],
                ..Sample::default()
            }));
            needed_follower(&notes, &[2, 3])
        };
        assert_eq!(needed([100, 95]), None);
        assert_eq!(needed([100, 50]), Some(2));
        assert_eq!(needed([50, 100]), Some(3));
    }
}
