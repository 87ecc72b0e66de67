//! Applies committed entries to the state machine in log order, one batch (a *step*) at a time.
//!
//! RocksDB can stall a writer, so the state machine runs on its own worker. A stalled store
//! then delays responses, but never heartbeats or votes. The exception is a step of only a few
//! puts or transactions that need no reads. It runs inline on Raft's thread unless the store is
//! reported as slow. On a lightly loaded cluster, most writes take that path.

use super::audience::Audiences;
use super::backlog::Backlog;
use super::handles::{SharedStore, Workers};
use super::key_counter::KeyCounter;
use super::phase::{ApplyPhase, Applying};
use super::proposals::{Fate, Proposals};
use super::slow_apply;
use super::state_dir::StateDir;
use crate::failure::{FirstFailure, failure_behind};
use crate::log::{LogEntry, SegmentedLog};
use crate::snapshot::dir::SnapshotDir;
use crate::snapshot::snapshots::{Snapshot, Snapshots};
use crate::type_config::{
    Entry, LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig, log_id_of, position_of,
};
use crate::wire::{encode_membership, entry_from_log, stored_membership};
use arc_swap::ArcSwap;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::{Mutex, MutexGuard};
use quorate_base::canary::{Canary, planted};
use quorate_base::mark::reached;
use quorate_base::telemetry::metrics::Counter;
use quorate_base::types::NodeId;
use quorate_base::witness::{self, Fact};
use quorate_store::state_machine::{self, Awaited, Entry as StateEntry, EntryBody, StateMachine};
use quorate_store::storage::Failure;
use quorate_store::watch::Hub;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum entries and bytes per step. A longer backlog takes several steps.
const STEP_ENTRIES_MAX: usize = 1024;
const STEP_BYTES_MAX: usize = 8 << 20;

/// Limits for a step that is applied inline: the number of entries, and the size of each.
const INLINE_ENTRIES_MAX: usize = 4;
const INLINE_BYTES_MAX: usize = 8 << 10;

/// Default threshold for a slow step, including its wait for the worker (etcd's
/// `--warning-apply-duration`).
const SLOW_APPLY: Duration = Duration::from_millis(100);

pub struct Applier {
    log: SegmentedLog,
    machine: Arc<Mutex<StateMachine>>,
    store: SharedStore,
    state_dir: Arc<StateDir>,
    snapshots: Snapshots,
    workers: Workers,
    hub: Arc<Hub>,
    applied: watch::Sender<u64>,
    proposals: Arc<Proposals>,
    audiences: Arc<Audiences>,
    installs: Arc<AtomicU64>,
    store_is_slow: Arc<AtomicBool>,
    slow_applies: Arc<Counter>,
    slow_apply: Duration,
    applying: Applying,
    failure: FirstFailure,
}

impl Applier {
    pub fn new(
        log: SegmentedLog,
        machine: StateMachine,
        state_dir: StateDir,
        snapshots: Snapshots,
        workers: Workers,
        hub: Arc<Hub>,
    ) -> Self {
        let store = Arc::new(ArcSwap::new(machine.store()));
        let (applied, _) = watch::channel(machine.applied().map_or(0, |last| last.index));
        let machine = Arc::new(Mutex::new(machine));
        Self {
            log,
            machine,
            store,
            state_dir: Arc::new(state_dir),
            snapshots,
            workers,
            hub,
            applied,
            proposals: Arc::default(),
            audiences: Arc::default(),
            installs: Arc::default(),
            store_is_slow: Arc::default(),
            slow_applies: Arc::default(),
            slow_apply: SLOW_APPLY,
            applying: Applying::new(),
            failure: FirstFailure::default(),
        }
    }

    /// Sets the threshold for a slow step.
    pub fn with_slow_apply(self, slow_apply: Duration) -> Self {
        Self { slow_apply, ..self }
    }

    pub(crate) fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    pub(crate) fn phase(&self) -> ApplyPhase {
        self.applying.phase.clone()
    }

    pub(crate) fn failure(&self) -> FirstFailure {
        self.failure.clone()
    }

    pub(crate) fn proposals(&self) -> Arc<Proposals> {
        self.proposals.clone()
    }

