//! A member that a CORRUPT alarm names compares itself with the others. The alarm alone proves nothing: anyone can raise
//! one, and it stays after a repair.

use super::initial_check;
use super::scrub::Scrubber;
use crate::majority::{Agreement, agreement};
use futures_util::future::join_all;
use quorate_base::types::{NodeId, Position};
use quorate_raft::MemberNode;
use quorate_store::mvcc::AlarmKind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The data directory in `member` that holds a replaced state until the alarm is disarmed.
pub(super) const ASIDE: &str = "diverged";
pub(super) const DAMAGE: &str = "its state differs from the majority's";
const ALARM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MARKS_TIMEOUT: Duration = Duration::from_secs(3);
/// A comparison can read all data on every member, so the pauses between them grow to this.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

type Hashes = BTreeMap<NodeId, u64>;

impl Scrubber {
    /// Returns once this member's state should be replaced.
    pub(super) async fn divergence(&self) -> String {
        let (mut pause, mut due, mut may_have_copy) = (ALARM_CHECK_INTERVAL, Instant::now(), true);
        loop {
            sleep(ALARM_CHECK_INTERVAL).await;
            let (alarms, me) = (self.consensus.store().load().alarms(), self.links.me().node);
            if !alarms
                .iter()
                .any(|it| it.kind == AlarmKind::Corrupt && it.member == me)
            {
                (pause, due) = (ALARM_CHECK_INTERVAL, Instant::now());
                if std::mem::take(&mut may_have_copy) {
                    let (disk, aside) = (self.disk.clone(), self.data_dir.member_dir.join(ASIDE));
                    // There usually is none.
                    self.worker
                        .run(move || disk.remove_dir_all(&aside).ok())
                        .await
                        .ok();
                }
            } else if due <= Instant::now()
                && self.progress.repair_pause().is_none()
                && let donors = self.donors().await
                && !donors.is_empty()
            {
                let begun = Instant::now();
                if let Some(majority) = self.differing_majority().await
                    && !majority.is_disjoint(&donors)
                {
                    self.progress.set_majority(majority);
                    return DAMAGE.to_owned();
                }
                due = Instant::now() + pause.max(10 * begun.elapsed());
                pause = PAUSE_MAX.min(2 * pause);
            }
        }
    }

    async fn differing_majority(&self) -> Option<BTreeSet<NodeId>> {
        let (me, membership) = (
            self.links.me().node,
            self.consensus.effective_membership().membership,
        );
        let members = Vec::from_iter(membership.nodes().map(|(id, it)| (*id, it.clone())));
        let against =
            |hashes: &Hashes| majority_against(me, hashes, &membership.voter_ids().collect());
        if let Some(majority) = self.marks(&members).await.values().rev().find_map(against) {
            return Some(majority);
        }
        let store = self.consensus.store().load_full();
        against(
            &initial_check::hashes(store, &members, &self.links, &self.worker)
                .await
                .ok()?,
        )
    }

    async fn marks(&self, members: &[(NodeId, MemberNode)]) -> BTreeMap<Position, Hashes> {
        let mut asked = Vec::new();
        for (id, member) in members {
            asked.push(async move {
                if *id == self.links.me().node {
                    return Some((*id, self.consensus.store().load().marks()));
                }
                Some((
                    *id,
                    timeout(MARKS_TIMEOUT, self.links.marks_of(*id, member))
                        .await
                        .ok()?
                        .ok()?,
                ))
            });
        }
        let mut places = BTreeMap::<_, Hashes>::new();
        for (id, marks) in join_all(asked).await.into_iter().flatten() {
            for mark in marks {
                places.entry(mark.at).or_default().insert(id, mark.hash);
            }
        }
        places
    }
}

/// The members that agree with each other and not with `me`, if they include a majority of the voters.
fn majority_against(
    me: NodeId,
    hashes: &Hashes,
    voters: &BTreeSet<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    match agreement(hashes, voters) {
        Agreement::Outliers(outliers) if outliers.contains(&me) => Some(
            hashes
                .keys()
                .copied()
                .filter(|it| !outliers.contains(it))
                .collect(),
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_all_voters_overrules_a_member() {
        let against = |hashes: &[u64]| {
            majority_against(
                1,
                &(1..).zip(hashes.iter().copied()).collect(),
                &(1..=5).collect(),
            )
        };
        assert_eq!(against(&[8, 7, 9, 7, 7]), Some([2, 4, 5].into()));
        assert_eq!(against(&[8, 7, 7]), None);
        assert_eq!(against(&[8, 7, 7, 8, 9, 7]), None);
        assert_eq!(against(&[7, 7, 7, 8, 8]), None);
    }
}
