//! Writes recordings by hand: a tiny store, and three copies that call it.

use crate::application::findings::history::covers;
use crate::application::findings::{Mistake, examine};
use crate::application::traffic::Error;
use crate::application::transcript::{
    Exchange, Origin, Process, Request, Response, Subscription, Transcript,
};
use crate::application::truth::Event;
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::CompareTarget;
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::{self as pb, request_op};
use quorate_proto::{mvccpb, v3lockpb};
use std::collections::BTreeMap;
use std::fmt::Display;

/// A case's name, what the copies do, and the names of its findings. The name of a hint ends with a question mark.
pub(super) type Case = (&'static str, fn(&mut Stage), &'static [&'static str]);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Recipe {
    #[default]
    Queue,
    LockCall,
    OneKey,
}

#[derive(Default)]
pub(super) struct Stage {
    pub(super) transcript: Transcript,
    pub(super) recipe: Recipe,
    pub(super) now: u64,
    pub(super) revision: i64,
    events: Vec<Event>,
    /// The key and the lease of each copy in each lock.
    contenders: BTreeMap<(usize, String), (String, i64)>,
}

pub(super) fn check(recipe: Recipe, cases: &[Case]) {
    for (name, play, expected) in cases {
        let found = Stage::run(recipe, *play);
        let names = found
            .iter()
            .map(|it| it.name.to_owned() + if it.is_proven { "" } else { "?" });
        assert_eq!(
            Vec::from_iter(names),
            *expected,
            "{name} with {recipe:?}: {found:#?}"
        );
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A key that ends with a slash stands for its prefix.
fn span(key: &str) -> (Bytes, Bytes) {
    let end = key.strip_suffix('/').map(|it| bytes(&format!("{it}0")));
    (bytes(key), end.unwrap_or_default())
}

fn origin(copy: usize) -> Origin {
    Origin {
        copy,
        process: copy - 1,
        ..Origin::default()
    }
}

fn pair(event: &Event) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: event.key.clone(),
        mod_revision: event.revision,
        ..mvccpb::KeyValue::default()
    }
}

impl Stage {
    pub(super) fn run(recipe: Recipe, play: impl FnOnce(&mut Self)) -> Vec<Mistake> {
        let mut stage = Self {
            recipe,
            revision: 1,
            ..Self::default()
        };
        play(&mut stage);
        stage.wait(1);
        stage
            .transcript
            .processes
            .extend((1..=3).map(|copy| Process {
                copy,
                started: 0,
                ended: Some(stage.now),
            }));
        stage.transcript.exchanges.sort_by_key(|it| it.sent);
        examine(&stage.transcript, &stage.events).mistakes
    }

    pub(super) fn wait(&mut self, ms: u64) {
        self.now += ms * 1000;
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            revision: self.revision,
            ..pb::ResponseHeader::default()
        })
    }

    fn current(&self, key: &[u8]) -> Option<&Event> {
        let last = self.events.iter().rfind(|it| it.key == key);
        last.filter(|it| !it.is_delete)
    }

    /// Makes one revision, and delivers it to the open watches. A value of `None` deletes.
    pub(super) fn apply(&mut self, changes: &[(&str, Option<&str>)], lease: i64) {
        self.wait(1);
        self.revision += 1;
        for (key, value) in changes {
            let before = self.current(key.as_bytes()).map_or(0, |it| it.version);
            let event = Event {
                at: self.now,
                revision: self.revision,
                key: bytes(key),
                is_delete: value.is_none(),
                value: bytes(value.unwrap_or_default()),
                lease,
                version: value.map_or(0, |_| before + 1),
            };
            for watch in &mut self.transcript.subscriptions {
                let request = &watch.request;
                if watch.ended.is_none() && covers(&request.key, &request.range_end, &event.key) {
                    watch.responses.push((self.now, delivery(&event)));
                }
            }
            self.events.push(event);
        }
    }

    fn call(&mut self, copy: usize, request: Request, response: Response) -> &mut Exchange {
        self.wait(1);
        let exchange = Exchange {
            origin: origin(copy),
            request,
            sent: self.now.saturating_sub(2000),
            response: Some((self.now, response)),
            seen: Some(self.now),
            failed: None,
        };
        self.wait(2);
        self.transcript.exchanges.push(exchange);
        self.last()
    }

    pub(super) fn last(&mut self) -> &mut Exchange {
        self.transcript.exchanges.last_mut().unwrap()
    }

    /// A transaction whose comparisons of these keys' mod revisions hold.
    pub(super) fn txn(
        &mut self,
        (copy, lease): (usize, i64),
        compared: &[&str],
        changes: &[(&str, Option<&str>)],
    ) -> &mut Exchange {
        self.apply(changes, lease);
        let compare = compared.iter().map(|key| pb::Compare {
            key: bytes(key),
            target: CompareTarget::Mod.into(),
            ..pb::Compare::default()
        });
        let (success, responses) = changes.iter().map(|it| operation(*it)).unzip();
        let request = pb::TxnRequest {
            compare: compare.collect(),
            success,
            failure: Vec::new(),
        };
        let response = pb::TxnResponse {
            header: self.header(),
            succeeded: true,
            responses,
        };
        self.call(copy, Request::Txn(request), Response::Txn(response))
    }

    pub(super) fn put(
        &mut self,
        copy: usize,
        key: &str,
        value: impl Display + Copy,
    ) -> &mut Exchange {
        self.txn((copy, 0), &[], &[(key, Some(&value.to_string()))])
    }

    /// A put that compares its own key.
    pub(super) fn swap(
        &mut self,
        copy: usize,
        key: &str,
        value: impl Display + Copy,
    ) -> &mut Exchange {
        self.txn((copy, 0), &[key], &[(key, Some(&value.to_string()))])
    }

    pub(super) fn delete(&mut self, copy: usize, key: &str) {
        self.txn((copy, 0), &[], &[(key, None)]);
    }

    /// The last call's response never reaches its copy.
    pub(super) fn lose_response(&mut self) {
        let failed = Some((self.now, Error::open("the connection was lost")));
        let call = self.last();
        (call.seen, call.failed) = (None, failed);
    }

    pub(super) fn get(&mut self, copy: usize, key: &str) -> String {
        let (start, range_end) = span(key);
        let events = self.events.iter();
        let events = events.filter(|it| covers(&start, &range_end, &it.key));
        let found = events.filter(|it| {
            let current = self.current(&it.key);
            current.is_some_and(|current| current.revision == it.revision)
        });
        let response = pb::RangeResponse {
            header: self.header(),
            kvs: found.map(pair).collect(),
            ..pb::RangeResponse::default()
        };
        let request = pb::RangeRequest {
            key: start,
            range_end,
            ..pb::RangeRequest::default()
        };
        self.call(copy, Request::Range(request), Response::Range(response));
        let value = self.current(key.as_bytes()).map(|it| it.value.to_vec());
        String::from_utf8(value.unwrap_or_default()).unwrap()
    }

    pub(super) fn number(&mut self, copy: usize, key: &str) -> i64 {
        self.get(copy, key).parse().unwrap_or(0)
    }

    /// Gets a lock that is free, and returns the holder's key.
    pub(super) fn lock(&mut self, copy: usize, name: &str) -> String {
        let lease = 1000 + self.revision;
        let key = match self.recipe {
            Recipe::OneKey => name.to_owned(),
            _ => format!("{name}/{lease:x}"),
        };
        if self.recipe == Recipe::LockCall {
            self.apply(&[(&key, Some(""))], lease);
            let request = v3lockpb::LockRequest {
                name: bytes(name),
                lease,
            };
            let response = v3lockpb::LockResponse {
                header: self.header(),
                key: bytes(&key),
            };
            self.call(copy, Request::Lock(request), Response::Lock(response));
        } else {
            self.txn((copy, lease), &[&key], &[(&key, Some(""))]);
        }
        if self.recipe == Recipe::Queue {
            self.get(copy, &format!("{name}/"));
            if let Request::Range(range) = &mut self.last().request {
                range.sort_target = SortTarget::Create.into();
            }
        }
        let contender = (copy, name.to_owned());
        self.contenders.insert(contender, (key.clone(), lease));
        key
    }

    pub(super) fn expire(&mut self, copy: usize, name: &str) {
        let (key, _) = self.contenders[&(copy, name.to_owned())].clone();
        self.wait(3000);
        self.apply(&[(&key, None)], 0);
    }

    /// Revokes the lease, even if it has already expired.
    pub(super) fn release(&mut self, copy: usize, name: &str) {
        let (key, id) = self.contenders[&(copy, name.to_owned())].clone();
        if self
            .current(key.as_bytes())
            .is_some_and(|it| it.lease == id)
        {
            self.apply(&[(&key, None)], 0);
        }
        let request = Request::LeaseRevoke(pb::LeaseRevokeRequest { id });
        let response = Response::LeaseRevoke(pb::LeaseRevokeResponse::default());
        self.call(copy, request, response);
    }

    /// Watches from `start`, or from now if that is 0.
    pub(super) fn watch(&mut self, copy: usize, key: &str, start: i64) {
        self.wait(1);
        let (key, range_end) = span(key);
        let created = pb::WatchResponse {
            header: self.header(),
            created: true,
            ..pb::WatchResponse::default()
        };
        let replayed = self
            .events
            .iter()
            .filter(|it| (1..=it.revision).contains(&start) && covers(&key, &range_end, &it.key));
        let responses = [created].into_iter().chain(replayed.map(delivery));
        let responses = responses.map(|it| (self.now, it)).collect();
        self.transcript.subscriptions.push(Subscription {
            origin: origin(copy),
            request: pb::WatchCreateRequest {
                key,
                range_end,
                start_revision: start,
                ..pb::WatchCreateRequest::default()
            },
            sent: self.now,
            responses,
            ..Subscription::default()
        });
    }

    /// Ends the last watch.
    pub(super) fn end_watch(&mut self, is_broken: bool) {
        self.wait(1);
        let watch = self.transcript.subscriptions.last_mut().unwrap();
        (watch.ended, watch.is_broken) = (Some(self.now), is_broken);
    }

    /// A watch from a revision that is compacted.
    pub(super) fn watch_compacted(&mut self, copy: usize, key: &str, start: i64) {
        self.watch(copy, key, start);
        self.end_watch(true);
        let canceled = pb::WatchResponse {
            canceled: true,
            compact_revision: self.revision,
            ..pb::WatchResponse::default()
        };
        let watch = self.transcript.subscriptions.last_mut().unwrap();
        watch.responses = vec![(self.now, canceled)];
    }
}

fn delivery(event: &Event) -> pb::WatchResponse {
    let event = mvccpb::Event {
        kv: Some(pair(event)),
        ..mvccpb::Event::default()
    };
    pb::WatchResponse {
        events: vec![event],
        ..pb::WatchResponse::default()
    }
}

fn operation((key, value): (&str, Option<&str>)) -> (pb::RequestOp, pb::ResponseOp) {
    let (request, response) = match value {
        Some(value) => (
            request_op::Request::RequestPut(pb::PutRequest {
                key: bytes(key),
                value: bytes(value),
                ..pb::PutRequest::default()
            }),
            pb::response_op::Response::ResponsePut(pb::PutResponse::default()),
        ),
        None => (
            request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: bytes(key),
                ..pb::DeleteRangeRequest::default()
            }),
            pb::response_op::Response::ResponseDeleteRange(pb::DeleteRangeResponse {
                deleted: 1,
                ..pb::DeleteRangeResponse::default()
            }),
        ),
    };
    let (request, response) = (Some(request), Some(response));
    (pb::RequestOp { request }, pb::ResponseOp { response })
}
