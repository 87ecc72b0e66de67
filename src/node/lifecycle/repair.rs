//! A start that repairs the member's files instead of running consensus. `raft/repair` decides how.

use super::damage::Journal;
use super::end::Ended;
use super::force_new_cluster::{self, Others};
use super::peer_port::PeerPort;
use super::peers::{Listening, Peers};
use super::progress::Progress;
use super::startup::Startup;
use super::state::{open_snapshots, state_dir};
use super::{archive_repair, divergence, new_address};
use crate::conflict;
use anyhow::{Context, ensure};
use quorate_base::canary::{Canary, planted};
use quorate_base::config::Config;
use quorate_base::env::disk::is_damage;
use quorate_base::env::{Env, Worker};
use quorate_base::layout::Layout;
use quorate_base::mark::reached;
use quorate_base::memory::Budget;
use quorate_directory::data_dir::DataDir;
use quorate_directory::own_history;
use quorate_raft::{LAPSED, Member, Mender, REMOVED, RepairOutcome, Survey, others_have_quorum};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The longest pause after a failed repair attempt. The pause doubles with each failure, because every attempt to copy
/// a peer's state makes that peer flush its state to disk.
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// After this long, a member whose damaged state still opens stops waiting for silent members, and resumes with the
/// damage. The scrubber starts another repair when they return.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The pause before a member resumes with unrepaired damage, because its next write may hit the damage again at once.
const CARRY_ON_PAUSE: Duration = Duration::from_secs(1);
/// How long a repair waits for peers before it tries the archive. Copying from a peer is faster, and a peer that
/// doesn't respond might still be starting.
const ARCHIVE_AFTER: Duration = Duration::from_secs(2);
/// If a repair attempt runs this long, assume it is copying data, and stop showing why the last attempt was blocked.
const COPYING_AFTER: Duration = Duration::from_secs(6);
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LAST_JOB_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct Repair<'a> {
    pub(super) config: &'a Config,
    pub(super) env: &'a Env,
    pub(super) data_dir: DataDir,
    pub(super) peers: &'a Peers,
    pub(super) startup: &'a Startup,
    pub(super) journal: &'a Journal,
    pub(super) progress: &'a Progress,
}

