//! The loop of a start. [`quorate_directory::start::decide`] says what to ask, when to wait and what to stage.
//!
//! [`quorate_node::run`] carries out the result: it checks that no other directory has this member's ID and that no
//! restored cluster has replaced this member's cluster, and then starts Raft.

use super::ask::{TIMEOUT, ask_all};
use super::auto_restore::{self, Restorer};
use super::from_etcd::{self, Takeover};
use super::stateful_set::{self, Arrival};
use super::{Start, discovery, empty_start, join, newcomer};
use anyhow::{Context, bail, ensure};
use futures_util::StreamExt;
use quorate_base::config::{Archive, ClusterState, Config};
use quorate_base::env::Env;
use quorate_base::layout::Layout;
use quorate_base::types::{ClusterId, HexId, NodeId, Revision};
use quorate_directory::data_dir::{self, Contents};
use quorate_directory::staging::Staging;
use quorate_directory::start::{
    self, Answer, Directory, Facts, Peer, Question, Seen, Stage, Step, Wait, override_of,
};
use quorate_directory::{
    Deployment, InitialCluster, NewCluster, check_nothing_is_misplaced, restore,
};
use quorate_node::{ClusterExists, PeerPort, StartMode};
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause between two rounds of questions to the other members, while the archive is checked.
const ARCHIVE_PAUSE: Duration = Duration::from_millis(250);

/// Decides how the member starts, and puts its initial data in place. `refused` is another pod's rejection of the cluster
/// that this pod has just tried to found.
pub async fn decide(
    start: &Start<'_>,
    port: &PeerPort,
    refused: Option<ClusterExists>,
) -> anyhow::Result<StartMode> {
    let (mut starter, began) = (Starter::new(start, port)?, Instant::now());
    if let Some(refused) = refused {
        tracing::info!(%refused, "another pod already has a cluster; asking to join it");
        starter.facts.refusal = Some(refused.to_string());
    }
    loop {
        starter.facts.now = began.elapsed();
        let step = start::decide(&starter.facts);
        let ends_round = !matches!(step, Step::Ask(_));
        let failure = match step {
            Step::Ask(question) => Box::pin(starter.ask(question)).await?,
            Step::Stage(stage) => Box::pin(starter.stage(stage)).await?,
            Step::Wait(wait) => starter.wait(wait, began).await,
            Step::Restart(cluster, node) => return starter.restart(cluster, node),
            Step::Found(new) => return starter.found(new, StartMode::Bootstrap).await,
            Step::FoundWithMajority(new) => {
                return starter.found(new, StartMode::RestoredByHand).await;
            }
            Step::Join(joining) => {
                return starter
                    .finish(joining.cluster, StartMode::Join(joining))
                    .await;
            }
            Step::Fail(error) => bail!(error),
        };
        starter.show();
        starter.facts.now = began.elapsed();
        if let Some(error) = &failure {
            starter.facts.note_failure(format!("{error:#}"));
        }
        if ends_round || failure.is_some() {
            starter.check_still_empty().await?;
            starter.facts.next_round();
            (starter.archive).take_if(|_| starter.facts.pass.checking_since.is_none());
        }
    }
}

/// An error that a later round can recover from. Any other error ends the start.
type Failure = Option<anyhow::Error>;

struct Starter<'a> {
    start: &'a Start<'a>,
    port: &'a PeerPort,
    facts: Facts<'a>,
    was_empty: bool,
    restorer: Option<Restorer<'a>>,
    takeover: Option<Takeover<'a>>,
    arrival: Option<Arrival>,
    archive: Option<watch::Receiver<Seen>>,
}

impl<'a> Starter<'a> {
    fn new(start: &'a Start<'a>, port: &'a PeerPort) -> anyhow::Result<Self> {
        let (directory, was_empty) = inspect(start)?;
        let restorer = match &start.config.archive {
            Archive::To(archive) => Some(Restorer::new(start, archive)),
            _ => None,
        };
        let starter = Self {
            start,
            port,
            facts: Facts::new(start.config, start.snapshot, directory),
            was_empty,
            restorer,
            takeover: None,
            arrival: None,
            archive: None,
        };
        port.show(starter.facts.answer(), None);
        Ok(starter)
    }

    fn show(&mut self) {
        self.facts.etcd = self.takeover.as_ref().map(|it| it.status);
        (self.port).show(
            self.facts.answer(),
            self.takeover.as_ref().map(Takeover::pages),
        );
    }

