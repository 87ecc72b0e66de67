//! The leader watches the other members, and makes the swaps that [`spares`](super::spares) chooses.

use super::reconfigurer::{Attempt, Reconfigurer};
use super::rules::awaits_swap;
use super::spares::{Health, Role, Seen, Spares};
use crate::schedule::{Check, Facts};
use quorate_base::types::NodeId;
use quorate_raft::{Member, Status};
use std::time::Duration;

pub(crate) struct SpareCheck {
    leader: Reconfigurer,
    replace_after: Duration,
    /// The term that this member leads, and what it has observed in that term.
    observed: Option<(u64, Spares)>,
    /// The last failed voter and its spare, so that retries aren't logged.
    logged: Option<(NodeId, Option<NodeId>)>,
}

impl SpareCheck {
    pub(crate) fn new(leader: Reconfigurer, replace_after: Duration) -> Self {
        Self {
            leader,
            replace_after,
            observed: None,
            logged: None,
        }
    }
}

impl Check for SpareCheck {
    async fn check(&mut self, facts: &Facts) {
        let (status, passed) = (&*facts.status, facts.passed);
        self.observed.take_if(|it| it.0 != status.term);
        // A leader without a quorum may be the one that is cut off, so its clocks stand still.
        if status.leader != Some(status.id) {
            return;
        }
        let members = self.see(status);
        let (_, spares) = self
            .observed
            .get_or_insert_with(|| (status.term, Spares::new(self.replace_after)));
        spares.observe(&members, passed);
        let Some(old) = spares.failed(&members) else {
            self.logged = None;
            return;
        };
        let new = spares.spare_for(old, &members, self.leader.clock.unix_ms());
        let is_news = self.logged.replace((old.id, new)) != Some((old.id, new));
        let name = |id| self.leader.consensus.name_of(id);
        let Some(new) = new else {
            if is_news && members.iter().any(|it| it.role == Role::Replica) {
                tracing::warn!(
                    voter = name(old.id),
                    "a voter has failed, but no replica can take its vote yet"
                );
            }
            return;
        };
        if is_news {
            tracing::warn!(
                voter = name(old.id),
                replica = name(new),
                "replacing a failed voter with a replica"
            );
        }
        if let Attempt::Refused(reason) = self.leader.replace(old.id, new).await
            && is_news
        {
            tracing::warn!(voter = name(old.id), %reason, "cannot replace the failed voter yet");
        }
    }
}

impl SpareCheck {
    fn see(&self, status: &Status) -> Vec<Seen> {
        let (consensus, peers) = (&self.leader.consensus, self.leader.consensus.peers());
        let (members, added) = (consensus.members(), Vec::from_iter(status.added_voters()));
        let role = |member: &Member| match member.id {
            _ if member.is_replica => Role::Replica,
            id if awaits_swap(id, &members, &added) => Role::Chosen,
            _ if member.is_learner || member.name.is_empty() => Role::Other,
            _ => Role::Voter,
        };
        // A member that is repairing its files fails its probes, but still reports on itself.
        let repair = |id| {
            let report = peers.report_of(id)?;
            let repair = report.as_received().repairs.as_ref()?;
            (!repair.repairing.is_empty()).then_some(repair.progress)
        };
        let health = |id| match peers.is_responding(id) {
            false if let Some(progress) = repair(id) => Health::Repairing(progress),
            false if peers.is_stopping(id) => Health::Away,
            false => Health::Down,
            true if consensus.has_hung_disk(id) => Health::Down,
            true if !self.leader.runs_consensus(id) => Health::Away,
            true if self.leader.is_fit_spare(status, id) => Health::Fit,
            true => Health::Working,
        };
        let seen = |member: &Member| Seen {
            id: member.id,
            role: role(member),
            health: health(member.id),
            lost_vote: member.lost_vote,
            distance: peers.last_distance(member.id),
        };
        members
            .iter()
            .filter(|it| it.id != status.id)
            .map(seen)
            .collect()
    }
}
