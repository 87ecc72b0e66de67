//! The leader's side of a membership change. Changes are checked against the rules and run one at a time, each as one
//! log entry. The leader also promotes added voters once they have caught up.

use super::hand_over::hand_over;
use super::rules::{Reconfiguration, Refused, Rules, Situation};
use quorate_base::canary::{Canary, planted};
use quorate_base::env::Clock;
use quorate_base::mark::reached;
use quorate_base::types::{HexId, NodeId, Position};
use quorate_base::witness::{self, Fact};
use quorate_raft::{
    ChangeFailure, Consensus, EffectiveMembership, LostVote, Member, MemberNode, MembershipChange,
    Role, Status,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

/// How often the leader checks whether an added voter has caught up.
const TICK: Duration = Duration::from_millis(100);
/// A member counts as caught up if it lacks at most this many entries. They take only a moment to send, so the cluster
/// doesn't stall if it needs the new vote immediately.
const CAUGHT_UP_ENTRIES: u64 = 1000;
/// How long the leader waits for a promotion or a swap of its own before it checks again.
const OWN_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time that members get to answer before a change of the voters. It covers a heavily loaded machine, and leaves
/// time for the refusal within etcdctl's five seconds.
const ROLL_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an addition waits for the snapshot that its member can start from.
const SNAPSHOT_WAIT: Duration = Duration::from_millis(500);

/// The outcome of a change.
#[derive(Debug)]
pub(super) enum Attempt {
    /// All members after the change, and the position of its log entry.
    Changed(Vec<Member>, Position),
    Refused(Refused),
    /// Not executed, for example because this member is not the leader. Safe to retry.
    NotTaken,
    /// Not executed. The change is valid but takes this member's vote, so it handed over leadership for its successor to
    /// execute it.
    HandedOver,
    /// The change may or may not take effect.
    Unknown,
}

/// Why the leader makes a change.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Request,
    /// The leader has found the member silent or failed.
    Silence,
    /// For a removal: this newcomer gets the member's role, in the same entry.
    Successor(NodeId, MemberNode),
}

/// Executes membership changes. Every member has one, but only the leader's does anything. Cheap to clone.
#[derive(Clone)]
pub struct Reconfigurer {
    pub(super) consensus: Consensus,
    pub(super) me: NodeId,
    rules: Rules,
    pub(super) clock: Arc<dyn Clock>,
    one_at_a_time: Arc<Mutex<()>>,
}

