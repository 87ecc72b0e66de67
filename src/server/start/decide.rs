//! The loop of a start. [`quorate_directory::start::decide`] says what to ask, when to wait and what to stage.
//!
//! The loop runs until the member restarts or may cast its first vote. [`quorate_node::run`] does the rest: it checks
//! that no restored cluster has replaced this member's cluster, and starts Raft.

use super::ask::{PATH, TAKEOVER_PATH, TIMEOUT};
use super::auto_restore::{self, Restorer};
use super::consensus_task::ConsensusTask;
use super::context::Start;
use super::from_etcd::{self, Takeover};
use super::stateful_set::{self, Others};
use super::{discovery, empty_start, join, newcomer, revocations};
use anyhow::{Context, bail, ensure};
use futures_util::StreamExt;
use quorate_base::config::{Archive, ClusterState, Config};
use quorate_base::env::Env;
use quorate_base::env::tasks::TaskSet;
use quorate_base::layout::Layout;
use quorate_base::types::{ClusterId, HexId, NodeId, Revision};
use quorate_directory::data_dir::{self, Contents};
use quorate_directory::staging::Staging;
use quorate_directory::start::{
    self, Answer, Directory, Facts, Move, Peer, Question, Seen, Stage, StartMode, Step, Wait,
    override_of,
};
use quorate_directory::{
    Deployment, InitialCluster, NewCluster, check_nothing_is_misplaced, restore,
};
use quorate_node::{Candidate, PeerPort};
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause between two rounds of questions to the other members, while the archive is checked.
const ARCHIVE_PAUSE: Duration = Duration::from_millis(250);
const NO_CANDIDATE: &str = "this member has no ID yet";

/// An error that a later round can recover from. Any other error ends the start.
type Failure = Option<anyhow::Error>;

pub(crate) struct Starter<'a> {
    start: &'a Start<'a>,
    port: &'a PeerPort,
    began: Instant,
    facts: Facts<'a>,
    was_empty: bool,
    restorer: Option<Restorer<'a>>,
    takeover: Option<Takeover<'a>>,
    pods: Option<Others>,
    archive: Option<watch::Receiver<Seen>>,
    candidate: Option<Candidate>,
    /// The task that has opened the data directory. The caller must end it, however the loop has ended.
    pub(crate) raft: Option<ConsensusTask>,
    /// The peer URLs of the members that are to be asked for their revocations once consensus runs.
    pub(crate) founders: Vec<Vec<String>>,
}

impl<'a> Starter<'a> {
    pub(crate) fn new(start: &'a Start<'a>, port: &'a PeerPort) -> anyhow::Result<Self> {
        let (directory, was_empty) = inspect(start)?;
        let restorer = match &start.config.archive {
            Archive::To(archive) => Some(Restorer::new(start, archive)),
            _ => None,
        };
        Ok(Self {
            start,
            port,
            began: Instant::now(),
            facts: Facts::new(start.config, start.snapshot, directory),
            was_empty,
            restorer,
            takeover: None,
            pods: None,
            archive: None,
            candidate: None,
            raft: None,
            founders: Vec::new(),
        })
    }