    async fn ask(&mut self, question: Question) -> anyhow::Result<Failure> {
        let (start, facts) = (self.start, &mut self.facts);
        let restorer = self.restorer.as_mut().context("there is no archive");
        match question {
            Question::Discovery => {
                let discovery = start
                    .config
                    .discovery
                    .as_ref()
                    .context("there is no discovery")?;
                facts.pass.discovered = Some(discovery::find(start, discovery).await?);
            }
            Question::Set(joins_as) => {
                let arrival = self
                    .arrival
                    .take()
                    .map_or_else(|| Arrival::new(start), Ok)?;
                facts.pass.set = Some(
                    self.arrival
                        .insert(arrival)
                        .ask(start.config, joins_as)
                        .await,
                );
            }
            Question::Entry(incarnation) => {
                if facts.pass.began.is_zero() {
                    start.progress.set_stage("looking for the cluster");
                }
                facts.pass.entry = Some(newcomer::ask(start, incarnation).await?);
            }
            Question::Misplaced => {
                let checked =
                    check_nothing_is_misplaced(start.env.disk.as_ref(), &start.config.data_dir);
                facts.pass.misplaced = Some(checked.map_err(|it| it.to_string()));
            }
            Question::Peers { peers, decisive } => self.ask_peers(peers, &decisive).await,
            Question::Roster(initial) => join::find_cluster(start, &initial, facts).await,
            Question::Notices => {
                if let Some(notices) = restorer?.source.notices_if_quick().await {
                    facts.restore.record.notices = notices;
                }
                facts.round.has_notices = true;
            }
            Question::Timelines => return Ok(Box::pin(restorer?.list(facts)).await.err()),
            Question::Tip => return Ok(Box::pin(restorer?.read_tip(facts)).await.err()),
            Question::Archive(peers) => self.ask_archive(peers).await?,
            Question::Etcd(new_cluster) => {
                self.takeover = Some(Takeover::open(start, new_cluster).await?);
            }
        }
        Ok(None)
    }

    async fn ask_peers(&mut self, peers: Vec<Peer>, decisive: &[Peer]) {
        let limit = match self.facts.directory.contents {
            Contents::Member { .. } => stateful_set::call_timeout(self.start.config),
            _ => TIMEOUT,
        };
        let (mut asked, mut answers) = (
            ask_all(self.start, peers, self.takeover.is_some(), limit),
            Vec::new(),
        );
        while let Some((peer, answer)) = asked.next().await {
            if let Some(takeover) = &self.takeover {
                takeover.admit(&peer, &answer);
            }
            let is_decisive = answer.running().is_some() && peer.is_among(decisive);
            answers.push((peer, answer));
            if is_decisive {
                break;
            }
        }
        answers.sort_by(|one, other| one.0.urls.cmp(&other.0.urls));
        self.facts.note_answers(answers);
    }

    /// Doesn't wait for silent members once the archive has news.
    async fn ask_archive(&mut self, peers: Vec<Peer>) -> anyhow::Result<()> {
        let (start, facts) = (self.start, &mut self.facts);
        let seen = match (self.archive.take(), &start.config.archive) {
            (Some(seen), _) => seen,
            (_, Archive::To(archive)) => {
                (start.progress).set_stage("checking that the archive is empty and writable");
                (facts.pass.checking_since, facts.answers) = (Some(facts.now), Vec::new());
                empty_start::watch_archive(start, archive, override_of(facts))?
            }
            _ => bail!("there is no archive"),
        };
        let seen = self.archive.insert(seen);
        let asked = async {
            let mut asked = ask_all(start, peers, false, TIMEOUT);
            while let Some((peer, answer)) = asked.next().await {
                facts.answers.retain(|it| it.0 != peer);
                facts.answers.push((peer, answer));
            }
            sleep(ARCHIVE_PAUSE).await;
        };
        tokio::select! {
            biased;
            Ok(()) = seen.changed() => {}
            () = asked => {}
        }
        facts.round.archive = Some(seen.borrow_and_update().clone());
        Ok(())
    }

