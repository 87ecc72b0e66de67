//! Committed entries become state, in order, on one thread.

use super::codec::{Wanted, decode_batch};
use super::command::{Command, DeleteRange, FILLED, Fill, Operation, Put};
use super::outcome::{Outcome, Refusal, Reply};
use super::{Error, admission, txn, verdict};
use crate::canary::{Canary, planted};
use crate::mvcc::hash::etcd_record::Record;
use crate::mvcc::{
    self, KeyCensus, PendingEvent, RequestError, Store, StoreOptions, WriteTxn, Writer,
};
use crate::rights::Rights;
use crate::types::{KeyValue, NodeId, Position, RangeEnd, Revision};
use bytes::Bytes;
use std::path::Path;
use std::sync::Arc;

/// Entries are written as one batch until it is this big; then the next batch begins, between two
/// entries.
const BATCH_BYTES: u64 = 8 << 20;

/// A committed log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub position: Position,
    pub body: EntryBody,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryBody {
    Blank,
    Membership {
        /// In Raft's encoding.
        bytes: Bytes,
        /// Who was in the membership before and is not in this one: they never come back.
        removed: Vec<NodeId>,
    },
    /// An encoded batch of commands: see [`super::codec`].
    Commands(Bytes),
}

/// The writing side of the state. After an error nothing of the failed batch is there, and the
/// member stops.
pub struct StateMachine {
    writer: Writer,
}

impl StateMachine {
    /// Opens or creates the state in `dir`. A directory of a newer format is an error
    /// ([`Error::is_newer_format`]) and left as it was.
    pub fn open(dir: &Path, options: &StoreOptions) -> Result<Self, Error> {
        Ok(Self {
            writer: Writer::open(dir, options)?,
        })
    }

    pub fn store(&self) -> Arc<Store> {
        Arc::clone(self.writer.store())
    }

    /// Takes over a census of the live keys that was made beside [`Self::apply`].
    pub fn adopt(&mut self, census: KeyCensus) -> Result<(), Error> {
        Ok(self.writer.adopt(census)?)
    }

    pub fn applied(&self) -> Option<Position> {
        self.writer.head().applied
    }

    pub fn membership(&self) -> Option<(Position, Bytes)> {
        self.writer.membership().cloned()
    }

