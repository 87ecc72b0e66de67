//! The complete event history, as reported by the reference etcd.

use super::received::Item;
use super::stream::Stream;
use anyhow::{Result, bail};
use lab_runs::member_client::MemberClient;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;
use std::collections::BTreeSet;
use std::time::Duration;

/// All events from the first revision on.
#[derive(Debug)]
pub struct Log {
    stream: Stream,
    /// Indexed by revision. There are no gaps, because every revision has events.
    revisions: Vec<Vec<Event>>,
}

/// The revision of `Log::revisions`' first element.
const FIRST: i64 = 2;

impl Log {
    /// Watches all keys of a new store.
    pub async fn open(client: MemberClient) -> Result<Self> {
        let stream = Stream::open(client);
        let everything = WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: 1,
            ..WatchCreateRequest::default()
        };
        stream.send(RequestUnion::CreateRequest(everything)).await?;
        Ok(Self {
            stream,
            revisions: Vec::new(),
        })
    }

    /// Reads until the events of `revision` have arrived.
    pub async fn read_until(&mut self, revision: i64, limit: Duration) -> Result<()> {
        let there = self
            .stream
            .listen(limit, |received| received.last_revision(0) >= revision);
        let there = revision < FIRST || there.await;
        let (items, broken) = {
            let mut received = self.stream.received();
            (received.take(0), received.broken.clone())
        };
        for item in items {
            if let Item::Events { revision, events } = item {
                if revision != self.end() {
                    bail!("the reference skips to revision {revision}");
                }
                self.revisions.push(events);
            }
        }
        if !there || !broken.is_empty() {
            bail!("the reference does not tell all until {revision}: {broken:?}");
        }
        Ok(())
    }

    /// The first revision that hasn't been read yet.
    fn end(&self) -> i64 {
        let count = i64::try_from(self.revisions.len());
        count.map_or(i64::MAX, |count| FIRST + count)
    }

    fn events(&self, revision: i64) -> &[Event] {
        let at = usize::try_from(revision - FIRST).ok();
        at.and_then(|at| self.revisions.get(at))
            .map_or(&[], Vec::as_slice)
    }

    /// The latest revision at or after `from` with an event that matches `create`, or 0 if there is none.
    pub fn last_wanted(&self, create: &WatchCreateRequest, from: i64) -> i64 {
        let wanted = |revision: &i64| self.events(*revision).iter().any(|e| wants(create, e));
        (from.max(FIRST)..self.end())
            .rev()
            .find(wanted)
            .unwrap_or(0)
    }

    /// Whether a compaction at `revision` removes some of that revision's own events, because a key changed twice in
    /// it.
    pub fn loses_by_compaction(&self, revision: i64) -> bool {
        let mut keys = BTreeSet::new();
        self.events(revision).iter().any(|event| {
            let key = event.kv.as_ref().map(|kv| kv.key.clone());
            !keys.insert(key)
        })
    }
}

/// Whether an event is in the watched range and not filtered.
fn wants(create: &WatchCreateRequest, event: &Event) -> bool {
    let filtered = match event.r#type() {
        EventType::Put => FilterType::Noput,
        EventType::Delete => FilterType::Nodelete,
    };
    let Some(kv) = &event.kv else {
        return false;
    };
    let first: &[u8] = if create.key.is_empty() {
        &[0]
    } else {
        &create.key
    };
    let inside = match create.range_end.as_ref() {
        [] => *kv.key == *first,
        [0] => *kv.key >= *first,
        end => *kv.key >= *first && *kv.key < *end,
    };
    inside && !create.filters.contains(&(filtered as i32))
}