    async fn stage(&mut self, stage: Stage) -> anyhow::Result<Failure> {
        let (start, facts) = (self.start, &mut self.facts);
        let restorer = self.restorer.as_mut().context("there is no archive");
        let takeover = self.takeover.as_mut().context("there is no takeover");
        let is_progress = !matches!(stage, Stage::BackOff(_));
        let done = match stage {
            Stage::Offer(status) => {
                restorer?.offer(*status, &mut facts.restore).await?;
                Ok(())
            }
            Stage::Rebuild(tip) => Box::pin(restorer?.rebuild(tip, facts)).await,
            Stage::Probe => Box::pin(restorer?.probe(&mut facts.restore)).await,
            Stage::Pick(members) => Box::pin(restorer?.pick(members, facts)).await,
            Stage::Adopt(plan) => Box::pin(restorer?.adopt(*plan, &mut facts.restore)).await,
            Stage::BackOff(cause) => Err(anyhow::Error::msg(cause)),
            Stage::DropPlan(reason) => {
                tracing::warn!(reason, "discarding the restored data");
                facts
                    .restore
                    .status
                    .iter_mut()
                    .for_each(|it| it.plan = None);
                self.port.show(facts.answer(), None);
                restorer?.workspace.discard().await
            }
            Stage::Convert => {
                takeover?.convert().await?;
                Ok(())
            }
            Stage::Copy(newest, origin) => {
                let takeover = takeover?;
                takeover.withdraw();
                self.port
                    .show(Answer::Etcd(takeover.status), Some(takeover.pages()));
                takeover.copy(&newest, origin).await
            }
            Stage::InstallRestore => {
                restorer?.workspace.install().await?;
                return self.inspect_again();
            }
            Stage::InstallEtcd => {
                takeover?.install()?;
                return self.inspect_again();
            }
            Stage::Snapshot(new_cluster, archived) => {
                self.clean_up().await?;
                restore_snapshot(start, new_cluster, archived).await?;
                return self.inspect_again();
            }
            Stage::DiscardUnfinished => {
                discard_staged(start).await?;
                return self.inspect_again();
            }
            Stage::DiscardSnapshot => {
                tracing::info!(
                    "discarding the restored snapshot, because the cluster is already running"
                );
                let (dir, disk) = (&start.config.data_dir, &start.env.disk);
                // If the process is killed after the rename, the next start discards it as an unfinished restore.
                disk.rename(&Layout::Member.under(dir), &Layout::Restoring.under(dir))?;
                disk.sync_dir(dir)?;
                discard_staged(start).await?;
                facts.start_over();
                return self.inspect_again();
            }
            Stage::StartOver => {
                let is_alone = facts.answers.iter().all(|it| it.1.running().is_none());
                if let Some(refused) = facts.refusal.as_ref().filter(|_| is_alone) {
                    tracing::warn!(%refused, "no other pod is a running member yet; starting over");
                }
                facts.start_over();
                Ok(())
            }
        };
        facts.restore.has_progressed |= is_progress && done.is_ok();
        Ok(done.err())
    }

    async fn wait(&mut self, wait: Wait, began: Instant) -> Failure {
        if !wait.reason.is_empty() {
            let progress = self.start.progress;
            progress.set_unlogged(if wait.is_early { &wait.advice } else { "" });
            progress.set_stage_with_advice(&wait.reason, &wait.advice);
        }
        sleep(wait.pause).await;
        self.facts.restore.has_progressed |= wait.is_expected;
        if wait.ends_pass {
            self.facts.now = began.elapsed();
            self.facts.next_pass();
        }
        None
    }

    fn inspect_again(&mut self) -> anyhow::Result<Failure> {
        (self.facts.directory, self.was_empty) = inspect(self.start)?;
        Ok(None)
    }

    /// Fails if an operator has restored into the directory meanwhile.
    async fn check_still_empty(&self) -> anyhow::Result<()> {
        let (disk, dir) = (
            self.start.env.disk.clone(),
            self.start.config.data_dir.clone(),
        );
        let is_empty = move || auto_restore::is_empty(disk.as_ref(), &dir);
        ensure!(
            !self.was_empty || self.start.worker.run(is_empty).await??,
            self.filled()
        );
        Ok(())
    }

    fn filled(&self) -> String {
        let shown = self.start.config.data_dir.display();
        format!(
            "data directory {shown} is no longer empty: start this member again to use its data"
        )
    }

    /// Removes what an automatic restore has staged in vain.
    async fn clean_up(&mut self) -> anyhow::Result<()> {
        match &mut self.restorer {
            Some(restorer) if self.facts.directory.can_restore => {
                restorer.workspace.discard().await
            }
            _ => Ok(()),
        }
    }

    fn restart(&self, cluster: ClusterId, node: NodeId) -> anyhow::Result<StartMode> {
        if !self.facts.directory.has_restored {
            warn_of_ignored_flags(self.start.config, cluster, node);
        }
        let pods = stateful_set::check_before_forcing(self.start, cluster)?;
        self.port.show(Answer::Starting(cluster), None);
        Ok(StartMode::Restart {
            cluster,
            node,
            pods,
        })
    }

