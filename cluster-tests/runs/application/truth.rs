//! What really happened: every event and the end of every lease, at the time when the first member reported it.

use super::PREFIX;
use crate::caller::Caller;
use crate::dial;
use anyhow::Result;
use bytes::Bytes;
use lab_judges::record::recorder::Recorder;
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{LeaseLeasesRequest, WatchCreateRequest, WatchRequest};
use quorate_proto::mvccpb::event::EventType;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};

/// The polling interval. It is shorter than any lease's TTL, so each lease is listed at least once.
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Truth {
    /// In revision order. Events on the laboratory's own keys are left out.
    pub(super) events: Vec<Event>,
    /// When each lease was first missing.
    pub(super) lease_ends: BTreeMap<i64, u64>,
    revision: i64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Event {
    pub(super) at: u64,
    pub(super) revision: i64,
    pub(super) key: Bytes,
    pub(super) is_delete: bool,
    pub(super) value: Bytes,
    pub(super) lease: i64,
    pub(super) version: i64,
}

impl Event {
    pub(super) fn is_creation(&self) -> bool {
        self.version == 1
    }
}

pub(super) struct Follower {
    truth: Arc<Mutex<Truth>>,
    _tasks: JoinSet<()>,
}

impl Follower {
    /// Starts following the members. It connects to them directly, so faults on the program's links don't affect it.
    pub(super) fn start(members: &[(usize, String)], recorder: &Recorder) -> Result<Self> {
        let (truth, mut tasks) = (Arc::<Mutex<Truth>>::default(), JoinSet::new());
        for (_, url) in members {
            let source = Source {
                channel: dial::lazily(&Endpoint::from_shared(url.clone())?),
                truth: truth.clone(),
                recorder: recorder.clone(),
            };
            tasks.spawn(async move {
                let events = async {
                    loop {
                        // A member that is down is tried again.
                        drop(source.watch().await);
                        sleep(POLL).await;
                    }
                };
                tokio::join!(events, source.list_leases());
            });
        }
        Ok(Self {
            truth,
            _tasks: tasks,
        })
    }

    /// The last revision that has been read.
    pub(super) fn revision(&self) -> i64 {
        self.truth.lock().revision
    }

    pub(super) fn end(self) -> Truth {
        std::mem::take(&mut self.truth.lock())
    }
}

struct Source {
    channel: Channel,
    truth: Arc<Mutex<Truth>>,
    recorder: Recorder,
}

impl Source {
    async fn watch(&self) -> Result<()> {
        let create = WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: self.truth.lock().revision + 1,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut client = WatchClient::with_interceptor(self.channel.clone(), Caller::unconfined())
            .max_decoding_message_size(usize::MAX);
        let mut responses = client.watch(requests).await?.into_inner();
        while let Some(response) = responses.message().await?.filter(|it| !it.canceled) {
            let mut truth = self.truth.lock();
            let known = truth.revision;
            for event in response.events {
                let is_delete = event.r#type() == EventType::Delete;
                let Some(pair) = event.kv.filter(|it| it.mod_revision > known) else {
                    continue;
                };
                truth.revision = pair.mod_revision;
                if !pair.key.starts_with(PREFIX.as_bytes()) {
                    truth.events.push(Event {
                        at: self.recorder.now(),
                        revision: pair.mod_revision,
                        key: Bytes::copy_from_slice(&pair.key),
                        is_delete,
                        value: Bytes::copy_from_slice(&pair.value),
                        lease: pair.lease,
                        version: pair.version,
                    });
                }
            }
        }
        Ok(())
    }

    /// Polls one member's leases, and records when each disappears. A list is compared only with the same member's
    /// previous list, because another member can be ahead.
    async fn list_leases(&self) {
        let mut client = LeaseClient::with_interceptor(self.channel.clone(), Caller::unconfined())
            .max_decoding_message_size(usize::MAX);
        let mut before = BTreeSet::new();
        loop {
            if let Ok(list) = client.lease_leases(LeaseLeasesRequest {}).await {
                let now = BTreeSet::from_iter(list.into_inner().leases.iter().map(|it| it.id));
                let ends = &mut self.truth.lock().lease_ends;
                for gone in before.difference(&now) {
                    ends.entry(*gone).or_insert(self.recorder.now());
                }
                before = now;
            }
            sleep(POLL).await;
        }
    }
}
