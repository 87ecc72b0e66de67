//! Verifies the log and the state of a member whose consensus isn't running. Changes nothing.

use super::fetched;
use super::holdings::Holdings;
use super::status::RepairStatus;
use crate::apply::state_dir::StateDir;
use crate::describe;
use crate::log::{Fact, SalvagedLog};
use crate::snapshot::manifest::snapshots_in;
use crate::type_config::Membership;
use crate::wire::{COMMANDS_MAX, MEMBERSHIP, decode_membership};
use bytes::Bytes;
use quorate_base::env::Disk;
use quorate_base::layout::Layout;
use quorate_base::types::{NodeId, Position};
use quorate_store::history::{Account, History};
use quorate_store::mvcc;
use quorate_store::mvcc::hash::digest::Mark;
use quorate_store::mvcc::{CheckpointInfo, Store};
use quorate_store::state_machine::StateOptions;
use quorate_store::storage::{Failure, StateFile};
use std::error::Error;
use std::io::{self, ErrorKind::InvalidData};
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Clone)]
pub struct Survey {
    pub(super) log: Arc<SalvagedLog>,
    /// The newest intact state: the current one, or else a snapshot or a copy.
    pub(super) state: Option<IntactState>,
    /// The donor of `state`, if it was copied ahead and isn't installed yet.
    pub(super) fetched_from: Option<NodeId>,
    /// What is wrong with the current state.
    pub(super) state_damage: Option<String>,
    /// The directories of the current state and of the snapshots.
    pub(super) state_dirs: Vec<PathBuf>,
    /// The history of the newest state whose metadata can be read, even if its other rows are damaged.
    history: Option<History>,
    /// The newest membership that any file has.
    pub(super) membership: Option<(Position, Membership)>,
}

#[derive(Clone)]
pub(super) struct IntactState {
    pub(super) dir: PathBuf,
    pub(super) info: CheckpointInfo,
}

impl Survey {
    /// `has_lost_end` says that the log is known to be incomplete. Blocks.
    pub fn of(member_dir: &Path, disk: &Arc<dyn Disk>, has_lost_end: bool) -> io::Result<Self> {
        Self::for_repair(member_dir, disk, has_lost_end, &RepairStatus::default())
    }

    /// Like [`Self::of`], but shows its progress in `status`.
    pub fn for_repair(
        member_dir: &Path,
        disk: &Arc<dyn Disk>,
        has_lost_end: bool,
        status: &RepairStatus,
    ) -> io::Result<Self> {
        let log = SalvagedLog::read(&**disk, &member_dir.join(Layout::Log), has_lost_end)?;
        let dirs = StateDir::new(member_dir.to_owned(), disk.clone(), StateOptions::default());
        let current = dirs.current_or_first()?;
        let (mut state, mut state_damage) = match IntactState::verify(&current, status)? {
            Ok(state) => (Some(state), None),
            Err(damage) => (None, Some(damage)),
        };
        let applied = |state: &Option<IntactState>| state.as_ref().and_then(|it| it.info.applied);
        if matches!(log.purged, Fact::Known(purged) if purged > applied(&state)) {
            state_damage
                .get_or_insert_with(|| format!("{} has lost its newest writes", current.display()));
        }
        let stored = Store::read_checkpoint(&current).ok();
        let described = stored.as_ref().map(History::of_checkpoint);
        let mut memberships = vec![stored.and_then(|it| it.membership), logged_membership(&log)];
        let mut state_dirs = vec![current.clone()];
        for (dir, membership) in snapshots_in(&**disk, &member_dir.join(Layout::Snapshots))? {
            memberships.push(membership);
            state_dirs.push(dir.clone());
            if state_damage.is_some()
                && let Ok(snapshot) = IntactState::verify(&dir, status)?
                && snapshot.info.applied > applied(&state)
            {
                state = Some(snapshot);
            }
        }
        let mut fetched_from = None;
        for (donor, dir) in fetched::list(&**disk, member_dir)? {
            if state_damage.is_some()
                && let Ok(copy) = IntactState::verify(&dir, status)?
                && copy.info.applied > applied(&state)
            {
                (state, fetched_from) = (Some(copy), Some(donor));
            }
        }
        let decoded = memberships
            .into_iter()
            .flatten()
            .filter_map(|(at, bytes)| Some((at, decode_membership(&bytes).ok()?)));
        let intact = state.as_ref().map(|it| History::of_checkpoint(&it.info));
        Ok(Self {
            history: described.into_iter().chain(intact).max_by_key(|it| it.end),
            log: Arc::new(log),
            state,
            fetched_from,
            state_damage,
            state_dirs,
            membership: decoded.max_by_key(|it| it.0),
        })
    }