    async fn found(
        &mut self,
        new: NewCluster,
        mode: fn(NewCluster) -> StartMode,
    ) -> anyhow::Result<StartMode> {
        if !self.facts.directory.has_restored {
            warn_of_ignored_flags(self.start.config, new.cluster, new.node);
        }
        self.finish(new.cluster, mode(new)).await
    }

    async fn finish(&mut self, cluster: ClusterId, mode: StartMode) -> anyhow::Result<StartMode> {
        self.clean_up().await?;
        let contents = Contents::of(&self.start.config.data_dir, self.start.env.disk.as_ref())?;
        ensure!(
            !self.was_empty || matches!(contents, Contents::Nothing { .. }),
            self.filled()
        );
        self.port.show(Answer::Starting(cluster), None);
        Ok(mode)
    }
}

/// Completes the renames that an earlier process left undone, and reads the data directory. Also returns whether it is
/// empty.
fn inspect(start: &Start<'_>) -> anyhow::Result<(Directory, bool)> {
    let (config, disk) = (start.config, start.env.disk.as_ref());
    let dir = &config.data_dir;
    from_etcd::finish_take_over(dir, start.env)
        .with_context(|| format!("cannot use data directory {}", dir.display()))?;
    data_dir::put_removed_aside(dir, disk, Deployment::of(config).clears_removed_data())?;
    let contents = Contents::of(dir, disk)?;
    let has_nothing = matches!(
        contents,
        Contents::Nothing { .. } | Contents::UnfinishedRestore
    );
    let is_empty = has_nothing && auto_restore::is_empty(disk, dir)?;
    let may_restore = config.archive_auto_restore && matches!(config.archive, Archive::To(_));
    let identity = data_dir::read_identity(disk, &Layout::Member.under(dir))?;
    let directory = Directory {
        can_restore: may_restore && is_empty && !auto_restore::has_manual_restore(disk, dir)?,
        has_restored: auto_restore::is_installed(disk, dir),
        is_from_etcd: identity.is_some_and(|it| it.etcd_log_end.is_some()),
        is_newcomer: has_nothing && !newcomer::contacts(start).is_empty(),
        lower_pods: match contents {
            Contents::Member { .. } => stateful_set::lower_pods(config)?,
            _ => Vec::new(),
        },
        contents,
    };
    Ok((directory, is_empty))
}

async fn discard_staged(start: &Start<'_>) -> anyhow::Result<()> {
    let staging = Staging::open(&start.config.data_dir, start.env)?;
    Ok(start.worker.run(move || staging.discard()).await??)
}

async fn restore_snapshot(
    start: &Start<'_>,
    new: NewCluster,
    archived: Revision,
) -> anyhow::Result<()> {
    let backup = start.snapshot.context("there is no snapshot")?;
    let (file, dir) = (backup.to_owned(), start.config.data_dir.clone());
    let (env, keeps) = (start.env.clone(), start.keeps_revisions);
    let mut report = start.reporter("restoring the snapshot");
    let job = move || restore::at_start((&file, &dir), &new, archived, keeps, &env, &mut report);
    let revision = (start.worker.run(job).await?).context("cannot restore the snapshot")?;
    tracing::info!(revision, backup = %backup.display(), "restored");
    Ok(())
}

/// Warns if the initial cluster flags don't match the member's data. That is not an error, because the flags become
/// outdated as members are added and removed.
fn warn_of_ignored_flags(config: &Config, cluster: ClusterId, node: NodeId) {
    let flags = InitialCluster::of(config);
    let are_used = config.initial_cluster_state == ClusterState::New
        && config.discovery.is_none()
        && Deployment::of(config).has_fixed_list()
        && !flags.is_default();
    let agree =
        NewCluster::of(&flags).is_ok_and(|flags| (flags.cluster, flags.node) == (cluster, node));
    if are_used && !agree {
        tracing::warn!(
            member = %HexId(node),
            cluster = %HexId(cluster),
            "--initial-cluster, --initial-cluster-token and --initial-advertise-peer-urls do not match the data directory \
             and do not change the membership; their URLs only help to find members that have moved"
        );
    }
}

/// Whether the data directory already holds a member. An unusable directory counts too, so that startup reports what is
/// wrong with it.
pub fn has_member(data_dir: &Path) -> bool {
    matches!(
        Contents::of(data_dir, Env::real().disk.as_ref()),
        Ok(Contents::Member { .. } | Contents::Restored(Some(_))) | Err(_)
    )
}
