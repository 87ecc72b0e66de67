//! When a CORRUPT alarm names this member, the member compares its state with its peers'. The alarm alone proves
//! nothing: anyone can raise one, and it stays after a repair. If the state does differ, the member keeps voting, but
//! serves nothing from that state. A replica gets a notice from the leader instead of an alarm.

use super::initial_check;
use super::scrub::Scrubber;
use crate::majority::{Agreement, Hashes, Opinions, Sources, agreement, witnesses};
use crate::schedule::{Check, Facts};
use quorate_base::layout::Layout;
use quorate_base::types::NodeId;
use quorate_raft::MemberNode;
use quorate_store::mvcc::{Alarm, AlarmKind};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(super) const DAMAGE: &str = "its state differs from the majority's";
const ALARM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MARKS_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest pause between two comparisons. It is long because a comparison can read all data on every member.
const PAUSE_MAX: Duration = Duration::from_secs(3600);
const CONFIRM_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Stops this member for a repair once its state should be replaced.
pub(crate) struct Divergence<'a> {
    scrubber: &'a Scrubber,
    state: String,
    pause: Duration,
    due: Instant,
    may_have_copy: bool,
}

impl<'a> Divergence<'a> {
    pub(crate) fn new(scrubber: &'a Scrubber) -> Self {
        Self {
            scrubber,
            state: scrubber.state_name(),
            pause: ALARM_CHECK_INTERVAL,
            due: Instant::now(),
            may_have_copy: true,
        }
    }

    async fn compare(&mut self) {
        let scrubber = self.scrubber;
        let donors = match scrubber.progress.repair_pause() {
            None => scrubber.donors().await,
            Some(_) => BTreeSet::new(),
        };
        if donors.is_empty() && scrubber.status.has_diverged() {
            return;
        }
        let begun = Instant::now();
        if let Some(majority) = scrubber.differing_majority().await {
            scrubber.set_diverged(Some(self.state.clone())).await;
            if !majority.is_disjoint(&donors) {
                scrubber.progress.set_majority(majority);
                scrubber.stop_for_repair(DAMAGE.to_owned()).await;
            }
        } else if !scrubber.status.has_diverged() {
            // The leader repeats its notice for as long as it sees a difference.
            scrubber.status.set_doubted(false);
        }
        self.due = Instant::now() + self.pause.max(10 * begun.elapsed());
        self.pause = PAUSE_MAX.min(2 * self.pause);
    }
}

impl Check for Divergence<'_> {
    async fn check(&mut self, facts: &Facts) {
        // At the start, the state may not have replayed the alarm yet.
        if facts.passed < ALARM_CHECK_INTERVAL / 2 {
            return;
        }
        let (scrubber, me) = (self.scrubber, facts.status.id);
        let alarms = scrubber.consensus.store().load().alarms();
        let is_replaced = std::mem::replace(&mut self.state, scrubber.state_name()) != self.state;
        if is_replaced {
            scrubber.status.set_doubted(false);
        }
        let names_me = |it: Alarm| it.kind == AlarmKind::Corrupt && it.member == me;
        let is_named = scrubber.status.is_doubted() || alarms.iter().any(names_me);
        // Clear the diverged flag once the alarm is gone or the state has been replaced. Also clear it on a sole voter,
        // which must serve requests so that an operator can disarm the alarm.
        if !is_named || is_replaced || facts.status.voters == [me] {
            scrubber.set_diverged(None).await;
        }
        if !is_named {
            (self.pause, self.due) = (ALARM_CHECK_INTERVAL, Instant::now());
            if std::mem::take(&mut self.may_have_copy) {
                let (disk, aside) = (
                    scrubber.disk.clone(),
                    scrubber.data_dir.member_dir.join(Layout::Diverged),
                );
                // Ignore errors, because the directory usually doesn't exist.
                scrubber
                    .worker
                    .run(move || disk.remove_dir_all(&aside).ok())
                    .await
                    .ok();
            }
        } else if self.due <= Instant::now() && scrubber.can_be_outvoted() {
            Box::pin(self.compare()).await;
        }
    }
}

/// Checks a state that this member has copied against other members' states.
pub(crate) struct CopyCheck<'a>(pub(crate) &'a Scrubber);

impl Check for CopyCheck<'_> {
    async fn check(&mut self, _: &Facts) {
        if self.0.pins.copy_of().is_some() {
            Box::pin(self.0.confirm_copy()).await;
        }
    }
}

impl Scrubber {
    /// Restores the diverged flag from the journal, so that a restart doesn't put a diverged state back in service.
    /// Blocks.
    pub(super) fn recall_divergence(&self) {
        let has_diverged = self.journal.diverged() == Some(self.state_name());
        self.status.set_diverged(has_diverged);
        self.status
            .set_doubted(has_diverged && self.consensus.is_replica());
    }

