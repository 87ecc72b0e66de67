//! Reads all of a running member's files now and then, so that damage is found while other copies are still intact.

use super::damage::Journal;
use super::progress::Progress;
use super::repair_time::{self, Quorum, Remedy};
use crate::schedule::{Check, Facts};
use quorate_base::disk_space::Purpose;
use quorate_base::env::{Disk, Worker};
use quorate_base::layout::Layout;
use quorate_base::mark::reached;
use quorate_base::types::NodeId;
use quorate_directory::data_dir::DataDir;
use quorate_raft::log::SalvagedLog;
use quorate_raft::{
    ArchiveSource, Consensus, FatalError, Links, Pins, RepairStatus, Snapshots, able_peers,
    state_damage, state_donors,
};
use quorate_store::storage::StateFile;
use std::collections::BTreeSet;
use std::future::pending;
use std::io::{self, ErrorKind::InvalidData};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

const BYTES_PER_SECOND: u32 = 4 << 20;
/// The size of one read. It is small because a sync of the log may have to wait for it.
const PIECE_BYTES: usize = 128 << 10;
/// The first pass starts early, so that a member that restarts every day is scrubbed too.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(600);
/// The minimum pause between two passes, so that the disk gets idle time however short the interval is.
const REST_MIN: Duration = Duration::from_millis(100);
/// How many times in a row a running member can fail to copy a peer's state before it stops for a repair anyway. The
/// repair has longer timeouts, so it can succeed on a slow link.
///
/// One failure isn't enough, because the peer may have died, and the quorum would then need this member.
const COPY_FAILURES_MAX: u32 = 3;
const DONOR_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ARCHIVE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often the report is refreshed, so that repairs drop out of it after a day.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(crate) struct Scrubber {
    pub(super) consensus: Consensus,
    pub(super) snapshots: Snapshots,
    pub(super) data_dir: DataDir,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) pins: Pins,
    pub(super) links: Links,
    pub(super) journal: Journal,
    pub(super) status: RepairStatus,
    pub(super) progress: Progress,
    pub(super) archive: Option<ArchiveSource>,
    pub(super) worker: Worker,
    pub(crate) halt: mpsc::Sender<FatalError>,
}

/// Stops this member for a repair, whether the scrubber, a call or a transfer found the damage. A damaged state needs an
/// intact copy. A damaged log doesn't: the stop flushes the state, which makes the older part of the log unnecessary.
pub(crate) struct RepairCheck<'a> {
    scrubber: &'a Scrubber,
    /// The damage for which replaying the log has been considered.
    examined: String,
    failures: u32,
}

impl<'a> RepairCheck<'a> {
    pub(crate) fn new(scrubber: &'a Scrubber) -> Self {
        // If a repair has already given up on the current damage, a replay can't fix it.
        let examined = match scrubber.progress.lacks_copy() {
            true => scrubber.status.lock().state_damage.clone(),
            false => String::new(),
        };
        Self {
            scrubber,
            examined,
            failures: 0,
        }
    }

    /// Whether to stop now for this damage to the state.
    async fn is_due(&mut self, damage: &str, is_log_intact: bool) -> bool {
        let scrubber = self.scrubber;
        if !scrubber.is_due(Remedy::Known).await {
            return false;
        }
        if let Some(is_copied) = scrubber.copy_ahead().await {
            self.failures = if is_copied { 0 } else { self.failures + 1 };
            // Another member may have failed during the copy.
            let may_stop = self.failures == 0 || self.failures >= COPY_FAILURES_MAX;
            return may_stop && scrubber.is_due(Remedy::Known).await;
        }
        let remedy = if self.examined != damage && is_log_intact && scrubber.can_replay().await {
            Remedy::Known
        } else if scrubber.progress.lacks_copy() {
            Remedy::Missing
        } else {
            Remedy::Untried
        };
        // If replaying the log would repair the state, but the quorum can't spare this member yet, the next check must
        // consider a replay again.
        self.examined = match remedy {
            Remedy::Known => String::new(),
            _ => damage.to_owned(),
        };
        scrubber.is_due(remedy).await
    }
}

impl Check for RepairCheck<'_> {
    async fn check(&mut self, _: &Facts) {
        let scrubber = self.scrubber;
        let report = scrubber.status.lock().clone();
        let (log, state) = (report.log_damage, report.state_damage);
        if scrubber.progress.repair_pause().is_some() && !scrubber.is_met() {
            return;
        }
        if !state.is_empty() {
            match Box::pin(self.is_due(&state, log.is_empty())).await {
                true => scrubber.stop_for_repair(state).await,
                false => sleep(DONOR_CHECK_INTERVAL).await,
            }
        } else if !log.is_empty() && Box::pin(scrubber.is_due(Remedy::Known)).await {
            scrubber.stop_for_repair(log).await;
        }
    }
}

impl Scrubber {
    /// Runs until it is dropped.
    pub(crate) async fn run(&self, interval: Option<Duration>) {
        tokio::select! {
            damage = self.archived_damage() => self.stop_for_repair(damage).await,
            _ = async { tokio::join!(self.scrub_regularly(interval), self.report_regularly()) } => {}
        }
    }