impl Repair<'_> {
    pub(super) async fn run(mut self, peer_port: PeerPort) -> anyhow::Result<Ended> {
        let mut stop = self.startup.halt.clone();
        let snapshots = open_snapshots(self.env, &self.data_dir.member_dir)?;
        let mut port = self.peers.listen(
            self.config,
            self.env,
            peer_port,
            &snapshots,
            None,
            mpsc::channel(1).0,
        )?;
        let again = Ended::StartAgain("its repair has ended".to_owned());
        let outcome = tokio::select! {
            done = Box::pin(self.repair(&port, snapshots.worker())) => done.map(|()| again),
            _ = stop.wait_for(|stop| *stop) => Ok(Ended::Stopped),
        };
        port.tasks.shutdown().await;
        // Release the directory's lock on the worker, after its earlier jobs, which may still be using the files.
        let data_dir = self.data_dir;
        timeout(
            LAST_JOB_TIMEOUT,
            snapshots.worker().run(move || drop(data_dir)),
        )
        .await
        .ok();
        outcome
    }

    async fn repair(&mut self, port: &Listening, worker: &Worker) -> anyhow::Result<()> {
        let cause = self.data_dir.identity.damage.clone().unwrap_or_default();
        self.show(port, &cause, None);
        let (mut mender, found) = self.survey(port, worker).await?;
        let damage = found.as_deref().unwrap_or(&cause);
        self.back_off(port, damage).await;
        // A crash or a failed copy can leave a diverged state in place. In that case `is_repair` is false: the member
        // only tidies up its files, and afterward compares its state with its peers' again.
        let is_repair = cause != divergence::DAMAGE || self.replace_diverged(&mut mender).await;
        let (begun, mut failure_pause, mut accepts_loss) = (Instant::now(), RETRY_PAUSE, false);
        let mut about_archive = String::new();
        loop {
            if mender.membership().is_none() {
                port.locator.find_members(&self.startup.likely_peers).await;
            }
            let outcome = self.attempt(&mut mender, begun, port, damage).await;
            let have_peers_failed = match outcome {
                Ok(RepairOutcome::NoBetterState) => true,
                Ok(RepairOutcome::Waiting(_)) => begun.elapsed() >= ARCHIVE_AFTER || accepts_loss,
                _ => false,
            };
            let is_waiting = matches!(outcome, Ok(RepairOutcome::Waiting(_)));
            if have_peers_failed
                && self
                    .try_archive(&mut mender, port, is_waiting, &mut about_archive)
                    .await
            {
                continue;
            }
            match outcome {
                Ok(RepairOutcome::Repaired(_)) if !is_repair && found.is_none() => {
                    break self.progress.count_repair();
                }
                Ok(RepairOutcome::Repaired(donors)) => break self.note_repaired(damage, &donors),
                Ok(RepairOutcome::NoBetterState) => {
                    self.note_no_copy(damage);
                    break sleep(CARRY_ON_PAUSE).await;
                }
                Ok(RepairOutcome::Removed(rejoin_at)) => {
                    return self.note_removal(rejoin_at);
                }
                Ok(RepairOutcome::Waiting(_)) if accepts_loss => {
                    break self.accept_loss(&mut mender, damage).await?;
                }
                Ok(RepairOutcome::Waiting(reason)) => {
                    accepts_loss = self.is_forced(&mender).await?;
                    if !accepts_loss {
                        let obstacle = reason + &about_archive + &self.about_conflict(&mender);
                        self.show(port, damage, Some(&obstacle));
                        reached("repair-waits");
                        if planted(Canary::RepairNeverResumes) {
                            std::future::pending::<()>().await;
                        }
                        sleep(RETRY_PAUSE).await;
                    }
                }
                Err(error) => {
                    reached("repair-attempt-failed");
                    port.service.donor().status.lock().progress = 0;
                    self.show(
                        port,
                        damage,
                        Some(&self.journal.shorten(&error.to_string())),
                    );
                    if self.pause_unless_needed(failure_pause).await {
                        failure_pause = FAILURE_PAUSE_MAX.min(2 * failure_pause);
                    }
                    // This member's own files have changed since the survey.
                    if is_damage(&error) || error.kind() == ErrorKind::NotFound {
                        tracing::warn!(%error, "cannot read this member's own files, so the repair starts over");
                        self.progress.count_repair();
                        return Ok(());
                    }
                }
            }
        }
        reached("repair-ends");
        self.data_dir
            .mark_damaged(None)
            .context("cannot record the end of the repair")
    }

    async fn attempt(
        &self,
        mender: &mut Mender,
        begun: Instant,
        port: &Listening,
        damage: &str,
    ) -> std::io::Result<RepairOutcome> {
        let mut attempt = std::pin::pin!(mender.attempt(begun.elapsed() >= SILENCE_MAX));
        if let Ok(outcome) = timeout(COPYING_AFTER, &mut attempt).await {
            return outcome;
        }
        self.show(port, damage, None);
        attempt.await
    }

    /// Returns whether the state was replaced.
    async fn replace_diverged(&self, mender: &mut Mender) -> bool {
        let Some(majority) = self.progress.take_majority() else {
            return false;
        };
        let (begun, aside) = (
            Instant::now(),
            self.data_dir.member_dir.join(Layout::Diverged),
        );
        let mut has_failed = false;
        loop {
            match mender
                .replace_diverged_state(&majority, aside.clone())
                .await
            {
                Ok(true) => return true,
                Ok(false) if begun.elapsed() < SILENCE_MAX => sleep(RETRY_PAUSE).await,
                Ok(false) => break,
                Err(error) => {
                    tracing::warn!(%error, "cannot replace this member's diverged state");
                    // Try once more, because the second transfer tolerates a slow link.
                    if std::mem::replace(&mut has_failed, true) {
                        break;
                    }
                }
            }
        }
        false
    }

    /// Returns whether the member has taken the archive's state, or `is_waiting` for peers that can help by now. If the archive
    /// has failed, `obstacle` says why.
    async fn try_archive(
        &self,
        mender: &mut Mender,
        port: &Listening,
        is_waiting: bool,
        obstacle: &mut String,
    ) -> bool {
        let archive = archive_repair::source(self.config, self.startup);
        let Some(archive) =
            archive.filter(|_| mender.lacks_only_data() && self.progress.is_archive_due())
        else {
            return false;
        };
        let begun = Instant::now();
        let mut taken = tokio::select! {
            biased;
            checked = archive(self.peers.links.me(), None) => checked,
            () = Box::pin(mender.until_peers_can_help()), if is_waiting => return true,
        };
        if taken.is_ok() {
            // The download shows how far it has got in the stage's text.
            let (status, mut stage) = (&port.service.donor().status, self.progress.follow());
            let mut download = Box::pin(mender.take_archived_state(&archive));
            taken = loop {
                tokio::select! {
                    biased;
                    done = &mut download => break done,
                    Ok(()) = stage.changed() => status.advance(),
                }
            };
            self.progress.note_download(taken.is_ok());
        }
        self.progress.note_archive(taken.is_ok(), begun.elapsed());
        if let Err(error) = &taken {
            tracing::warn!(%error, "cannot repair this member from the archive");
            port.service.donor().status.lock().progress = 0;
            *obstacle = format!(
                "; the archive can't help: {}",
                self.journal.shorten(&error.to_string())
            );
        }
        taken.is_ok()
    }

    /// A member that was removed only for its silence starts again, and joins at `rejoin_at`.
    fn note_removal(&mut self, rejoin_at: Vec<String>) -> anyhow::Result<()> {
        let has_lapsed = !rejoin_at.is_empty();
        self.data_dir.mark_removed(rejoin_at)?;
        ensure!(has_lapsed, "{REMOVED}");
        tracing::warn!("{LAPSED}");
        Ok(())
    }

    fn note_no_copy(&self, damage: &str) {
        reached("repair-finds-no-copy");
        tracing::error!(
            damage,
            "this member cannot get an intact state, so it serves what it can still read"
        );
        self.journal.set_unrepaired(damage);
        self.progress.set_lacks_copy(true);
    }

    fn note_repaired(&mut self, damage: &str, donors: &[String]) {
        let source = match donors {
            [] => "its own files".to_owned(),
            donors => donors.join(" and "),
        };
        self.progress.count_repair();
        self.journal.set_unrepaired("");
        self.progress.set_lacks_copy(false);
        self.journal.record_repair(damage, &source);
        self.data_dir.identity.lost = None;
    }

    async fn accept_loss(&mut self, mender: &mut Mender, damage: &str) -> anyhow::Result<()> {
        self.data_dir.mark_lost(damage)?;
        let last_entry = mender.accept_loss().await?.map(|it| it.index);
        tracing::error!(
            damage,
            last_entry,
            "--force-new-cluster: dropped the log from its damage on; any later writes are lost"
        );
        Ok(())
    }

    /// Pauses for `pause`. Returns false if the pause ended early, because the other members have no quorum without
    /// this one.
    async fn pause_unless_needed(&self, pause: Duration) -> bool {
        let needed = async {
            sleep(QUORUM_CHECK_INTERVAL).await;
            while others_have_quorum(&self.peers.links).await {
                sleep(QUORUM_CHECK_INTERVAL).await;
            }
        };
        timeout(pause, Box::pin(needed)).await.is_err()
    }

    /// Waits out the pause between repairs, but only while the other members have a quorum without this one.
    async fn back_off(&self, port: &Listening, damage: &str) {
        while let Some(left) = self.progress.repair_pause() {
            let reason = format!(
                "its files keep getting damaged, so it pauses for {} s or until it is restarted; replace the disk",
                left.as_secs() + 1
            );
            self.show(port, damage, Some(&reason));
            sleep(left.min(QUORUM_CHECK_INTERVAL)).await;
            if !others_have_quorum(&self.peers.links).await {
                break;
            }
        }
        self.show(port, damage, None);
    }

    /// Verifies the member's files, and returns a mender for them along with the damage found.
    async fn survey(
        &mut self,
        port: &Listening,
        worker: &Worker,
    ) -> anyhow::Result<(Mender, Option<String>)> {
        let (dir, disk) = (self.data_dir.member_dir.clone(), self.env.disk.clone());
        let (log_dir, has_lost_end) =
            (dir.join(Layout::Log), self.data_dir.identity.lost.is_some());
        let status = port.service.donor().status.clone();
        let survey = worker.run(move || {
            let survey = Survey::for_repair(&dir, &disk, has_lost_end, &status)?;
            std::io::Result::Ok((
                own_history::surveyed_history(disk.as_ref(), &dir, &survey),
                survey,
            ))
        });
        let (account, survey) = survey.await?.context("cannot verify this member's files")?;
        self.peers.pins.set_account(account.unwrap_or_default());
        let (damage, budget) = (survey.damage(), Budget::of(self.config, self.env));
        let dirs = state_dir(self.env, &self.data_dir, budget, watch::Sender::default());
        let mender = Mender::new(
            survey,
            dirs,
            log_dir,
            self.peers.links.clone(),
            port.service.donor().clone(),
        );
        if let Some(membership) = mender.membership()
            && let Some(unannounced) =
                new_address::locate(self.config, &mut self.data_dir, &port.locator, membership)
                    .await?
            && !self.config.force_new_cluster
        {
            unannounced
                .wait_for_registration(
                    self.config,
                    &mut self.data_dir,
                    &port.locator,
                    self.progress,
                )
                .await;
        }
        Ok((mender, damage))
    }

    /// Whether `--force-new-cluster` is set and passes its usual checks. If not, this records in the identity file
    /// whether the flag is set, as any start does.
    async fn is_forced(&mut self, mender: &Mender) -> anyhow::Result<bool> {
        let is_set = self.config.force_new_cluster;
        if self.data_dir.identity.forced == Some(is_set) || (is_set && !mender.has_intact_state()) {
            return Ok(false);
        }
        let others = Others {
            membership: &mender.membership().cloned().unwrap_or_default(),
            machine: None,
            links: &self.peers.links,
            pins: &self.peers.pins,
            pods: self.startup.pods.as_ref(),
        };
        force_new_cluster::is_due(self.config, &mut self.data_dir, &others, self.progress).await
    }

    /// A description of the conflict if a peer has a different history, and otherwise an empty text.
    fn about_conflict(&self, mender: &Mender) -> String {
        let (links, membership) = (&self.peers.links, mender.membership());
        let Some((found, membership)) = links.conflict().zip(membership) else {
            return String::new();
        };
        let members = Vec::from_iter(membership.nodes().map(|(id, node)| Member {
            id: *id,
            name: node.name.clone(),
            peer_urls: node.peer_urls.clone(),
            client_urls: Vec::new(),
            is_learner: !node.votes,
            ..Member::default()
        }));
        let told = conflict::explain(&found, &members, &[links.me().node]);
        let text = format!(
            "; {}. {} {}",
            told.difference, told.keep_own, told.keep_theirs
        );
        text.trim_end_matches('.').to_owned()
    }

    fn show(&self, port: &Listening, damage: &str, obstacle: Option<&str>) {
        let (damage, mut report) = (
            self.journal.shorten(damage),
            port.service.donor().status.lock(),
        );
        match obstacle {
            None => self.progress.set_stage(&format!("repairing its files: {damage}")),
            Some(obstacle) => self.progress.set_stage_with_advice(
                &format!("waiting to repair its files ({damage}): {obstacle}"),
                ". If no other copy will return, save what is left with `quorate snapshot rescue FILE DATA-DIR...`",
            ),
        }
        (report.repairing, report.obstacle) = (damage, obstacle.unwrap_or_default().to_owned());
    }
}