impl Reconfigurer {
    pub(crate) fn new(
        consensus: Consensus,
        me: NodeId,
        rules: Rules,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            consensus,
            me,
            rules,
            clock,
            one_at_a_time: Arc::default(),
        }
    }

    /// Executes a change, if this member leads and the rules allow it.
    pub(super) async fn execute(
        &self,
        change: Reconfiguration,
        vetted: bool,
        deadline: Instant,
    ) -> Attempt {
        self.run(change, vetted, Cause::Request, deadline).await
    }

    /// Gives the vote of the failed voter `old` to the replica `new`.
    pub(super) async fn replace(&self, old: NodeId, new: NodeId) -> Attempt {
        let deadline =
            Instant::now() + OWN_CHANGE_TIMEOUT.max(self.consensus.election_duration() * 4);
        self.run(
            Reconfiguration::Swap { old, new },
            false,
            Cause::Silence,
            deadline,
        )
        .await
    }

    pub(super) async fn run(
        &self,
        change: Reconfiguration,
        vetted: bool,
        cause: Cause,
        deadline: Instant,
    ) -> Attempt {
        let is_automatic = cause == Cause::Silence;
        let skips_calls = is_automatic && planted(Canary::SwapSkipsRollCall);
        let Ok(_turn) = timeout_at(deadline, self.one_at_a_time.lock()).await else {
            return Attempt::NotTaken;
        };
        if !skips_calls && timeout_at(deadline, self.leads_and_is_current()).await != Ok(true) {
            return Attempt::NotTaken;
        }
        let seen = self.consensus.effective_membership();
        // Don't judge against a membership that isn't applied yet. It could still be lost, so no refusal may depend on
        // it.
        if seen.at.map_or(0, |at| at.index) > *self.consensus.applied().borrow() {
            return Attempt::NotTaken;
        }
        if let Err(attempt) = self.check(&change, vetted, &cause) {
            return attempt;
        }
        if matches!(
            change,
            Reconfiguration::Add { .. } | Reconfiguration::AddReplica { .. }
        ) || matches!(cause, Cause::Successor(..))
        {
            // If this fails, the newcomer replays the log, which is only slower.
            timeout(SNAPSHOT_WAIT, self.consensus.prepare_for_newcomer())
                .await
                .ok();
        }
        if !skips_calls
            && let called = timeout_at(deadline, self.call_roll(&change, &seen.membership)).await
            && let Err(attempt) = called.unwrap_or(Err(Attempt::NotTaken))
        {
            return attempt;
        }
        if change.leaver() == Some(self.me) {
            hand_over(&self.consensus).await;
            return Attempt::HandedOver;
        }
        if let Reconfiguration::Remove { id } = change
            && timeout_at(
                deadline,
                self.record_reason(id, is_automatic, &seen.membership),
            )
            .await
                != Ok(true)
        {
            return Attempt::NotTaken;
        }
        self.write(change, cause, seen, deadline).await
    }

    /// Writes the entry of a change that has passed all checks against `seen`.
    async fn write(
        &self,
        change: Reconfiguration,
        cause: Cause,
        seen: EffectiveMembership,
        deadline: Instant,
    ) -> Attempt {
        let is_automatic = cause == Cause::Silence;
        let what = match (&change, cause) {
            (Reconfiguration::Remove { id }, Cause::Successor(new, member)) => {
                MembershipChange::Replace(*id, new, member)
            }
            _ => self.to_raft_change(&change, &seen.membership, is_automatic),
        };
        let to = match &what {
            MembershipChange::Swap(_, lost) => Some(self.consensus.name_of(lost.to)),
            _ => None,
        };
        if to.is_some() {
            reached("vote-swapping");
        }
        let (verb, id, peer_urls) = describe(&change);
        if is_automatic && let Reconfiguration::Swap { old: member, .. } = change {
            witness::note(Fact::Demoting { member });
        }
        // Look up the name now, because it is no longer known after a removal.
        let name = Some(self.consensus.name_of(id)).filter(|name| !name.is_empty());
        let changed = self.consensus.change_membership(seen, what);
        match timeout_at(deadline, changed).await {
            Ok(Ok(at)) => {
                reached("membership-changed");
                if to.is_some() {
                    reached("vote-swapped");
                }
                tracing::info!(change = verb, member = %HexId(id), name, to, peer_urls, "membership changed");
                Attempt::Changed(self.consensus.members(), at)
            }
            Ok(Err(ChangeFailure::Rejected)) => Attempt::NotTaken,
            Ok(Err(ChangeFailure::Unknown)) | Err(_) => Attempt::Unknown,
        }
    }

    /// Records in the log whether the removal of `id` is only for its silence. Returns whether the removal can follow.
    async fn record_reason(
        &self,
        id: NodeId,
        has_lapsed: bool,
        now: &quorate_raft::Membership,
    ) -> bool {
        let is_replica = now.get_node(&id).is_some_and(|it| it.is_replica);
        // An interrupted attempt can have left the other reason in the state, or on its way there.
        let is_marked = self.consensus.store().load().members().has_lapsed(id);
        match is_replica {
            // It has got a vote since the leader chose it.
            false if has_lapsed => false,
            false if !is_marked => true,
            _ => self.consensus.mark_lapsed(id, has_lapsed).await,
        }
    }

    fn check(&self, change: &Reconfiguration, vetted: bool, cause: &Cause) -> Result<(), Attempt> {
        let check = |now: &Situation<'_>| {
            change.check_level(self.consensus.store().load().level())?;
            if let (Some(old), Cause::Successor(..)) = (change.leaver(), cause) {
                now.keeps_two_voters(old)?;
            }
            self.rules.check(change, now, vetted)
        };
        let Err(refused) = self.judge(check) else {
            return Ok(());
        };
        // Tools remove the old member as soon as the new one serves, which can be just before its promotion.
        let status = self.consensus.status();
        let mut added = status.added_voters();
        let is_early = added.any(|it| self.is_ready_to_vote(&status, it));
        Err(match is_early && change.leaver().is_some() {
            true => Attempt::NotTaken,
            false => Attempt::Refused(refused),
        })
    }

    /// Asks the members that the change depends on. Fails with the change's outcome if too few answer.
    async fn call_roll(
        &self,
        change: &Reconfiguration,
        membership: &quorate_raft::Membership,
    ) -> Result<(), Attempt> {
        let voters = membership.voter_ids().collect();
        let limit = ROLL_CALL_TIMEOUT.max(self.consensus.election_timeout());
        // Ask the replica first, so that the voters' answers are as recent as possible.
        if let Reconfiguration::Swap { new, .. } = *change
            && !self.consensus.is_followed_by([new].into(), 1, limit).await
        {
            return Err(Attempt::Refused(Refused::ReplicaNotReady));
        }
        let Some(call) = self.judge(|now| self.rules.roll_call(change, voters, now)) else {
            return Ok(());
        };
        if self
            .consensus
            .is_followed_by(call.asked, call.needed, limit)
            .await
        {
            return Ok(());
        }
        // If the members follow a new leader, that one decides.
        Err(match self.leads_and_is_current().await {
            true => Attempt::Refused(call.refusal),
            false => Attempt::NotTaken,
        })
    }

    /// Whether a majority of the voters is healthy.
    pub(super) fn has_healthy_majority(&self) -> bool {
        self.judge(|now| now.has_healthy_majority())
    }

    fn judge<T>(&self, judge: impl FnOnce(&Situation<'_>) -> T) -> T {
        let status = self.consensus.status();
        judge(&Situation {
            members: &self.consensus.members(),
            me: self.me,
            connected_for: &|node| self.consensus.peers().connected_for(node),
            // Skip this member, because the query would add it to its own peer table, and so to the peer metrics.
            has_hung_disk: &|node| node != self.me && self.consensus.has_hung_disk(node),
            is_ready: &|node| is_ready(&status, node),
            can_vote: &|node| self.is_fit_spare(&status, node),
            added_voters: &Vec::from_iter(status.added_voters()),
        })
    }

    /// Confirms with a quorum that this member leads, then waits until it has applied everything that was acknowledged.
    pub(super) async fn leads_and_is_current(&self) -> bool {
        let Ok(position) = self.consensus.read_index().await else {
            return false;
        };
        let mut applied = self.consensus.applied();
        let reached = applied.wait_for(|applied| *applied >= position.index);
        reached.await.is_ok()
    }

    /// Runs until it is dropped. While this member leads, it promotes added voters that are ready.
    pub(crate) async fn promote_when_ready(self) {
        let mut leaders = self.consensus.leader_watch();
        loop {
            self.consensus.ticker().tick(TICK).await;
            leaders.hint();
            let status = self.consensus.status();
            if status.role != Role::Leader || status.added_voters().next().is_none() {
                leaders.changed(Duration::MAX).await;
                continue;
            }
            let Some(node) = status
                .added_voters()
                .find(|it| self.is_ready_to_vote(&status, *it))
            else {
                continue;
            };
            let _turn = self.one_at_a_time.lock().await;
            let seen = self.consensus.effective_membership();
            // An earlier change may have removed or demoted it.
            if !seen.membership.get_node(&node).is_some_and(|it| it.votes) {
                continue;
            }
            let promoted = self
                .consensus
                .change_membership(seen, MembershipChange::Promote(node));
            let until = Instant::now() + OWN_CHANGE_TIMEOUT;
            if let Ok(Ok(at)) = timeout_at(until, promoted).await {
                reached("added-voter-promoted");
                let name = self.consensus.name_of(node);
                tracing::info!(member = %HexId(node), name, %at, "new member has caught up and is now a voter");
            }
        }
    }

    /// Whether a member has claimed its id, responds, can write, and has caught up.
    fn is_ready_to_vote(&self, status: &Status, node: NodeId) -> bool {
        let last = status.last_log_index.unwrap_or(0);
        let matched = status.matched.get(&node).copied().flatten();
        self.consensus
            .store()
            .load()
            .members()
            .claim(node)
            .is_some()
            && self.consensus.peers().is_responding(node)
            && !self.consensus.has_hung_disk(node)
            && matched.is_some_and(|at| last.saturating_sub(at.index) <= CAUGHT_UP_ENTRIES)
    }

    /// Whether a member is ready to vote, and shows no sign that it will fail soon.
    pub(super) fn is_fit_spare(&self, status: &Status, node: NodeId) -> bool {
        let (consensus, peers) = (&self.consensus, self.consensus.peers());
        self.is_ready_to_vote(status, node)
            && self.runs_consensus(node)
            && peers.has_disk_space(node)
            && !peers.is_stopping(node)
            && !consensus.knows_damage(node)
            && !consensus.has_unusable_state(node)
    }

    /// A member that is starting responds too, but sends no report.
    pub(super) fn runs_consensus(&self, node: NodeId) -> bool {
        self.consensus.write_delay_of(node).is_some()
    }

    /// Translates a client's change into Raft's.
    fn to_raft_change(
        &self,
        change: &Reconfiguration,
        now: &quorate_raft::Membership,
        is_automatic: bool,
    ) -> MembershipChange {
        let at_urls = |peer_urls: &[String], rest| MemberNode {
            peer_urls: peer_urls.to_vec(),
            ..rest
        };
        match change {
            Reconfiguration::Add {
                id,
                peer_urls,
                is_learner,
            } => {
                let mut member = at_urls(peer_urls, MemberNode::default());
                member.votes = !is_learner;
                MembershipChange::Add(*id, member)
            }
            Reconfiguration::AddReplica { id, peer_urls } => {
                let mut member = at_urls(peer_urls, MemberNode::default());
                member.is_replica = true;
                MembershipChange::Add(*id, member)
            }
            Reconfiguration::Remove { id } => MembershipChange::Remove(*id),
            Reconfiguration::Update { id, peer_urls } => {
                let before = now.get_node(id).cloned().unwrap_or_default();
                MembershipChange::Update(*id, at_urls(peer_urls, before))
            }
            Reconfiguration::Promote { id } => MembershipChange::Promote(*id),
            Reconfiguration::Demote { id } => MembershipChange::Demote(*id),
            Reconfiguration::Swap { old, new } => {
                let lost = LostVote {
                    to: *new,
                    at_ms: self.clock.unix_ms(),
                    is_automatic,
                };
                MembershipChange::Swap(*old, lost)
            }
        }
    }
}

