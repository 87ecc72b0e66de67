//! The API servers' watches, and the lists with which a restarted one fills its caches.

use super::limits::{LIST, Measure};
use super::requests::{self, Resource, due_of};
use super::traffic::Traffic;
use crate::connection::Connection;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{Stream, StreamExt as _, stream};
use quorate_base::tls::ClientTlsSettings;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_proto::mvccpb::KeyValue;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;
use tonic::metadata::MetadataValue;

const PAGE_KEYS: i64 = 10_000;

pub(super) struct Watch {
    responses: tonic::Streaming<WatchResponse>,
    /// The revision of the last event or progress response.
    revision: i64,
}

impl Watch {
    pub(super) async fn open(
        connection: &Connection,
        folder: &str,
        revision: i64,
        progress_requests: impl Stream<Item = WatchRequest> + Send + 'static,
    ) -> Result<Self> {
        let RangeRequest { key, range_end, .. } = requests::list(folder);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: revision + 1,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let all = stream::iter([create]).chain(progress_requests);
        let mut request = tonic::Request::new(all.chain(stream::pending()));
        request
            .metadata_mut()
            .insert("hasleader", MetadataValue::from_static("true"));
        let responses = connection.watch().watch(request).await?.into_inner();
        Ok(Self {
            responses,
            revision,
        })
    }

    /// Checks the next response's events, and returns their pairs.
    pub(super) async fn next(&mut self) -> Result<Vec<KeyValue>> {
        let response = self.responses.message().await?.context("a watch ended")?;
        ensure!(!response.canceled, "a watch was canceled: {response:?}");
        if response.events.is_empty() && !response.created {
            let progress = response.header.unwrap_or_default().revision;
            self.revision = self.revision.max(progress);
        }
        let mut pairs = Vec::new();
        for event in response.events {
            let pair = event.kv.context("an event has no key")?;
            ensure!(
                pair.mod_revision > self.revision,
                "an event is out of order"
            );
            self.revision = pair.mod_revision;
            pairs.push(pair);
        }
        Ok(pairs)
    }

    /// Feeds the cache of an API server, counts the events and records their delays, until an error.
    pub(super) async fn follow(
        mut self,
        traffic: Arc<Traffic>,
        api_server: usize,
        resource: Resource,
        seen: Arc<AtomicU64>,
    ) -> Result<()> {
        let cache = traffic.api_servers[api_server].cache(resource);
        loop {
            let pairs = self.next().await?;
            cache.apply(&pairs, self.revision);
            seen.fetch_add(pairs.len() as u64, Ordering::Relaxed);
            let (now, mut state) = (traffic.start.elapsed(), traffic.state.lock());
            for due in pairs.iter().filter_map(|it| due_of(&it.value)) {
                state.latencies.record(Measure::Event, resource, due, now);
            }
        }
    }
}

/// Lists all resources concurrently, and watches each from its list's revision until the watch has caught up. Returns
/// how long the lists took.
///
/// This blocks. It has its own runtime, because decoding the lists would delay the other API servers' requests.
pub(super) fn restart(
    traffic: &Traffic,
    tls: &ClientTlsSettings,
    endpoints: &[String],
) -> Result<Duration> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let begun = Instant::now();
    let lists = Resource::WATCHED.map(async |resource| {
        let dials = endpoints
            .iter()
            .map(|it| Connection::dial_with(tls.clone(), it));
        let mut connections = try_join_all(dials).await?;
        connections.rotate_left(resource as usize % endpoints.len());
        let revision = list(&connections, resource).await?;
        let (took, present) = (begun.elapsed(), traffic.state.lock().revision);
        let mut watch = Watch::open(
            &connections[0],
            resource.folder(),
            revision,
            stream::empty(),
        )
        .await?;
        while watch.revision < present {
            watch.next().await?;
            ensure!(
                begun.elapsed() < took + LIST,
                "a watch is slow to catch up after its list"
            );
        }
        anyhow::Ok(took)
    });
    let all =
        runtime.block_on(async { tokio::time::timeout_at(traffic.end, try_join_all(lists)).await });
    Ok(all
        .context("the lists and their watches outlasted the run")??
        .into_iter()
        .max()
        .unwrap_or_default())
}

/// Returns the revision of the list. Like an API server, it uses `RangeStream` if the store has that.
async fn list(connections: &[Connection], resource: Resource) -> Result<i64> {
    let request = requests::list(resource.folder());
    let response = connections[0].kv().range_stream(request).await;
    let mut chunks = match response {
        Err(status) if status.code() == Code::Unimplemented => {
            return Box::pin(list_in_pages(connections, resource)).await;
        }
        other => other?.into_inner(),
    };
    let (mut revision, mut count, mut received) = (0_i64, 0_i64, 0_i64);
    while let Some(message) = chunks.message().await? {
        let chunk = message.range_response.unwrap_or_default();
        received += i64::try_from(chunk.kvs.len())?;
        count = count.max(chunk.count);
        revision = revision.max(chunk.header.unwrap_or_default().revision);
    }
    ensure!(
        received == count && count > 0,
        "a list has {received} of {count} objects"
    );
    Ok(revision)
}

async fn list_in_pages(connections: &[Connection], resource: Resource) -> Result<i64> {
    let mut request = RangeRequest {
        limit: PAGE_KEYS,
        ..requests::list(resource.folder())
    };
    let mut missing = 0;
    for connection in connections.iter().cycle() {
        let page = connection.kv().range(request.clone()).await?.into_inner();
        if request.revision == 0 {
            (request.revision, missing) = (page.header.unwrap_or_default().revision, page.count);
        }
        missing -= i64::try_from(page.kvs.len())?;
        let last = page.kvs.last().context("a page is empty")?;
        request.key = [&last.key[..], &[0]].concat().into();
        if !page.more {
            break;
        }
    }
    ensure!(missing == 0, "a list lacks {missing} objects");
    Ok(request.revision)
}
