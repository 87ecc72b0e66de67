//! Joins the program's calls with the history of its keys.

use super::super::traffic::Span;
use super::super::transcript::{Exchange, Request, Response, Transcript};
use super::super::truth::Event;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::response_op::Response as Done;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct History<'a> {
    pub(super) transcript: &'a Transcript,
    /// Each key's changes, in revision order.
    pub(super) keys: BTreeMap<&'a [u8], Vec<&'a Event>>,
    /// By revision. Expired leases and other clients' writes are missing.
    pub(super) writes: BTreeMap<i64, Write<'a>>,
    pub(super) reads: Vec<Read<'a>>,
    /// For each process and key, in the order of time. Their revisions never decrease.
    sightings: BTreeMap<(usize, &'a [u8]), Vec<Sighting<'a>>>,
    /// The key, the revision and the process of every change that a process has seen.
    seen: BTreeSet<(&'a [u8], i64, usize)>,
}

/// A call that has changed keys.
pub(super) struct Write<'a> {
    pub(super) call: &'a Exchange,
    pub(super) revision: i64,
    pub(super) applied: u64,
    pub(super) compares: Vec<&'a Compare>,
    pub(super) changes: &'a [Event],
}

/// An attempt to read keys.
pub(super) struct Read<'a> {
    pub(super) call: &'a Exchange,
    pub(super) request: &'a RangeRequest,
    /// The revision that the program got.
    pub(super) revision: Option<i64>,
}

/// A process has learned of a key's change.
#[derive(Clone, Copy)]
pub(super) struct Sighting<'a> {
    pub(super) at: u64,
    pub(super) revision: i64,
    /// `None` if it came from a watch, or was the process's own write.
    pub(super) read: Option<&'a Exchange>,
}

/// The operations that a call has run. Without a response, those that it runs if its comparisons hold.
#[derive(Default)]
pub(super) struct Effects<'a> {
    compares: Vec<&'a Compare>,
    ranges: Vec<(&'a RangeRequest, Option<&'a RangeResponse>)>,
    puts: Vec<&'a PutRequest>,
    pub(super) deletes: Vec<&'a DeleteRangeRequest>,
    has_deleted: bool,
    revision: Option<i64>,
}

impl<'a> Effects<'a> {
    pub(super) fn of(request: &'a Request, response: Option<&'a Response>) -> Self {
        let mut effects = Self::default();
        let (mut found, mut done) = (None, None);
        let header = match response {
            Some(Response::Range(it)) => found.insert(it).header,
            Some(Response::Txn(it)) => done.insert(it).header,
            Some(Response::Put(it)) => it.header,
            Some(Response::DeleteRange(it)) => {
                effects.has_deleted = it.deleted > 0;
                it.header
            }
            _ => None,
        };
        effects.revision = header.map(|it| it.revision);
        match request {
            Request::Range(range) => effects.ranges.push((range, found)),
            Request::Put(put) => effects.puts.push(put),
            Request::DeleteRange(delete) => effects.deletes.push(delete),
            Request::Txn(txn) => effects.follow(txn, done),
            _ => {}
        }
        effects
    }

    fn follow(&mut self, request: &'a TxnRequest, response: Option<&'a TxnResponse>) {
        self.compares.extend(&request.compare);
        let branch = match response.is_none_or(|it| it.succeeded) {
            true => &request.success,
            false => &request.failure,
        };
        for (at, op) in branch.iter().enumerate() {
            let done = response.and_then(|it| it.responses.get(at)?.response.as_ref());
            match (&op.request, done) {
                (Some(Op::RequestRange(range)), Some(Done::ResponseRange(found))) => {
                    self.ranges.push((range, Some(found)));
                }
                (Some(Op::RequestRange(range)), _) => self.ranges.push((range, None)),
                (Some(Op::RequestPut(put)), _) => self.puts.push(put),
                (Some(Op::RequestDeleteRange(delete)), _) => {
                    self.deletes.push(delete);
                    self.has_deleted |=
                        matches!(done, Some(Done::ResponseDeleteRange(it)) if it.deleted > 0);
                }
                (Some(Op::RequestTxn(txn)), Some(Done::ResponseTxn(done))) => {
                    self.follow(txn, Some(done));
                }
                (Some(Op::RequestTxn(txn)), _) => self.follow(txn, None),
                (None, _) => {}
            }
        }
    }
}

impl Write<'_> {
    pub(super) fn process(&self) -> usize {
        self.call.origin.process
    }

    pub(super) fn copy(&self) -> usize {
        self.call.origin.copy
    }

    /// Its comparisons that include `key`.
    pub(super) fn compares_of(&self, key: &[u8]) -> impl Iterator<Item = &Compare> {
        let compares = self.compares.iter().copied();
        compares.filter(move |it| covers(&it.key, &it.range_end, key))
    }
}

pub(super) fn covers(start: &bytes::Bytes, end: &bytes::Bytes, key: &[u8]) -> bool {
    let (start, end) = (start.clone(), end.clone());
    Span { key: start, end }.contains(key)
}

/// A key up to and including its last slash.
pub(super) fn folder(key: &[u8]) -> &[u8] {
    let slash = key.iter().rposition(|it| *it == b'/');
    &key[..slash.map_or(0, |at| at + 1)]
}