/// etcd's criterion: the member has at least 90% of the leader's log.
fn is_ready(status: &Status, node: NodeId) -> bool {
    let matched = status.matched.get(&node).copied().flatten();
    let matched = matched.map_or(0, |at| u128::from(at.index));
    matched * 10 >= u128::from(status.last_log_index.unwrap_or(0)) * 9
}

/// The fields for a change's log message: its kind, its member, and the new peer URLs, if any.
fn describe(change: &Reconfiguration) -> (&'static str, NodeId, Option<String>) {
    match change {
        Reconfiguration::Add {
            id,
            peer_urls,
            is_learner,
        } => {
            let verb = if *is_learner { "add-learner" } else { "add" };
            (verb, *id, Some(peer_urls.join(",")))
        }
        Reconfiguration::Remove { id } => ("remove", *id, None),
        Reconfiguration::Update { id, peer_urls } => ("update", *id, Some(peer_urls.join(","))),
        Reconfiguration::Promote { id } => ("promote", *id, None),
        Reconfiguration::AddReplica { id, peer_urls } => {
            ("add-replica", *id, Some(peer_urls.join(",")))
        }
        Reconfiguration::Demote { id } => ("demote", *id, None),
        Reconfiguration::Swap { old, .. } => ("swap", *old, None),
    }
}
