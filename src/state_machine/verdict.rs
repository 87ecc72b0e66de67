//! Whether a caller may have a command carried out.
//!
//! Asked twice, as [`admission`](super::admission) is. The API asks first, so that a refusal comes at once. Apply decides,
//! with the rights as they stand at that place of the log: so a right that is taken away while a command is under way
//! refuses it on every member, and one that was given in time lets it in.
//!
//! A new command does not compile without a rule.

use super::command::{Caller, Command, DeleteRange, Operation, Put, Txn};
use crate::mvcc::{Error, ReadView, RequestError, WriteTxn};
use crate::rights::{Grant, Refusal, Rights};
use crate::types::{KeyRange, LeaseId};

/// Which keys go with a lease: who may not write one of them could have it deleted by way of the lease.
pub trait LeaseKeys {
    /// Whether each `is_so`; at the first that is not it is enough.
    fn each(&self, lease: LeaseId, is_so: &mut dyn FnMut(&[u8]) -> bool) -> Result<bool, Error>;
}

impl LeaseKeys for WriteTxn<'_> {
    fn each(&self, lease: LeaseId, is_so: &mut dyn FnMut(&[u8]) -> bool) -> Result<bool, Error> {
        self.each_key_of_lease(lease, is_so)
    }
}

impl LeaseKeys for ReadView<'_> {
    fn each(&self, lease: LeaseId, is_so: &mut dyn FnMut(&[u8]) -> bool) -> Result<bool, Error> {
        self.each_key_of_lease(lease, is_so)
    }
}

/// For an early refusal: leaves it to apply to look at the keys.
pub struct Unread;

impl LeaseKeys for Unread {
    fn each(&self, _: LeaseId, _: &mut dyn FnMut(&[u8]) -> bool) -> Result<bool, Error> {
        Ok(true)
    }
}

/// Refuses a command that the caller may not want.
pub fn judge(
    rights: &Rights,
    leases: &impl LeaseKeys,
    caller: &Caller,
    command: &Command,
) -> Result<(), RequestError> {
    if !rights.is_enabled() {
        return Ok(());
    }
    match command {
        Command::Put(put) => may_put(rights.of(caller)?, leases, put),
        Command::DeleteRange(delete) => Ok(may_delete(rights.of(caller)?, delete)?),
        Command::Txn(txn) => judge_txn(rights, leases, caller, txn),
        Command::LeaseGrant { .. } => Ok(rights.of(caller).map(drop)?),
        Command::LeaseRevoke { id, fence: None } => {
            may_write_lease(rights.of(caller)?, leases, *id)
        }
        Command::Compact { .. }
        | Command::Alarm(_)
        | Command::Downgrade { .. }
        | Command::Fill(_)
        | Command::ChangeRights(_) => Ok(rights.root_only(caller)?),
        // Members' own: no request becomes one of these. A token is issued for a password that was compared.
        Command::LeaseRevoke { fence: Some(_), .. }
        | Command::LeaseCheckpoint { .. }
        | Command::PublishMember(_)
        | Command::ClaimMember { .. }
        | Command::RaiseLevel { .. }
        | Command::KeepPast { .. }
        | Command::Archived { .. }
        | Command::IssueToken { .. }
        | Command::AgeTokens { .. } => Ok(()),
    }
}

/// The same of a transaction, which may also be read and never be a command.
pub fn judge_txn(
    rights: &Rights,
    leases: &impl LeaseKeys,
    caller: &Caller,
    txn: &Txn,
) -> Result<(), RequestError> {
    if !rights.is_enabled() {
        return Ok(());
    }
    may_transact(rights.of(caller)?, leases, txn)
}

/// In etcd's order, which does not matter: there is one refusal.
fn may_put(grant: Grant<'_>, leases: &impl LeaseKeys, put: &Put) -> Result<(), RequestError> {
    if !grant.may_write_key(&put.key) || (put.prev_kv && !grant.may_read_key(&put.key)) {
        return Err(Refusal::PermissionDenied.into());
    }
    if put.lease != 0 && !put.ignore_lease {
        may_write_lease(grant, leases, put.lease)?;
    }
    Ok(())
}

fn may_delete(grant: Grant<'_>, delete: &DeleteRange) -> Result<(), Refusal> {
    grant.may_write(&delete.range)?;
    if delete.prev_kv {
        grant.may_read(&delete.range)?;
    }
    Ok(())
}

/// All of both branches, at all levels, whichever is taken. Recursion is bounded, because the door refuses deep nesting.
fn may_transact(grant: Grant<'_>, leases: &impl LeaseKeys, txn: &Txn) -> Result<(), RequestError> {
    for compare in &txn.compare {
        grant.may_read(&compare.range)?;
    }
    for operation in txn.success.iter().chain(&txn.failure) {
        match operation {
            Operation::Range(query) => grant.may_read(&query.range)?,
            Operation::Put(put) => may_put(grant, leases, put)?,
            Operation::DeleteRange(delete) => may_delete(grant, delete)?,
            Operation::Txn(txn) => may_transact(grant, leases, txn)?,
        }
    }
    Ok(())
}

/// Refuses who may not write each key that goes with a lease.
pub fn may_write_lease(
    grant: Grant<'_>,
    leases: &impl LeaseKeys,
    lease: LeaseId,
) -> Result<(), RequestError> {
    every_key(grant, leases, lease, |grant, key| grant.may_write_key(key))
}

/// Refuses who may not read each key that goes with a lease.
pub fn may_read_lease(
    grant: Grant<'_>,
    leases: &impl LeaseKeys,
    lease: LeaseId,
) -> Result<(), RequestError> {
    every_key(grant, leases, lease, |grant, key| grant.may_read_key(key))
}

fn every_key(
    grant: Grant<'_>,
    leases: &impl LeaseKeys,
    lease: LeaseId,
    may: fn(Grant<'_>, &[u8]) -> bool,
) -> Result<(), RequestError> {
    if grant.is_everything() || leases.each(lease, &mut |key| may(grant, key))? {
        return Ok(());
    }
    Err(Refusal::PermissionDenied.into())
}

/// Refuses who may not read a range.
pub fn may_read(rights: &Rights, caller: &Caller, range: &KeyRange) -> Result<(), Refusal> {
    if rights.is_enabled() {
        rights.of(caller)?.may_read(range)?;
    }
    Ok(())
}