    /// Never returns.
    pub(super) async fn stop_for_repair(&self, damage: String) {
        // The channel has one slot. If it is full, the member is already stopping.
        self.halt.try_send(FatalError::Damaged(damage)).ok();
        pending::<()>().await;
    }

    /// Whether something other than the scrubber has failed because of damage to the state.
    fn is_met(&self) -> bool {
        self.consensus.store().load().damage().is_some()
            || self.snapshots.transfers().damage().is_some()
    }

    /// Whether this member should stop for its repair now.
    async fn is_due(&self, remedy: Remedy) -> bool {
        let (me, voters) = (self.links.me().node, self.consensus.status().voters);
        let others = voters
            .iter()
            .copied()
            .filter(|it| *it != me && !self.consensus.has_hung_disk(*it));
        let is_due_with = |able: &BTreeSet<NodeId>| {
            let quorum = Quorum {
                voters: voters.len(),
                others: able.len(),
                is_voter: voters.contains(&me),
            };
            repair_time::is_due(remedy, self.is_met(), quorum)
        };
        let others = BTreeSet::from_iter(others);
        let mut expected = others.clone();
        expected.retain(|it| self.consensus.peers().has_disk_space(*it));
        if !is_due_with(&expected) {
            return false;
        }
        // Start the repair without asking the peers, because the damage is already making calls fail.
        if remedy == Remedy::Known && self.is_met() {
            return true;
        }
        // A peer that still needs a snapshot can't take this member's place in the quorum yet. Skip this check if a
        // call or a transfer has hit the damage, because the damage may be what keeps that snapshot from arriving.
        let purged = self
            .consensus
            .log()
            .state()
            .purged
            .filter(|_| !self.is_met());
        // A dead peer can count as connected for five more seconds, so ask the peers now. If a connected peer doesn't
        // answer, return false. By a later check, it will be clear whether that peer is gone.
        let able = &able_peers(&self.links, purged.map_or(0, |it| it.index)).await & &others;
        able.is_superset(&expected) && is_due_with(&able)
    }

    /// Copies another member's state, if the repair needs one, while this member is still running. Returns
    /// `Some(false)` if the copy fails, and `None` if no member offers a usable state.
    async fn copy_ahead(&self) -> Option<bool> {
        self.donors().await.first()?;
        let dir = &self.data_dir.member_dir;
        match Box::pin(self.consensus.copy_state_ahead(&self.snapshots, dir)).await {
            Ok(is_usable) => is_usable.then_some(true),
            Err(error) => {
                tracing::warn!(%error, "cannot copy a state while this member runs");
                Some(false)
            }
        }
    }

    /// The members that offer a copy of their state. Empty if this member's disk has no room for a copy.
    pub(super) async fn donors(&self) -> BTreeSet<NodeId> {
        let (disk, store) = (self.disk.clone(), self.consensus.store().load_full());
        let fits = move || {
            let bytes = store.sizes().map_or(0, |it| it.on_disk);
            disk.free_bytes(store.dir())
                .is_ok_and(|free| Purpose::BackgroundRepair.fits(bytes, free))
        };
        match self.worker.run(fits).await {
            Ok(true) => state_donors(&self.links, self.consensus.log().state().purged).await,
            _ => BTreeSet::new(),
        }
    }

    /// Returns the damage once the state needs a repair, and the archive seems able to provide it.
    async fn archived_damage(&self) -> String {
        let Some(archive) = &self.archive else {
            return pending().await;
        };
        loop {
            sleep(ARCHIVE_CHECK_INTERVAL + self.progress.repair_pause().unwrap_or_default()).await;
            let damage = self.status.lock().state_damage.clone();
            if !damage.is_empty()
                && self.is_due(Remedy::Known).await
                && self.progress.is_archive_worth_a_stop()
                && archive(self.links.me(), None).await.is_ok()
                // Check again, because another member may have failed while the archive was being read.
                && self.is_due(Remedy::Known).await
            {
                return damage;
            }
        }
    }

    /// Whether the log reaches back to the start or to an intact snapshot. This reads at full speed, because the next
    /// snapshot could replace the intact one and would share the damage.
    async fn can_replay(&self) -> bool {
        let current = self.snapshots.current();
        let (disk, log_dir) = (
            self.disk.clone(),
            self.data_dir.member_dir.join(Layout::Log),
        );
        // Purged entries count too, for as long as their segments remain.
        let has_first_segment = self.consensus.log().segment_numbers().first() == Some(&1);
        let check = move || {
            current.is_some_and(|it| matches!(state_damage(&it.snapshot.data_dir()), Ok(None)))
                || (has_first_segment
                    && SalvagedLog::read(&*disk, &log_dir, false)
                        .is_ok_and(|it| it.has_every_entry()))
        };
        self.worker.run(check).await.unwrap_or(false)
    }

    async fn report_regularly(&self) {
        loop {
            sleep(REPORT_INTERVAL).await;
            self.with_journal(|_| ()).await.ok();
        }
    }

