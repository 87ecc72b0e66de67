//! One member's steps, from its first question to the installed data.

use super::manual;
use super::plan::{Peer, Plan, Tip};
use super::protocol::{self, Answer, Listed, Status};
use super::roll::{self, Record, Roll};
use super::source::{Rebuilt, Source};
use super::workspace::Workspace;
use crate::start::{Start, empty_start, stateful_set};
use anyhow::{Context, ensure};
use quorate_archive::ArchiveLine;
use quorate_archive::notices::Notices;
use quorate_base::config::ArchiveSettings;
use quorate_base::telemetry::time_text;
use quorate_base::types::{ClusterId, HexId, Revision};
use quorate_directory::{InitialCluster, NewCluster};
use quorate_node::Deployment;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(250);
/// How often a waiting member checks whether the archive or the StatefulSet has changed.
const REFRESH: Duration = Duration::from_secs(10);
/// The pause after a failure of the bucket or the disk. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Members rarely start together, so the log suggests a restore by hand only after a wait this long.
const ADVISE_AFTER: Duration = Duration::from_secs(15);

type Answers = [(Peer, Answer)];

pub(in crate::start) enum Outcome {
    /// The restored data is in place.
    Restored(NewCluster),
    /// A listed member is running in this cluster.
    Running(ClusterId),
    /// The archive has no timeline.
    FirstStart,
}

enum Step {
    Done(Outcome),
    /// Something has changed, so the next round needs no pause.
    Again,
    Wait(String),
    /// Another member is doing its part. If it gets stuck, its own log says so.
    Expect(String),
}

/// The last failure. Until `retry_at`, the member does nothing but poll the other members.
struct Failure {
    cause: String,
    retry_at: Instant,
    pause: Duration,
}

pub(super) struct Attempt<'a> {
    start: &'a Start<'a>,
    source: Source<'a>,
    workspace: Workspace,
    me: Peer,
    status: watch::Sender<Status>,
    record: Record,
    /// The other members' answers in the last round without a plan.
    answers: Vec<(Peer, Answer)>,
    rebuilt: Option<Rebuilt>,
    /// The archive's tip when this member last looked while another one was silent.
    tip_in_doubt: Option<Tip>,
    /// The archive's tip when this member, as the picker, asked whether a cluster still writes to it.
    probed: Option<Tip>,
    failure: Option<Failure>,
    archive_checked: Option<Instant>,
    has_seen_timelines: bool,
}

impl<'a> Attempt<'a> {
    /// Continues with the plan that an earlier process has staged, if there is one.
    pub(super) async fn resume(
        start: &'a Start<'a>,
        archive: &'a ArchiveSettings,
        initial: &InitialCluster,
    ) -> anyhow::Result<Self> {
        let me = Peer {
            name: initial.name.clone(),
            urls: initial.own_urls()?.to_vec(),
        };
        let mut workspace = Workspace::new(start);
        let plan = workspace.staged_plan(&me).await?;
        let status = watch::Sender::new(Status {
            member: me.clone(),
            archive: archive.url.to_string(),
            plan,
            listed: listed_in(initial)?,
        });
        Ok(Self {
            start,
            source: Source { start, archive },
            workspace,
            me,
            status,
            record: Record::default(),
            answers: Vec::new(),
            rebuilt: None,
            tip_in_doubt: None,
            probed: None,
            failure: None,
            archive_checked: None,
            has_seen_timelines: false,
        })
    }

    pub(super) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    pub(super) async fn run(mut self) -> anyhow::Result<Outcome> {
        let (start, mut listed_at) = (self.start, Instant::now());
        let stage = "this member has no data: checking the other members and the archive";
        start.progress.set_stage(stage);
        let mut stuck_since = Instant::now();
        loop {
            self.workspace.check_empty().await?;
            let (began, plan) = (Instant::now(), self.status.borrow().plan.clone());
            let step = match plan {
                None => Box::pin(self.find_plan()).await,
                Some(plan) => Box::pin(self.follow(&plan)).await,
            };
            let cause = match step {
                Ok(Step::Done(Outcome::Restored(cluster))) => {
                    self.workspace.install().await?;
                    return Ok(Outcome::Restored(cluster));
                }
                Ok(Step::Done(outcome)) => {
                    self.workspace.discard().await?;
                    return Ok(outcome);
                }
                Ok(Step::Again) => {
                    stuck_since = Instant::now();
                    continue;
                }
                Ok(Step::Expect(cause)) => {
                    stuck_since = Instant::now();
                    cause
                }
                Ok(Step::Wait(cause)) => cause,
                Err(error) => self.note_failure(&error, began.elapsed()),
            };
            if let Some(set) = Deployment::of(start.config).stateful_set()
                && listed_at.elapsed() >= REFRESH
            {
                let (initial, _) = Box::pin(stateful_set::arrive(start, set, None)).await?;
                let listed = listed_in(&initial)?;
                self.status.send_modify(|status| status.listed = listed);
                listed_at = Instant::now();
            }
            let plan = self.status.borrow().plan.clone();
            let members = plan.map_or_else(|| self.roll().members, |plan| plan.members);
            let advice = manual::advice(start.config, self.source.archive, &self.me, &members);
            let stage = format!("waiting to restore the archive: {cause}");
            let is_stuck = self.recent_failure().is_some() || stuck_since.elapsed() >= ADVISE_AFTER;
            start
                .progress
                .set_unlogged(if is_stuck { "" } else { advice.as_str() });
            start.progress.set_stage_with_advice(&stage, &advice);
            sleep(PAUSE).await;
        }
    }