    /// Applies entries that follow on what is applied. One list of replies per entry, empty for
    /// entries without commands. What the replies say can be read when this returns.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<Vec<Vec<Reply>>, Error> {
        let replies = self.apply_for(entries, |_| true, |_| {})?;
        self.maintain()?;
        Ok(replies)
    }

    /// Like [`Self::apply`], but skips building replies, because a replay has no clients.
    pub fn apply_unanswered(&mut self, entries: &[Entry]) -> Result<(), Error> {
        self.apply_for(entries, |_| false, |_| {})?;
        self.maintain()
    }

    /// Applies entries up to the first command that would go beyond `revision`, even within an entry. Returns whether there was
    /// one. The log cannot continue after that, so this is only for a restore.
    pub fn apply_until(&mut self, entries: &[Entry], revision: Revision) -> Result<bool, Error> {
        for entry in entries {
            let mut commands = commands(entry)?;
            // Only trying a command shows whether it writes. Dropping the transaction undoes it.
            let mut trial = self.writer.begin();
            let replies = apply_entry(&mut trial, entry, commands.clone(), false)?;
            let Some(beyond) = replies.iter().position(|reply| reply.revision > revision) else {
                trial.commit()?;
                continue;
            };
            drop(trial);
            commands.truncate(beyond);
            let mut txn = self.writer.begin();
            apply_entry(&mut txn, entry, commands, false)?;
            txn.commit()?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Whether [`Self::maintain`] has work.
    pub fn needs_maintenance(&self) -> bool {
        self.writer.needs_maintenance()
    }

    /// Work left over by [`Self::apply_for`], to be done once the replies are sent: see [`Writer::maintain`].
    pub fn maintain(&mut self) -> Result<(), Error> {
        Ok(self.writer.maintain()?)
    }

    /// As [`Self::apply`], but skips the reads of entries whose replies are not `awaited` (asked by the entry's
    /// place), as etcd does: all entries on a follower and in a replay. Refusals are decided before anything is read,
    /// so the state becomes the same.
    ///
    /// `publish` gets the events of every batch once it is written and can be read: whole revisions,
    /// in order.
    pub fn apply_for(
        &mut self,
        entries: &[Entry],
        awaited: impl Fn(usize) -> bool,
        mut publish: impl FnMut(Vec<PendingEvent>),
    ) -> Result<Vec<Vec<Reply>>, Error> {
        let batches = entries.iter().map(commands);
        let batches = batches.collect::<Result<Vec<_>, Error>>()?;
        self.writer.prefetch(
            batches
                .iter()
                .flatten()
                .flat_map(|wanted| keys_ended(&wanted.command)),
        )?;
        let mut replies = Vec::with_capacity(entries.len());
        let mut txn = self.writer.begin();
        for (at, (entry, commands)) in entries.iter().zip(batches).enumerate() {
            if txn.batch_bytes() > BATCH_BYTES {
                publish(txn.commit()?);
                txn = self.writer.begin();
            }
            replies.push(apply_entry(&mut txn, entry, commands, awaited(at))?);
        }
        if !entries.is_empty() {
            publish(txn.commit()?);
        }
        Ok(replies)
    }
}

/// What an entry says, decoded.
fn commands(entry: &Entry) -> Result<Vec<Wanted>, Error> {
    let EntryBody::Commands(bytes) = &entry.body else {
        return Ok(Vec::new());
    };
    let position = entry.position;
    decode_batch(bytes.clone()).map_err(|source| Error::Entry { position, source })
}

/// Keys whose live versions a command surely or probably ends. Not those of a range, which is read in one go.
fn keys_ended(command: &Command) -> impl Iterator<Item = &Bytes> {
    let (own, operations) = match command {
        Command::Put(put) => (Some(&put.key), &[][..]),
        Command::DeleteRange(delete) => (only_key(delete), &[][..]),
        Command::Txn(txn) => (None, &txn.success[..]),
        _ => (None, &[][..]),
    };
    let in_txn = operations.iter().filter_map(|operation| match operation {
        Operation::Put(put) => Some(&put.key),
        Operation::DeleteRange(delete) => only_key(delete),
        _ => None,
    });
    own.into_iter().chain(in_txn)
}

fn only_key(delete: &DeleteRange) -> Option<&Bytes> {
    (delete.range.end == RangeEnd::Single).then_some(&delete.range.start)
}

fn apply_entry(
    txn: &mut WriteTxn<'_>,
    entry: &Entry,
    mut commands: Vec<Wanted>,
    awaited: bool,
) -> Result<Vec<Reply>, Error> {
    let position = entry.position;
    txn.begin_entry(position)?;
    if let EntryBody::Membership { bytes, removed } = &entry.body {
        txn.set_membership(position, bytes.clone());
        for node in removed {
            txn.remove_member(*node);
        }
    }
    // Planted: only where no client would see the wrong reply.
    if planted(Canary::ApplyOrderSwapped) && !awaited && commands.len() > 1 {
        commands.swap(0, 1);
    }
    let apply = |wanted| apply_command(txn, wanted, awaited).map_err(Error::from);
    commands.into_iter().map(apply).collect()
}

fn apply_command(
    txn: &mut WriteTxn<'_>,
    wanted: Wanted,
    awaited: bool,
) -> Result<Reply, mvcc::Error> {
    let done = carry_out(txn, wanted, awaited);
    let reply = Reply::new(txn.revision(), done)?;
    txn.finish_command();
    Ok(reply)
}

/// Only a cluster that is closed for it is filled. A step that does not follow is refused; what came before stays.
fn fill(txn: &mut WriteTxn<'_>, step: Fill) -> Result<(), RequestError> {
    if !txn.alarms().contains(FILLED) {
        return Err(Refusal::OtherHistory.into());
    }
    let rows = step.rows.into_iter();
    let records = rows.map(|(key, value)| Record::read(&key, value));
    let records = records.collect::<Result<_, _>>();
    let records = records.map_err(|_| Refusal::OtherHistory)?;
    txn.fill(step.compacted, records, step.last.is_some())?;
    if let Some(rights) = step.last {
        if *rights != Rights::default() {
            txn.settle_rights(*rights)?;
        }
        txn.set_alarm(FILLED, false);
    }
    Ok(())
}

/// What is refused has changed nothing.
fn carry_out(
    txn: &mut WriteTxn<'_>,
    Wanted { caller, command }: Wanted,
    awaited: bool,
) -> Result<Outcome, RequestError> {
    // First: an alarm must not let anybody in.
    // Planted: whoever came through the door may do it.
    if !planted(Canary::RightsAtDoorOnly) {
        verdict::judge(txn.rights(), txn, &caller, &command)?;
    }
    txn.set_author(txn.rights().number(&caller));
    if let Some(refusal) = admission::refused(txn.alarms(), &command) {
        return Err(refusal.into());
    }
    Ok(match command {
        Command::Put(put) => Outcome::Put {
            prev_kv: put_key(txn, put, awaited)?,
        },
        Command::DeleteRange(delete) => {
            let (deleted, prev_kvs) = txn.delete_range(&delete.range, delete.prev_kv, awaited)?;
            Outcome::DeleteRange { deleted, prev_kvs }
        }
        Command::Txn(command) => Outcome::Txn(txn::apply(txn, &command, awaited)?),
        Command::Compact { revision } => {
            txn.compact(revision)?;
            Outcome::Compacted
        }
        Command::KeepPast {
            since,
            retention_ms,
        } => {
            txn.keep_past(since, retention_ms)?;
            Outcome::Compacted
        }
        Command::LeaseGrant { id, ttl } => {
            txn.grant_lease(id, ttl)?;
            Outcome::LeaseGranted
        }
        Command::LeaseRevoke { id, fence } => Outcome::LeaseRevoked {
            whole: txn.revoke_lease(id, fence)?,
        },
        Command::LeaseCheckpoint { term, marks } => {
            txn.mark_leases(term, &marks)?;
            Outcome::LeaseCheckpointed
        }
        Command::Alarm(change) => Outcome::Alarm(txn.set_alarm(change.alarm, change.on)),
        Command::Downgrade { target } => {
            txn.set_downgrade(target);
            Outcome::DowngradeNoted
        }
        Command::Archived { term, archived } => {
            txn.set_archived(term, archived);
            Outcome::Published
        }
        Command::RaiseLevel { level } => {
            txn.raise_level(level)?;
            Outcome::LevelRaised
        }
        Command::Fill(step) => {
            fill(txn, step)?;
            Outcome::Filled
        }
        Command::ChangeRights(change) => {
            txn.change_rights(&change)?;
            Outcome::RightsNoted
        }
        Command::IssueToken {
            id,
            user,
            password_at,
        } => {
            txn.issue_token(id, &user, password_at)?;
            Outcome::RightsNoted
        }
        Command::AgeTokens { used, next } => {
            txn.age_tokens(&used, next)?;
            Outcome::RightsNoted
        }
        Command::PublishMember(member) => {
            txn.publish_member(member)?;
            Outcome::Published
        }
        Command::ClaimMember { node, incarnation } => {
            txn.claim_member(node, incarnation)?;
            Outcome::Claimed
        }
    })
}

/// Refuses before it changes anything.
pub(super) fn put_key(
    txn: &mut WriteTxn<'_>,
    put: Put,
    awaited: bool,
) -> Result<Option<KeyValue>, RequestError> {
    if put.lease != 0 && !put.ignore_lease && txn.lease(put.lease)?.is_none() {
        return Err(Refusal::LeaseNotFound.into());
    }
    let wanted = put.prev_kv && awaited;
    if !put.ignore_value && !put.ignore_lease {
        return Ok(txn.put(put.key, put.value, put.lease, wanted)?);
    }
    let previous = txn.get(&put.key)?.ok_or(Refusal::KeyNotFound)?;
    let value = if put.ignore_value {
        previous.value
    } else {
        put.value
    };
    let lease = if put.ignore_lease {
        previous.lease
    } else {
        put.lease
    };
    Ok(txn.put(put.key, value, lease, wanted)?)
}