    async fn scrub_regularly(&self, interval: Option<Duration>) {
        let Some(interval) = interval else { return };
        sleep(interval.min(FIRST_PASS_AFTER)).await;
        loop {
            let begun = Instant::now();
            match self.scrub().await {
                Ok(()) => self.status.lock().scrubs += 1,
                Err(error) => tracing::warn!(%error, "cannot verify this member's files"),
            }
            sleep(interval.saturating_sub(begun.elapsed()).max(REST_MIN)).await;
        }
    }

    async fn scrub(&self) -> io::Result<()> {
        let (data_dir, pins, log) = (
            self.data_dir.clone(),
            self.pins.clone(),
            self.consensus.log().clone(),
        );
        self.with_journal(move |journal| {
            journal.mend_small_files(&data_dir, &pins);
            journal.note_mended(
                "vote",
                "its log",
                log.mend_vote_copy().map(|it| it.is_some()),
            );
        })
        .await?;
        let state_dir = || self.consensus.store().load().dir().to_owned();
        let dir = state_dir();
        let damage = self
            .damage_in(dir.clone(), None)
            .await?
            .filter(|_| dir == state_dir());
        let text = self.journal.shorten(damage.as_deref().unwrap_or_default());
        let before = std::mem::replace(&mut self.status.lock().state_damage, text.clone());
        if damage.is_some() && before.is_empty() {
            reached("scrub-finds-damaged-state");
            tracing::error!(
                damage,
                "the state is damaged, and will be repaired once there is a copy, room for it, and a quorum without this member"
            );
        }
        self.with_journal(move |journal| journal.set_unrepaired(&text))
            .await?;
        if damage.is_none() {
            self.scrub_snapshot(dir).await?;
        }
        self.scrub_log().await
    }

    async fn scrub_snapshot(&self, state_dir: PathBuf) -> io::Result<()> {
        // Keep only the path. Holding the snapshot itself would keep its files on disk after it was replaced.
        let current = || self.snapshots.current().map(|it| it.snapshot.data_dir());
        if let Some(dir) = current()
            && let Some(damage) = self.damage_in(dir.clone(), Some(state_dir)).await?
            && current() == Some(dir)
            && self.snapshots.has_room()
        {
            reached("scrub-finds-damaged-snapshot");
            self.snapshots.build(self.consensus.store().clone()).await?;
            self.with_journal(move |journal| journal.record_repair(&damage, "its state"))
                .await?;
        }
        Ok(())
    }

    async fn scrub_log(&self) -> io::Result<()> {
        for number in self.consensus.log().segment_numbers() {
            let log = self.consensus.log().clone();
            match self.worker.run(move || log.verify_segment(number)).await? {
                Err(error) if error.kind() == InvalidData => {
                    reached("scrub-finds-damaged-log");
                    self.status.lock().log_damage = self.journal.shorten(&error.to_string());
                }
                bytes => pace(bytes?).await,
            }
        }
        Ok(())
    }

    /// Reads the state files in `dir`, and returns the first damage found. Skips hard links to the files in `verified`.
    async fn damage_in(
        &self,
        dir: PathBuf,
        verified: Option<PathBuf>,
    ) -> io::Result<Option<String>> {
        let list = async || {
            let dir = dir.clone();
            self.worker.run(move || StateFile::list(&dir)).await?
        };
        let read_all = async {
            for file in list().await? {
                let link = verified.as_ref().map(|it| it.join(file.name()));
                // Ignore the error if the file is gone. A compaction or a new MANIFEST may have removed it since it was
                // listed.
                if let Err(error) = self.read(file.clone(), link).await
                    && list().await?.contains(&file)
                {
                    return Err(error);
                }
            }
            Ok(())
        };
        match read_all.await {
            Err(error) if error.kind() == InvalidData => Ok(Some(error.to_string())),
            read => read.map(|()| None),
        }
    }

    async fn read(&self, file: StateFile, link: Option<PathBuf>) -> io::Result<()> {
        let disk = self.disk.clone();
        let open = move || {
            let id = |path: &PathBuf| disk.file_id(path).ok().flatten();
            let is_same = link
                .as_ref()
                .and_then(id)
                .is_some_and(|it| Some(it) == id(&file.path));
            (!is_same).then(|| file.open()).transpose()
        };
        let mut next = self.worker.run(open).await??;
        while let Some(mut reader) = next.take() {
            let (piece, reader) = self
                .worker
                .run(move || (reader.next_piece_of(PIECE_BYTES), reader))
                .await?;
            if let Some(bytes) = piece?.map(|it| it.len()) {
                pace(bytes as u64).await;
                next = Some(reader);
            }
        }
        Ok(())
    }

    async fn with_journal(&self, work: impl FnOnce(&Journal) + Send + 'static) -> io::Result<()> {
        let (journal, status) = (self.journal.clone(), self.status.clone());
        let job = move || {
            work(&journal);
            journal.publish(&status);
        };
        self.worker.run(job).await
    }
}

async fn pace(bytes: u64) {
    sleep(Duration::from_secs(bytes) / BYTES_PER_SECOND).await;
}
