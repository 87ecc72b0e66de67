//! The reads and writes of a contender's key. They use only calls that every etcd has.

use super::error::ClientError;
use super::retry::Client;
use super::transaction::{Check, Is, Op};
use super::watch::Watch;
use bytes::Bytes;
use quorate_base::lock_claim::{Entry, Seen, View};
use quorate_base::types::{HexId, LeaseId, Revision, prefix_end};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
};

/// The key of one lease in one queue.
#[derive(Clone)]
pub(super) struct QueueKey {
    pub(super) client: Client,
    pub(super) key: Bytes,
    pub(super) lease: LeaseId,
    /// The prefix of all contenders' keys: the name and a slash.
    prefix: Bytes,
}

impl QueueKey {
    pub(super) fn new(client: &Client, name: &[u8], lease: LeaseId) -> Self {
        let prefix = Bytes::from([name, b"/"].concat());
        let id = HexId(lease.cast_unsigned()).to_string();
        Self {
            client: client.clone(),
            key: Bytes::from([&prefix, id.as_bytes()].concat()),
            lease,
            prefix,
        }
    }

    /// The reads for a [`View`]. `create_revision` is that of this key, or 0 if it doesn't exist yet. They fetch values
    /// too, because etcd can omit the lease when it returns only keys.
    fn reads(&self, create_revision: Revision) -> Vec<Request> {
        let ahead = RangeRequest {
            max_create_revision: (create_revision - 1).max(0),
            ..by_age(&self.prefix, SortOrder::Descend)
        };
        let first = by_age(&self.prefix, SortOrder::Ascend);
        vec![
            Request::RequestRange(ahead),
            Op::get(&self.key).0,
            Request::RequestRange(first),
        ]
    }

    fn view(&self, response: TxnResponse) -> View {
        let name = &self.prefix[..self.prefix.len() - 1];
        let revision = response.header.map_or(0, |header| header.revision);
        View::new(name, revision, entries(response))
    }

    pub(super) async fn look(&self, create_revision: Revision) -> Result<View, ClientError> {
        let request = TxnRequest {
            success: operations(self.reads(create_revision)),
            ..TxnRequest::default()
        };
        let read = || self.client.txn(request.clone());
        Ok(self.view(self.client.hedged(read).await?))
    }

    /// Puts the key, if it is still as `before`. Without a `value`, the key must exist, and keeps its own. Returns whether
    /// it was put.
    pub(super) async fn put(
        &self,
        before: Option<Seen>,
        value: Option<Bytes>,
    ) -> Result<(bool, View), ClientError> {
        let put = Request::RequestPut(PutRequest {
            key: self.key.clone(),
            ignore_value: value.is_none(),
            value: value.unwrap_or_default(),
            lease: self.lease,
            ..PutRequest::default()
        });
        let reads = self.reads(before.map_or(0, |it| it.create_revision));
        let mut then = reads.clone();
        // Put the key after the first read. If our key is new, that read looks for the last key in the queue, which is
        // the one ahead of ours. After the put, it would find our own key instead.
        then.insert(1, put);
        let request = self.if_unchanged(before.map_or(0, |it| it.mod_revision), then, reads);
        let response = self.client.txn(request).await?;
        Ok((response.succeeded, self.view(response)))
    }

    /// Deletes the key if it has this mod revision. Returns the key if it still exists, without its place in the queue.
    pub(super) async fn delete(&self, mod_revision: Revision) -> Result<Option<Seen>, ClientError> {
        let (delete, get) = (Op::delete(&self.key).0, Op::get(&self.key).0);
        let request = self.if_unchanged(mod_revision, vec![delete], vec![get]);
        let response = self
            .client
            .hedged(|| self.client.txn(request.clone()))
            .await?;
        Ok(entries(response).next().flatten().map(|it| Seen {
            create_revision: it.create_revision,
            mod_revision: it.mod_revision,
            lease: it.lease,
            is_first: false,
        }))
    }

    fn if_unchanged(
        &self,
        mod_revision: Revision,
        then: Vec<Request>,
        otherwise: Vec<Request>,
    ) -> TxnRequest {
        let Check(unchanged) = Check::mod_revision(&self.key, Is::Equal, mod_revision);
        TxnRequest {
            compare: vec![unchanged],
            success: operations(then),
            failure: operations(otherwise),
        }
    }

    /// Waits for an event of `key` after `revision`, or for a compaction of that history.
    pub(super) async fn changed(
        &self,
        key: Bytes,
        filters: &[FilterType],
        revision: Revision,
    ) -> Result<(), ClientError> {
        let request = WatchCreateRequest {
            key,
            start_revision: revision + 1,
            filters: filters.iter().map(|&it| it.into()).collect(),
            ..WatchCreateRequest::default()
        };
        let event = || {
            Box::pin(async {
                let mut watch = Watch::new(&self.client, request.clone());
                while let Some(answer) = watch.next().await
                    && answer?.events.is_empty()
                {}
                Ok(())
            })
        };
        // A frozen member can't be told apart from one that has no events to send, so watch on the next endpoint too.
        tokio::select! {
            biased;
            woken = event() => woken,
            woken = event(), if self.client.endpoint_count() > 1 => woken,
        }
    }
}

/// A request for the oldest or the newest key with this prefix, depending on `order`.
pub fn by_age(prefix: &Bytes, order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// The first key that each read of a transaction found.
fn entries(response: TxnResponse) -> impl Iterator<Item = Option<Entry>> {
    let found = response
        .responses
        .into_iter()
        .filter_map(|it| match it.response? {
            Response::ResponseRange(range) => Some(range.kvs.into_iter().next()),
            _ => None,
        });
    found.map(|pair| {
        pair.map(|it| Entry {
            key: it.key,
            create_revision: it.create_revision,
            mod_revision: it.mod_revision,
            lease: it.lease,
        })
    })
}

fn operations(requests: Vec<Request>) -> Vec<RequestOp> {
    let requests = requests.into_iter().map(Some);
    requests.map(|request| RequestOp { request }).collect()
}
