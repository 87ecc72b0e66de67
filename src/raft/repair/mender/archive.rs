//! Repairs the state from the archive. The archive holds only committed entries, so its state is as good as a peer's.

use super::Mender;
use crate::log::Fact;
use crate::peer::identity::SelfIdentity;
use crate::repair::holdings::Holdings;
use crate::repair::plan::Step;
use crate::repair::survey::IntactState;
use crate::wire::decode_membership;
use futures_util::future::BoxFuture;
use quorate_base::mark::reached;
use quorate_store::history::{History, rules};
use quorate_store::mvcc::AlarmKind;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const PEER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A function that durably builds the newest archived state of this member's cluster in the given empty directory. It
/// can leave other files next to that directory.
///
/// Called without a directory, it only checks that the archive has a base (a full backup), and that the disk has room
/// for it.
pub type ArchiveSource =
    Arc<dyn Fn(SelfIdentity, Option<PathBuf>) -> BoxFuture<'static, io::Result<()>> + Send + Sync>;

impl Mender {
    /// Whether the vote and the log's end are known. The archive lags, so it can replace data but can't restore those
    /// two.
    pub fn lacks_only_data(&self) -> bool {
        self.survey.log.vote != Fact::Lost && self.end != Fact::Lost
    }

    /// Installs the archive's state, but only if that lets the next repair attempt succeed. Returns early if peers
    /// become able to help instead.
    pub async fn take_archived_state(&mut self, source: &ArchiveSource) -> io::Result<()> {
        let (work, disk) = (
            self.donor.snapshots.temporary(),
            self.donor.snapshots.disk().clone(),
        );
        let taken = self.take_through(source, work.join("state")).await;
        // The next start removes whatever is left.
        self.on_disk(move || disk.remove_dir_all(&work)).await.ok();
        taken
    }

    async fn take_through(&mut self, source: &ArchiveSource, dir: PathBuf) -> io::Result<()> {
        let (disk, new) = (self.donor.snapshots.disk().clone(), dir.clone());
        self.on_disk(move || disk.create_dir_all(&new)).await?;
        let rebuild = source(self.links.me(), Some(dir.clone()));
        tokio::select! {
            biased;
            rebuilt = rebuild => rebuilt?,
            () = self.until_peers_can_help() => return Ok(()),
        }
        let (disk, status) = (
            self.donor.snapshots.disk().clone(),
            self.donor.status.clone(),
        );
        let verify = move || {
            disk.sync_dir(&dir)?;
            IntactState::verify(&dir, &status)?.map_err(io::Error::other)
        };
        let state = self.on_disk(verify).await?;
        if let Some(objection) = self.objection_to(&state).await {
            return Err(io::Error::other(objection));
        }
        self.install_state(state.dir.clone(), Some(state)).await?;
        reached("repair-from-archive");
        self.sources.insert("the archive".to_owned());
        Ok(())
    }

    /// Lets a repair stop waiting for a slow bucket.
    pub async fn until_peers_can_help(&mut self) {
        loop {
            sleep(PEER_CHECK_INTERVAL).await;
            let (mut copies, _) = self.ask().await.unwrap_or_default();
            copies.insert(self.links.me().node, self.survey.holdings());
            if self.decide(&copies) != Step::Wait {
                return;
            }
        }
    }

    async fn objection_to(&mut self, state: &IntactState) -> Option<&'static str> {
        let (mut copies, _) = self.ask().await.unwrap_or_default();
        // Reject a state with a CORRUPT alarm, because the archive's full backup may have been taken from the corrupt
        // member.
        if state.info.alarms.any(AlarmKind::Corrupt) {
            return Some("it has a CORRUPT alarm");
        }
        if !rules::admits(
            &self.links.pins().account().committed,
            &History::of_checkpoint(&state.info),
        ) {
            return Some("it has another history than this member");
        }
        // A copy of this directory may have been started with `--force-new-cluster`, and archived its own continuation
        // of this member's log.
        if let (Some((at, theirs)), Some((known_at, known))) =
            (&state.info.membership, &self.survey.membership)
            && at >= known_at
            && decode_membership(theirs).ok().as_ref() != Some(known)
        {
            return Some("it has other members than this one knows of");
        }
        // Only other voters can have committed entries that this member never had.
        let has_other_voters = self
            .membership()
            .is_some_and(|it| it.voter_ids().any(|it| it != self.links.me().node));
        if !has_other_voters && matches!(self.end, Fact::Known(end) if end < state.info.applied) {
            return Some("it has entries that this member never had");
        }
        let own = Holdings {
            state: state.info.applied,
            ..self.survey.holdings()
        };
        copies.insert(self.links.me().node, own);
        let fits = matches!(self.decide(&copies), Step::Rebuild(_));
        (!fits).then_some("it lacks some of the missing entries")
    }
}
