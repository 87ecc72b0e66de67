//! What happens to which request: a function of the seed and the request's number, the same in every release.

use std::fmt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// What may happen to a request, or just before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    /// It is done, and its client hears that the time has passed.
    TimedOutAfterwards,
    /// Another member leads from here on. The request was under way, and is not done.
    LeaderChange,
    /// The lease that was granted last ends, with its keys, as if its owner had been silent for too long.
    LostLease,
    /// Nothing before the revision of now can be read any more.
    Compaction,
}

/// Each, and to how many of a thousand requests it happens.
const SHARES: [(Trouble, u64); 4] = [
    (Trouble::TimedOutAfterwards, 30),
    (Trouble::LeaderChange, 15),
    (Trouble::LostLease, 20),
    (Trouble::Compaction, 15),
];

/// Requests count from 1.
pub(super) fn trouble(seed: u64, request: u64) -> Option<Trouble> {
    let mut drawn = xxh3_64_with_seed(&request.to_le_bytes(), seed) % 1000;
    for (trouble, share) in SHARES {
        if drawn < share {
            return Some(trouble);
        }
        drawn -= share;
    }
    None
}

impl fmt::Display for Trouble {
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

    /// Whoever has noted a seed must find the same trouble with it after an upgrade.
    #[test]
    fn a_seed_means_the_same_for_ever() {
        use Trouble::{Compaction, LeaderChange, LostLease, TimedOutAfterwards};
        let troubles = (1..=40).filter_map(|request| Some((request, trouble(14, request)?)));
        let expected = [
            (1, LostLease),
            (13, Compaction),
            (15, LeaderChange),
            (20, TimedOutAfterwards),
        ];
        assert_eq!(troubles.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn each_trouble_has_its_share() {
        let mut seen = BTreeMap::new();
        for trouble in (1..=100_000).filter_map(|request| trouble(7, request)) {
            *seen.entry(trouble).or_insert(0_u64) += 1;
        }
        for (trouble, share) in SHARES {
            let expected = share * 100;
            let seen = seen[&trouble];
            assert!(
                seen.abs_diff(expected) < expected / 5,
                "{trouble:?}: {seen} for {expected}"
            );
        }
    }
}
