//! Applies entries to a state that has lost some of its data. A command runs as usual if its effect doesn't depend on
//! lost data. Otherwise, everything that the command could have written is marked as lost too.

use crate::auth::{Access, AuthStore, Change, Grant};
use crate::mvcc::salvage::Losses;
use crate::mvcc::write::write_txn::deletion_memory;
use crate::mvcc::{Error, Head, Refusal, RequestError, WriteTxn, feature_level, old_rules};
use crate::state_machine::apply::{Entry, EntryBody, apply_command, commands};
use crate::state_machine::codec::Wanted;
use crate::state_machine::command::{Caller, Command, Compare, CompareTarget, Operation, Put, Txn};
use crate::state_machine::jump::is_jump;
use crate::state_machine::outcome::{OperationResult, Outcome, TxnOutcome};
use crate::state_machine::{self, verdict};
use crate::storage::keys;
use quorate_base::types::{KeyRange, LeaseId, RangeEnd};
use std::sync::Arc;

/// Whether a delete that succeeds in the replay could originally have been rejected as too large.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeleteLimit {
    Distant,
    /// The state was large enough to reach the limit. A delete that covers lost keys may have been rejected.
    Near,
    /// The member's feature level had lower limits, or is unknown. Any range delete or lease revoke may have been
    /// rejected.
    Lower,
}

impl DeleteLimit {
    pub(super) fn of(head: &Head) -> Self {
        let (per_key, per_byte) = (
            deletion_memory(&[]),
            deletion_memory(&[0]) - deletion_memory(&[]),
        );
        match head.digest.keys * per_key + head.live_bytes * per_byte {
            _ if old_rules::revokes_in_parts(head.level) => Self::Lower,
            ..old_rules::LOWEST_BYTES_MAX => Self::Distant,
            _ => Self::Near,
        }
    }
}

/// The parts of a command, with nested transactions flattened.
#[derive(Clone, Copy)]
enum Part<'c> {
    Compare(&'c Compare),
    Put(&'c Put),
    Delete(&'c KeyRange),
    /// A read at an old revision, which fails the transaction if that revision is compacted.
    OldRead,
}

/// Returns the parts of `command` that ran, in order. If `outcome` is `None`, returns every part that could have run.
fn parts<'c>(command: &'c Command, outcome: Option<&Outcome>) -> Vec<Part<'c>> {
    match (command, outcome) {
        (Command::Put(put), _) => vec![Part::Put(put)],
        (Command::DeleteRange(delete), _) => vec![Part::Delete(&delete.range)],
        (Command::Txn(txn), Some(Outcome::Txn(outcome))) => txn_parts(txn, Some(outcome)),
        (Command::Txn(txn), _) => txn_parts(txn, None),
        _ => Vec::new(),
    }
}

fn txn_parts<'c>(txn: &'c Txn, outcome: Option<&TxnOutcome>) -> Vec<Part<'c>> {
    let mut parts = Vec::from_iter(txn.compare.iter().map(Part::Compare));
    let branches = [(true, &txn.success), (false, &txn.failure)].into_iter();
    let taken = branches.filter(|branch| outcome.is_none_or(|it| it.succeeded == branch.0));
    for (at, operation) in taken.flat_map(|it| it.1).enumerate() {
        match (
            operation,
            outcome
                .and_then(|it| it.responses.get(at))
                .map(|it| &it.result),
        ) {
            (Operation::Put(put), _) => parts.push(Part::Put(put)),
            (Operation::DeleteRange(delete), _) => parts.push(Part::Delete(&delete.range)),
            (Operation::Range(query), _) => {
                parts.extend((query.revision != 0).then_some(Part::OldRead));
            }
            (Operation::Txn(txn), Some(OperationResult::Txn(outcome))) => {
                parts.extend(txn_parts(txn, Some(outcome)));
            }
            (Operation::Txn(txn), _) => parts.extend(txn_parts(txn, None)),
        }
    }
    parts
}

