//! Applies committed entries to the state, in order, on one thread.

use super::awaited::{Awaited, ReplyMeter};
use super::codec::{Wanted, decode_stamped, stamps};
use super::command::{Command, DeleteRange, FILLED, Fill, Operation};
use super::outcome::{Outcome, Refusal, Reply};
use super::{Error, admission, footprint, txn, verdict};
use crate::auth::AuthStore;
use crate::mvcc::hash::etcd_record::EtcdRecord;
use crate::mvcc::{
    self, Committed, KeyCensus, Purpose, RequestError, Store, StoreOptions, WriteTxn, Writer,
};
use bytes::Bytes;
use quorate_base::canary::{Canary, planted};
use quorate_base::memory::Allowance;
use quorate_base::types::{NodeId, Position, RangeEnd, Revision};
use std::path::Path;
use std::sync::Arc;

/// A write batch that exceeds this size is committed before the next entry. An entry is never split across batches.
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
        /// The membership, in Raft's encoding.
        bytes: Bytes,
        /// The members that this change removes. They can never rejoin.
        removed: Vec<NodeId>,
    },
    /// An encoded batch of commands: see [`super::codec`].
    Commands(Bytes),
}

impl EntryBody {
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Blank => &[],
            Self::Membership { bytes, .. } | Self::Commands(bytes) => bytes,
        }
    }

    /// Whether the entry has a stamp. A stamp holds a random number that identifies a process, so no other history can
    /// have the same entry.
    pub fn is_signed(&self) -> bool {
        matches!(self, Self::Commands(batch) if !stamps(batch).is_empty())
    }
}

/// Applies entries to the store. After an error, nothing from the failed batch is visible, and the member must stop.
pub struct StateMachine {
    pub(super) writer: Writer,
}

impl StateMachine {
    /// Opens or creates the state in `dir`. A directory in a newer format is left untouched and causes an error
    /// ([`Error::is_newer_format`]).
    pub fn open(dir: &Path, options: &StoreOptions) -> Result<Self, Error> {
        Ok(Self {
            writer: Writer::open(dir, options)?,
        })
    }

    pub fn store(&self) -> Arc<Store> {
        Arc::clone(self.writer.store())
    }

    /// Installs the count index and key filter from a scan of the live keys that ran concurrently with [`Self::apply`].
    pub fn adopt(&mut self, census: KeyCensus) -> Result<(), Error> {
        Ok(self.writer.adopt(census)?)
    }

    pub fn applied(&self) -> Option<Position> {
        self.writer.head().applied
    }

    pub fn membership(&self) -> Option<(Position, Bytes)> {
        self.writer.membership().cloned()
    }

