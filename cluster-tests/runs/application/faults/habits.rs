//! What the program does, as far as it matters for aiming faults: its kinds of writes, its locks and its watches.
//!
//! These are guesses. A wrong one wastes a fault, but can't cause a finding.

use super::super::traffic::Span;
use super::super::transcript::{Exchange, Request, Response, StrikeKind, Subscription};
use bytes::Bytes;
use lab_judges::report::figures::SECOND;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::response_op::Response as Outcome;
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest, TxnResponse};
use std::collections::{BTreeMap, BTreeSet};

/// The most kinds of writes, and the most keys, that are remembered.
const SHAPES_MAX: usize = 256;
const KEYS_MAX: usize = 4096;
/// Locks with a longer TTL, in seconds, aren't worth waiting for.
pub(super) const TTL_MAX: u64 = 120;

#[derive(Debug, Default)]
pub(in super::super) struct Habits {
    /// By [`Write::shape`].
    shapes: BTreeMap<String, Traits>,
    /// By key.
    claims: BTreeMap<Bytes, Claim>,
    /// Each lease's TTL in seconds, and when it was last renewed.
    leases: BTreeMap<i64, (u64, u64)>,
    /// The keys that each process has read since it last wrote them.
    reads: BTreeSet<(usize, Bytes)>,
    /// The copy that wrote each key last.
    writers: BTreeMap<Bytes, usize>,
}

/// What was true for any write of one shape.
#[derive(Clone, Copy, Debug, Default)]
struct Traits {
    is_blind: bool,
    /// It takes or releases a lock.
    is_about_lock: bool,
    /// It overwrites a key that it has read, without comparing the key.
    is_racy: bool,
    is_with_lock: bool,
    is_without_lock: bool,
    is_fenced: bool,
}

/// A process's key in a lock or an election. The oldest claim on a name holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) name: Bytes,
    pub(super) key: Bytes,
    pub(super) lease: i64,
    pub(super) copy: usize,
    process: usize,
    revision: i64,
}

/// Something that a fault can be aimed at. A lower rank is more likely to show a bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// The shape of a write or of a watch. It is empty for any.
    pub(super) shape: String,
    pub(super) rank: usize,
}

/// What a request can write.
#[derive(Debug, Default)]
pub(super) struct Write {
    pub(super) keys: Vec<Bytes>,
    compared: Vec<Bytes>,
    /// The keys that it deletes, and those that it creates for a lock, with their leases.
    deleted: Vec<Bytes>,
    claimed: Vec<(Bytes, i64)>,
}

impl Write {
    pub(super) fn of(request: &Request) -> Option<Self> {
        let mut write = Self::default();
        match request {
            Request::Put(put) => write.put(put, false),
            Request::DeleteRange(delete) => write.delete(&delete.key),
            Request::Txn(txn) => write.txn(txn),
            Request::Proclaim(proclaim) => {
                write.keys.push(proclaim.leader.as_ref()?.key.clone());
                write.compared.clone_from(&write.keys);
            }
            _ => {}
        }
        (!write.keys.is_empty()).then_some(write)
    }

    fn put(&mut self, put: &PutRequest, is_creation: bool) {
        self.keys.push(put.key.clone());
        if put.lease != 0 && (is_creation || lock_name(&put.key, put.lease) != put.key) {
            self.claimed.push((put.key.clone(), put.lease));
        }
    }

    fn delete(&mut self, key: &Bytes) {
        self.keys.push(key.clone());
        self.deleted.push(key.clone());
    }

    fn txn(&mut self, txn: &TxnRequest) {
        use TargetUnion::{CreateRevision, ModRevision, Version};
        let compares = || txn.compare.iter();
        self.compared.extend(compares().map(|it| it.key.clone()));
        // A comparison without a value compares with zero.
        let is_absent = |key: &Bytes| {
            let mut own = compares().filter(|it| it.key == key);
            own.any(|it| {
                matches!(
                    it.target_union,
                    None | Some(CreateRevision(0) | ModRevision(0) | Version(0))
                )
            })
        };
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Operation::RequestPut(put)) => self.put(put, is_absent(&put.key)),
                Some(Operation::RequestDeleteRange(delete)) => self.delete(&delete.key),
                Some(Operation::RequestTxn(txn)) => self.txn(txn),
                Some(Operation::RequestRange(_)) | None => {}
            }
        }
    }

    /// The same for all writes from one place in the program, such as `jobs/# if leader/#`.
    pub(super) fn shape(&self) -> String {
        let join = |keys: &[Bytes]| {
            let patterns = BTreeSet::from_iter(keys.iter().map(|it| pattern(it)));
            Vec::from_iter(patterns).join(" ")
        };
        let deletes = if self.deleted.is_empty() { "" } else { "-" };
        format!("{deletes}{} if {}", join(&self.keys), join(&self.compared))
    }
}

