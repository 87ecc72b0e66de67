//! The conclusions that all rules share: which members run, which can reach each other, and how many can be lost.

pub(super) use crate::frame::runs;
use crate::frame::{Frame, MemberState, id_text};
use crate::health::STALLED_AFTER_MS;
use crate::histories::separates_histories;
use crate::text::{agreeing, listed};
use crate::verdict::{CUT_OFF, Finding, Kind, Severity};
use quorate_base::canary::{Canary, planted};
use quorate_base::types::{HexId, NodeId};
use quorate_node::Member;
use quorate_proto::peer::condition::Service;
use quorate_proto::peer::{Condition, LinkCondition};

/// In log entries.
const FAR_BEHIND: u64 = 10_000;
/// Members notice a stop or a restart at different times. Only a longer disagreement is blamed on a link.
const SETTLED_MS: u64 = 3_000;
/// A report older than this no longer proves that its member is healthy.
pub(crate) const REPORT_AGE_MS_MAX: u64 = 2_500;

/// Why a member isn't healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    Down,
    Full,
    Hung,
    Starved,
    /// Its link to the leader is broken. Without a leader, broken links keep it from a majority.
    CutOff,
    /// The member's state is damaged or has diverged, so the member votes but doesn't serve clients.
    Damaged,
    Stalled,
    FarBehind,
    /// It follows the leader, but doesn't serve its clients itself.
    Behind,
}

impl Trouble {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Down => "unreachable",
            Self::Full => "disk full",
            Self::Hung => "disk hangs",
            Self::Starved | Self::CutOff => CUT_OFF,
            Self::Damaged => "damaged",
            Self::Stalled => "stalled",
            Self::FarBehind | Self::Behind => "behind",
        }
    }
}

pub(super) fn condition(state: &MemberState) -> Option<&Condition> {
    state.evidence.condition.as_ref().filter(|_| runs(state))
}

/// What `from` reports about its link to `to`, unless that link is healthy.
pub(super) fn link<'a>(from: &'a MemberState, to: &MemberState) -> Option<&'a LinkCondition> {
    condition(from)?.links.iter().find(|it| it.peer == to.id)
}

/// Like [`link`], but only if calls fail.
pub(super) fn failure<'a>(from: &'a MemberState, to: &MemberState) -> Option<&'a LinkCondition> {
    link(from, to).filter(|it| it.failing_ms.is_some())
}

const KEEP_ONE_HISTORY: &str = "These members have different histories, as after a restore or when an old disk \
    returns. Neither a leader nor a higher revision shows which side has the newer data. Save a snapshot from each side's \
    admin socket, and compare them. Then stop the members of the side that you give up, move their data directories \
    aside, and replace them. If they were the majority, restore all members from the snapshot that you keep.";

const JOIN_AS_EXISTING: &str = "A member was added, but is trying to start a cluster of its own. Restart it with \
    --initial-cluster-state existing. Its data directory must not hold another member's data.";

pub(super) fn loses_large_packets(from: &MemberState, to: &MemberState) -> bool {
    condition(from).is_some_and(|it| it.losing_large_packets.contains(&to.id))
}

/// Whether these members depend on a link between them. Members without a vote don't call each other.
pub(super) fn are_peers(a: &MemberState, b: &MemberState) -> bool {
    a.evidence.votes || b.evidence.votes
}

#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) frame: &'a Frame,
    pub(super) members: &'a [Member],
}