    /// Applies the entries that follow the last applied one. Returns one list of replies per entry, which is empty if
    /// the entry has no commands. The changes are visible to readers when this returns.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<Vec<Vec<Reply>>, Error> {
        let mut replies = self.apply_for(entries, |_, _| Awaited::Here, |_| {})?;
        self.maintain()?;
        for outcome in replies.iter_mut().flatten().flat_map(|it| &mut it.result) {
            if let Outcome::UnfinishedTxn(txn) = outcome {
                *outcome = Outcome::Txn(txn.finish(&mut Allowance::default())?);
            }
        }
        Ok(replies)
    }

    /// Like [`Self::apply`], but skips building replies, because a replay has no clients.
    pub fn apply_unanswered(&mut self, entries: &[Entry]) -> Result<(), Error> {
        self.apply_for(entries, |_, _| Awaited::No, |_| {})?;
        self.maintain()
    }

    /// Applies entries up to the first command that would go beyond `revision`, stopping in the middle of an entry if
    /// necessary. Returns whether there was such a command. No further entries can be applied after that, so this is
    /// only for restores.
    pub fn apply_until(&mut self, entries: &[Entry], revision: Revision) -> Result<bool, Error> {
        for entry in entries {
            let mut commands = commands(entry)?;
            // Only applying a command shows whether it creates a revision, so do a trial run.
            let mut trial = self.writer.begin();
            let replies = apply_entry(&mut trial, entry, commands.clone(), |_| Awaited::No)?;
            let Some(beyond) = replies.iter().position(|reply| reply.revision > revision) else {
                trial.commit()?;
                continue;
            };
            trial.discard()?;
            commands.truncate(beyond);
            let mut txn = self.writer.begin();
            apply_entry(&mut txn, entry, commands, |_| Awaited::No)?;
            txn.commit()?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Whether [`Self::maintain`] has work.
    pub fn needs_maintenance(&self) -> bool {
        self.writer.needs_maintenance()
    }

    /// Does the work that [`Self::apply_for`] deferred until after the replies are sent. See [`Writer::maintain`].
    pub fn maintain(&mut self) -> Result<(), Error> {
        Ok(self.writer.maintain()?)
    }

    /// Like [`Self::apply`], but builds only the replies that a client is waiting for, as etcd does. `awaited` is
    /// called with an index into `entries`, and one into that entry's commands. A reply can be an
    /// [`Outcome::UnfinishedTxn`].
    ///
    /// `publish` receives each batch's events once the batch is written and readable. It gets whole revisions, in
    /// order.
    pub fn apply_for(
        &mut self,
        entries: &[Entry],
        awaited: impl Fn(usize, usize) -> Awaited,
        mut publish: impl FnMut(Committed),
    ) -> Result<Vec<Vec<Reply>>, Error> {
        let batches = entries.iter().map(commands);
        let batches = batches.collect::<Result<Vec<_>, Error>>()?;
        self.writer.prefetch(
            batches
                .iter()
                .flatten()
                .flatten()
                .flat_map(|wanted| keys_ended(&wanted.command)),
        )?;
        let mut replies = Vec::with_capacity(entries.len());
        let mut txn = self.writer.begin();
        for (at, (entry, commands)) in entries.iter().zip(batches).enumerate() {
            if txn.batch_bytes() > BATCH_BYTES || txn.should_end() {
                publish(txn.commit()?);
                txn = self.writer.begin();
            }
            replies.push(apply_entry(&mut txn, entry, commands, |command| {
                awaited(at, command)
            })?);
        }
        if !entries.is_empty() {
            publish(txn.commit()?);
        }
        Ok(replies)
    }
}

/// Decodes an entry's commands. Those that are stamped for another term become `None`.
pub(super) fn commands(entry: &Entry) -> Result<Vec<Option<Wanted>>, Error> {
    let EntryBody::Commands(bytes) = &entry.body else {
        return Ok(Vec::new());
    };
    let position = entry.position;
    let (commands, stamps) =
        decode_stamped(bytes).map_err(|source| Error::Entry { position, source })?;
    let mut commands = Vec::from_iter(commands.into_iter().map(Some));
    for (stamp, covered) in stamps {
        if stamp.term != position.term && !planted(Canary::StaleBatchApplied) {
            commands[covered].fill(None);
        }
    }
    Ok(commands)
}

/// The keys that a command is likely to overwrite or delete. Range deletes are left out, because they read all their
/// keys in one scan.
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
    mut commands: Vec<Option<Wanted>>,
    awaited: impl Fn(usize) -> Awaited,
) -> Result<Vec<Reply>, Error> {
    let position = entry.position;
    txn.begin_entry(position)?;
    txn.note_entry(position, entry.body.bytes(), || entry.body.is_signed());
    if let EntryBody::Membership { bytes, removed } = &entry.body {
        txn.set_membership(position, bytes.clone());
        for node in removed {
            txn.remove_member(*node);
        }
    }
    // Planted bug: reorder commands, but only where no client would see the wrong reply.
    if planted(Canary::ApplyOrderSwapped)
        && commands.len() > 1
        && [awaited(0), awaited(1)] == [Awaited::No; 2]
    {
        commands.swap(0, 1);
    }
    let mut meter = ReplyMeter::default();
    let apply = |(at, wanted): (usize, Option<Wanted>)| {
        let awaited = awaited(at);
        // Only the commands that are measured before they are proposed have a limit.
        let is_large =
            |it: &Wanted| awaited == Awaited::Here && footprint::may_be_large(&it.command);
        let bytes_max = (txn.reply_bytes_max()).filter(|_| wanted.as_ref().is_some_and(is_large));
        let reply = meter.build(awaited, bytes_max, |reply| {
            apply_command(txn, wanted, reply)
        });
        reply.map_err(Error::from)
    };
    commands.into_iter().enumerate().map(apply).collect()
}

pub(super) fn apply_command(
    txn: &mut WriteTxn<'_>,
    wanted: Option<Wanted>,
    reply: Option<&mut Allowance<'_>>,
) -> Result<Reply, mvcc::Error> {
    let done = match wanted {
        Some(wanted) => carry_out(txn, wanted, reply),
        None => Err(Refusal::Fenced.into()),
    };
    let reply = Reply::new(txn.revision(), done)?;
    txn.finish_command();
    Ok(reply)
}