    pub(crate) fn audiences(&self) -> Arc<Audiences> {
        self.audiences.clone()
    }

    pub(crate) fn hub(&self) -> Arc<Hub> {
        self.hub.clone()
    }

    pub fn store(&self) -> SharedStore {
        self.store.clone()
    }

    pub(crate) fn key_counter(&self) -> KeyCounter {
        let (machine, store) = (self.machine.clone(), self.store.clone());
        KeyCounter::new(machine, store, self.workers.clone())
    }

    /// Subscribes to the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// While this is set, nothing is applied inline. Housekeeping sets it when the store stalls.
    pub fn store_is_slow(&self) -> Arc<AtomicBool> {
        self.store_is_slow.clone()
    }

    /// Counts slow steps.
    pub fn slow_applies(&self) -> Arc<Counter> {
        self.slow_applies.clone()
    }

    /// Counts installed snapshots.
    pub fn installs(&self) -> Arc<AtomicU64> {
        self.installs.clone()
    }

    async fn step(
        &self,
        entries: Vec<StateEntry>,
        responders: Vec<Option<ApplyResponder<TypeConfig>>>,
    ) -> io::Result<()> {
        let Some(last) = entries.last().map(|entry| entry.position) else {
            return Ok(());
        };
        let entries = Arc::new(entries);
        let step = entries.clone();
        let (machine, applied) = (self.machine.clone(), self.applied.clone());
        let (hub, proposals) = (self.hub.clone(), self.proposals.clone());
        let audiences = self.audiences.clone();
        let tended = self.machine.clone();
        let maintain = move || {
            let mut machine = tended.lock();
            machine.maintain().map_err(|error| failed(&machine, error))
        };
        let job = move |machine: &mut StateMachine| -> io::Result<bool> {
            let own = Vec::from_iter(step.iter().map(|entry| proposals.awaited_in(entry)));
            let proposed = step.iter().zip(&responders);
            let proposed =
                proposed.map(|(entry, to)| to.as_ref().and_then(|_| audiences.of(entry)));
            let proposed = Vec::from_iter(proposed);
            let awaited = |at: usize, command: usize| match &proposed[at] {
                Some(audience) => audience.awaits(command),
                None if own[at].iter().any(|(_, part)| part.contains(&command)) => Awaited::Here,
                None => Awaited::No,
            };
            let replies = machine.apply_for(&step, awaited, |events| hub.publish(events));
            let replies = replies.map_err(|error| failed(machine, error))?;
            // Respond from this thread, so that the API wakes up without waiting for Raft's thread.
            for (at, (responder, mut replies)) in responders.into_iter().zip(replies).enumerate() {
                for (stamp, part) in own[at].iter().rev() {
                    // If this member proposed the entry as the leader, the responder below delivers all replies. The
                    // receipt needs none then, so it gets `Unknown`.
                    let fate = match proposed[at] {
                        Some(_) => Fate::Unknown,
                        None => {
                            Fate::Applied(step[at].position, replies.drain(part.clone()).collect())
                        }
                    };
                    proposals.report(*stamp, fate);
                }
                if let Some(responder) = responder {
                    // If the proposer has given up, the replies are dropped.
                    responder.send(replies);
                }
            }
            applied.send_replace(last.index);
            proposals.applied_in(last.term);
            Ok(machine.needs_maintenance())
        };
        let begun = Instant::now();
        // Respond to all clients before the state machine runs its maintenance.
        let applied_inline = match self.lock_for_inline(&entries) {
            Some(mut machine) => Ok(job(&mut machine)),
            None => Err(job),
        };
        let done = match applied_inline {
            Ok(Ok(true)) => self.workers.apply.run(maintain).await?,
            Ok(done) => done.map(drop),
            Err(job) => {
                let all = move || {
                    let needs_maintenance = job(&mut machine.lock())?;
                    if needs_maintenance {
                        maintain()
                    } else {
                        Ok(())
                    }
                };
                self.workers.apply.run(all).await?
            }
        };
        let took = begun.elapsed();
        if took > self.slow_apply {
            self.slow_applies.increment();
            slow_apply::log_warning(took, self.slow_apply, &entries);
        }
        if let Err(error) = &done {
            self.failure.note(error);
            if failure_behind(error) == Some(Failure::Unreadable) {
                reached("applying-stops-at-damage");
                self.applying.stay_stuck().await;
            }
        }
        done
    }

