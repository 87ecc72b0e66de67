//! Checks whether a caller has permission to run a command.
//!
//! Like [`admission`](super::admission), this is checked twice. The API checks first, so that a rejection is immediate.
//! Apply has the final say, and uses the permissions at the command's log position. So every member makes the same
//! decision, even if a permission is granted or revoked while the command is in flight.
//!
//! The `match` is exhaustive, so a new command doesn't compile until it has a rule.

use super::command::{Caller, Command, DeleteRange, Operation, Put, Txn};
use crate::auth::{AuthStore, Grant, Refusal};
use crate::mvcc::{Error, ReadView, RequestError, WriteTxn};
use quorate_base::types::{KeyRange, LeaseId};
use std::cell::RefCell;
use std::collections::BTreeSet;

/// Iterates over the keys attached to a lease. They must be checked, or a caller could revoke the lease to delete a key
/// without having write permission for it.
pub trait LeaseKeys {
    /// Whether `is_so` returns true for every key. Stops at the first key that fails.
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

/// Treats every lease as having no keys. The API's early check uses this, and apply checks the real keys later.
pub struct Unread;

impl LeaseKeys for Unread {
    fn each(&self, _: LeaseId, _: &mut dyn FnMut(&[u8]) -> bool) -> Result<bool, Error> {
        Ok(true)
    }
}

/// Rejects a command that the caller isn't allowed to run.
pub fn judge(
    auth: &AuthStore,
    leases: &impl LeaseKeys,
    caller: &Caller,
    command: &Command,
) -> Result<(), RequestError> {
    if !auth.is_enabled() {
        return Ok(());
    }
    match command {
        Command::Put(put) => may_put(auth.of(caller)?, leases, put),
        Command::DeleteRange(delete) => Ok(may_delete(auth.of(caller)?, delete)?),
        Command::Txn(txn) => judge_txn(auth, leases, caller, txn),
        Command::LeaseGrant { .. } => Ok(auth.of(caller).map(drop)?),
        Command::LeaseRevoke { id, fence: None } => may_write_lease(auth.of(caller)?, leases, *id),
        Command::Compact { .. }
        | Command::Alarm(_)
        | Command::Downgrade { .. }
        | Command::SetQuota(_)
        | Command::RemoveQuota { .. }
        | Command::Fill(_)
        | Command::ChangeAuth(_) => Ok(auth.root_only(caller)?),
        // Only members propose these, and no client request maps directly to one. A token is issued only after the
        // password has been verified.
        Command::LeaseRevoke { fence: Some(_), .. }
        | Command::LeaseCheckpoint { .. }
        | Command::PublishMember(_)
        | Command::MarkLapsed { .. }
        | Command::ClaimMember { .. }
        | Command::RaiseLevel { .. }
        | Command::SetUndoRetention { .. }
        | Command::DropHistory { .. }
        | Command::Archived { .. }
        | Command::IssueToken { .. }
        | Command::EndToken { .. }
        | Command::Waiter(_)
        | Command::AgeTokens { .. } => Ok(()),
    }
}

/// Checks a transaction. This is separate because a read-only transaction never becomes a command.
pub fn judge_txn(
    auth: &AuthStore,
    leases: &impl LeaseKeys,
    caller: &Caller,
    txn: &Txn,
) -> Result<(), RequestError> {
    if !auth.is_enabled() {
        return Ok(());
    }
    let leases = EachLeaseOnce {
        leases,
        passed: RefCell::default(),
    };
    may_transact(auth.of(caller)?, &leases, txn)
}

/// Skips the leases that have already passed the check, because all puts of a transaction can name the same large one.
struct EachLeaseOnce<'l, L> {
    leases: &'l L,
    passed: RefCell<BTreeSet<LeaseId>>,
}

impl<L: LeaseKeys> LeaseKeys for EachLeaseOnce<'_, L> {
    fn each(&self, lease: LeaseId, is_so: &mut dyn FnMut(&[u8]) -> bool) -> Result<bool, Error> {
        let has_passed = self.passed.borrow().contains(&lease) || self.leases.each(lease, is_so)?;
        self.passed.borrow_mut().extend(has_passed.then_some(lease));
        Ok(has_passed)
    }
}

/// The checks are in etcd's order, although that doesn't matter, because they all fail with the same error.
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

/// Checks both branches at every nesting level, regardless of which is taken. The recursion is bounded, because the API
/// rejects deep nesting.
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

/// Requires write permission for every key attached to a lease.
pub fn may_write_lease(
    grant: Grant<'_>,
    leases: &impl LeaseKeys,
    lease: LeaseId,
) -> Result<(), RequestError> {
    every_key(grant, leases, lease, |grant, key| grant.may_write_key(key))
}

/// Requires read permission for every key attached to a lease.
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

/// Requires read permission for a range.
pub fn may_read(auth: &AuthStore, caller: &Caller, range: &KeyRange) -> Result<(), Refusal> {
    if auth.is_enabled() {
        auth.of(caller)?.may_read(range)?;
    }
    Ok(())
}