/// Applies one step of importing another cluster's history, which requires the `FILLED` alarm to be active. A step that
/// doesn't continue the history is rejected, and the earlier steps remain applied.
fn fill(txn: &mut WriteTxn<'_>, step: Fill) -> Result<(), RequestError> {
    if !txn.alarms().contains(FILLED) {
        return Err(Refusal::OtherHistory.into());
    }
    let takes_leases = txn.level() >= mvcc::feature_level::IMPORTED_LEASES;
    let (mut records, mut leases) = (Vec::new(), Vec::new());
    for (key, value) in step.rows {
        match Fill::read_lease(&key, &value).filter(|it| takes_leases && it.0 != 0) {
            Some(lease) => leases.push(lease),
            None => records.push(EtcdRecord::read(&key, value).map_err(|_| Refusal::OtherHistory)?),
        }
    }
    txn.fill(step.compacted, records, step.last.is_some())?;
    for (id, ttl) in leases {
        if txn.lease(id)?.is_none() {
            txn.grant_lease(id, ttl)?;
        }
    }
    if let Some(auth) = step.last {
        if *auth != AuthStore::default() {
            txn.settle_auth(*auth)?;
        }
        txn.set_alarm(FILLED, false);
    }
    Ok(())
}

/// Executes one command. A rejected command changes nothing. The outcome has only the pairs that `reply` allows.
#[expect(clippy::too_many_lines, reason = "one arm for each command")]
fn carry_out(
    txn: &mut WriteTxn<'_>,
    Wanted { caller, command }: Wanted,
    reply: Option<&mut Allowance<'_>>,
) -> Result<Outcome, RequestError> {
    // Check permissions before alarms, so that an alarm never lets a caller skip the check.
    // Planted bug: trust the API's check, and skip this one.
    if !planted(Canary::AuthNotCheckedOnApply) {
        verdict::judge(txn.auth(), txn, &caller, &command)?;
    }
    txn.set_author(txn.auth().number(&caller));
    if let Some(refusal) = admission::refused(txn.alarms(), &command) {
        return Err(refusal.into());
    }
    Ok(match command {
        Command::Put(put) => {
            txn::check_quotas(txn, Purpose::Write, &[&put])?;
            let prev_kv = txn::put_key(txn, put, reply)?;
            Outcome::Put { prev_kv }
        }
        Command::DeleteRange(delete) => {
            let (deleted, prev_kvs) = txn.delete_range(&delete.range, delete.prev_kv, reply)?;
            Outcome::DeleteRange { deleted, prev_kvs }
        }
        Command::Txn(command) => {
            let outcome = txn::apply(txn, &command, reply)?;
            if let Some(join) = &command.join {
                txn.record_join(join)?;
            }
            outcome
        }
        Command::Compact { revision } => {
            txn.compact(revision)?;
            Outcome::Compacted
        }
        Command::DropHistory { cut, shortage } => {
            txn.drop_history(cut, shortage)?;
            Outcome::Compacted
        }
        Command::SetUndoRetention {
            since,
            retention_ms,
        } => {
            txn.set_undo_retention(since, retention_ms)?;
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
        Command::ChangeAuth(change) => {
            txn.change_auth(&change)?;
            Outcome::AuthChanged
        }
        Command::IssueToken {
            id,
            user,
            password_at,
        } => {
            txn.issue_token(id, &user, password_at)?;
            Outcome::AuthChanged
        }
        Command::AgeTokens { used, next } => {
            txn.age_tokens(&used, next)?;
            Outcome::AuthChanged
        }
        Command::EndToken { id } => {
            txn.end_token(&id)?;
            Outcome::AuthChanged
        }
        Command::SetQuota(counted) => {
            txn.set_quota(*counted)?;
            Outcome::QuotaChanged
        }
        Command::RemoveQuota { prefix } => {
            txn.remove_quota(&prefix);
            Outcome::QuotaChanged
        }
        Command::Waiter(change) => {
            txn.change_waiter(&change)?;
            Outcome::Published
        }
        Command::PublishMember(member) => {
            txn.publish_member(member)?;
            Outcome::Published
        }
        Command::MarkLapsed { node, has_lapsed } => {
            txn.mark_lapsed(node, has_lapsed)?;
            Outcome::Published
        }
        Command::ClaimMember { node, incarnation } => {
            txn.claim_member(node, incarnation)?;
            Outcome::Claimed
        }
    })
}
