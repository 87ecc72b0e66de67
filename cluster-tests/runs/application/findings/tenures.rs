//! Who held each lock or led each election, and when.
//!
//! Two recipes are recognized. In a queue, each contender creates `NAME/LEASE`, and the oldest key holds the lock. That is
//! what etcd's clients, ours and the Lock and Campaign calls do. In the other recipe, the contenders compete to create one
//! key with a lease, as Patroni does.

use super::super::transcript::{Exchange, Request, Response};
use super::super::truth::Event;
use super::history::{Effects, History, folder};
use quorate_proto::etcdserverpb::range_request::SortTarget;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Tenure<'a> {
    pub(super) name: &'a [u8],
    /// The creation of the holder's key.
    pub(super) created: &'a Event,
    pub(super) claim: &'a Exchange,
    /// The change that made it the holder.
    pub(super) start: &'a Event,
    pub(super) end: Option<&'a Event>,
    /// When the process first asked to release the lock. Until then it acts as the holder, whether or not it is.
    pub(super) released: Option<u64>,
    pub(super) is_election: bool,
    pub(super) ttl: i64,
}

impl Tenure<'_> {
    pub(super) fn process(&self) -> usize {
        self.claim.origin.process
    }

    /// The last revision counts, because one transaction can write and release.
    pub(super) fn covers(&self, revision: i64) -> bool {
        self.start.revision <= revision && self.end.is_none_or(|it| revision <= it.revision)
    }

    pub(super) fn was_relied_on(&self, at: u64) -> bool {
        self.claim.sent <= at && self.released.is_none_or(|it| at < it)
    }
}

/// What a request to release a lock can name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Handle<'a> {
    Key(&'a [u8]),
    Lease(i64),
}

/// A call that has created a contender's key.
struct Claim<'a> {
    call: &'a Exchange,
    created: &'a Event,
    /// The prefix of the contenders' keys.
    queue: Option<&'a [u8]>,
}

/// In the order in which they began.
pub(super) fn tenures<'a>(history: &History<'a>) -> Vec<Tenure<'a>> {
    let calls = &history.transcript.exchanges;
    let mut releases = BTreeSet::new();
    let mut ttls = BTreeMap::new();
    for call in calls {
        let process = call.origin.process;
        releases.extend(handles(call).into_iter().map(|it| (process, it, call.sent)));
        if let Some((_, Response::LeaseGrant(granted))) = &call.response {
            ttls.insert(granted.id, granted.ttl);
        }
    }
    let mut turns = BTreeMap::new();
    let mut tenures = Vec::new();
    for claim in claims(history) {
        let (call, created) = (claim.call, claim.created);
        let (key, process) = (&created.key[..], call.origin.process);
        let start = match claim.queue {
            Some(queue) => {
                let turns = turns.entry(queue).or_insert_with(|| starts(history, queue));
                turns.get(&created.revision).copied()
            }
            None => Some(created),
        };
        let Some(start) = start else { continue };
        let is_taken = |it: &Event| history.author(it).is_some_and(|it| it.process() != process);
        let mut later = history.after(created).iter().copied();
        let released = [Handle::Key(key), Handle::Lease(created.lease)].map(|handle| {
            let asked = (process, handle, call.sent)..=(process, handle, u64::MAX);
            releases.range(asked).next().map(|it| it.2)
        });
        tenures.push(Tenure {
            name: claim.queue.map_or(key, |it| &it[..it.len() - 1]),
            created,
            claim: call,
            start,
            end: later.find(|it| it.is_delete || is_taken(it)),
            released: released.into_iter().flatten().min(),
            is_election: claim.queue.is_some() && !created.value.is_empty(),
            ttl: ttls.get(&created.lease).copied().unwrap_or(0),
        });
    }
    // A key that only one copy ever creates is a registration, not a lock.
    let mut holders = BTreeMap::<&[u8], BTreeSet<usize>>::new();
    for tenure in &tenures {
        let copies = holders.entry(tenure.name).or_default();
        copies.insert(tenure.claim.origin.copy);
    }
    tenures.retain(|it| it.created.key != it.name || holders[it.name].len() > 1);
    tenures.sort_by_key(|it| it.start.revision);
    tenures
}