impl<'a> Cluster<'a> {
    /// The members that pass `test`, sorted by name.
    pub(super) fn having(self, test: impl Fn(&'a MemberState) -> bool) -> Vec<&'a MemberState> {
        let mut found = Vec::from_iter(self.frame.of.iter().filter(|it| test(it)));
        found.sort_by_cached_key(|it| self.name(it.id));
        found
    }

    /// What to do about members that reject calls because they have another cluster's data, or none.
    pub(super) fn advice_on_histories(self) -> &'static str {
        let is_new = |state: &MemberState| {
            self.members
                .iter()
                .any(|it| it.id == state.id && it.name.is_empty())
        };
        let rejects = |to: &MemberState| {
            self.frame
                .of
                .iter()
                .filter_map(|from| failure(from, to))
                .any(separates_histories)
        };
        match self.having(rejects).into_iter().all(is_new) {
            true => JOIN_AS_EXISTING,
            false => KEEP_ONE_HISTORY,
        }
    }

    pub(super) fn with_trouble(self, trouble: Trouble) -> Vec<&'a MemberState> {
        self.having(|it| self.trouble(it) == Some(trouble))
    }

    /// The number of voters that pass `test`.
    pub(super) fn votes(self, test: impl Fn(&MemberState) -> bool) -> usize {
        self.frame
            .of
            .iter()
            .filter(|it| it.evidence.votes && test(it))
            .count()
    }

    pub(super) fn majority(self) -> usize {
        self.votes(|_| true) / 2 + 1
    }

    /// Whether the frame comes from `quorate dev`, which observes from outside. Only its frames list the links that are
    /// cut.
    pub(super) fn is_dev(self) -> bool {
        self.frame.cuts.is_some()
    }

    pub(super) fn since(self, t: u64) -> u64 {
        self.frame.t.saturating_sub(t)
    }

    /// Whether the member runs, even if only other members can tell.
    pub(super) fn is_up(self, state: &MemberState) -> bool {
        let hears = |other: &MemberState| {
            condition(other).is_some()
                // Only the leader calls a member that has no vote.
                && (state.evidence.votes || other.id == self.frame.leader)
                && !other.evidence.is_empty
                && self.since(other.evidence.responds_since) >= SETTLED_MS
                && failure(other, state).is_none_or(|it| it.is_heard)
        };
        let is_settled = state.silent != 0 && self.since(state.silent) >= SETTLED_MS;
        runs(state) || (!self.is_dev() && is_settled && self.frame.of.iter().any(hears))
    }

    pub(super) fn cannot_call(self, from: &MemberState, to: &MemberState) -> bool {
        if let Some(cuts) = &self.frame.cuts {
            return !cuts.is_empty()
                && cuts.contains(&format!("{}>{}", id_text(from.id), id_text(to.id)));
        }
        let both_up = self.since(from.evidence.responds_since.max(to.evidence.responds_since));
        let failing = link(from, to).and_then(|it| it.failing_ms);
        failing.is_some_and(|ms| !runs(to) || ms.min(both_up) >= SETTLED_MS)
    }

    pub(super) fn are_linked(self, a: &MemberState, b: &MemberState) -> bool {
        self.is_up(a) && self.is_up(b) && !self.cannot_call(a, b) && !self.cannot_call(b, a)
    }

    /// The votes that a member could get, including its own.
    pub(super) fn votes_around(self, state: &MemberState) -> usize {
        self.votes(|other| self.are_linked(state, other))
    }

    /// The most votes that any voter could get.
    pub(super) fn most_votes(self) -> usize {
        let voters = self.frame.of.iter().filter(|it| it.evidence.votes);
        voters.map(|it| self.votes_around(it)).max().unwrap_or(0)
    }