    fn note_failure(&mut self, error: &anyhow::Error, took: Duration) -> String {
        let cause = format!("{error:#}");
        let last = self.failure.as_ref().map(|failure| failure.pause);
        let pause = last.map_or(RETRY_MIN, |last| (last * 2).min(RETRY_MAX));
        self.failure = Some(Failure {
            cause: cause.clone(),
            // A long download that keeps failing must not run nonstop.
            retry_at: Instant::now() + pause.max(took / 4),
            pause,
        });
        self.archive_checked = None;
        cause
    }

    fn recent_failure(&self) -> Option<Step> {
        let failure = self.failure.as_ref()?;
        (Instant::now() < failure.retry_at).then(|| Step::Wait(failure.cause.clone()))
    }

    /// Whether it is time to read the bucket again. If so, the interval restarts.
    fn take_turn(&mut self) -> bool {
        let is_due = (self.archive_checked).is_none_or(|checked| checked.elapsed() >= REFRESH);
        if is_due {
            self.archive_checked = Some(Instant::now());
        }
        is_due
    }

    /// Asks each of the other `peers` once.
    async fn ask(&self, peers: &[Peer], decisive: &[Peer]) -> Vec<(Peer, Answer)> {
        let mut others = Vec::new();
        for peer in peers {
            if !peer.is(&self.me) && !peer.is_among(&others) {
                others.push(peer.clone());
            }
        }
        let archive = self.source.archive.url.to_string();
        Box::pin(protocol::ask_all(self.start, &archive, others, decisive)).await
    }

    fn has_fixed_list(&self) -> bool {
        Deployment::of(self.start.config).has_fixed_list()
    }

    fn roll(&self) -> Roll {
        roll::call(&self.record, &self.status.borrow(), &self.answers)
    }

    /// Asks the members of the roll. Returns this member's cluster, if that is running.
    async fn ask_everyone(&mut self) -> Option<ClusterId> {
        let roll = self.roll();
        self.answers = self.ask(&roll.asked, &roll.decisive).await;
        let [(peer, Answer::Running(cluster))] = &self.answers[..] else {
            return None;
        };
        if self.has_fixed_list() && self.record.voters.is_empty() && peer.is_among(&roll.decisive) {
            // A removed member's machine may serve another cluster by now.
            self.record.notices = self.source.notices_if_quick().await;
        }
        peer.is_among(&self.roll().decisive).then_some(*cluster)
    }

    /// With `--archive-start-empty`, an archive that was never readable counts as empty.
    async fn has_timelines(&self) -> anyhow::Result<bool> {
        let config = self.start.config;
        match self.source.has_timelines().await {
            Err(error) if !self.has_seen_timelines => {
                let setting = empty_start::setting(config);
                ensure!(
                    config.archive_start_empty,
                    "{error:#}. If this is a new cluster, {setting} starts it anyway"
                );
                Ok(false)
            }
            listed => listed,
        }
    }