    /// Returns the state machine if a step is quick, such as a few small puts. Such a step is applied inline, because
    /// handing it to the worker costs two thread wake-ups on every member, which is more than the work itself.
    fn lock_for_inline(&self, entries: &[StateEntry]) -> Option<MutexGuard<'_, StateMachine>> {
        let mut batches = entries.iter().filter_map(|entry| match &entry.body {
            EntryBody::Blank | EntryBody::Membership { .. } => None,
            EntryBody::Commands(batch) => Some(batch),
        });
        if entries.len() > INLINE_ENTRIES_MAX
            || batches.any(|it| it.len() > INLINE_BYTES_MAX)
            || self.store_is_slow.load(Ordering::Relaxed)
        {
            return None;
        }
        // The worker can hold the lock while it reads the disk.
        let machine = self.machine.try_lock()?;
        machine.applies_from_memory(entries).then_some(machine)
    }
}

/// Converts a state machine error. If a write or RocksDB's background work has found damage, records that too.
fn failed(machine: &StateMachine, error: impl Into<state_machine::Error>) -> io::Error {
    let error = error.into();
    if let state_machine::Error::State(error) = &error {
        machine.store().record_damage(error);
    }
    io::Error::other(error)
}

/// Converts an entry for the state machine. `members` caches the member IDs as of the previous
/// entry, and `before` loads them on first use.
fn state_entry(
    entry: Entry,
    members: &mut Option<BTreeSet<NodeId>>,
    before: impl FnOnce() -> io::Result<BTreeSet<NodeId>>,
) -> io::Result<StateEntry> {
    let position = position_of(&entry.log_id);
    let body = match entry.payload {
        EntryPayload::Blank => EntryBody::Blank,
        EntryPayload::Normal(batch) => EntryBody::Commands(batch.0),
        EntryPayload::Membership(membership) => {
            for member in membership.voter_ids() {
                let index = position.index;
                witness::note(Fact::Voter { index, member });
            }
            let before = members.take().map_or_else(before, Ok)?;
            let now = members.insert(ids(&membership));
            EntryBody::Membership {
                bytes: encode_membership(&membership),
                removed: before.difference(now).copied().collect(),
            }
        }
    };
    Ok(StateEntry { position, body })
}

/// Converts log entries, such as those of an archive, that follow the last one that `machine`
/// applied.
pub fn state_entries(
    machine: &StateMachine,
    entries: impl Iterator<Item = LogEntry>,
) -> io::Result<Vec<StateEntry>> {
    let mut members = None;
    let convert = |entry| state_entry(entry_from_log(entry)?, &mut members, || members_in(machine));
    entries.map(convert).collect()
}

/// The members in the last applied membership.
fn members_in(machine: &StateMachine) -> io::Result<BTreeSet<NodeId>> {
    let stored = stored_membership(machine.membership().as_ref())?;
    Ok(ids(stored.membership()))
}