/// Whether `change` restricts access, so that skipping it would leave the state too permissive.
fn restricts(change: &Change, auth: &AuthStore) -> bool {
    match change {
        Change::Enable => !auth.is_enabled(),
        Change::DeleteUser { .. }
        | Change::ChangePassword { .. }
        | Change::RevokeRole { .. }
        | Change::DeleteRole { .. }
        | Change::RevokePermission { .. } => true,
        Change::Disable
        | Change::AddUser { .. }
        | Change::GrantRole { .. }
        | Change::AddRole { .. } => false,
        // A grant replaces the role's access to the same range, so it can turn read-write into read-only.
        Change::GrantPermission { role, permission } => {
            let mut held = auth
                .role(role)
                .into_iter()
                .flat_map(|it| it.permissions().iter());
            permission.access != Access::ReadWrite
                && held.any(|it| it.range == permission.range && it.access != permission.access)
        }
    }
}

pub(super) struct Replay<'a> {
    pub(super) txn: WriteTxn<'a>,
    pub(super) losses: &'a mut Losses,
    pub(super) limit: DeleteLimit,
}

impl Replay<'_> {
    pub(super) fn apply(mut self, entry: &Entry) -> Result<(), state_machine::Error> {
        if self.losses.is_position_lost {
            for wanted in commands(entry)?.into_iter().flatten() {
                if let Command::ChangeAuth(change) = &wanted.command
                    && restricts(change, self.txn.auth())
                {
                    self.lose_auth(change)?;
                }
            }
            self.txn.commit()?;
            return Ok(());
        }
        self.txn.begin_entry(entry.position)?;
        if let EntryBody::Membership { bytes, .. } = &entry.body {
            self.txn.set_membership(entry.position, bytes.clone());
        }
        for wanted in commands(entry)?.into_iter().flatten() {
            self.command(wanted)?;
        }
        self.txn.commit()?;
        Ok(())
    }

    fn command(&mut self, mut wanted: Wanted) -> Result<(), Error> {
        if let Command::SetQuota(counted) = &mut wanted.command {
            // The quota's usage was counted at an earlier revision. Treat it as current, because the events needed to
            // bring it up to date may be lost.
            counted.revision = self.txn.revision();
        }
        match &wanted.command {
            Command::ChangeAuth(change) if self.losses.has_lost_auth() => self.lose_auth(change),
            Command::Alarm(_) if !self.is_verdict_certain(&wanted)? => {
                self.losses.meta.set_key(keys::ALARM_PREFIX, true);
                Ok(())
            }
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. } => self.write(&wanted),
            Command::ChangeAuth(_)
            | Command::Alarm(_)
            | Command::RaiseLevel { .. }
            | Command::SetQuota(_)
            | Command::RemoveQuota { .. }
            | Command::LeaseCheckpoint { .. } => {
                apply_command(&mut self.txn, Some(wanted), None).map(drop)
            }
            Command::Fill(step) if is_jump(step) => {
                apply_command(&mut self.txn, Some(wanted), None).map(drop)
            }
            Command::Fill(_) => Err(Error::Corrupt {
                what: "an import from etcd cannot be replayed over lost rows",
            }),
            // Skip these commands, because the backup made from this state has no history, members, tokens or waiters.
            Command::Compact { .. }
            | Command::SetUndoRetention { .. }
            | Command::DropHistory { .. }
            | Command::PublishMember(_)
            | Command::MarkLapsed { .. }
            | Command::ClaimMember { .. }
            | Command::Downgrade { .. }
            | Command::Archived { .. }
            | Command::IssueToken { .. }
            | Command::EndToken { .. }
            | Command::Waiter(_)
            | Command::AgeTokens { .. } => Ok(()),
        }
    }

    fn write(&mut self, wanted: &Wanted) -> Result<(), Error> {
        let before = self.txn.revision();
        let result = match self.is_certain(wanted)? {
            true => Some(apply_command(&mut self.txn, Some(wanted.clone()), None)?.result),
            false => None,
        };
        let is_revision_unknown = match result {
            // These two refusals count as unknown outcomes, because the command may originally have succeeded. A delete
            // can be larger here, because compacted values count toward its size, and every salvaged value is
            // compacted. A quota can be fuller here, because its usage is only an upper bound.
            None | Some(Err(Refusal::TooLarge | Refusal::OverQuota { .. })) => {
                if let Err(error) = self.lose(&wanted.command) {
                    error.into_refusal()?;
                    return Err(Error::Corrupt {
                        what: "a delete in the log is too large to replay over lost rows",
                    });
                }
                self.txn.finish_command();
                true
            }
            Some(Err(_)) => false,
            Some(Ok(outcome)) => {
                self.learn(&wanted.command, &outcome) && self.txn.revision() == before
            }
        };
        if is_revision_unknown {
            // Assume that the command created a revision, so that our revision is never lower than one that clients
            // saw.
            self.losses.exact_until.get_or_insert(before);
            self.txn.skip_to(before + 1);
        }
        Ok(())
    }

    /// Once `command` has written or deleted a lost key, that key's state is known again, so this stops marking it as
    /// lost. Returns whether the command may have deleted lost keys.
    fn learn(&mut self, command: &Command, outcome: &Outcome) -> bool {
        let losses = &mut *self.losses;
        let mut has_met_hole =
            matches!(command, Command::LeaseRevoke { id, .. } if losses.has_lost_keys_of(*id));
        for part in parts(command, Some(outcome)) {
            match part {
                Part::Put(put) if losses.keys.contains(&put.key) => {
                    losses.keys.set_key(&put.key, false);
                    losses.recreated.set_key(&put.key, true);
                }
                Part::Delete(range) => {
                    has_met_hole |= losses.keys.overlaps(range);
                    losses.keys.set(range, false);
                    losses.recreated.set(range, false);
                }
                Part::Put(_) | Part::Compare(_) | Part::OldRead => {}
            }
        }
        has_met_hole
    }

    fn is_certain(&self, wanted: &Wanted) -> Result<bool, Error> {
        let losses = &*self.losses;
        let mut is_certain =
            !losses.has_lost_meta(keys::ALARM_PREFIX) && self.is_verdict_certain(wanted)?;
        if let Command::LeaseRevoke { id, .. } = wanted.command {
            is_certain &= self.limit != DeleteLimit::Lower
                && !losses.leases.contains(&keys::lease(id))
                && self.is_lease_certain(id, &wanted.caller)?;
        }
        for part in parts(&wanted.command, None) {
            is_certain &= match part {
                Part::Compare(compare) => self.is_compare_certain(compare)?,
                Part::Put(put)
                    if (put.ignore_value || put.ignore_lease) && losses.keys.contains(&put.key) =>
                {
                    false
                }
                // A lost quota may have rejected the put originally.
                Part::Put(_) if self.may_have_lost_quotas() => false,
                Part::Put(put) => {
                    put.lease == 0 || self.is_lease_certain(put.lease, &wanted.caller)?
                }
                Part::Delete(range) if range.end == RangeEnd::Single => true,
                Part::Delete(range) => match self.limit {
                    DeleteLimit::Distant => true,
                    DeleteLimit::Near => !losses.keys.overlaps(range),
                    DeleteLimit::Lower => false,
                },
                Part::OldRead => false,
            };
        }
        Ok(is_certain)
    }

    fn may_have_lost_quotas(&self) -> bool {
        self.txn.level() >= feature_level::QUOTAS && self.losses.has_lost_meta(keys::QUOTA_PREFIX)
    }

    /// Whether the permission check is certain to give the same result as it did originally. Users and roles only grant
    /// permissions, so a command that is allowed now was also allowed originally. A rejection is certain only if no
    /// auth data was lost.
    fn is_verdict_certain(&self, wanted: &Wanted) -> Result<bool, Error> {
        match verdict::judge(self.txn.auth(), &self.txn, &wanted.caller, &wanted.command) {
            Ok(()) => Ok(true),
            Err(error) => error.into_refusal().map(|_| !self.losses.has_lost_auth()),
        }
    }

    /// Returns true if the remaining data can answer two questions: whether the lease exists, and whether the caller
    /// can write all keys attached to the lease.
    fn is_lease_certain(&self, id: LeaseId, caller: &Caller) -> Result<bool, Error> {
        let is_known =
            self.txn.lease(id)?.is_some() || !self.losses.leases.contains(&keys::lease(id));
        Ok(is_known
            && (matches!(self.txn.auth().of(caller), Ok(Grant::Everything))
                || !self.losses.has_lost_keys_of(id)))
    }

    fn is_compare_certain(&self, Compare { range, target, .. }: &Compare) -> Result<bool, Error> {
        let losses = &*self.losses;
        let mut is_certain = !losses.keys.overlaps(range);
        // A recreated key may have the wrong version and create revision, so comparisons of those fields are uncertain.
        // A comparison with 0 is still certain, because it only tests whether the key exists.
        if let CompareTarget::Version(1..) | CompareTarget::Create(1..) = target {
            is_certain &= !losses.recreated.overlaps(range);
        }
        if let CompareTarget::Mod(wanted) | CompareTarget::Create(wanted) = target
            && let Some(exact) = losses.exact_until.filter(|it| wanted > it)
        {
            self.txn.visit(range, false, |meta, _| {
                is_certain &= meta.modified <= exact;
                is_certain
            })?;
        }
        Ok(is_certain)
    }

    /// Handles a command whose outcome is unknown. Deletes any key it could have changed and any lease it could have
    /// revoked, and marks them as lost. A lease it could have granted is also marked as lost.
    fn lose(&mut self, command: &Command) -> Result<(), RequestError> {
        if let Command::LeaseGrant { id, .. } | Command::LeaseRevoke { id, .. } = *command {
            self.losses.leases.set_key(&keys::lease(id), true);
        }
        if let Command::LeaseRevoke { id, .. } = *command
            && self.txn.lease(id)?.is_some()
        {
            self.txn.each_key_of_lease(id, &mut |key| {
                self.losses.lose_key(key, id);
                true
            })?;
            self.txn.revoke_lease(id, None)?;
        }
        for part in parts(command, None) {
            let range = match part {
                Part::Put(put) => {
                    self.losses.lose_key(&put.key, put.lease);
                    self.txn.charge_lost(&put.key, put.value.len() as u64);
                    KeyRange::single(put.key.clone())
                }
                Part::Delete(range) => range.clone(),
                Part::Compare(_) | Part::OldRead => continue,
            };
            self.txn.visit(&range, false, |meta, _| {
                // Record that this key's lease has lost keys. `range.start` can stand in for the actual key, because
                // later checks only ask whether a lease has lost any key.
                self.losses.lose_key(&range.start, meta.lease);
                true
            })?;
            self.losses.keys.set(&range, true);
            self.txn.delete_range(&range, false, None)?;
        }
        Ok(())
    }

    /// Handles an auth change that may or may not have been accepted originally. Removes the affected users and roles,
    /// and marks them as lost. To be safe, both `Enable` and `Disable` leave authentication enabled.
    fn lose_auth(&mut self, change: &Change) -> Result<(), Error> {
        let (auth, lost) = (self.txn.auth().clone(), &mut self.losses.meta);
        let user = |name: &str| keys::of(keys::USER_PREFIX, name.as_bytes());
        let role = |name: &str| keys::of(keys::ROLE_PREFIX, name.as_bytes());
        let row = match change {
            Change::Enable | Change::Disable => keys::AUTH.to_vec(),
            Change::AddUser { name, .. }
            | Change::DeleteUser { name }
            | Change::ChangePassword { name, .. }
            | Change::GrantRole { user: name, .. }
            | Change::RevokeRole { user: name, .. } => user(name),
            Change::AddRole { name }
            | Change::GrantPermission { role: name, .. }
            | Change::RevokePermission { role: name, .. } => role(name),
            Change::DeleteRole { name } => {
                for (holder, _) in auth.users().filter(|it| it.1.roles.contains(name)) {
                    lost.set_key(&user(holder), true);
                }
                role(name)
            }
        };
        lost.set_key(&row, true);
        let mut state = auth.state().clone();
        state.is_enabled |= lost.contains(keys::AUTH);
        state.revision += 1;
        let users = auth.users().filter(|it| !lost.contains(&user(it.0)));
        let roles = auth.roles().filter(|it| !lost.contains(&role(it.0)));
        // The rows of the removed users and roles stay on disk. That is harmless, because this store is never reopened.
        self.txn.settle_auth(AuthStore::new(
            state,
            users
                .map(|(name, it)| (name.into(), Arc::new(it.clone())))
                .collect(),
            roles
                .map(|(name, it)| (name.into(), Arc::new(it.clone())))
                .collect(),
        ))
    }
}
