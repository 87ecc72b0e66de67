//! Watchers that watch all keys and don't read. The member must not buffer their unread events, whether those were
//! written before or after the watch began. Once they read again, they must receive every event.

use super::Plan;
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use crate::cluster::process::resident_bytes;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Streaming;

const WATCHERS: u64 = 16;
/// The number of puts before the watchers start, and again while they are idle.
const PUTS: i64 = 400;
const VALUE_BYTES: usize = 100_000;
/// The memory that one watcher may cost the member. Buffering its events would take 80 MB.
const BYTES_EACH_MAX: u64 = 8 << 20;
/// The memory that the store's memtables and caches need for this much data.
const STORE_BYTES_MAX: u64 = 192 << 20;

/// Checks that watchers that don't read cost a bounded amount of memory, and still get every event later.
pub async fn run(plan: &Plan) -> Result<String> {
    let mut cluster = plan.cluster(1).await?;
    let mut last = put(&cluster, PUTS).await?;
    let before = resident_bytes(cluster.member(1)?)?;
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        watchers.push(watch(&cluster).await?);
    }
    let mut most = before;
    // The watchers catch up concurrently with these puts.
    for _ in 0..10 {
        last = put(&cluster, PUTS / 10).await?;
        most = most.max(resident_bytes(cluster.member(1)?)?);
    }
    let grown = most - before;
    ensure!(
        grown <= STORE_BYTES_MAX + WATCHERS * BYTES_EACH_MAX,
        "the member grew by {} MB",
        grown >> 20
    );
    for watcher in watchers {
        drain(watcher, last).await?;
    }
    Ok(format!(
        "{WATCHERS} watchers that did not read cost {} MB at most, the store's own included, and were \
         told all {last} revisions",
        grown >> 20
    ))
}

/// Returns the last revision.
async fn put(cluster: &Cluster, count: i64) -> Result<i64> {
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    let mut last = 0;
    for _ in 0..count {
        last = client.put("key", value.clone()).await.context("put")?;
    }
    Ok(last)
}

/// Watches all keys from the first revision on a new connection, and reads only the creation response.
async fn watch(cluster: &Cluster) -> Result<Streaming<WatchResponse>> {
    // The deadline applies to the whole stream.
    let mut client = cluster.client(1, Duration::from_secs(3600))?;
    let create = WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: 2,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    // Keep the request stream open, or the watch would end.
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = client.watch.watch(requests).await?.into_inner();
    let created = responses.message().await?;
    ensure!(
        created.is_some_and(|it| it.created),
        "the watch wasn't created"
    );
    Ok(responses)
}

/// Reads up to the last revision, and checks that each revision arrives once and in order.
async fn drain(mut watcher: Streaming<WatchResponse>, last: i64) -> Result<()> {
    let mut next = 2;
    while next <= last {
        let response = timeout(CLUSTER_TIMEOUT, watcher.message()).await;
        let response = response.context("timed out waiting for events")??;
        for event in response.context("the watch stream ended")?.events {
            let at = event.kv.map_or(0, |kv| kv.mod_revision);
            ensure!(at == next, "revision {at} came where {next} was due");
            next += 1;
        }
    }
    Ok(())
}