    /// One round of a member that holds no plan.
    async fn find_plan(&mut self) -> anyhow::Result<Step> {
        if let Some(cluster) = self.ask_everyone().await {
            return Ok(Step::Done(Outcome::Running(cluster)));
        }
        let Roll {
            members, answers, ..
        } = self.roll();
        if let Some(wait) = self.recent_failure() {
            return Ok(wait);
        }
        let (offered, is_due) = (offered_plan(&answers), self.take_turn());
        if offered.is_none() && is_due && !self.has_timelines().await? {
            // An unmounted network share also looks like an empty archive.
            ensure!(
                !self.has_seen_timelines,
                "the archive's timelines have disappeared: restart this member if you deleted them to start empty"
            );
            tracing::warn!(archive = %self.source.archive.url, "the archive is empty, so there is nothing to restore");
            return Ok(Step::Done(Outcome::FirstStart));
        }
        self.has_seen_timelines = true;
        if let Some(snapshot) = self.start.snapshot {
            return Ok(Step::Wait(format!(
                "both the archive and the snapshot {} have data: turn off startFromSnapshot or the automatic restore",
                snapshot.display()
            )));
        }
        let planned = offered.as_ref().map(|plan| plan.new_cluster(&self.me));
        let planned = planned.transpose()?.map(|planned| planned.cluster);
        if let Some(doubts) = doubts(&answers, planned) {
            let has_read = is_due
                && Box::pin(self.read_in_doubt())
                    .await
                    .context(doubts.clone())?;
            return Ok(if has_read {
                Step::Again
            } else {
                Step::Wait(doubts)
            });
        }
        let picker = self.rebuilt.as_ref().and(self.record.voters.first());
        if offered.is_none() && self.probed.is_none() && picker.is_some_and(|it| it.is(&self.me)) {
            let stage = "checking that no other cluster writes to the archive";
            self.start.progress.set_stage(stage);
            self.probed = Some(Box::pin(self.source.probe()).await?);
            return Ok(Step::Again);
        }
        let awaited = picker.filter(|picker| offered.is_none() && !picker.is(&self.me));
        let wait =
            awaited.map(|picker| format!("{picker} has not picked the entry yet (see its log)"));
        if let Some(wait) = wait.clone().filter(|_| !is_due) {
            return Ok(Step::Expect(wait));
        }
        // Read after everyone has answered, so that no member can have written to the archive since.
        let (line, tip) = self.source.tip().await?;
        ensure!(
            offered.is_some() || self.probed.as_ref().is_none_or(|probed| *probed == tip),
            "timeline {line} has changed although all members are empty, so a cluster with the same peer URLs may \
             be running elsewhere (if none is, restart this member)"
        );
        if self.rebuilt.as_ref().is_none_or(|it| it.tip != tip) {
            Box::pin(self.rebuild(line, tip)).await?;
            return Ok(Step::Again);
        }
        match wait {
            Some(wait) => Ok(Step::Expect(wait)),
            None => self.stage(offered, members).await,
        }
    }

    /// Reads the archive although not everyone is empty, because only the archive shows which of them were removed.
    /// Returns whether it has.
    async fn read_in_doubt(&mut self) -> anyhow::Result<bool> {
        let Roll {
            answers, decisive, ..
        } = self.roll();
        let has_data = |(peer, answer): &(Peer, Answer)| {
            peer.is_among(&decisive) && matches!(answer, Answer::Starting(_) | Answer::Running(_))
        };
        if !self.has_fixed_list() || answers.iter().any(has_data) {
            return Ok(false);
        }
        let (line, tip) = self.source.tip().await?;
        // Don't chase a cluster that is still uploading.
        let is_still = self.tip_in_doubt.replace(tip.clone()).as_ref() == Some(&tip);
        let is_needed = (self.rebuilt.as_ref()).is_none_or(|it| it.tip != tip && is_still);
        if is_needed {
            self.rebuild(line, tip).await?;
        }
        Ok(is_needed)
    }

    async fn rebuild(&mut self, line: ArchiveLine, tip: Tip) -> anyhow::Result<()> {
        self.rebuilt = None;
        tracing::info!(timeline = %line, "no listed member has shown any data; reading the archive");
        let stage = format!("restoring timeline {line} from the archive");
        self.start.progress.set_stage(&stage);
        match self.source.rebuild(line, tip, &mut self.workspace).await {
            Ok((rebuilt, record)) => (self.rebuilt, self.record) = (Some(rebuilt), record),
            Err(error) => return self.workspace.discard().await.and(Err(error)),
        }
        self.failure = None;
        if !self.has_fixed_list() {
            // A StatefulSet's list is current, so a pod that it names is wanted even if it was once removed.
            self.record.ids.clear();
            self.record.notices = Notices::default();
        }
        Ok(())
    }

    /// Stages the offered plan, or a new one if there is none.
    async fn stage(&mut self, offered: Option<Plan>, members: Vec<Peer>) -> anyhow::Result<Step> {
        let rebuilt = self.rebuilt.as_ref().context("nothing is rebuilt")?;
        let plan = match offered {
            Some(plan) => plan,
            None => {
                let bump = Box::pin(self.source.reserve(rebuilt.filled.what.point)).await?;
                self.pick(rebuilt, members, bump)
            }
        };
        ensure!(
            (&plan.tip, plan.entry) == (&rebuilt.tip, rebuilt.filled.what.point.index)
                && (self.record.voters.iter()).all(|voter| voter.is_among(&plan.members)),
            "another member has restored entry {} of timeline {}, which is not the archive's newest state",
            plan.entry,
            plan.tip.timeline
        );
        let new_cluster = plan.new_cluster(&self.me)?;
        let cluster = HexId(new_cluster.cluster);
        let Rebuilt { state, filled, .. } = self.rebuilt.take().context("nothing is rebuilt")?;
        let point = filled.what.point;
        self.start.progress.set_stage("checking the restored data");
        let revision = (self.workspace.stage(&plan, new_cluster, state, filled)).await?;
        tracing::info!(
            timeline = plan.tip.timeline,
            entry = plan.entry,
            archived_revision = point.revision,
            as_of = %time_text(point.unix_ms),
            revision,
            %cluster,
            "restored the archive; waiting for the other members to do the same"
        );
        self.status.send_modify(|status| status.plan = Some(plan));
        Ok(Step::Again)
    }

