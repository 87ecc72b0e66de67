//! Builds a usable state from a damaged one, and applies the rest of the log to it.
//!
//! A hole is a key range whose contents are lost. Invariant: **outside the holes, the state has exactly the keys that
//! an undamaged state would have, with the same values and leases. Inside a hole, it has no keys.** Users and roles
//! follow the same rule.

mod replay;
#[cfg(test)]
mod tests;

use super::apply::{Entry, StateMachine, commands};
use super::command::Command;
use super::{Error, StateOptions};
use crate::auth::{Change, Password, ROOT};
use crate::mvcc::salvage::{Losses, Remains};
use crate::mvcc::{self, RequestError};
use bytes::Bytes;
use quorate_base::env::Disk;
use quorate_base::types::{Position, Revision};
use replay::{DeleteLimit, Replay};
use std::path::Path;

pub struct Salvaged {
    pub machine: StateMachine,
    /// Set if rows were lost. The salvaged state then also lacks the keys' older versions and events.
    pub losses: Option<Losses>,
    /// Whether authentication may have been enabled by a later write that is missing from this state.
    pub has_later_auth: bool,
    /// The state's revision before any log entries were replayed.
    base: Revision,
    limit: DeleteLimit,
}

impl Salvaged {
    pub fn whole(machine: StateMachine) -> Self {
        Self {
            base: machine.store().revision(),
            machine,
            losses: None,
            has_later_auth: false,
            limit: DeleteLimit::Distant,
        }
    }

    /// Reads the damaged state in `dir`, and builds a new state under `work`. If `dir` is a snapshot, `label` is its
    /// log position. Returns `None` if the list of tables in `dir` is lost. Blocks on disk I/O.
    pub fn read(
        disk: &dyn Disk,
        dir: &Path,
        label: Option<Position>,
        work: &Path,
    ) -> Result<Option<Self>, Error> {
        let (rows, options) = (work.join("rows"), StateOptions::default());
        let Some(remains) = Remains::read(disk, dir, label, &rows)? else {
            return Ok(None);
        };
        if remains.is_whole {
            drop(remains);
            return Ok(Some(Self::whole(StateMachine::open(&rows, &options)?)));
        }
        let (base, limit) = (remains.head.revision, DeleteLimit::of(&remains.head));
        let mut machine = StateMachine::open(&work.join("state"), &options)?;
        let losses = Some(remains.settle(&mut machine.writer)?);
        // Remove the copied rows now to free disk space. A failure is harmless, because the caller removes `work`
        // later.
        disk.remove_dir_all(&rows).ok();
        Ok(Some(Self {
            machine,
            losses,
            has_later_auth: false,
            base,
            limit,
        }))
    }

    /// True if we don't know which log entries the state has applied. In that case, [`Self::apply`] accepts entries in
    /// any order, and ignores everything except auth changes that restrict access.
    pub fn is_position_lost(&self) -> bool {
        self.losses.as_ref().is_some_and(|it| it.is_position_lost)
    }

    pub fn apply(&mut self, entries: &[Entry]) -> Result<(), Error> {
        let Some(losses) = &mut self.losses else {
            return self.machine.apply_unanswered(entries);
        };
        for entry in entries {
            Replay {
                txn: self.machine.writer.begin(),
                losses: &mut *losses,
                limit: self.limit,
            }
            .apply(entry)?;
        }
        self.machine.maintain()
    }

    /// Recovers lost keys from another salvaged state. Does nothing unless both states have applied the same entries.
    pub fn fill_from(&mut self, other: &Self) -> Result<(), mvcc::Error> {
        let is_level =
            !self.is_position_lost() && self.machine.applied() == other.machine.applied();
        let (Some(own), Some(theirs), true) = (&mut self.losses, &other.losses, is_level) else {
            return Ok(());
        };
        let (store, mut unknown) = (other.machine.store(), theirs.keys.clone());
        let (view, mut found) = (store.newest(), Vec::new());
        for range in own.keys.ranges() {
            view.each_live(&range, &mut |it, _| {
                found.extend(
                    own.keys
                        .contains(it.key)
                        .then(|| (Bytes::copy_from_slice(it.key), it.meta)),
                );
                true
            })?;
        }
        for (key, meta) in found {
            let mut txn = self.machine.writer.begin();
            // The two replays may have assigned revisions differently, so a key written during the other replay could
            // have the same revision and sub-revision as one of ours. Copy only keys last modified before either replay
            // began. The key's lease, if any, must also exist here.
            if meta.modified <= self.base.min(other.base)
                && (meta.lease == 0 || txn.lease(meta.lease)?.is_some())
            {
                let value =
                    view.version(&key, meta.modified, |_, it| Bytes::copy_from_slice(it))?;
                txn.settle(key, Some((meta, value)))?;
            } else {
                unknown.set_key(&key, true);
            }
            txn.commit()?;
        }
        own.keys.intersect(&unknown);
        Ok(())
    }

    /// Checks skipped entries for signs that authentication may have been enabled. These entries are newer than this
    /// state, but can't be applied because of a gap in the log.
    pub fn note_skipped(&mut self, entries: &[Entry]) -> Result<(), Error> {
        for entry in entries {
            let mut all = commands(entry)?.into_iter().flatten();
            self.has_later_auth |= all.any(|it| match &it.command {
                Command::ChangeAuth(Change::Enable) => true,
                Command::ChangeAuth(Change::AddUser { name, .. }) if &**name == ROOT => true,
                // A named caller shows that authentication was enabled, because callers have no name otherwise.
                _ => it.caller.name().is_some(),
            });
        }
        Ok(())
    }

    /// Call this if writes are missing from the log. If the user `root` exists, one of those writes could have enabled
    /// authentication, so we assume that it did.
    pub fn note_missing_writes(&mut self) {
        self.has_later_auth |= self.machine.store().auth().user(ROOT).is_some();
    }

    /// Whether authentication will be on after [`Self::finish`].
    pub fn has_auth(&self) -> bool {
        self.has_later_auth || self.machine.store().auth().is_enabled()
    }

    /// Whether the user `root` must be created, because authentication will be enabled and that user is missing.
    pub fn needs_root(&self) -> bool {
        self.has_auth() && self.machine.store().auth().user(ROOT).is_none()
    }

    /// Completes the salvage, so call it last. If [`Self::needs_root`] is true, pass the new root user's password hash
    /// as `root`.
    ///
    /// If rows are lost, the events are incomplete and watches must not resume from them. So this raises the revision
    /// past any that a watch could resume from, and compacts at the new revision.
    pub fn finish(&mut self, root: Option<Bytes>) -> Result<(), RequestError> {
        let must_enable = self.has_later_auth && !self.machine.store().auth().is_enabled();
        let must_grant = must_enable || root.is_some();
        if self.losses.is_none() && !must_grant {
            return Ok(());
        }
        let mut txn = self.machine.writer.begin();
        if let Some(hash) = root {
            txn.change_auth(&Change::AddUser {
                name: ROOT.into(),
                password: Password::Hash(hash),
            })?;
        }
        if must_grant {
            txn.change_auth(&Change::GrantRole {
                user: ROOT.into(),
                role: ROOT.into(),
            })?;
        }
        if must_enable {
            txn.change_auth(&Change::Enable)?;
        }
        if self.losses.is_some() {
            let revision = txn.revision() + 2;
            txn.skip_to(revision);
            txn.compact(revision)?;
        }
        txn.commit()?;
        Ok(())
    }
}