    pub fn damage(&self) -> Option<String> {
        let all = self.log.damage.iter().chain(&self.state_damage).cloned();
        all.reduce(|log, state| format!("{log}, and {state}"))
    }

    /// The history of its state, unless no state can be opened.
    pub fn history(&self) -> Option<History> {
        self.history.clone()
    }

    /// Like [`account_with_log`](crate::account_with_log), for what is left of this log. Blocks.
    pub fn account(&self, known: History, committed: Option<Position>) -> Account {
        let read = |at: Position| Some(self.log.entries(at, at.index).ok()?.pop()?.payload);
        let spans = self.log.fragments().concat();
        describe::account(known, committed, self.log.term, &spans, read)
    }

    pub(super) fn applied(&self) -> Option<Position> {
        self.state.as_ref()?.info.applied
    }

    pub(super) fn holdings(&self) -> Holdings {
        Holdings {
            fragments: self.log.fragments(),
            state: self.applied(),
            marks: self
                .state
                .iter()
                .filter_map(|it| Mark::of(&it.info.head))
                .collect(),
            ..Holdings::default()
        }
    }
}

impl IntactState {
    /// Durably copies the state's files into the directory `to`. If `links` is set, SST files are hard-linked where
    /// possible. Blocks.
    pub(super) fn copy_to(&self, disk: &dyn Disk, to: &Path, links: bool) -> io::Result<()> {
        for file in StateFile::list(&self.dir)? {
            let path = to.join(file.name());
            if links && file.name().ends_with(".sst") && disk.hard_link(&file.path, &path).is_ok() {
                continue;
            }
            let (mut reader, copy, mut at) = (file.open()?, disk.create(&path)?, 0);
            while let Some(piece) = reader.next_piece()? {
                copy.write_all_at(&piece, at)?;
                at += piece.len() as u64;
            }
            copy.sync()?;
        }
        disk.sync_dir(to)
    }

    /// Reads every byte. The inner error says what is damaged. Blocks.
    pub(super) fn verify(dir: &Path, status: &RepairStatus) -> io::Result<Result<Self, String>> {
        let read_all = || -> io::Result<()> {
            for file in StateFile::list(dir)? {
                let mut reader = file.open()?;
                while reader.next_piece()?.is_some() {
                    status.advance();
                }
            }
            Ok(())
        };
        match read_all() {
            Err(error) if error.kind() == InvalidData => return Ok(Err(error.to_string())),
            read => read?,
        }
        match Store::read_checkpoint(dir) {
            Ok(info) => Ok(Ok(Self {
                dir: dir.to_owned(),
                info,
            })),
            Err(error) => {
                let cause = error.source().unwrap_or(&error).to_string();
                let is_damage = error.failure().is_some_and(Failure::is_damage);
                // Don't report a failed system call as damage. Every file was just read successfully, so the cause must
                // be a lack of resources.
                let lacks_resources =
                    matches!(&error, mvcc::Error::Storage(it) if it.is_from_system());
                match error.is_newer_format() || (!is_damage && lacks_resources) {
                    true => Err(io::Error::other(error)),
                    false => Ok(Err(format!("{} is damaged: {cause}", dir.display()))),
                }
            }
        }
    }
}

/// What is wrong with the state in `dir`, if anything. Reads every byte. Blocks.
pub fn state_damage(dir: &Path) -> io::Result<Option<String>> {
    Ok(IntactState::verify(dir, &RepairStatus::default())?.err())
}

/// Whether the log shows that the member has run: it has commands, or has been purged. An interrupted first start
/// leaves only a vote and entries without commands. Blocks.
pub fn has_served(disk: &dyn Disk, member_dir: &Path) -> bool {
    SalvagedLog::read(disk, &member_dir.join(Layout::Log), false).is_ok_and(|log| {
        matches!(log.purged, Fact::Known(Some(purged)) if purged.index > 0)
            || (0..=COMMANDS_MAX).any(|kind| log.last_of_kind(kind).is_some())
    })
}

fn logged_membership(log: &SalvagedLog) -> Option<(Position, Bytes)> {
    let at = log.last_of_kind(MEMBERSHIP)?;
    Some((
        at,
        log.entries(at, at.index).ok()?.pop()?.payload.slice(1..),
    ))
}
