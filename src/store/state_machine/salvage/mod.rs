//! A state that was built from a damaged one, and can apply the rest of the log.
//!
//! Invariant: **a key has its current value and lease, or doesn't exist, unless it lies in a hole. Keys in a hole are
//! absent.** Users and roles follow the same rule.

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
    /// `None` if no row is lost. Otherwise the history is lost too.
    pub losses: Option<Losses>,
    /// Whether a write that this state lacks may have turned authentication on.
    pub has_later_auth: bool,
    /// The revision before any entry was applied.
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

    /// Reads the state in `dir`, and builds the new one under `work`. `label` is the position of a snapshot. Returns `None`
    /// if the list of its tables is lost. Blocks.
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
        // This only frees the space early. The caller removes `work`.
        disk.remove_dir_all(&rows).ok();
        Ok(Some(Self {
            machine,
            losses,
            has_later_auth: false,
            base,
            limit,
        }))
    }

    /// If so, [`Self::apply`] takes entries in any order, and only looks for those that take rights away.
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

    /// Fills holes from another damaged copy, if both have applied the same entries.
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
            // The two replays may have numbered their changes differently, and no two keys can share a number.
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

    /// Takes entries that come after this state, but can't be applied because of a gap.
    pub fn note_skipped(&mut self, entries: &[Entry]) -> Result<(), Error> {
        for entry in entries {
            let mut all = commands(entry)?.into_iter().flatten();
            self.has_later_auth |= all.any(|it| match &it.command {
                Command::ChangeAuth(Change::Enable) => true,
                Command::ChangeAuth(Change::AddUser { name, .. }) if &**name == ROOT => true,
                // Callers have names only while authentication is on.
                _ => it.caller.name().is_some(),
            });
        }
        Ok(())
    }

    /// Call this if writes are missing. Once the user `root` exists, any of them may have turned authentication on.
    pub fn note_missing_writes(&mut self) {
        self.has_later_auth |= self.machine.store().auth().user(ROOT).is_some();
    }

    /// Whether authentication will be on after [`Self::finish`].
    pub fn has_auth(&self) -> bool {
        self.has_later_auth || self.machine.store().auth().is_enabled()
    }

    /// Whether authentication needs a root user that is lost.
    pub fn needs_root(&self) -> bool {
        self.has_auth() && self.machine.store().auth().user(ROOT).is_none()
    }

    /// Call this last. If rows are lost, it compacts beyond any revision that a watch could resume from, because the
    /// events don't tell what happened. `root` is the password hash for [`Self::needs_root`].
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
