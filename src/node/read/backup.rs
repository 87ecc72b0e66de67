//! Streams a point-in-time backup of this member's state, piece by piece.

use super::hashing::Hashes;
use crate::NodeError;
use crate::availability::AvailabilityWatch;
use crate::replica::Replica;
use quorate_base::env::Worker;
use quorate_base::types::Revision;
use quorate_etcd_files::{Export, Remarks};
use quorate_raft::{RateLimit, Snapshots, StateCopy};
use quorate_store::backup::write::{BackupWriter, Piece};
use quorate_store::backup::{FileEntry, Manifest};
use quorate_store::mvcc::hash::hash_kv::Waiting;
use quorate_store::mvcc::{Head, HeldView};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

/// Maximum number of concurrent backups. Each keeps the files of its state on disk until it ends.
const BACKUPS_MAX: usize = 4;
/// The read rate limit of one backup. Backups are not urgent, and requests need the disk.
const BYTES_PER_SECOND: u64 = 256 << 20;
/// How long a backup waits for the leader's signature. A member without a quorum can't get one.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a backup could not start.
#[derive(Debug, thiserror::Error)]
pub enum BackupFailure {
    /// `TooManyRequests` if too many backups are in progress.
    #[error(transparent)]
    Refused(#[from] NodeError),
    #[error("backup: {0}")]
    Disk(#[from] io::Error),
}

/// The file format of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupFormat {
    Own,
    Etcd,
}

/// Produces the pieces of a backup.
enum Source {
    Own(Box<(BackupWriter, StateCopy)>),
    Etcd(Box<Export>),
}

impl Source {
    fn next_piece(&mut self) -> io::Result<Option<Piece>> {
        match self {
            Self::Own(own) => {
                let (writer, copy) = &mut **own;
                let piece = writer.next_piece();
                if let Err(error) = &piece
                    && error.kind() == io::ErrorKind::InvalidData
                {
                    copy.look_for_damage();
                }
                piece
            }
            Self::Etcd(export) => export.next_piece(),
        }
    }
}

/// A backup in progress. Dropping it cancels the backup and frees its disk space.
pub struct Backup {
    /// `None` while the worker is reading a piece, and after the end.
    source: Option<Source>,
    revision: Revision,
    worker: Worker,
    pace: RateLimit,
    /// The slot under the limit on concurrent backups. `None` for the archive's backups, which are exempt.
    permit: Option<OwnedSemaphorePermit>,
}

pub struct Backups {
    replica: Arc<Replica>,
    availability: Arc<AvailabilityWatch>,
    hasher: Worker,
    snapshots: Snapshots,
    permits: Arc<Semaphore>,
}

impl Backups {
    pub(crate) fn new(hashes: &Hashes, snapshots: Snapshots) -> Self {
        Self {
            replica: hashes.reads.replica.clone(),
            availability: hashes.reads.availability.clone(),
            hasher: hashes.hasher.clone(),
            snapshots,
            permits: Arc::new(Semaphore::new(BACKUPS_MAX)),
        }
    }

    /// Backups in progress, and their limit.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        (BACKUPS_MAX - self.permits.available_permits(), BACKUPS_MAX)
    }

    /// Starts a backup of the current state. `remarks` are from [`Node::remarks`](crate::Node::remarks).
    pub async fn begin(
        &self,
        format: BackupFormat,
        remarks: Remarks,
    ) -> Result<Backup, BackupFailure> {
        self.availability.readable().await?;
        let under_way = self.permits.clone().try_acquire_owned();
        let under_way = under_way.map_err(|_| {
            self.replica.meters.rejected.increment();
            NodeError::TooManyRequests
        })?;
        if self.replica.history_root().is_none() {
            // A cluster that is only seconds old has no signed term yet, so nothing would tell its backup from another's.
            timeout(SIGNING_TIMEOUT, self.replica.consensus.sign_term())
                .await
                .ok();
        }
        let (source, revision, worker) = if format == BackupFormat::Etcd {
            let (source, revision) = self.etcd_export(remarks).await?;
            (source, revision, self.hasher.clone())
        } else {
            let (writer, copy) = self.own(remarks).await?;
            let (revision, worker) = (copy.head.revision, copy.worker().clone());
            log_start(revision, writer.remaining());
            (Source::Own(Box::new((writer, copy))), revision, worker)
        };
        Ok(Backup::new(source, revision, worker, Some(under_way)))
    }

