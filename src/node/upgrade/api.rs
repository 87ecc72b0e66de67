//! [`Upgrade`]: polls the members, and proposes the level that [`plan`](super::plan) chooses.

use super::plan::{Outlook, Polled, View};
use super::status::UpgradeStatus;
use crate::NodeError;
use crate::availability::Availability;
use crate::propose::Writes;
use crate::replica::Replica;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::env::tasks::TaskSet;
use quorate_base::types::NodeId;
use quorate_directory::upgrade_notes::{Notes, UpgradeNotes};
use quorate_proto::peer::{HelloRequest, UpgradeReport};
use quorate_raft::{Links, MemberNode, supported_level};
use quorate_store::mvcc::{FeatureLevel, feature_level};
use quorate_store::state_machine::{Caller, Command};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The pause between two polls starts at `PAUSE_MIN` and doubles up to `PAUSE_MAX`. It starts short because a new
/// cluster's clients wait for the result.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause between polls while the level is held, or waits for its week to pass. Polling must continue, because a
/// member that is rolled back to the previous release doesn't announce that.
const WEEK_PAUSE: Duration = Duration::from_secs(5);
/// How long a member gets to answer a poll that an operator's command has started. The member may have to write its
/// notes first.
const COMMAND_POLL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("cannot store the hold on this member's disk: {0}")]
    Disk(io::Error),
    #[error("the cluster is already at feature level {0}, so there is no upgrade to hold")]
    Complete(FeatureLevel),
    #[error("the hold is not safe yet, because the leader or a majority has not confirmed it (no response from {}); try again", .0.join(", "))]
    Unconfirmed(Vec<String>),
    #[error("cannot finish the upgrade while members run an older release: upgrade {} first", .0.join(", "))]
    Older(Vec<String>),
    #[error("cannot finish the upgrade while members don't respond: start or remove {} first", .0.join(", "))]
    Silent(Vec<String>),
}

pub struct Upgrade {
    replica: Arc<Replica>,
    writes: Arc<Writes>,
    links: Links,
    notes: Arc<UpgradeNotes>,
    /// The other members that answered the last poll.
    reports: Mutex<BTreeMap<NodeId, UpgradeReport>>,
}

impl Upgrade {
    pub(crate) fn start(
        writes: &Arc<Writes>,
        links: &Links,
        notes: &Arc<UpgradeNotes>,
        tasks: &mut TaskSet<()>,
    ) -> Arc<Self> {
        let upgrade = Arc::new(Self {
            replica: writes.reads.replica.clone(),
            writes: writes.clone(),
            links: links.clone(),
            notes: notes.clone(),
            reports: Mutex::default(),
        });
        tasks.spawn(upgrade.clone().run());
        upgrade
    }

    /// Returns once the cluster is at this member's highest level.
    async fn run(self: Arc<Self>) {
        let availability = &self.writes.reads.availability;
        let (mut pause, mut logged) = (PAUSE_MIN, String::new());
        while self.replica.store().level() < supported_level() {
            let serves = availability.now() == Availability::Serving;
            // Add the growing pause to the limit. The election timeout allows for slow links only once a round trip has
            // been measured.
            let time_limit = self.replica.consensus.election_timeout() + pause;
            self.poll(time_limit).await;
            let (is_founder, leads) = (self.notes.is_founder, self.replica.is_leader());
            let proposal = self.with_view(|it| it.proposal(is_founder, leads));
            if let Some(level) = proposal.filter(|_| serves) {
                let deadline = Instant::now() + self.replica.consensus.election_duration() * 4;
                if self.raise(level, deadline).await.is_ok() {
                    tracing::info!(feature_level = level, "enabled feature level");
                    continue;
                }
            }
            let (outlook, status) = self.with_view(|it| (it.outlook(), UpgradeStatus::of(it)));
            if serves && pause == PAUSE_MAX && logged != status.summary {
                tracing::info!(status = status.summary, "the feature level stays");
                logged = status.summary;
            }
            let is_steady = matches!(outlook, Outlook::Held | Outlook::Until(_))
                && status.level >= feature_level::FLOOR;
            tokio::select! {
                biased;
                _ = availability.becomes(|it| it == Availability::Serving), if !serves => pause = PAUSE_MIN,
                () = sleep(if is_steady { WEEK_PAUSE } else { pause }) => {
                    pause = if is_steady { PAUSE_MAX } else { (pause * 2).min(PAUSE_MAX) };
                }
            }
        }
    }

    /// The upgrade's status, as of the last poll.
    pub fn status(&self) -> UpgradeStatus {
        self.with_view(UpgradeStatus::of)
    }

    /// The level that a hold keeps the cluster from rising to. Backups record it, so that a restore keeps the hold.
    pub fn held_level(&self) -> Option<FeatureLevel> {
        let (level, top) = (self.replica.store().level(), supported_level());
        let own = self.notes.get().is_held.then_some(top);
        let inherited = self.notes.was_held.then_some(feature_level::PREVIOUS);
        own.or(inherited).filter(|it| level < *it)
    }

    /// Polls the members, and returns the highest level of each one that responds.
    pub async fn supported_levels(&self) -> BTreeMap<NodeId, FeatureLevel> {
        self.poll(COMMAND_POLL_TIMEOUT).await;
        let reports = self.reports.lock();
        let others = reports.iter().map(|(id, it)| (*id, it.level));
        let own = (self.replica.identity.member_id, supported_level());
        others.chain([own]).collect()
    }