/// A key with `#` for each word that has a digit, because such words are usually counters or IDs.
fn pattern(key: &[u8]) -> String {
    let words = key.chunk_by(|a, b| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric());
    let words = words.map(|word| match word.iter().any(u8::is_ascii_digit) {
        true => "#".to_owned(),
        false => word.escape_ascii().to_string(),
    });
    words.collect()
}

/// A contender's key in a queue is `NAME/LEASE`. Any other key is its own lock.
fn lock_name(key: &Bytes, lease: i64) -> Bytes {
    let name = key.strip_suffix(format!("/{lease:x}").as_bytes());
    key.slice(..name.map_or(key.len(), <[u8]>::len))
}

/// Whether the member's response says that the call changed a key.
pub(super) fn is_applied(exchange: &Exchange) -> bool {
    fn has_written(txn: &TxnResponse) -> bool {
        txn.responses.iter().any(|it| match &it.response {
            Some(Outcome::ResponsePut(_)) => true,
            Some(Outcome::ResponseDeleteRange(delete)) => delete.deleted > 0,
            Some(Outcome::ResponseTxn(txn)) => has_written(txn),
            Some(Outcome::ResponseRange(_)) | None => false,
        })
    }
    match &exchange.response {
        Some((_, Response::Put(_) | Response::Proclaim(_))) => true,
        Some((_, Response::DeleteRange(delete))) => delete.deleted > 0,
        Some((_, Response::Txn(txn))) => has_written(txn),
        _ => false,
    }
}

pub(super) fn span_of(subscription: &Subscription) -> Span {
    Span::new(&subscription.request.key, &subscription.request.range_end)
}

pub(super) fn shape_of(span: &Span) -> String {
    pattern(&span.key) + if span.end.is_empty() { "" } else { "…" }
}

impl Habits {
    /// Learns from a call that has got its response.
    pub(in super::super) fn observe(&mut self, exchange: &Exchange) {
        let Some((at, response)) = &exchange.response else {
            return;
        };
        match (&exchange.request, response) {
            (_, Response::LeaseGrant(it)) => self.renew(it.id, it.ttl, *at),
            (_, Response::LeaseKeepAlive(it)) => self.renew(it.id, it.ttl, *at),
            (Request::LeaseRevoke(it), _) => self.renew(it.id, 0, *at),
            (Request::Lock(lock), Response::Lock(it)) => {
                self.claim(exchange, &it.key, lock.lease, 0);
            }
            (_, Response::Campaign(it)) if let Some(leader) = &it.leader => {
                self.claim(exchange, &leader.key, leader.lease, 0);
            }
            (Request::Unlock(it), _) => drop(self.claims.remove(&it.key)),
            (Request::Resign(it), _) if let Some(leader) = &it.leader => {
                self.claims.remove(&leader.key);
            }
            (Request::Range(range), Response::Range(found)) => {
                if self.reads.len() > KEYS_MAX {
                    self.reads.clear();
                }
                let keys = found.kvs.iter().map(|it| &it.key).take(KEYS_MAX / 8);
                let keys = keys.chain([&range.key]).cloned();
                (self.reads).extend(keys.map(|it| (exchange.origin.process, it)));
            }
            (request, _)
                if let Some(write) = Write::of(request).filter(|_| is_applied(exchange)) =>
            {
                self.note(exchange, &write, *at);
                let revision = match response {
                    Response::Put(it) => it.header,
                    Response::Txn(it) => it.header,
                    _ => None,
                };
                for key in &write.deleted {
                    self.claims.remove(key);
                }
                for (key, lease) in &write.claimed {
                    self.claim(exchange, key, *lease, revision.map_or(0, |it| it.revision));
                }
            }
            _ => {}
        }
    }

    fn renew(&mut self, lease: i64, ttl: i64, at: u64) {
        match u64::try_from(ttl) {
            Ok(ttl @ 1..) => drop(self.leases.insert(lease, (ttl, at))),
            _ => {
                self.leases.remove(&lease);
                self.claims.retain(|_, it| it.lease != lease);
            }
        }
    }

    fn claim(&mut self, exchange: &Exchange, key: &Bytes, lease: i64, revision: i64) {
        if self.claims.len() > KEYS_MAX {
            self.claims.clear();
        }
        // A rewrite keeps its place in the queue.
        let old = self.claims.get(key).filter(|it| it.lease == lease);
        let claim = Claim {
            name: lock_name(key, lease),
            key: key.clone(),
            lease,
            copy: exchange.origin.copy,
            process: exchange.origin.process,
            revision: old.map_or(revision, |it| it.revision.min(revision)),
        };
        self.claims.insert(key.clone(), claim);
    }

