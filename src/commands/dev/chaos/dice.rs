//! Picks each request's fault from the seed and the request's number. The result is the same in every release.

use std::fmt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A fault that is injected into a request, or just before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InjectedFault {
    /// The request is applied, but the client gets a timeout.
    TimedOutAfterwards,
    /// The leader changes while the request is in flight, and the request isn't applied.
    LeaderChange,
    /// The newest lease is revoked along with its keys, as if it had expired.
    LostLease,
    /// All history before the current revision is compacted.
    Compaction,
}

/// How often each fault occurs per 1,000 requests.
const SHARES: [(InjectedFault, u64); 4] = [
    (InjectedFault::TimedOutAfterwards, 30),
    (InjectedFault::LeaderChange, 15),
    (InjectedFault::LostLease, 20),
    (InjectedFault::Compaction, 15),
];

/// The fault for a request, if any. Requests are numbered from 1.
pub(super) fn fault(seed: u64, request: u64) -> Option<InjectedFault> {
    let mut drawn = xxh3_64_with_seed(&request.to_le_bytes(), seed) % 1000;
    for (fault, share) in SHARES {
        if drawn < share {
            return Some(fault);
        }
        drawn -= share;
    }
    None
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::TimedOutAfterwards => "applied, but the client got a timeout",
            Self::LeaderChange => "not applied, because the leader changed",
            Self::LostLease => "the newest lease was revoked just before this request",
            Self::Compaction => "all history was compacted just before this request",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    /// A recorded seed must reproduce the same faults after an upgrade.
    #[test]
    fn seed_gives_the_same_faults_in_every_release() {
        use InjectedFault::{Compaction, LeaderChange, LostLease, TimedOutAfterwards};
        let faults = (1..=40).filter_map(|request| Some((request, fault(14, request)?)));
        let expected = [
            (1, LostLease),
            (13, Compaction),
            (15, LeaderChange),
            (20, TimedOutAfterwards),
        ];
        assert_eq!(faults.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn each_fault_occurs_at_its_configured_rate() {
        let mut seen = BTreeMap::new();
        for fault in (1..=100_000).filter_map(|request| fault(7, request)) {
            *seen.entry(fault).or_insert(0_u64) += 1;
        }
        for (fault, share) in SHARES {
            let expected = share * 100;
            let seen = seen[&fault];
            assert!(
                seen.abs_diff(expected) < expected / 5,
                "{fault:?}: got {seen}, expected about {expected}"
            );
        }
    }
}