    /// Returns once [`Self::raft`] needs no further decision. Work that must outlast the start goes into `late`.
    pub(crate) async fn run(&mut self, late: &mut TaskSet<()>) -> anyhow::Result<()> {
        self.show();
        loop {
            self.facts.now = self.began.elapsed();
            let step = start::decide(&self.facts);
            let ends_round = !matches!(step, Step::Ask(_));
            let failure = match step {
                Step::Ask(question) => Box::pin(self.ask(question)).await?,
                Step::Stage(stage) => Box::pin(self.stage(stage)).await?,
                Step::Wait(wait) => self.wait(wait).await,
                Step::Open(mode) => match Box::pin(self.open(mode, late)).await? {
                    true => None,
                    false => return Ok(()),
                },
                Step::Vote => {
                    self.candidate.take().context(NO_CANDIDATE)?.confirm().await;
                    return Ok(());
                }
                Step::Yield(refused) => Box::pin(self.give_way(refused)).await?,
                Step::Fail(error) => bail!(error),
            };
            self.show();
            self.facts.now = self.began.elapsed();
            if let Some(error) = &failure {
                self.facts.note_failure(format!("{error:#}"));
            }
            if ends_round || failure.is_some() {
                self.check_still_empty().await?;
                self.facts.next_round();
                (self.archive).take_if(|_| self.facts.pass.checking_since.is_none());
            }
        }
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
                if self.pods.is_none() {
                    (start.progress)
                        .set_stage("asking Kubernetes and the other pods about the cluster");
                }
                let pods = self.pods.take().map_or_else(|| Others::of(start), Ok)?;
                facts.pass.set = Some(self.pods.insert(pods).ask(start.config, joins_as).await);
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
            Question::Confirmations => {
                let candidate = self.candidate.as_mut().context(NO_CANDIDATE)?;
                candidate.next_reply().await;
                (facts.candidacy, facts.round.has_answers) = (Some(candidate.candidacy()), true);
            }
            Question::LateClaim => {
                let candidate = self.candidate.as_ref().context(NO_CANDIDATE)?;
                (facts.candidacy, facts.round.has_late_claim) =
                    (Some(candidate.claim_late().await?), true);
            }
        }
        Ok(None)
    }

    async fn ask_peers(&mut self, peers: Vec<Peer>, decisive: &[Peer]) {
        let limit = match self.facts.directory.contents {
            Contents::Member { .. } => stateful_set::call_timeout(self.start.config),
            _ => TIMEOUT,
        };
        let path = if self.takeover.is_some() {
            TAKEOVER_PATH
        } else {
            PATH
        };
        let (mut asked, mut answers) = (self.start.asker.ask_all(peers, path, limit), Vec::new());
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
            let mut asked = start.asker.ask_all(peers, PATH, TIMEOUT);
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
                (facts.restore.status.iter_mut()).for_each(|it| it.plan = None);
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
                discard_snapshot(start).await?;
                facts.start_over();
                return self.inspect_again();
            }
            Stage::Candidate(step) => return self.take_part(step).await,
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

    async fn take_part(&mut self, step: Move) -> anyhow::Result<Failure> {
        let candidate = self.candidate.as_mut().context(NO_CANDIDATE)?;
        candidate.take(step).await?;
        self.facts.candidacy = Some(candidate.candidacy());
        self.next_pass();
        Ok(None)
    }

    fn next_pass(&mut self) {
        self.facts.now = self.began.elapsed();
        self.facts.next_pass();
    }

    async fn wait(&mut self, wait: Wait) -> Failure {
        if !wait.reason.is_empty() {
            let progress = self.start.progress;
            progress.set_unlogged(if wait.is_early { &wait.advice } else { "" });
            progress.set_stage_with_advice(&wait.reason, &wait.advice);
        }
        sleep(wait.pause).await;
        self.facts.restore.has_progressed |= wait.is_expected;
        if wait.ends_pass {
            self.next_pass();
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

    /// Hands the data directory to the consensus task. Returns whether the member is a candidate.
    async fn open(&mut self, mode: StartMode, late: &mut TaskSet<()>) -> anyhow::Result<bool> {
        let (start, (cluster, node)) = (self.start, mode.identity());
        if !self.facts.directory.has_restored && !matches!(mode, StartMode::Join(_)) {
            warn_of_ignored_flags(start.config, cluster, node);
        }
        self.clean_up().await?;
        if std::mem::take(&mut self.was_empty) {
            let contents = Contents::of(&start.config.data_dir, start.env.disk.as_ref())?;
            ensure!(matches!(contents, Contents::Nothing { .. }), self.filled());
        }
        // Release their locks and threads.
        (self.restorer, self.takeover, self.pods, self.archive) = (None, None, None, None);
        self.port.show(Answer::Starting(cluster), None);
        self.founders =
            Box::pin(revocations::inherit(start, &mode, start.certificates, late)).await?;
        let is_new = mode.needed().is_some();
        let raft = self
            .raft
            .insert(ConsensusTask::start(start, mode, self.port.clone())?);
        if is_new {
            self.candidate = (&mut raft.candidate).await.ok();
            self.facts.candidacy = self.candidate.as_ref().map(Candidate::candidacy);
            self.next_pass();
        }
        Ok(self.candidate.is_some())
    }

    /// Closes the data directory, and starts over with another pod's refusal as the only fact.
    async fn give_way(&mut self, refused: String) -> anyhow::Result<Failure> {
        self.candidate = None;
        let ended = self.raft.as_mut().context(NO_CANDIDATE)?.end().await;
        self.raft = None;
        ended?;
        tracing::info!(%refused, "another pod already has a cluster; asking to join it");
        *self = Self::new(self.start, self.port)?;
        self.facts.refusal = Some(refused);
        Ok(None)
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

async fn discard_snapshot(start: &Start<'_>) -> anyhow::Result<()> {
    tracing::info!("discarding the restored snapshot, because the cluster is already running");
    let (dir, disk) = (&start.config.data_dir, &start.env.disk);
    // If the process is killed after the rename, the next start discards it as an unfinished restore.
    disk.rename(&Layout::Member.under(dir), &Layout::Restoring.under(dir))?;
    disk.sync_dir(dir)?;
    discard_staged(start).await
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