    /// Starts a base backup for the archive, and returns the head of its state. It is exempt from the limit on clients'
    /// backups.
    pub(crate) async fn for_archive(&self) -> Result<(Backup, Head), BackupFailure> {
        // The archive records a hold and the revocations elsewhere, because they can change after the base.
        let (writer, copy) = self.own(Remarks::default()).await?;
        let (worker, head) = (copy.worker().clone(), copy.head.clone());
        let source = Source::Own(Box::new((writer, copy)));
        Ok((Backup::new(source, head.revision, worker, None), head))
    }

    async fn own(&self, remarks: Remarks) -> Result<(BackupWriter, StateCopy), BackupFailure> {
        let store = self.replica.consensus.store().clone();
        let copy = self.snapshots.copy(store).await?;
        let files = copy.files().iter().map(|file| FileEntry {
            name: file.name.clone(),
            bytes: file.bytes,
        });
        let identity = &self.replica.identity;
        let mut manifest = Manifest::new(
            identity.cluster_id,
            identity.member_id,
            &copy.head,
            files.collect(),
        );
        manifest.set_history(&copy.history);
        manifest.held_level = remarks.held_level;
        manifest.set_revocations(&remarks.revocations);
        let writer = BackupWriter::new(copy.disk().clone(), copy.data_dir(), &manifest, &copy.sums);
        Ok((writer?, copy))
    }

    /// Runs on the hashing thread, because an export also reads the whole state.
    async fn etcd_export(&self, remarks: Remarks) -> Result<(Source, Revision), BackupFailure> {
        let waiting = Waiting::default();
        let abandoned = waiting.abandoned();
        let snapshots = &self.snapshots;
        let (store, disk) = (self.replica.store(), snapshots.disk().clone());
        let (path, budget) = (snapshots.temporary(), self.replica.memory.budget());
        let begin = move || {
            let view = HeldView::of(store).map_err(io::Error::other)?;
            let revision = view.view().revision();
            let export = Export::begin_marked(view, disk, &path, budget, &abandoned, remarks)?;
            io::Result::Ok(export.map(|export| (revision, export)))
        };
        let begun = self.hasher.run(begin).await??;
        drop(waiting);
        let (revision, export) = begun.ok_or(NodeError::Stopped)?;
        log_start(revision, export.remaining());
        Ok((Source::Etcd(Box::new(export)), revision))
    }
}

fn log_start(revision: Revision, bytes: u64) {
    tracing::info!(revision, bytes, "sending database snapshot to client");
}

impl Backup {
    fn new(
        source: Source,
        revision: Revision,
        worker: Worker,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        Self {
            source: Some(source),
            revision,
            worker,
            pace: RateLimit::new(BYTES_PER_SECOND, Instant::now()),
            permit,
        }
    }

    /// The newest revision in the backup.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the next piece, or `None` at the end, after an error, or after a canceled call.
    pub async fn next_piece(&mut self) -> io::Result<Option<Piece>> {
        let Some(mut source) = self.source.take() else {
            return Ok(None);
        };
        let read = move || {
            let piece = source.next_piece();
            (source, piece)
        };
        let (source, piece) = self.worker.run(read).await?;
        let Some(piece) = piece? else {
            if self.permit.is_some() {
                tracing::info!("sent database snapshot to client");
            }
            return Ok(None);
        };
        self.source = Some(source);
        let due = self.pace.sent(piece.bytes.len() as u64, Instant::now());
        sleep_until(due).await;
        Ok(Some(piece))
    }
}