    fn note(&mut self, exchange: &Exchange, write: &Write, now: u64) {
        let (process, shape) = (exchange.origin.process, write.shape());
        let (held, is_about_lock) = (self.held_by(process, now), self.is_about_lock(write));
        if self.writers.len() > KEYS_MAX {
            self.writers.clear();
        }
        let mut is_racy = false;
        for key in &write.keys {
            is_racy |= self.reads.remove(&(process, key.clone())) && !write.compared.contains(key);
            if !is_about_lock {
                self.writers.insert(key.clone(), exchange.origin.copy);
            }
        }
        if self.shapes.len() < SHAPES_MAX || self.shapes.contains_key(&shape) {
            let traits = self.shapes.entry(shape).or_default();
            traits.is_blind |= write.compared.is_empty();
            traits.is_about_lock |= is_about_lock;
            traits.is_racy |= is_racy;
            traits.is_with_lock |= !held.is_empty();
            traits.is_without_lock |= held.is_empty();
            traits.is_fenced |= held.iter().any(|it| write.compared.contains(&it.key));
        }
    }

    /// Whether it writes only the keys of locks. A write of data can create a leased key too, such as a receipt.
    pub(super) fn is_about_lock(&self, write: &Write) -> bool {
        let is_claimed = |key: &Bytes| write.claimed.iter().any(|it| it.0 == key);
        let mut keys = write.keys.iter();
        keys.all(|it| is_claimed(it) || self.claims.contains_key(it))
    }

    /// The TTL of a lease, in seconds.
    pub(super) fn ttl(&self, lease: i64) -> u64 {
        self.leases.get(&lease).map_or(0, |it| it.0)
    }

    /// The claims that hold a lock whose TTL is short enough to wait for.
    pub(super) fn holders(&self, now: u64) -> Vec<Claim> {
        let is_alive = |claim: &&Claim| {
            let lease = self.leases.get(&claim.lease);
            lease.is_some_and(|(ttl, renewed)| *ttl <= TTL_MAX && now < renewed + ttl * SECOND)
        };
        let mut oldest = BTreeMap::<&Bytes, &Claim>::new();
        for claim in self.claims.values().filter(is_alive) {
            let first = oldest.entry(&claim.name).or_insert(claim);
            if claim.revision < first.revision {
                *first = claim;
            }
        }
        oldest.into_values().cloned().collect()
    }

    pub(super) fn held_by(&self, process: usize, now: u64) -> Vec<Claim> {
        let mut holders = self.holders(now);
        holders.retain(|it| it.process == process);
        holders
    }

    /// The copies that last wrote the keys in a span, once for each key.
    pub(super) fn writers(&self, span: &Span) -> impl Iterator<Item = usize> {
        let keys = self.writers.range(span.key.clone()..);
        keys.take_while(|it| span.contains(it.0)).map(|it| *it.1)
    }

    /// What a fault of this kind can be aimed at. `watched` has the spans of the open watches.
    pub(super) fn targets(&self, kind: StrikeKind, watched: &[Span], now: u64) -> Vec<Target> {
        let target = |shape: &str, rank| Target {
            shape: shape.to_owned(),
            rank,
        };
        let writes = |rank: fn(&Traits) -> Option<usize>| {
            let shapes = self.shapes.iter();
            Vec::from_iter(shapes.filter_map(|(shape, it)| Some(target(shape, rank(it)?))))
        };
        match kind {
            StrikeKind::FreezeCopy | StrikeKind::KillCopy | StrikeKind::IsolateCopy => {
                vec![target("", 0)]
            }
            StrikeKind::LoseResponse => writes(|it| match it.is_about_lock {
                true => Some(2),
                false => Some(usize::from(!it.is_blind)),
            }),
            StrikeKind::DelayWrite => writes(|it| match (it.is_racy, it.is_blind) {
                _ if it.is_about_lock => None,
                (true, _) => Some(0),
                (false, is_blind) => Some(2 - usize::from(is_blind)),
            }),
            StrikeKind::FreezeHolder => {
                let mut targets = writes(|it| match (it.is_without_lock, it.is_fenced) {
                    _ if it.is_about_lock || !it.is_with_lock => None,
                    (false, false) => Some(0),
                    (true, false) => Some(1),
                    (_, true) => Some(2),
                });
                if targets.is_empty() && !self.holders(now).is_empty() {
                    targets.push(target("", 0));
                }
                targets
            }
            StrikeKind::CompactWatch => {
                // A waiter's watch of the key ahead of it is over too quickly to be of much interest.
                let rank = |span: &Span| match self.writers(span).next() {
                    Some(_) => 0,
                    None if self.claims.contains_key(&span.key) => 4,
                    None => 2,
                };
                Vec::from_iter(watched.iter().map(|it| target(&shape_of(it), rank(it))))
            }
        }
    }
}
