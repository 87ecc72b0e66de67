//! Locks and elections, built from a lease that is kept alive and a queue of keys.
//!
//! Both use etcd's recipe. Each contender puts the key `<name>/<lease in hexadecimal>`, attached to its lease. The
//! contender with the oldest key under the name holds the lock, and each of the others waits for its predecessor. A
//! contender that dies loses its lease, and with it its key. In this queue, lease 1f holds the lock and two contenders
//! wait:
//!
//! ```text
//! jobs/1f  created at 7
//! jobs/3a  created at 9     watches jobs/1f
//! jobs/22  created at 12    watches jobs/3a
//! ```
//!
//! A former holder may not know yet that it has lost its lease. To guard against that, use a fencing token: the create
//! revision of the holder's key, or the revision at which it learned that it holds the lock. Either is greater than
//! that of every earlier holder, so a resource is safe if it rejects tokens lower than the highest it has seen.

use super::error::ClientError;
use super::lease::KeepAlive;
use super::retry::Client;
use super::watch::Watch;
use bytes::Bytes;
use quorate_base::types::{HexId, LeaseId, Revision, prefix_end};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::mvccpb::event::EventType;

/// A lease that is kept alive while [`Session::expired`] is awaited.
pub struct Session<'c> {
    client: &'c Client,
    lease: LeaseId,
    keep_alive: KeepAlive<'c>,
}

impl<'c> Session<'c> {
    pub async fn begin(client: &'c Client, ttl_seconds: i64) -> Result<Self, ClientError> {
        let request = LeaseGrantRequest {
            ttl: ttl_seconds,
            id: 0,
        };
        let lease = client.lease_grant(request).await?.id;
        Ok(Self {
            client,
            lease,
            keep_alive: KeepAlive::new(client, lease),
        })
    }

    /// Keeps the lease alive, and returns when that is no longer possible. Cancel safe.
    pub async fn expired(&mut self) {
        while self.keep_alive.next().await.is_some() {}
    }

    /// Revokes the lease, which deletes all keys attached to it.
    pub async fn end(self) -> Result<(), ClientError> {
        let request = LeaseRevokeRequest { id: self.lease };
        self.client.lease_revoke(request).await?;
        Ok(())
    }
}

/// A contender's key in the queue of a lock or an election.
pub struct Place<'c> {
    client: &'c Client,
    /// The prefix of all contenders' keys.
    prefix: Bytes,
    pub key: Bytes,
    pub create_revision: Revision,
    /// The store's revision at which this key was found to be first in the queue.
    pub held_since: Revision,
    is_first: bool,
}

impl<'c> Place<'c> {
    /// Puts the session's key into the queue `name`.
    pub async fn join(
        session: &Session<'c>,
        name: &[u8],
        value: Bytes,
    ) -> Result<Self, ClientError> {
        let prefix = Bytes::from([name, b"/"].concat());
        let id = HexId(session.lease.cast_unsigned()).to_string();
        let key = Bytes::from([&prefix, id.as_bytes()].concat());
        let put = Request::RequestPut(PutRequest {
            key: key.clone(),
            value,
            lease: session.lease,
            ..PutRequest::default()
        });
        let own = Request::RequestRange(RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        });
        let first = || Request::RequestRange(by_age(&prefix, SortOrder::Ascend));
        // The session may already be in the queue.
        let request = TxnRequest {
            compare: vec![created_at(&key, 0)],
            success: vec![operation(put), operation(first())],
            failure: vec![operation(own), operation(first())],
        };
        let response = session.client.txn(request).await?;
        let revision = response.header.map_or(0, |header| header.revision);
        let create_of = |answer: Option<&ResponseOp>| {
            let range = answer.and_then(as_range)?;
            Some(range.kvs.first()?.create_revision)
        };
        let create_revision = if response.succeeded {
            revision
        } else {
            create_of(response.responses.first()).unwrap_or(revision)
        };
        Ok(Self {
            client: session.client,
            key,
            create_revision,
            held_since: revision,
            is_first: create_of(response.responses.get(1)) == Some(create_revision),
            prefix,
        })
    }

    /// Waits until there is no older key under the prefix. Fails over if the member becomes unreachable or has no
    /// leader. Returns an error if this contender's own key is gone by then.
    pub async fn wait_turn(&mut self) -> Result<(), ClientError> {
        while !self.is_first {
            match self.wait_for_next().await {
                Ok(()) => {}
                Err(error) if error.is_passing() => self.client.pause().await,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits until the preceding key in the queue is deleted.
    async fn wait_for_next(&mut self) -> Result<(), ClientError> {
        let response = self.client.range(RangeRequest {
            max_create_revision: self.create_revision,
            limit: 2,
            ..by_age(&self.prefix, SortOrder::Descend)
        });
        let response = response.await?;
        let revision = response.header.map_or(0, |header| header.revision);
        let mut queue = response.kvs.into_iter();
        // If this contender's own key is gone, it must fail. Otherwise both it and the next contender would believe
        // that they hold the lock. The error text is etcd's.
        if queue
            .next()
            .is_none_or(|own| own.key != self.key || own.create_revision != self.create_revision)
        {
            return Err(tonic::Status::unknown("mutex: session is expired").into());
        }
        let Some(before) = queue.next() else {
            self.held_since = revision;
            self.is_first = true;
            return Ok(());
        };
        let request = WatchCreateRequest {
            key: before.key,
            start_revision: revision + 1,
            ..WatchCreateRequest::default()
        };
        let mut watch = Watch::new(self.client, request);
        while let Some(answer) = watch.next().await {
            let answer = answer?;
            let is_gone = answer
                .events
                .iter()
                .any(|event| event.r#type() == EventType::Delete);
            // If a compaction canceled the watch, read the queue again.
            if is_gone || answer.canceled {
                break;
            }
        }
        Ok(())
    }

    /// Deletes the key, unless it has been deleted or recreated since.
    pub async fn leave(&self) -> Result<(), ClientError> {
        let delete = Request::RequestDeleteRange(DeleteRangeRequest {
            key: self.key.clone(),
            ..DeleteRangeRequest::default()
        });
        let request = TxnRequest {
            compare: vec![created_at(&self.key, self.create_revision)],
            success: vec![operation(delete)],
            failure: Vec::new(),
        };
        self.client.txn(request).await?;
        Ok(())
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

fn created_at(key: &Bytes, revision: Revision) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

fn operation(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn as_range(answer: &ResponseOp) -> Option<&RangeResponse> {
    match &answer.response {
        Some(Response::ResponseRange(range)) => Some(range),
        _ => None,
    }
}