    fn state_name(&self) -> String {
        let store = self.consensus.store().load();
        store
            .dir()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }

    async fn set_diverged(&self, state: Option<String>) {
        if self.status.has_diverged() == state.is_some() {
            return;
        }
        self.status.set_diverged(state.is_some());
        if state.is_some() {
            tracing::error!(
                "this member's state differs from the majority's, so it relays calls until it has a copy"
            );
        }
        let journal = self.journal.clone();
        self.worker
            .run(move || journal.set_diverged(state))
            .await
            .ok();
    }

    /// Whether the responding voters form a majority without this member.
    fn can_be_outvoted(&self) -> bool {
        let (me, voters) = (self.links.me().node, self.members().1);
        let responds = |it: &&NodeId| **it != me && self.consensus.peers().is_responding(**it);
        voters.iter().filter(responds).count() > voters.len() / 2
    }

    async fn differing_majority(&self) -> Option<BTreeSet<NodeId>> {
        let (me, (members, voters)) = (self.links.me().node, self.members());
        let store = self.consensus.store().load_full();
        let opinions = Opinions::gather(&store, &self.links, &members, MARKS_TIMEOUT).await;
        let against = |hashes: &Hashes| majority_against(me, hashes, &voters, &opinions.sources);
        if let Some(majority) = opinions.places.values().rev().find_map(against) {
            return Some(majority);
        }
        let hashes = initial_check::hashes(store, &members, &self.links, &self.worker);
        against(&hashes.await.ok()?)
    }

    /// Until this returns, the copy and its source count as one vote when members compare hashes.
    async fn confirm_copy(&self) {
        let copy = || (self.pins.copy_of(), self.consensus.snapshots_installed());
        let (mut pause, mut seen) = (ALARM_CHECK_INTERVAL, Some(copy()));
        let mut is_first = true;
        while self.pins.copy_of().is_some() {
            sleep(pause).await;
            // Continue only if `copy()` hasn't changed since the last iteration. A snapshot's source is recorded just
            // before the snapshot is installed, so the store may still be the old one.
            if seen.replace(copy()) != Some(copy()) || self.pins.copy_of().is_none() {
                pause = ALARM_CHECK_INTERVAL;
                continue;
            }
            let (me, (mut members, voters)) = (self.links.me().node, self.members());
            let store = self.consensus.store().load_full();
            let opinions = Opinions::gather(&store, &self.links, &members, MARKS_TIMEOUT).await;
            let Some(asked) = opinions.witnesses(me, &voters) else {
                pause = CONFIRM_PAUSE_MAX.min(2 * pause);
                continue;
            };
            // The hashes above cover only rows that commands have changed, so also compare hashes of the stored rows.
            // That reads all data, so ask a single member first.
            let one = opinions.one_witness(me, &asked, &voters);
            let one = one.filter(|_| std::mem::take(&mut is_first));
            members.retain(|it| one.map_or_else(|| asked.contains(&it.0), |one| one == it.0));
            let begun = Instant::now();
            let rows = initial_check::hashes(store, &members, &self.links, &self.worker).await;
            let is_confirmed =
                rows.is_ok_and(|it| witnesses(me, &it, &voters, &opinions.sources).is_some());
            if is_confirmed && seen == Some(copy()) && self.pins.set_copy_of(None).await.is_ok() {
                pause = ALARM_CHECK_INTERVAL;
            } else {
                tracing::info!("cannot confirm this member's copied state yet");
                pause = PAUSE_MAX.min(2 * pause).max(10 * begun.elapsed());
            }
        }
    }

    /// All members, and the voters.
    fn members(&self) -> (Vec<(NodeId, MemberNode)>, BTreeSet<NodeId>) {
        let membership = self.consensus.effective_membership().membership;
        let members = membership.nodes().map(|(id, it)| (*id, it.clone()));
        (members.collect(), membership.voter_ids().collect())
    }
}

/// The members that agree with each other and not with `me`, if they include a majority of the voters.
fn majority_against(
    me: NodeId,
    hashes: &Hashes,
    voters: &BTreeSet<NodeId>,
    sources: &Sources,
) -> Option<BTreeSet<NodeId>> {
    match agreement(hashes, voters, sources) {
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
                &Sources::new(),
            )
        };
        assert_eq!(against(&[8, 7, 9, 7, 7]), Some([2, 4, 5].into()));
        assert_eq!(against(&[8, 7, 7]), None);
        assert_eq!(against(&[8, 7, 7, 8, 9, 7]), None);
        assert_eq!(against(&[7, 7, 7, 8, 8]), None);
    }
}
