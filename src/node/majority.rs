//! Compares the members' hashes. If they differ, the majority of voters is taken to be correct.

use quorate_base::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a member gets to hash all its data.
pub(super) const HASH_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Agreement {
    /// All hashes are equal.
    Unanimous,
    /// A majority of the voters have the same hash, and the listed members have a different one.
    Outliers(Vec<NodeId>),
    /// The hashes differ, and none has a majority.
    Split,
}

/// Compares the hashes that members reported. A learner can be found to differ, but doesn't count towards a majority.
pub(super) fn agreement(reported: &BTreeMap<NodeId, u64>, voters: &BTreeSet<NodeId>) -> Agreement {
    let mut supporters: BTreeMap<u64, usize> = BTreeMap::new();
    for (node, hash) in reported {
        *supporters.entry(*hash).or_default() += usize::from(voters.contains(node));
    }
    if supporters.len() <= 1 {
        return Agreement::Unanimous;
    }
    let is_majority = |count: usize| count > voters.len() / 2;
    let Some((right, _)) = supporters.iter().find(|(_, count)| is_majority(**count)) else {
        return Agreement::Split;
    };
    let outliers = reported.iter().filter(|(_, hash)| *hash != right);
    Agreement::Outliers(outliers.map(|(node, _)| *node).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_of_all_voters_decides_which_hash_is_correct() {
        let judge = |hashes: &[u64], voters| {
            let reported = (1..).zip(hashes.iter().copied()).collect();
            agreement(&reported, &(1..=voters).collect())
        };
        assert_eq!(judge(&[], 3), Agreement::Unanimous);
        assert_eq!(judge(&[7], 3), Agreement::Unanimous);
        assert_eq!(judge(&[7, 7, 7], 3), Agreement::Unanimous);
        assert_eq!(judge(&[7, 7, 8], 3), Agreement::Outliers(vec![3]));
        assert_eq!(judge(&[8, 7, 7], 3), Agreement::Outliers(vec![1]));
        assert_eq!(judge(&[8, 7, 9, 7, 7], 5), Agreement::Outliers(vec![1, 3]));
        // One of three members did not respond, so either of the other two could be correct.
        assert_eq!(judge(&[7, 8], 3), Agreement::Split);
        assert_eq!(judge(&[7, 7, 8, 8], 4), Agreement::Split);
        assert_eq!(judge(&[7, 8, 9], 3), Agreement::Split);
        // The fourth member is a learner: it can be reported, but doesn't count towards a majority.
        assert_eq!(judge(&[7, 7, 7, 8], 3), Agreement::Outliers(vec![4]));
        assert_eq!(judge(&[7, 8, 8, 7], 3), Agreement::Outliers(vec![1, 4]));
        assert_eq!(judge(&[8, 7, 9, 7], 3), Agreement::Split);
    }
}
