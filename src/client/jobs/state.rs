//! A queue's keys, and which job is next.
//!
//! ```text
//! NAME/jobs/ID               a job in JSON, until it is finished or discarded. IDs count up from 1
//! NAME/failed/ID             why that job was set aside
//! NAME/state/tail            the last ID that was pushed
//! NAME/state/head            the last ID that has left the line
//! NAME/state/slots/N         a job that has left the line and isn't finished, and how often it was delivered
//! NAME/state/slots/N/claim   has the lease of that job's worker. Without this key, the job is delivered again
//! NAME/idle/LEASE            the idle workers, as the queue of a lock
//! ```
//!
//! Claiming reads `state/` and one job. It never reads a range of jobs, because a store counts all keys in a range, even
//! if the read has a limit. Slots are reused, because a range also pays for its deleted keys until they are compacted.

use crate::error::ClientError;
use crate::json::decode;
use crate::prefix::Prefix;
use crate::transaction::{Check, Is, Op};
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

// These keys are relative to `NAME/`.
pub(super) const STATE: &str = "state/";
pub(super) const HEAD: &str = "state/head";
pub(super) const TAIL: &str = "state/tail";
pub(super) const FAILED: &str = "failed/";
pub(super) const IDLE: &str = "idle";
const SLOTS: &str = "state/slots/";
const CLAIM: &str = "/claim";

/// The start of a queue's keys: its name and a slash.
#[derive(Clone)]
pub(super) struct Keys(pub(super) Prefix);

impl Keys {
    pub(super) fn of(&self, key: &str) -> Bytes {
        self.0.join(key)
    }

    pub(super) fn job(&self, id: i64) -> Bytes {
        self.of(&format!("jobs/{id:019}"))
    }

    pub(super) fn failed(&self, id: i64) -> Bytes {
        self.of(&format!("{FAILED}{id:019}"))
    }

    pub(super) fn slot(&self, slot: usize) -> Bytes {
        self.of(&format!("{SLOTS}{slot}"))
    }

    pub(super) fn claim(&self, slot: usize) -> Bytes {
        self.of(&format!("{SLOTS}{slot}{CLAIM}"))
    }
}

/// The value of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Delivery {
    pub(super) id: i64,
    pub(super) attempts: u32,
}

/// The value of a key under `failed/`.
#[derive(Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) id: i64,
    pub(super) attempts: u32,
    pub(super) error: String,
}

/// How many jobs of a queue are unfinished. Jobs that were set aside don't count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    pub waiting: u64,
    pub claimed: u64,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The keys under `state/`, at one revision.
#[derive(Default)]
pub(super) struct State {
    head: (i64, Revision),
    tail: i64,
    slots: BTreeMap<usize, (Delivery, Revision)>,
    claims: BTreeSet<usize>,
}

/// A job that can be claimed, and the part of a transaction that takes it.
pub(super) struct Next {
    pub(super) slot: usize,
    /// The deliveries so far.
    pub(super) delivery: Delivery,
    pub(super) check: Check,
    pub(super) advance: Option<Op>,
}

impl State {
    /// `view` is only for error messages.
    pub(super) fn parse(
        view: &Prefix,
        keys: &Keys,
        pairs: &[KeyValue],
    ) -> Result<Self, ClientError> {
        let mut state = Self::default();
        for pair in pairs {
            let name = String::from_utf8_lossy(pair.key.get(keys.0.0.len()..).unwrap_or_default());
            let slot = name.strip_prefix(SLOTS).unwrap_or_default();
            if name == HEAD {
                state.head = (decode(view, &pair.key, &pair.value)?, pair.mod_revision);
            } else if name == TAIL {
                state.tail = decode(view, &pair.key, &pair.value)?;
            } else if let Ok(slot) = slot.parse() {
                let delivery = decode(view, &pair.key, &pair.value)?;
                state.slots.insert(slot, (delivery, pair.mod_revision));
            } else if let Some(Ok(slot)) = slot.strip_suffix(CLAIM).map(str::parse) {
                state.claims.insert(slot);
            }
        }
        Ok(state)
    }

    fn unclaimed(&self) -> impl Iterator<Item = (usize, Delivery, Revision)> {
        let slots = self.slots.iter().filter(|it| !self.claims.contains(it.0));
        slots.map(|(slot, (delivery, revision))| (*slot, *delivery, *revision))
    }

    pub(super) fn backlog(&self) -> Backlog {
        let in_line = self.tail.saturating_sub(self.head.0).max(0).unsigned_abs();
        Backlog {
            waiting: in_line + self.unclaimed().count() as u64,
            claimed: self.claims.len() as u64,
        }
    }

    /// The oldest job without a claim.
    pub(super) fn next(&self, keys: &Keys) -> Option<Next> {
        // Every claim writes its slot, so an unchanged slot still has no claim.
        if let Some((slot, delivery, revision)) = self.unclaimed().min_by_key(|it| it.1.id) {
            return Some(Next {
                slot,
                delivery,
                check: Check::mod_revision(keys.slot(slot), Is::Equal, revision),
                advance: None,
            });
        }
        let (head, revision) = self.head;
        let id = (head < self.tail).then(|| head + 1)?;
        // Only a claim that advances the head fills a slot, so this slot is still free while the head is unchanged.
        let slot = (0..).find(|it| !self.slots.contains_key(it) && !self.claims.contains(it))?;
        Some(Next {
            slot,
            delivery: Delivery { id, attempts: 0 },
            check: Check::mod_revision(keys.of(HEAD), Is::Equal, revision),
            advance: Some(Op::put(keys.of(HEAD), id.to_string())),
        })
    }
}
