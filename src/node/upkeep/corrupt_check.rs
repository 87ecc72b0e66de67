//! Detects members whose data has diverged. The leader compares all members in two ways:
//!
//! * Every minute, it compares the *marks* that members keep of their digests (`mvcc::hash::digest`). That is free, so
//!   it needs no flag. It finds members that applied the same log differently, or applied it to different data.
//! * Every `--corrupt-check-time`, if that is set, it compares a hash of every row (`mvcc::hash::deep_hash`). That
//!   finds rows that changed on disk and that no command has touched since.
//!
//! The leader raises the CORRUPT alarm for a member that differs from the majority of voters. The cluster then rejects
//! writes, because any client could have read wrong data from that member. The member replaces its state
//! (`lifecycle/divergence`), and an operator disarms the alarm. A replica that differs is only told to replace its
//! state, because no replica may stop the cluster.

use crate::majority::{Agreement, HASH_TIMEOUT, Hashes, Opinions, Sources, agreement};
use crate::schedule::{Check, Facts};
use crate::{Node, NodeError};
use futures_util::future::join_all;
use quorate_base::mark::reached;
use quorate_base::types::{HexId, NodeId, Revision};
use quorate_raft::{HashUnknown, MemberNode};
use quorate_store::mvcc::hash::deep_hash::DeepHash;
use quorate_store::mvcc::{Alarm, AlarmKind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long to wait before raising an alarm if the members' hashes differ and none has a majority. A member that is
/// offline or slightly behind may still break the tie.
const SPLIT_MAX: Duration = Duration::from_secs(10);
/// Pause before a member that is behind is asked again.
const RETRY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) enum Compared {
    Marks,
    Rows,
}

pub(super) struct CorruptCheck<'a> {
    node: &'a Node,
    compared: Compared,
    /// Applies to each call to another member, except for hashing.
    time_limit: Duration,
    split_timer: SplitTimer,
}

impl Check for CorruptCheck<'_> {
    async fn check(&mut self, _: &Facts) {
        if !self.node.replica.is_leader() {
            return;
        }
        let (found, why) = match self.compared {
            Compared::Marks => (
                self.compare_marks().await,
                "its change history differs from the other members'",
            ),
            Compared::Rows => match self.compare_rows().await {
                Ok(found) => (found, "its data differs from the other members'"),
                Err(error) => return tracing::warn!(%error, "cannot compare data across members"),
            },
        };
        let found = self.split_timer.settle(found, Instant::now());
        self.raise_alarms(found, why).await;
    }
}

/// Tracks how long the members have disagreed without a majority.
#[derive(Default)]
struct SplitTimer {
    since: Option<Instant>,
}

impl SplitTimer {
    /// Returns the result to act on. A disagreement without a majority is reported only once it has lasted for
    /// `SPLIT_MAX`.
    fn settle(&mut self, found: Agreement, now: Instant) -> Agreement {
        if found != Agreement::Split {
            self.since = None;
            return found;
        }
        let since = *self.since.get_or_insert(now);
        match now.duration_since(since) >= SPLIT_MAX {
            true => Agreement::Split,
            false => Agreement::Unanimous,
        }
    }
}

impl<'a> CorruptCheck<'a> {
    pub(super) fn new(node: &'a Node, compared: Compared, time_limit: Duration) -> Self {
        Self {
            node,
            compared,
            time_limit,
            split_timer: SplitTimer::default(),
        }
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        let members = self.node.replica.members().into_iter();
        let voters = members.filter(|member| !member.is_learner);
        voters.map(|member| member.id).collect()
    }

    async fn opinions(&self) -> Opinions {
        let (replica, links) = (&self.node.replica, &self.node.membership.links);
        Opinions::gather(&replica.store(), links, &replica.others(), self.time_limit).await
    }

    async fn compare_marks(&self) -> Agreement {
        judge_marks(&self.opinions().await, &self.voters())
    }

