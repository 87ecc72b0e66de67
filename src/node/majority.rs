//! Compares the members' hashes. If they differ, the majority of voters is taken to be correct.

use futures_util::future::join_all;
use quorate_base::types::{NodeId, Position};
use quorate_raft::{Links, Marks, MemberNode};
use quorate_store::mvcc::Store;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::time::Duration;
use tokio::time::timeout;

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

pub(super) type Hashes = BTreeMap<NodeId, u64>;

/// For each member whose state is an unconfirmed copy, the member that it came from.
pub(super) type Sources = BTreeMap<NodeId, NodeId>;

/// What the members say about their states.
#[derive(Default)]
pub(super) struct Opinions {
    /// The hashes that they have recorded at each log position.
    pub(super) places: BTreeMap<Position, Hashes>,
    pub(super) sources: Sources,
}

impl Opinions {
    /// Leaves out the members that don't answer in time.
    pub(super) async fn gather(
        store: &Store,
        links: &Links,
        members: &[(NodeId, MemberNode)],
        time_limit: Duration,
    ) -> Self {
        let me = links.me().node;
        let others = members.iter().filter(|it| it.0 != me);
        let asked = others.map(async |(id, member)| {
            let marks = timeout(time_limit, links.marks_of(*id, member)).await;
            Some((*id, marks.ok()?.ok()?))
        });
        let answers = join_all(asked).await.into_iter().flatten();
        let own = Marks {
            marks: store.marks(),
            copy_of: links.pins().copy_of(),
        };
        Self::of(answers.chain([(me, own)]))
    }

    pub(super) fn of(reported: impl Iterator<Item = (NodeId, Marks)>) -> Self {
        let mut opinions = Self::default();
        for (id, Marks { marks, copy_of }) in reported {
            opinions.sources.extend(copy_of.map(|source| (id, source)));
            for mark in marks {
                opinions
                    .places
                    .entry(mark.at)
                    .or_default()
                    .insert(id, mark.hash);
            }
        }
        opinions
    }

    /// The members whose hashes of recent changes confirm the state that `me` has copied. See [`witnesses`].
    pub(super) fn witnesses(
        &self,
        me: NodeId,
        voters: &BTreeSet<NodeId>,
    ) -> Option<BTreeSet<NodeId>> {
        self.places
            .values()
            .rev()
            .find_map(|it| witnesses(me, it, voters, &self.sources))
    }

    /// One of `witnesses` that can confirm the copy by itself, preferably one that no write waits for.
    pub(super) fn one_witness(
        &self,
        me: NodeId,
        witnesses: &BTreeSet<NodeId>,
        voters: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let source = |node| first_source(node, &self.sources);
        let independent = witnesses
            .iter()
            .copied()
            .filter(|it| source(*it) != source(me));
        independent.min_by_key(|it| voters.contains(it))
    }
}

/// Returns the members that confirm the state that `me` has copied: those that have the same hash, and whose state
/// isn't a copy of the same original.
///
/// If there is no such member, agreement among all voters is enough, and this returns the voters.
pub(super) fn witnesses(
    me: NodeId,
    hashes: &Hashes,
    voters: &BTreeSet<NodeId>,
    sources: &Sources,
) -> Option<BTreeSet<NodeId>> {
    let own = hashes.get(&me)?;
    let agrees = |node: &NodeId| hashes.get(node) == Some(own);
    let is_independent = |node: &NodeId| first_source(*node, sources) != first_source(me, sources);
    let found = BTreeSet::from_iter(hashes.keys().copied().filter(agrees).filter(is_independent));
    match found.is_empty() {
        true => voters.iter().all(agrees).then(|| voters.clone()),
        false => Some(found),
    }
}

/// The member that represents all copies of the state of `node`. If members have copied from each other in a cycle, it
/// is the lowest ID in the cycle.
fn first_source(node: NodeId, sources: &Sources) -> NodeId {
    let chain =
        |from| successors(Some(from), |it| sources.get(it).copied()).take(sources.len() + 1);
    let last = chain(node).last().unwrap_or(node);
    chain(last).min().unwrap_or(last)
}

/// Compares the hashes that members reported. A learner can be found to differ, but doesn't count towards a majority. A
/// copy isn't independent of its source, so the two count as one vote.
pub(super) fn agreement(
    reported: &Hashes,
    voters: &BTreeSet<NodeId>,
    sources: &Sources,
) -> Agreement {
    let mut supporters: BTreeMap<u64, BTreeSet<NodeId>> = BTreeMap::new();
    for (node, hash) in reported {
        let counted = voters.contains(node).then(|| first_source(*node, sources));
        supporters.entry(*hash).or_default().extend(counted);
    }
    if supporters.len() <= 1 {
        return Agreement::Unanimous;
    }
    let Some((right, _)) = supporters
        .iter()
        .find(|(_, it)| it.len() > voters.len() / 2)
    else {
        return Agreement::Split;
    };
    let outliers = reported.iter().filter(|(_, hash)| *hash != right);
    Agreement::Outliers(outliers.map(|(node, _)| *node).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_no_second_opinion_on_its_source() {
        let judge = |sources: &[(NodeId, NodeId)]| {
            let reported = [(1, 8), (2, 7), (3, 7)].into();
            agreement(
                &reported,
                &(1..=3).collect(),
                &sources.iter().copied().collect(),
            )
        };
        for copied in [&[(3, 2)][..], &[(3, 2), (2, 3)], &[(2, 9), (3, 9)]] {
            assert_eq!(judge(copied), Agreement::Split, "{copied:?}");
        }
        // The source itself has changed since.
        assert_eq!(judge(&[(3, 1)]), Agreement::Outliers(vec![1]));
    }

    #[test]
    fn single_witness_has_another_origin_and_is_a_replica_if_possible() {
        let opinions = Opinions {
            sources: [(3, 1), (4, 1)].into(),
            ..Opinions::default()
        };
        let one = |last| opinions.one_witness(3, &(1..=last).collect(), &(1..=3).collect());
        assert_eq!([1, 4, 5].map(one), [None, Some(2), Some(5)]);
    }

    #[test]
    fn copy_is_confirmed_by_another_origin_or_by_all_voters() {
        let confirms = |hashes: &[(NodeId, u64)], sources: &[(NodeId, NodeId)]| {
            let at = Position { term: 1, index: 64 };
            let opinions = Opinions {
                places: [(at, hashes.iter().copied().collect())].into(),
                sources: sources.iter().copied().collect(),
            };
            opinions.witnesses(3, &(1..=3).collect()).is_some()
        };
        assert!(confirms(&[(1, 7), (3, 7)], &[(3, 2)]));
        assert!(!confirms(&[(1, 8), (2, 7), (3, 7)], &[(3, 2)]));
        assert!(!confirms(&[(1, 7), (2, 7)], &[(3, 2)]));
        assert!(!confirms(&[(1, 7), (3, 7)], &[(1, 2), (3, 2)]));
        assert!(confirms(&[(1, 7), (2, 7), (3, 7)], &[(1, 2), (3, 2)]));
    }

    #[test]
    fn majority_of_all_voters_decides_which_hash_is_correct() {
        let judge = |hashes: &[u64], voters| {
            let reported = (1..).zip(hashes.iter().copied()).collect();
            agreement(&reported, &(1..=voters).collect(), &Sources::new())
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
