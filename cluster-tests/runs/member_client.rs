//! A client that talks to one member as one caller. It wraps the generated gRPC clients on their own channel, with a
//! deadline on every call. It never retries, so the history records every attempt.

use crate::caller::Caller;
use crate::dial;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use lab_judges::namespace;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request as OpRequest;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, StatusRequest,
    StatusResponse, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3lockpb::lock_client::LockClient;
use std::time::Duration;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

/// Keys per page of [`MemberClient::dump`].
const PAGE_KEYS: i64 = 5_000;

/// A channel that adds the caller's token to every call.
pub type AuthChannel = InterceptedService<Channel, Caller>;

/// A client of one member.
#[derive(Clone, Debug)]
pub struct MemberClient {
    channel: Channel,
    pub kv: KvClient<AuthChannel>,
    pub auth: AuthClient<AuthChannel>,
    pub maintenance: MaintenanceClient<AuthChannel>,
    pub lease: LeaseClient<AuthChannel>,
    pub watch: WatchClient<AuthChannel>,
    pub cluster: ClusterClient<AuthChannel>,
    pub lock: LockClient<AuthChannel>,
    pub election: ElectionClient<AuthChannel>,
}

impl MemberClient {
    /// Creates a client that connects on first use and reconnects automatically.
    pub fn open(url: &str, deadline: Duration) -> Result<Self> {
        let endpoint = Endpoint::from_shared(url.to_owned())
            // With this user agent, a member that can't serve a call rejects it instead of keeping it waiting.
            // Workloads then move on to another member.
            .and_then(|it| it.user_agent("quorate-client"))
            .context("endpoint")?
            .connect_timeout(deadline.min(Duration::from_secs(1)))
            .timeout(deadline)
            .tcp_nodelay(true);
        Ok(Self::of(dial::lazily(&endpoint), Caller::default()))
    }

    /// Returns a client for another caller on the same connection.
    #[must_use]
    pub fn with_caller(&self, caller: Caller) -> Self {
        Self::of(self.channel.clone(), caller)
    }

    fn of(channel: Channel, caller: Caller) -> Self {
        let way = AuthChannel::new(channel.clone(), caller);
        Self {
            channel,
            kv: KvClient::new(way.clone()).max_decoding_message_size(usize::MAX),
            auth: AuthClient::new(way.clone()),
            maintenance: MaintenanceClient::new(way.clone()),
            lease: LeaseClient::new(way.clone()).max_decoding_message_size(usize::MAX),
            watch: WatchClient::new(way.clone()).max_decoding_message_size(usize::MAX),
            cluster: ClusterClient::new(way.clone()),
            lock: LockClient::new(way.clone()),
            election: ElectionClient::new(way),
        }
    }

    /// Puts a key and returns the revision. After an error the put may or may not have taken effect.
    pub async fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Answer<i64> {
        let request = PutRequest {
            key: namespace::key(key),
            value: value.into(),
            ..Default::default()
        };
        let response = self.kv.put(request).await?.into_inner();
        Ok(revision(response.header.as_ref()))
    }

    /// Puts all pairs in one transaction and returns the revision. After an error the puts may or may not have taken
    /// effect.
    pub async fn put_all(&mut self, pairs: Vec<(Bytes, Bytes)>) -> Answer<i64> {
        let success = pairs
            .into_iter()
            .map(|(key, value)| RequestOp {
                request: Some(OpRequest::RequestPut(PutRequest {
                    key: namespace::key(key),
                    value,
                    ..Default::default()
                })),
            })
            .collect();
        let request = TxnRequest {
            success,
            ..Default::default()
        };
        Ok(revision(
            self.kv.txn(request).await?.into_inner().header.as_ref(),
        ))
    }

    /// A linearizable read of one key, with the store's revision.
    pub async fn get(&mut self, key: impl Into<Bytes>) -> Answer<(i64, Option<KeyValue>)> {
        let request = RangeRequest {
            key: namespace::key(key),
            ..Default::default()
        };
        let response = self.kv.range(request).await?.into_inner();
        Ok((
            revision(response.header.as_ref()),
            response.kvs.into_iter().next(),
        ))
    }

    /// Reads all keys linearizably, in pages, at revision `at` (0 for the latest). Also returns that revision.
    pub async fn dump(&mut self, at: i64) -> Result<(i64, Vec<KeyValue>)> {
        let mut at = at;
        let mut all: Vec<KeyValue> = Vec::new();
        loop {
            let mut key = all
                .last()
                .map_or_else(|| namespace::key("").to_vec(), |last| last.key.to_vec());
            key.push(0);
            let request = RangeRequest {
                key: key.into(),
                range_end: namespace::range_end("\0"),
                limit: PAGE_KEYS,
                revision: at,
                ..Default::default()
            };
            let page: RangeResponse = self.kv.range(request).await.context("a page")?.into_inner();
            if at == 0 {
                at = revision(page.header.as_ref());
                ensure!(at > 0, "an answer without a revision");
            }
            all.extend(page.kvs);
            if !page.more {
                return Ok((at, all));
            }
        }
    }

    pub async fn status(&mut self) -> Answer<StatusResponse> {
        Ok(self
            .maintenance
            .status(StatusRequest {})
            .await?
            .into_inner())
    }
}

/// The result of a call: a response or a gRPC status.
pub type Answer<T> = std::result::Result<T, Status>;

fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