    /// Keeps the level where it is, until [`Self::finish`].
    pub async fn hold(&self, deadline: Instant) -> Result<(), UpgradeError> {
        self.check_incomplete()?;
        let stored = timeout_at(deadline, self.notes.add(Notes::HELD)).await;
        stored
            .map_err(NodeError::from)?
            .map_err(UpgradeError::Disk)?;
        let confirmed = self.supported_levels().await;
        // This command changes nothing, and serves as a barrier: it is applied after any rise that the leader proposed
        // before it heard of the hold.
        self.raise(feature_level::FLOOR, deadline).await?;
        self.check_incomplete()?;
        let raft = self.replica.raft_status();
        let voters = raft.voters.iter().filter(|it| confirmed.contains_key(it));
        let has_leader = raft.leader.is_some_and(|it| confirmed.contains_key(&it));
        match has_leader && voters.count() > raft.voters.len() / 2 {
            true => Ok(()),
            false => Err(UpgradeError::Unconfirmed(self.with_view(|it| it.silent()))),
        }
    }

    /// Raises the level now, if every member supports it.
    pub async fn finish(&self, deadline: Instant) -> Result<(), UpgradeError> {
        // The membership and the level must be current.
        self.writes.reads.barrier(deadline).await?;
        if self.check_incomplete().is_err() {
            return Ok(());
        }
        self.poll(COMMAND_POLL_TIMEOUT).await;
        match self.with_view(|it| (it.older(), it.silent())) {
            (older, _) if !older.is_empty() => return Err(UpgradeError::Older(older)),
            (_, silent) if !silent.is_empty() => return Err(UpgradeError::Silent(silent)),
            _ => self.raise(supported_level(), deadline).await?,
        }
        tracing::info!(feature_level = supported_level(), "enabled feature level");
        Ok(())
    }

    fn check_incomplete(&self) -> Result<(), UpgradeError> {
        match self.replica.store().level() {
            level if level >= supported_level() => Err(UpgradeError::Complete(level)),
            _ => Ok(()),
        }
    }

    /// Raising to the same level twice has no effect, so the caller can retry after an unknown outcome.
    async fn raise(&self, level: FeatureLevel, deadline: Instant) -> Result<(), NodeError> {
        let command = Command::RaiseLevel { level };
        let reply = self.writes.propose(&Caller::Nobody, command, deadline);
        reply.await?.result?;
        // Wait until the new level is applied here, because a member that lags can get the leader's reply first.
        match self.replica.store().level() >= level {
            true => Ok(()),
            false => self.writes.reads.barrier(deadline).await.map(drop),
        }
    }

    /// Exchanges notes with the other members.
    async fn poll(&self, time_limit: Duration) {
        let has_caught_up = self.writes.reads.availability.now() == Availability::Serving;
        let ask = async |(id, member): (NodeId, MemberNode)| {
            let report = timeout(time_limit, self.ask(id, &member)).await;
            Some((id, report.ok()??))
        };
        let reports = join_all(self.replica.others().into_iter().map(ask)).await;
        *self.reports.lock() = reports.into_iter().flatten().collect();
        let now_ms = self.replica.unix_ms();
        let learned = self.with_view(|it| match it.level < it.top {
            true => it.learned(now_ms, has_caught_up),
            false => it.notes,
        });
        // The notes take effect in memory even if the disk fails or hangs, and the next poll writes them again.
        if let Ok(Err(error)) = timeout(time_limit, self.notes.add(learned)).await {
            tracing::debug!(%error, "cannot write the notes of the upgrade");
        }
    }

    async fn ask(&self, id: NodeId, member: &MemberNode) -> Option<UpgradeReport> {
        let mut client = self.links.to(id, member).ok()?.control;
        let report = match client.upgrade(self.notes.report()).await {
            Ok(report) => report.into_inner(),
            // A founder that is still starting can't report yet. If it runs the previous release, the others must not go
            // to a level that it doesn't support. Its `Hello` response includes its level.
            Err(status) if status.source().is_none() && self.may_found() => {
                let hello = client.hello(HelloRequest::default()).await.ok()?;
                let level = hello.into_inner().level;
                return (level < supported_level()).then(|| UpgradeReport {
                    level,
                    now_ms: self.replica.unix_ms(),
                    ..UpgradeReport::default()
                });
            }
            Err(_) => return None,
        };
        if !self.with_view(|it| it.lacks_hold(&report)) {
            return Some(report);
        }
        let hold = UpgradeReport {
            level: report.level,
            is_held: true,
            ..UpgradeReport::default()
        };
        Some(client.upgrade(hold).await.ok()?.into_inner())
    }

    /// Whether this member may skip the week, as a founder of a new cluster.
    fn may_found(&self) -> bool {
        self.notes.is_founder && self.with_view(|it| it.may_be_new())
    }

    fn with_view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        let mut reports = self.reports.lock().clone();
        reports.insert(self.replica.identity.member_id, self.notes.report());
        // Nothing depends on a replica, so one that is gone must not hold the level back. If it returns with an older
        // release, it stops with an error that says so.
        let mut members = self.replica.members();
        members.retain(|it| !it.is_replica || reports.contains_key(&it.id));
        let members = members.into_iter().map(|member| Polled {
            name: member.label(),
            votes: !member.is_learner,
            report: reports.get(&member.id).copied(),
        });
        read(&View {
            level: self.replica.store().level(),
            top: supported_level(),
            notes: self.notes.get(),
            was_held: self.notes.was_held,
            members: &Vec::from_iter(members),
        })
    }
}