    /// The leader, if it has a majority.
    pub(super) fn leader(self) -> Option<&'a MemberState> {
        let leader = self.frame.of.iter().find(|it| it.id == self.frame.leader)?;
        (self.votes_around(leader) >= self.majority()).then_some(leader)
    }

    /// Whether a replica's silence proves nothing. Its reports come through the leader, so they stop during an election.
    pub(super) fn is_out_of_sight(self, state: &MemberState) -> bool {
        let is_silent = state.evidence.is_replica && state.silent != 0 && !self.is_dev();
        is_silent && (self.leader().is_none() || self.since(state.silent) < SETTLED_MS)
    }

    /// Whether this is a replica that was added, but has neither published its name nor sent a report.
    fn has_never_answered(self, state: &MemberState) -> bool {
        let is_unnamed = |it: &Member| it.id == state.id && it.name.is_empty();
        let is_unheard = state.evidence.is_replica && condition(state).is_none() && !self.is_dev();
        is_unheard && self.members.iter().any(is_unnamed)
    }

    pub(super) fn trouble(self, state: &MemberState) -> Option<Trouble> {
        let leader = self.leader();
        // A silent replica gets the benefit of the doubt only if it has answered before.
        if leader.is_some() && self.has_never_answered(state) {
            return Some(Trouble::Down);
        }
        if self.is_out_of_sight(state) {
            return None;
        }
        let is_cut_off = leader.is_some_and(|leader| !self.are_linked(leader, state));
        let is_alone = || {
            let mut others = self.frame.of.iter().filter(|it| it.id != state.id);
            !others.any(|other| are_peers(state, other) && self.are_linked(state, other))
        };
        if !self.is_up(state) || (self.is_dev() && is_cut_off && is_alone()) {
            return Some(Trouble::Down);
        }
        if !runs(state) {
            return (is_cut_off || leader.is_none()).then_some(Trouble::CutOff);
        }
        let own = condition(state);
        Some(match () {
            () if state.full => Trouble::Full,
            () if state.evidence.log_pending_ms >= STALLED_AFTER_MS => Trouble::Hung,
            () if leader.is_none() => return self.is_split_off(state).then_some(Trouble::CutOff),
            // A new member isn't stalled, although its log stands still while it receives its first snapshot.
            () if state.evidence.is_empty && !is_cut_off => Trouble::FarBehind,
            () if own.is_some_and(|it| it.is_starved) => Trouble::Starved,
            () if is_cut_off => Trouble::CutOff,
            () if self.is_stopped_by_damage(state) => Trouble::Damaged,
            () if state.stalled != 0 => Trouble::Stalled,
            () if self.frame.head.saturating_sub(state.same) > FAR_BEHIND => Trouble::FarBehind,
            () if own.is_some_and(|it| it.service() != Service::Serving) => Trouble::Behind,
            () => return None,
        })
    }

    /// Whether the member can't reach a majority, and at least one of the voters that it can't reach is up.
    fn is_split_off(self, state: &MemberState) -> bool {
        let reachable = self.votes_around(state);
        reachable < self.majority() && reachable < self.votes(|it| self.is_up(it))
    }

    /// Whether the member's own, recent report shows no trouble. Peers can only tell that it is running, even if its
    /// disk is full or hung.
    pub(super) fn is_known_healthy(self, state: &MemberState) -> bool {
        let is_recent = self.is_dev() || self.since(state.evidence.reported) < REPORT_AGE_MS_MAX;
        runs(state) && is_recent && self.trouble(state).is_none()
    }

    pub(super) fn is_damaged(self, state: &MemberState) -> bool {
        let mut alarms = self.frame.alarms.iter();
        let is_named = alarms.any(|it| it.alarm == "CORRUPT" && it.id == state.id);
        is_named || !state.evidence.repairs.state_damage.is_empty()
    }

    fn is_stopped_by_damage(self, state: &MemberState) -> bool {
        self.is_damaged(state)
            && condition(state)
                .is_some_and(|it| matches!(it.service(), Service::CutOff | Service::Starting))
    }

    /// Whether writes are blocked, because too few voters can store new entries or the leader can't apply them. A voter
    /// with a full disk counts as able to store entries, because it uses its disk reserve when the quorum needs it.
    pub(super) fn is_blocked(self) -> bool {
        let stores = |it: &MemberState| {
            matches!(
                self.trouble(it),
                None | Some(Trouble::Full | Trouble::Behind | Trouble::Damaged)
            )
        };
        self.votes(stores) < self.majority()
            || self
                .leader()
                .is_some_and(|it| self.is_stopped_by_damage(it))
    }

    /// How many more voters can fail, whichever they are.
    pub(super) fn spare(self) -> usize {
        self.spare_without(None).unwrap_or(0)
    }

    /// Like `spare`, but without the member `removed`. `None` if there is no quorum even without a failure.
    ///
    /// The cluster survives any `n` failures if `n + 1` voters each reach `n` more voters than a majority needs. At
    /// least one of those voters remains, and it loses at most `n` votes.
    pub(super) fn spare_without(self, removed: Option<NodeId>) -> Option<usize> {
        let stays = |it: &MemberState| Some(it.id) != removed;
        let majority = self.votes(stays) / 2 + 1;
        if planted(Canary::DoctorCountsEveryone) {
            return self.votes(stays).checked_sub(majority);
        }
        let healthy = self.having(|it| it.evidence.votes && stays(it) && self.is_known_healthy(it));
        let reach = |state| {
            healthy
                .iter()
                .filter(|it| self.are_linked(state, it))
                .filter(|it| !loses_large_packets(state, it) && !loses_large_packets(it, state))
                .count()
        };
        let mut votes = Vec::from_iter(healthy.iter().copied().map(reach));
        votes.sort_unstable();
        let survivable = votes
            .iter()
            .rev()
            .enumerate()
            .take_while(|(lost, votes)| **votes >= majority + lost);
        survivable.count().checked_sub(1)
    }

    /// "member", or "voter" if not all members vote.
    pub(super) fn noun(self) -> &'static str {
        match self.votes(|_| true) < self.frame.of.len() {
            true => "voter",
            false => "member",
        }
    }

    /// Such as "2 of 3 members are".
    pub(super) fn share(self, count: usize) -> String {
        let (all, verb) = (self.votes(|_| true), agreeing(count, "is", "are"));
        format!(
            "{count} of {all} {}{} {verb}",
            self.noun(),
            agreeing(all, "", "s")
        )
    }

    pub(super) fn name(self, id: NodeId) -> String {
        let member = self.members.iter().find(|it| it.id == id);
        member.map_or_else(|| HexId(id).to_string(), Member::label)
    }

    pub(super) fn names(self, states: &[&MemberState]) -> String {
        listed(&Vec::from_iter(states.iter().map(|it| self.name(it.id))))
    }

    /// The members' names, and a verb that agrees with them.
    pub(super) fn subject(self, states: &[&MemberState], one: &str, many: &str) -> String {
        format!(
            "{} {}",
            self.names(states),
            agreeing(states.len(), one, many)
        )
    }

    /// Such as "n1's disk is full."
    pub(super) fn disks_are(self, states: &[&MemberState], what: &str) -> String {
        match states.len() {
            1 => format!("{}'s disk is {what}.", self.names(states)),
            _ => format!("The disks on {} are {what}.", self.names(states)),
        }
    }

    pub(super) fn peer_urls(self, states: &[&MemberState]) -> String {
        let members = states
            .iter()
            .filter_map(|state| self.members.iter().find(|it| it.id == state.id));
        listed(&Vec::from_iter(members.flat_map(|it| it.peer_urls.clone())))
    }

    /// A finding without its texts.
    pub(super) fn finding(
        self,
        kind: Kind,
        severity: Severity,
        at_fault: &[&MemberState],
    ) -> Finding {
        Finding {
            kind: kind.name().to_owned(),
            severity,
            members: at_fault.iter().map(|it| self.name(it.id)).collect(),
            ..Finding::default()
        }
    }

    /// Like [`Self::finding`], but as severe as these members' trouble. A slow disk that has stalled its member then
    /// ranks above the stall.
    pub(super) fn fault(self, kind: Kind, at_fault: &[&MemberState]) -> Finding {
        let severity = match at_fault
            .iter()
            .any(|it| it.evidence.votes && self.trouble(it).is_some())
        {
            true if self.is_blocked() => Severity::Critical,
            true => Severity::Degraded,
            false => Severity::Warning,
        };
        self.finding(kind, severity, at_fault)
    }
}