fn ids(membership: &Membership) -> BTreeSet<NodeId> {
    membership.nodes().map(|(node, _)| *node).collect()
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotDir;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let machine = self.machine.lock();
        let membership = stored_membership(machine.membership().as_ref())?;
        Ok((machine.applied().map(log_id_of), membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut step, mut responders, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut members = None;
        let entries: Vec<_> = entries.try_collect().await?;
        let first = entries.first().map_or(0, |(entry, _)| entry.log_id.index);
        let mut backlog = Backlog::new(&self.log, first..first + entries.len() as u64);
        for (entry, responder) in entries {
            let entry = backlog
                .resolve(entry)
                .inspect_err(|it| self.failure.note(it))?;
            let entry = state_entry(entry, &mut members, || members_in(&self.machine.lock()))?;
            bytes += entry.body.bytes().len();
            step.push(entry);
            responders.push(responder);
            if step.len() >= STEP_ENTRIES_MAX || bytes >= STEP_BYTES_MAX {
                self.step(std::mem::take(&mut step), std::mem::take(&mut responders))
                    .await?;
                bytes = 0;
            }
        }
        self.step(step, responders).await
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            store: self.store.clone(),
            snapshots: self.snapshots.clone(),
            failure: self.failure.clone(),
        }
    }

    /// Replaces the state by renaming the received directory to a state directory. Any failure
    /// stops the process (invariant 5).
    ///
    /// The snapshot worker then builds the first snapshot of the new state and removes the old
    /// directory. This call doesn't wait for that, because the worker may be busy with a checkpoint
    /// of the old store, and openraft is waiting for this call.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotDir,
    ) -> Result<(), io::Error> {
        let expected = meta.last_log_id.as_ref().map(position_of);
        let (machine, state_dir) = (self.machine.clone(), self.state_dir.clone());
        let (shared, snapshots) = (self.store.clone(), self.snapshots.clone());
        let (last, hub) = (meta.last_log_id, self.hub.clone());
        let install = move || -> io::Result<()> {
            let fresh = state_dir.replace(&snapshot.data_dir(), |dir| {
                let fresh = state_dir.open_machine(dir)?;
                if fresh.applied() == expected {
                    Ok(fresh)
                } else {
                    Err(io::Error::other(format!(
                        "the snapshot is labelled {} but contains {}",
                        expected.map_or_else(|| "nothing".to_owned(), |it| it.to_string()),
                        fresh
                            .applied()
                            .map_or_else(|| "nothing".to_owned(), |it| it.to_string())
                    )))
                }
            })?;
            let store = fresh.store();
            let mut machine = machine.lock();
            let old = std::mem::replace(&mut *machine, fresh);
            let revision = store.revision();
            shared.store(store.clone());
            store.announce_auth();
            // Notify the hub after replacing the store, so that watchers read the new one.
            // The planted bug skips the notification.
            if !planted(Canary::WatchOverSnapshotGap) {
                hub.jump(revision);
            }
            snapshots.installed(last);
            drop(machine);
            // The old engine closes when its last reader finishes. Its files may be removed before
            // then.
            drop(old);
            // The snapshot's data has moved to the state directory, so remove what is left of the snapshot's directory.
            snapshot.retire();
            Ok(())
        };
        let installed = self.workers.apply.run(install).await?;
        installed.inspect_err(|it| self.failure.note(it))?;
        let (store, snapshots) = (self.store.clone(), self.snapshots.clone());
        let state_dir = self.state_dir.clone();
        self.snapshots.worker().post(move || {
            if let Err(error) = snapshots.build_blocking(&store.load_full()) {
                // The next request for a snapshot tries again.
                tracing::error!(%error, "cannot snapshot the installed state");
            }
            state_dir.remove_old(|dir| snapshots.remove_state(dir));
        });
        let applied = expected.map_or(0, |last| last.index);
        self.proposals
            .skipped_to(expected.map_or(0, |last| last.term));
        self.installs.fetch_add(1, Ordering::Relaxed);
        self.applied.send_replace(applied);
        reached("snapshot-installed");
        tracing::info!(index = applied, "applied snapshot");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        if self.snapshots.is_due() {
            // openraft knows that a snapshot was installed, and would treat a missing one as a
            // storage error.
            let built = self.snapshots.build(self.store.clone()).await;
            return built.inspect_err(|it| self.failure.note(it)).map(Some);
        }
        Ok(self.snapshots.current())
    }
}

/// Builds a snapshot concurrently with apply. Its metadata is read from the checkpoint itself, so
/// it matches the data.
pub struct Builder {
    store: SharedStore,
    snapshots: Snapshots,
    failure: FirstFailure,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotDir;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let built = self.snapshots.build(self.store.clone()).await;
        // Returning an error would stop openraft, but a damaged member must keep voting until it is repaired. So return
        // the existing snapshot instead.
        if let Err(error) = &built
            && failure_behind(error) == Some(Failure::Unreadable)
            && let Some(current) = self.snapshots.current()
        {
            tracing::warn!(%error, "cannot snapshot a damaged state");
            return Ok(current);
        }
        let snapshot = built.inspect_err(|it| self.failure.note(it))?;
        reached("snapshot-built");
        tracing::info!(id = snapshot.snapshot.id(), "saved snapshot");
        Ok(snapshot)
    }
}