    fn pick(&self, rebuilt: &Rebuilt, members: Vec<Peer>, bump: Revision) -> Plan {
        let (env, point) = (self.start.env, rebuilt.filled.what.point);
        let random = env.randomness.next_u64();
        Plan {
            tip: rebuilt.tip.clone(),
            entry: point.index,
            bump,
            members,
            token: format!("restored-{random:016x}"),
        }
    }

    /// One round of a member that holds a plan.
    async fn follow(&mut self, plan: &Plan) -> anyhow::Result<Step> {
        let new_cluster = plan.new_cluster(&self.me)?;
        let answers = self.ask(&plan.members, &plan.members).await;
        if let [(_, Answer::Running(cluster))] = &answers[..] {
            return match *cluster == new_cluster.cluster {
                true => Ok(Step::Done(Outcome::Restored(new_cluster))),
                false => self.drop_plan("another cluster is running").await,
            };
        }
        let is_replaced = answers.iter().any(|(peer, answer)| {
            plan.is_picked_by(peer) && answer.plan().is_some_and(|theirs| theirs != plan)
        });
        if is_replaced {
            return self.drop_plan("the first voter has started over").await;
        }
        if let Some(doubts) = doubts(&answers, Some(new_cluster.cluster)) {
            return Ok(Step::Wait(doubts));
        }
        let late = answers.iter().find_map(|(peer, answer)| {
            (matches!(answer, Answer::Empty(_)) && answer.plan() != Some(plan))
                .then(|| format!("{peer} has not finished its restore"))
        });
        // The plan can be dropped only while all members are still empty. Once one has installed its data, the plan is
        // final.
        if are_all_empty(&answers) && (late.is_none() || self.take_turn()) {
            if let Some(wait) = self.recent_failure() {
                return Ok(wait);
            }
            if self.source.tip().await?.1 != plan.tip {
                // The planned cluster may have started since the last answers, and changed the archive itself. So ask
                // the members again before dropping the plan.
                return match are_all_empty(&self.ask(&plan.members, &plan.members).await) {
                    true => self.drop_plan("the archive has changed").await,
                    false => Ok(Step::Again),
                };
            }
        }
        Ok(late.map_or(Step::Done(Outcome::Restored(new_cluster)), Step::Expect))
    }

    async fn drop_plan(&mut self, reason: &str) -> anyhow::Result<Step> {
        tracing::warn!(reason, "discarding the restored data");
        self.status.send_modify(|status| status.plan = None);
        self.workspace.discard().await?;
        Ok(Step::Again)
    }
}

fn listed_in(initial: &InitialCluster) -> anyhow::Result<Vec<Listed>> {
    let founders = NewCluster::of(initial)?.members.into_iter();
    let listed = founders.map(|(id, member)| Listed {
        peer: Peer {
            name: member.name,
            urls: member.peer_urls,
        },
        id,
    });
    Ok(listed.collect())
}

fn are_all_empty(answers: &Answers) -> bool {
    (answers.iter()).all(|(_, answer)| matches!(answer, Answer::Empty(_)))
}

/// One of the plans that the members hold. A plan is preferred if the member that picked it still holds it.
fn offered_plan(answers: &Answers) -> Option<Plan> {
    let held = answers.iter();
    let held = held.filter_map(|(peer, answer)| Some((peer, answer.plan()?)));
    let (_, plan) = held.max_by_key(|(peer, plan)| plan.is_picked_by(peer))?;
    Some(plan.clone())
}

/// Describes the members that are neither empty nor starting the `planned` cluster.
fn doubts(answers: &Answers, planned: Option<ClusterId>) -> Option<String> {
    let doubts = answers.iter().filter_map(|(peer, answer)| match answer {
        Answer::Empty(_) => None,
        Answer::Starting(cluster) if Some(*cluster) == planned => None,
        Answer::Starting(cluster) => Some(format!(
            "{peer} is starting cluster {} (it has data, or lacks --archive-auto-restore)",
            HexId(*cluster)
        )),
        Answer::Running(cluster) => {
            Some(format!("{peer} has data from cluster {}", HexId(*cluster)))
        }
        Answer::Silent(why) => Some(format!("{peer} has not confirmed that it is empty ({why})")),
    });
    let doubts = Vec::from_iter(doubts);
    (!doubts.is_empty()).then(|| doubts.join("; "))
}