    async fn compare_rows(&self) -> Result<Agreement, NodeError> {
        let mine = self.node.hashes.deep_hash().await?;
        let others = self.node.replica.others();
        let asked = others
            .iter()
            .map(async |(id, member)| (*id, self.deep_hash_of(*id, member, mine.revision).await));
        let mut reported = BTreeMap::from([(self.node.replica.identity.member_id, mine.hash)]);
        for (id, hash) in join_all(asked).await {
            match hash {
                Ok(hash) if hash.compacted == mine.compacted => {
                    reported.insert(id, hash.hash);
                }
                // One of the two members has applied a newer compaction, so compare them next time.
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(peer = %HexId(id), %error, "cannot compare data with member");
                }
            }
        }
        let sources = self.opinions().await.sources;
        Ok(judge(&reported, &self.voters(), &sources))
    }

    /// Fetches another member's hash at `revision`, retrying until it has applied that far.
    async fn deep_hash_of(
        &self,
        id: NodeId,
        member: &MemberNode,
        revision: Revision,
    ) -> Result<DeepHash, HashUnknown> {
        let until = Instant::now() + self.time_limit;
        loop {
            let asked = self
                .node
                .membership
                .links
                .deep_hash_of(id, member, revision);
            match timeout(HASH_TIMEOUT, asked).await {
                Ok(Err(HashUnknown::NotYet(_))) if Instant::now() < until => sleep(RETRY).await,
                Ok(answered) => return answered,
                Err(late) => return Err(HashUnknown::Never(late.to_string())),
            }
        }
    }

    /// Raises the CORRUPT alarm for each member that differs, or for member 0 if there is no majority.
    async fn raise_alarms(&self, found: Agreement, why: &'static str) {
        let members = match found {
            Agreement::Unanimous => return,
            Agreement::Outliers(members) => members,
            Agreement::Split => vec![0],
        };
        let status = self.node.replica.raft_status();
        for member in members {
            if status.is_replica(member) {
                tracing::error!(member = %HexId(member), why, "a replica has wrong data, and must replace it");
                // If this fails, the next check tries again.
                timeout(self.time_limit, self.node.membership.links.doubt(member))
                    .await
                    .ok();
                continue;
            }
            reached("corrupt-alarm-raised");
            let alarm = Alarm {
                kind: AlarmKind::Corrupt,
                member,
            };
            let deadline = Instant::now() + self.time_limit;
            if let Err(error) = self.node.writes.alarms.raise(alarm, why, deadline).await {
                // The next check tries again.
                tracing::error!(member = %HexId(member), why, %error, "cannot raise CORRUPT alarm");
            }
        }
    }
}

/// Like [`agreement`], but only voters can cause a split.
fn judge(hashes: &Hashes, voters: &BTreeSet<NodeId>, sources: &Sources) -> Agreement {
    let of_voters = BTreeSet::from_iter(voters.iter().filter_map(|it| hashes.get(it)));
    match agreement(hashes, voters, sources) {
        Agreement::Split if of_voters.len() <= 1 => Agreement::Unanimous,
        found => found,
    }
}

/// Compares the members' digest samples at each log position that they have in common.
fn judge_marks(opinions: &Opinions, voters: &BTreeSet<NodeId>) -> Agreement {
    // Check the newest position first, but continue after a tie. A position that few members have sampled may have no
    // majority, while an older one does.
    let mut judged = Agreement::Unanimous;
    for hashes in opinions.places.values().rev() {
        match judge(hashes, voters, &opinions.sources) {
            Agreement::Unanimous => {}
            Agreement::Split => judged = Agreement::Split,
            outliers @ Agreement::Outliers(_) => return outliers,
        }
    }
    judged
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::Position;
    use quorate_raft::Marks;
    use quorate_store::mvcc::hash::digest::Mark;

    fn marks(hashes: &[(u64, u64)]) -> Marks {
        let mark = |(index, hash): &(u64, u64)| Mark {
            at: Position {
                term: 1,
                index: *index,
            },
            hash: *hash,
        };
        Marks {
            marks: hashes.iter().map(mark).collect(),
            copy_of: None,
        }
    }

    #[test]
    fn hash_mismatch_without_a_majority_is_reported_only_if_it_persists() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut split_timer = SplitTimer::default();
        let outliers = || Agreement::Outliers(vec![3]);
        assert_eq!(split_timer.settle(outliers(), start), outliers());
        assert_eq!(
            split_timer.settle(Agreement::Split, start),
            Agreement::Unanimous
        );
        assert_eq!(
            split_timer.settle(Agreement::Split, after(9)),
            Agreement::Unanimous
        );
        assert_eq!(split_timer.settle(outliers(), after(10)), outliers());
        assert_eq!(
            split_timer.settle(Agreement::Split, after(11)),
            Agreement::Unanimous
        );
        assert_eq!(
            split_timer.settle(Agreement::Split, after(21)),
            Agreement::Split
        );
    }

    #[test]
    fn digests_are_compared_at_log_positions_that_members_share() {
        let reported = |third: &[(u64, u64)]| {
            let reported = [
                (1, marks(&[(64, 5), (128, 6), (150, 7)])),
                (2, marks(&[(64, 5), (128, 6), (140, 9)])),
                (3, marks(third)),
            ];
            judge_marks(&Opinions::of(reported.into_iter()), &(1..=3).collect())
        };
        assert_eq!(reported(&[]), Agreement::Unanimous);
        assert_eq!(
            reported(&[(64, 5), (128, 6), (151, 8)]),
            Agreement::Unanimous
        );
        assert_eq!(reported(&[(128, 8)]), Agreement::Outliers(vec![3]));
        // Only two members have a digest at index 150, but the digests at 128 show which member differs.
        assert_eq!(
            reported(&[(128, 8), (150, 8)]),
            Agreement::Outliers(vec![3])
        );
        assert_eq!(reported(&[(150, 8)]), Agreement::Split);
    }
}
