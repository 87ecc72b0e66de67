//! Takes [waiters](quorate_store::mvcc::waiters) out of their queues if their member can't. Their callers got an error, so
//! their keys would later hold a lock for nobody.
//!
//! Only a member itself knows that it has restarted, so each one looks for the waiters of its earlier runs. The leader looks
//! for those of silent and removed members, and for rows that no longer count.

use crate::schedule::{Check, Facts};
use crate::{Node, NodeError};
use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_base::types::{KeyRange, NodeId, Revision};
use quorate_store::mvcc::{self, Store, feature_level};
use quorate_store::state_machine::command::{
    Compare, CompareTarget, DeleteRange, Host, Operation, Relation, Txn, WaiterChange, WaiterStep,
};
use quorate_store::state_machine::{Caller, Command};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A member is given up after it has been silent at this many checks in a row. A pause of this process adds no checks.
const SILENT_CHECKS: u32 = 5;
/// How many waiters are removed at once.
const STEP: usize = 128;
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct LostWaiters<'n> {
    node: &'n Node,
    silent: BTreeMap<NodeId, u32>,
    /// What the last complete search was based on.
    searched: Option<(u64, Hosts)>,
}

/// What a member knows about the hosts.
#[derive(Clone, PartialEq, Eq)]
struct Hosts {
    own: Host,
    /// The other members that haven't been given up. `None` unless this member leads.
    present: Option<BTreeSet<NodeId>>,
}

struct Lost {
    key: Bytes,
    written: Revision,
    /// False if only the row is left.
    has_key: bool,
}

impl Hosts {
    fn is_gone(&self, host: Host) -> bool {
        match &self.present {
            _ if host.member == self.own.member => host != self.own,
            Some(present) => !present.contains(&host.member),
            None => false,
        }
    }

    fn search(&self, store: &Store) -> Result<Vec<Lost>, mvcc::Error> {
        let (view, mut lost) = (store.view()?, Vec::new());
        for (key, waiter) in view.waiters()? {
            let is_gone = self.is_gone(waiter.host);
            if !is_gone && self.present.is_none() {
                continue;
            }
            let (has_key, written) = (view.is_unchanged(&key, waiter)?, waiter.written);
            let is_due = match has_key {
                true => is_gone,
                // An abandoned row lasts as long as its lease, for `Node::was_given_up`.
                false => waiter.host != Host::NONE || view.lease(waiter.lease)?.is_none(),
            };
            lost.extend(is_due.then_some(Lost {
                key,
                written,
                has_key,
            }));
        }
        Ok(lost)
    }
}

impl Node {
    /// How to record a call that waits at this member. `None` if the cluster's feature level has no such records.
    pub fn waiters_host(&self) -> Option<Host> {
        (self.replica.store().level() >= feature_level::WAITERS).then_some(self.host)
    }

    /// Whether the key that was created at this revision has left its queue because a member was given up, and not because
    /// its session has ended.
    pub async fn was_given_up(&self, key: Bytes, create_revision: Revision) -> bool {
        let store = self.replica.store();
        let read = move || {
            let view = store.view().ok()?;
            let waiter = view.waiter(&key).ok()??;
            view.lease(waiter.lease).ok()??;
            Some(waiter.host == Host::NONE && waiter.written >= create_revision)
        };
        matches!(self.reads.own_reader.run(read).await, Ok(Some(true)))
    }
}

impl<'n> LostWaiters<'n> {
    pub(super) fn new(node: &'n Node) -> Self {
        Self {
            node,
            silent: BTreeMap::new(),
            searched: None,
        }
    }
}

impl Check for LostWaiters<'_> {
    async fn check(&mut self, _: &Facts) {
        let applied = *self.node.replica.consensus.applied().borrow();
        let basis = (applied, self.hosts());
        if self.searched.as_ref() != Some(&basis) {
            match self.remove_all(basis.1.clone()).await {
                Ok(()) => self.searched = Some(basis),
                Err(error) => tracing::debug!(%error, "cannot remove lost waiters"),
            }
        }
    }
}

impl LostWaiters<'_> {
    fn hosts(&mut self) -> Hosts {
        let (replica, before) = (&self.node.replica, std::mem::take(&mut self.silent));
        let present = replica.is_leader().then(|| {
            let others = replica.others().into_iter().map(|it| it.0);
            let present = others.filter(|id| {
                let checks = match replica.consensus.peers().is_responding(*id) {
                    true => 0,
                    false => before.get(id).map_or(1, |it| it.saturating_add(1)),
                };
                self.silent.insert(*id, checks);
                checks < SILENT_CHECKS
            });
            present.collect()
        });
        let own = self.node.host;
        Hosts { own, present }
    }

    async fn remove_all(&self, hosts: Hosts) -> anyhow::Result<()> {
        let (store, reader) = (self.node.replica.store(), &self.node.reads.own_reader);
        let lost = reader.run(move || hosts.search(&store)).await??;
        for step in lost.chunks(STEP) {
            try_join_all(step.iter().map(|it| self.remove(it))).await?;
        }
        Ok(())
    }

    async fn remove(&self, lost: &Lost) -> Result<(), NodeError> {
        let (writes, deadline) = (&self.node.writes, Instant::now() + TIMEOUT);
        let propose = |command| writes.propose_and_wait(&Caller::Member, command, deadline);
        let abandon = Command::Waiter(WaiterChange {
            key: lost.key.clone(),
            written: lost.written,
            step: WaiterStep::Abandon,
        });
        if propose(abandon).await?.result.is_err() || !lost.has_key {
            return Ok(());
        }
        let (range, prev_kv) = (KeyRange::single(lost.key.clone()), false);
        let delete = Txn {
            compare: vec![Compare {
                range: range.clone(),
                relation: Relation::Equal,
                target: CompareTarget::Mod(lost.written),
            }],
            success: vec![Operation::DeleteRange(DeleteRange { range, prev_kv })],
            failure: Vec::new(),
            join: None,
        };
        propose(Command::Txn(delete)).await?.result?;
        Ok(())
    }
}