fn handles(call: &Exchange) -> Vec<Handle<'_>> {
    match &call.request {
        Request::LeaseRevoke(revoke) => vec![Handle::Lease(revoke.id)],
        Request::Unlock(unlock) => vec![Handle::Key(&unlock.key)],
        Request::Resign(resign) => {
            Vec::from_iter(resign.leader.iter().map(|it| Handle::Key(&it.key)))
        }
        request => {
            let deletes = Effects::of(request, None).deletes.into_iter();
            deletes.map(|it| Handle::Key(&it.key)).collect()
        }
    }
}

fn claims<'a>(history: &History<'a>) -> Vec<Claim<'a>> {
    // A registry can name its keys after leases too, but only a contender asks for the oldest or the newest.
    let reads = history.reads.iter().map(|it| it.request);
    let by_age = reads.filter(|it| it.sort_target() == SortTarget::Create);
    let queues = BTreeSet::from_iter(by_age.map(|it| &it.key[..]));
    let mut claims = BTreeMap::new();
    for write in history.writes.values() {
        for created in write.changes.iter().filter(|it| is_contender(it)) {
            let prefix = folder(&created.key);
            let is_queued = !prefix.is_empty() && queues.contains(prefix) && names_lease(created);
            if is_queued || write.compares_of(&created.key).next().is_some() {
                let claim = Claim {
                    call: write.call,
                    created,
                    queue: is_queued.then_some(prefix),
                };
                claims.insert((created.revision, &created.key[..]), claim);
            }
        }
    }
    for call in &history.transcript.exchanges {
        let (header, key) = match &call.response {
            Some((_, Response::Lock(it))) => (it.header, Some(&it.key)),
            Some((_, Response::Campaign(it))) => (it.header, it.leader.as_ref().map(|it| &it.key)),
            _ => continue,
        };
        let revision = header.map_or(0, |it| it.revision);
        let changes = key.into_iter().flat_map(|it| history.changes(it)).copied();
        let mut creations = changes.filter(|it| is_contender(it) && it.revision <= revision);
        if let Some(created) = creations.next_back() {
            let claim = Claim {
                call,
                created,
                queue: Some(folder(&created.key)).filter(|it| !it.is_empty()),
            };
            let place = (created.revision, &created.key[..]);
            claims.entry(place).or_insert(claim);
        }
    }
    claims.into_values().collect()
}

fn is_contender(change: &Event) -> bool {
    change.is_creation() && change.lease != 0
}

fn names_lease(created: &Event) -> bool {
    let name = String::from_utf8_lossy(&created.key[folder(&created.key).len()..]);
    u64::from_str_radix(&name, 16) == Ok(created.lease.cast_unsigned())
}

/// For the create revision of each contender that reached the head of `queue`, the change that put it there.
fn starts<'a>(history: &History<'a>, queue: &'a [u8]) -> BTreeMap<i64, &'a Event> {
    let keys = history.keys.range::<&[u8], _>(queue..);
    let keys = keys.take_while(|(key, _)| key.starts_with(queue));
    let changes = keys.flat_map(|(_, changes)| changes.iter().copied());
    let mut contenders = Vec::from_iter(changes.filter(|it| is_contender(it)));
    contenders.sort_by_key(|it| it.revision);
    let mut starts = BTreeMap::new();
    let mut freed: Option<&Event> = None;
    for created in contenders {
        let start = freed.filter(|it| it.revision > created.revision);
        let start = start.unwrap_or(created);
        let end = history.after(created).iter().find(|it| it.is_delete);
        if end.is_none_or(|it| it.revision > start.revision) {
            starts.insert(created.revision, start);
            let Some(end) = end else { break };
            freed = Some(*end);
        }
    }
    starts
}