impl<'a> History<'a> {
    pub(super) fn new(transcript: &'a Transcript, events: &'a [Event]) -> Self {
        let mut history = Self {
            transcript,
            keys: BTreeMap::new(),
            writes: BTreeMap::new(),
            reads: Vec::new(),
            sightings: BTreeMap::new(),
            seen: BTreeSet::new(),
        };
        for event in events {
            history.keys.entry(&event.key[..]).or_default().push(event);
        }
        // Calls without a response come last, because they can only have made the revisions that are left over.
        let calls = transcript.exchanges.iter();
        let (answered, open): (Vec<_>, Vec<_>) = calls.partition(|it| it.response.is_some());
        for call in answered.into_iter().chain(open) {
            history.add(call, events);
        }
        for watch in &transcript.subscriptions {
            for (at, response) in &watch.responses {
                for pair in response.events.iter().flat_map(|it| &it.kv) {
                    let place = (watch.origin.process, &pair.key[..]);
                    history.see(place, *at, pair.mod_revision, None);
                }
            }
        }
        for sightings in history.sightings.values_mut() {
            sightings.sort_by_key(|it| it.at);
            let mut newest = 0;
            sightings.retain(|it| {
                newest = it.revision.max(newest);
                it.revision == newest
            });
        }
        history
    }

    fn add(&mut self, call: &'a Exchange, events: &'a [Event]) {
        let effects = Effects::of(&call.request, call.response.as_ref().map(|it| &it.1));
        let process = call.origin.process;
        for &(request, found) in &effects.ranges {
            let revision = match request.revision {
                1.. => Some(request.revision),
                _ => effects.revision,
            };
            self.reads.push(Read {
                call,
                request,
                revision: revision.filter(|_| call.seen.is_some()),
            });
            if let (Some(at), Some(found)) = (call.seen, found) {
                for pair in &found.kvs {
                    self.see((process, &pair.key[..]), at, pair.mod_revision, Some(call));
                }
            }
        }
        let revision = match &call.response {
            Some(_) if effects.puts.is_empty() && !effects.has_deleted => None,
            Some(_) => effects.revision,
            None => self.left_over(call, &effects.puts, events),
        };
        let Some(revision) = revision else { return };
        let changes = changes_at(events, revision);
        let Some(first) = changes.first() else { return };
        if let Some(at) = call.seen {
            for change in changes {
                self.see((process, &change.key[..]), at, revision, None);
            }
        }
        let answered = call.response.as_ref().map_or(u64::MAX, |it| it.0);
        let write = Write {
            call,
            revision,
            applied: first.at.min(answered),
            compares: effects.compares,
            changes,
        };
        self.writes.insert(revision, write);
    }

    /// The revision that has all these puts and no known author. Its member can have died before it responded.
    fn left_over(&self, call: &Exchange, puts: &[&PutRequest], events: &[Event]) -> Option<i64> {
        if call.failed.as_ref().is_some_and(|it| it.1.is_rejection) {
            return None;
        }
        let has = |revision, put: &PutRequest| {
            let mut changes = changes_at(events, revision).iter();
            changes.any(|it| !it.is_delete && it.key == put.key && it.value == put.value)
        };
        let changes = self.changes(&puts.first()?.key).iter();
        let later = changes.filter(|it| it.at >= call.sent);
        later
            .map(|it| it.revision)
            .find(|it| !self.writes.contains_key(it) && puts.iter().all(|put| has(*it, put)))
    }

    fn see(
        &mut self,
        (process, key): (usize, &'a [u8]),
        at: u64,
        revision: i64,
        read: Option<&'a Exchange>,
    ) {
        let sightings = self.sightings.entry((process, key)).or_default();
        sightings.push(Sighting { at, revision, read });
        self.seen.insert((key, revision, process));
    }

    pub(super) fn changes(&self, key: &[u8]) -> &[&'a Event] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    /// The key's last change at or before `revision`.
    pub(super) fn as_of(&self, key: &[u8], revision: i64) -> Option<&'a Event> {
        let changes = self.changes(key);
        let count = changes.partition_point(|it| it.revision <= revision);
        changes[..count].last().copied()
    }

    pub(super) fn before(&self, change: &Event) -> Option<&'a Event> {
        self.as_of(&change.key, change.revision - 1)
    }

    /// The later changes of the same key.
    pub(super) fn after(&self, change: &Event) -> &[&'a Event] {
        let changes = self.changes(&change.key);
        &changes[changes.partition_point(|it| it.revision <= change.revision)..]
    }

    pub(super) fn author(&self, change: &Event) -> Option<&Write<'a>> {
        self.writes.get(&change.revision)
    }

    /// The newest state of `key` that the process knew when it sent `write`.
    pub(super) fn basis(&self, write: &Write<'_>, key: &'a [u8]) -> Option<Sighting<'a>> {
        let sightings = self.sightings.get(&(write.process(), key))?;
        let count = sightings.partition_point(|it| it.at <= write.call.sent);
        sightings[..count].last().copied()
    }

    /// The processes that have seen `change`, or made it.
    pub(super) fn witnesses(&self, change: &'a Event) -> impl Iterator<Item = usize> {
        let (key, revision) = (&change.key[..], change.revision);
        let seen = (key, revision, 0)..=(key, revision, usize::MAX);
        let author = self.author(change).map(Write::process);
        self.seen.range(seen).map(|it| it.2).chain(author)
    }

    /// Whether a fault hit the copy between these times.
    pub(super) fn was_struck(&self, copy: usize, from: u64, to: u64) -> bool {
        let mut strikes = self.transcript.strikes.iter();
        strikes.any(|it| it.copy == copy && it.began <= to && it.ended.max(it.began) >= from)
    }
}

fn changes_at(events: &[Event], revision: i64) -> &[Event] {
    let later = &events[events.partition_point(|it| it.revision < revision)..];
    &later[..later.partition_point(|it| it.revision == revision)]
}
