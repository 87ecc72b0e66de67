//! Carries out the steps of an automatic restore. `src/directory/start/restore.rs` decides on them.

mod source;
mod workspace;

pub(super) use workspace::{has_manual_restore, is_empty, is_installed};

use super::Start;
use anyhow::{Context, ensure};
use quorate_archive::ArchiveLine;
use quorate_archive::notices::Notices;
use quorate_base::config::ArchiveSettings;
use quorate_base::telemetry::time_text;
use quorate_base::types::HexId;
use quorate_directory::Deployment;
use quorate_directory::start::{
    Answer, Facts, Peer, Plan, Restore, Status, Tip, start_empty_setting,
};
use source::{Rebuilt, Source};
use workspace::Workspace;

pub(super) struct Restorer<'a> {
    pub source: Source<'a>,
    pub workspace: Workspace,
    /// The timeline of the last tip.
    line: ArchiveLine,
    rebuilt: Option<Rebuilt>,
}

impl<'a> Restorer<'a> {
    pub(super) fn new(start: &'a Start<'a>, archive: &'a ArchiveSettings) -> Self {
        Self {
            source: Source { start, archive },
            workspace: Workspace::new(start),
            line: ArchiveLine::default(),
            rebuilt: None,
        }
    }

    /// Continues with the plan that this or an earlier process has staged, if there is one.
    pub(super) async fn offer(
        &mut self,
        status: Status,
        restore: &mut Restore,
    ) -> anyhow::Result<()> {
        let plan = match restore.status.take() {
            Some(earlier) => earlier.plan,
            None => {
                let stage = "this member has no data: checking the other members and the archive";
                self.source.start.progress.set_stage(stage);
                self.workspace.staged_plan(&status.member).await?
            }
        };
        restore.status = Some(Status { plan, ..status });
        Ok(())
    }

    /// With `--archive-start-empty`, an archive that was never readable counts as empty.
    pub(super) async fn list(&self, facts: &mut Facts<'_>) -> anyhow::Result<()> {
        let has_timelines = match self.source.has_timelines().await {
            Err(error) if !facts.restore.has_seen_timelines => {
                let setting = start_empty_setting(facts.config);
                ensure!(
                    facts.config.archive_start_empty,
                    "{error:#}. If this is a new cluster, {setting} starts it anyway"
                );
                false
            }
            listed => listed?,
        };
        facts.note_timelines(has_timelines);
        if facts.restore.is_archive_empty {
            tracing::warn!(archive = %self.source.archive.url, "the archive is empty, so there is nothing to restore");
        }
        Ok(())
    }

    pub(super) async fn read_tip(&mut self, facts: &mut Facts<'_>) -> anyhow::Result<()> {
        let (line, tip) = self.source.tip().await?;
        self.line = line;
        facts.note_tip(tip);
        Ok(())
    }

    pub(super) async fn rebuild(&mut self, tip: Tip, facts: &mut Facts<'_>) -> anyhow::Result<()> {
        let (line, restore) = (self.line, &mut facts.restore);
        (self.rebuilt, restore.rebuilt) = (None, None);
        tracing::info!(timeline = %line, "no listed member has shown any data; reading the archive");
        let stage = format!("restoring timeline {line} from the archive");
        self.source.start.progress.set_stage(&stage);
        let (rebuilt, mut record) = match self
            .source
            .rebuild(line, tip.clone(), &mut self.workspace)
            .await
        {
            Ok(both) => both,
            Err(error) => return self.workspace.discard().await.and(Err(error)),
        };
        if !Deployment::of(facts.config).has_fixed_list() {
            // A StatefulSet's list is current, so a pod that it names is wanted even if it was once removed.
            record.ids.clear();
            record.notices = Notices::default();
        }
        (restore.rebuilt, restore.record) = (Some((tip, rebuilt.filled.what.point.index)), record);
        (self.rebuilt, facts.failure) = (Some(rebuilt), None);
        Ok(())
    }

    pub(super) async fn probe(&self, restore: &mut Restore) -> anyhow::Result<()> {
        let stage = "checking that no other cluster writes to the archive";
        self.source.start.progress.set_stage(stage);
        restore.probed = Some(self.source.probe().await?);
        Ok(())
    }

    pub(super) async fn pick(
        &mut self,
        members: Vec<Peer>,
        facts: &mut Facts<'_>,
    ) -> anyhow::Result<()> {
        let rebuilt = self.rebuilt.as_ref().context("nothing is rebuilt")?;
        let (point, random) = (
            rebuilt.filled.what.point,
            self.source.start.env.randomness.next_u64(),
        );
        // Only members of 0.2.0 show no list.
        let is_older =
            |it: &Answer| matches!(it, Answer::Empty(status) if status.listed.is_empty());
        let plan = Plan {
            tip: rebuilt.tip.clone(),
            entry: point.index,
            bump: Box::pin(self.source.reserve(point)).await?,
            is_provisional: !facts.answers.iter().any(|it| is_older(&it.1)),
            members,
            token: format!("restored-{random:016x}"),
        };
        self.adopt(plan, &mut facts.restore).await
    }

    /// Stages the plan. The other members learn of it only once it is durable.
    pub(super) async fn adopt(&mut self, plan: Plan, restore: &mut Restore) -> anyhow::Result<()> {
        let status = restore.status.as_mut().context("nothing is offered")?;
        let new_cluster = plan.new_cluster(&status.member)?;
        restore.rebuilt = None;
        let Rebuilt { state, filled, .. } = self.rebuilt.take().context("nothing is rebuilt")?;
        let (cluster, point) = (HexId(new_cluster.cluster), filled.what.point);
        self.source
            .start
            .progress
            .set_stage("checking the restored data");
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
        status.plan = Some(plan);
        Ok(())
    }
}
