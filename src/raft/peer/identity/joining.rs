//! Stores and enforces a data directory's [attempt](super::attempt).

use super::attempt::{OTHER_ATTEMPT, RestoreAttempt};
use super::{Pins, PinsFile};
use quorate_base::env::{Disk, mirrored_file};
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use tonic::Status;

impl RestoreAttempt {
    /// Reads the attempt from a stopped member's pin file, if that file is intact. Blocks.
    pub fn stored_in(disk: &dyn Disk, path: &Path) -> Option<Self> {
        let bytes = mirrored_file::read::<PinsFile>(disk, path).ok()??;
        serde_json::from_slice::<PinsFile>(&bytes).ok()?.attempt
    }
}

impl Pins {
    /// The attempt that this directory has joined.
    pub fn attempt(&self) -> Option<RestoreAttempt> {
        self.inner.file.lock().attempt.clone()
    }

    pub(super) fn attempt_id(&self) -> Option<u64> {
        self.inner.file.lock().attempt.as_ref().map(|it| it.id)
    }

    /// Whether `node` is an initial member whose directory isn't known yet.
    pub fn awaits(&self, node: NodeId) -> bool {
        let is_late = |it: &RestoreAttempt| it.members.get(&node) == Some(&0);
        let is_late = self.inner.file.lock().attempt.as_ref().is_some_and(is_late);
        is_late && self.known(node).is_none()
    }

    /// Sets whether this restored member can still become a founder of a restore attempt. While it can, it admits no
    /// callers until it has joined an attempt.
    pub fn set_may_found(&self, may_found: bool) {
        self.inner.may_found.store(may_found, SeqCst);
    }

    /// Durably records the attempt that this member would join.
    pub async fn support(&self, attempt: RestoreAttempt) -> io::Result<()> {
        self.change(|file| file.supported = Some(attempt)).await
    }

    /// Durably joins a restore attempt. The founders' incarnations replace all earlier pins, because a pinned peer may
    /// have been restored again since, into a new data directory.
    pub async fn join(&self, attempt: RestoreAttempt) -> io::Result<()> {
        self.change(|file| {
            if let Some(joined) = &file.attempt {
                return (*joined == attempt)
                    .then_some(())
                    .ok_or_else(|| io::Error::other(OTHER_ATTEMPT));
            }
            *file = PinsFile {
                incarnations: attempt
                    .members
                    .clone()
                    .into_iter()
                    .filter(|it| it.1 != 0)
                    .collect(),
                attempt: Some(attempt),
                ..PinsFile::default()
            };
            Ok(())
        })
        .await?
    }

    pub fn restore_status(&self) -> peer::RestoreStatusResponse {
        let (me, file) = (self.me(), self.inner.file.lock().clone());
        let is_undecided = file.attempt.is_none() && self.inner.may_found.load(SeqCst);
        peer::RestoreStatusResponse {
            cluster_id: me.cluster,
            member_id: me.node,
            incarnation: me.incarnation,
            origin: file.attempt.as_ref().map_or(self.origin(), |it| it.origin),
            is_undecided,
            attempt: file
                .attempt
                .or(file.supported.filter(|_| is_undecided))
                .map(Into::into),
        }
    }

    /// Returns whether the caller has joined this member's attempt. A caller that names no attempt isn't rejected here,
    /// but is checked by its incarnation.
    pub(super) fn check_attempt(&self, theirs: Option<u64>) -> Result<bool, Status> {
        match (self.attempt_id(), theirs) {
            (None, _) if self.inner.may_found.load(SeqCst) => Err(Status::unavailable(
                "this member was restored, and waits until a majority has restored the same backup",
            )),
            (Some(own), Some(theirs)) if own != theirs => {
                Err(Status::failed_precondition(format!(
                    "{OTHER_ATTEMPT}: got attempt {}, but this member belongs to {}",
                    HexId(theirs),
                    HexId(own)
                )))
            }
            (own, theirs) => Ok(own.and(theirs).is_some()),
        }
    }
}
