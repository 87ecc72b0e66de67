//! The API servers' watches, and the lists with which a restarted one fills its caches.

use super::limits::{LIST, Measure};
use super::requests::{self, Resource, due_of};
use super::traffic::Traffic;
use crate::connection::Connection;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use quorate_base::tls::ClientTlsSettings;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_proto::mvccpb::KeyValue;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::metadata::MetadataValue;

const PAGE_KEYS: i64 = 10_000;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Watch {
    responses: tonic::Streaming<WatchResponse>,
    /// The revision of the last event.
    revision: i64,
}

impl Watch {
    pub(super) async fn open(connection: &Connection, folder: &str, revision: i64) -> Result<Self> {
        let RangeRequest { key, range_end, .. } = requests::list(folder);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        // An API server both reads the revision and requests progress ten times a second. `Work::ReadRevision` does the
        // first on nodes, so only the watch on nodes does the second.
        let progress = stream::iter((folder == Resource::Nodes.folder()).then_some(()))
            .cycle()
            .then(async |()| {
                sleep(PROGRESS_INTERVAL).await;
                RequestUnion::ProgressRequest(WatchProgressRequest {})
            });
        let all = stream::iter([RequestUnion::CreateRequest(create)])
            .chain(progress)
            .chain(stream::pending());
        let mut request = tonic::Request::new(all.map(|it| WatchRequest {
            request_union: Some(it),
        }));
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
        let mut pairs = Vec::new();
        for event in response.events {
            let pair = event.kv.context("an event has no key")?;
            ensure!(
                pair.mod_revision > self.revision,
                "an event is out of order"
            );
            let has_previous = event
                .prev_kv
                .is_some_and(|it| pair.version == 0 || it.version + 1 == pair.version);
            ensure!(
                has_previous || pair.version == 1,
                "an event lacks its previous value"
            );
            self.revision = pair.mod_revision;
            pairs.push(pair);
        }
        Ok(pairs)
    }

    /// Counts the events and records their delays, until an error.
    pub(super) async fn follow(
        mut self,
        traffic: Arc<Traffic>,
        resource: Resource,
        seen: Arc<AtomicU64>,
    ) -> Result<()> {
        loop {
            let pairs = self.next().await?;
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
/// This blocks. It has its own runtime, because decoding a page of 150 MB would delay the other API servers' requests.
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
        let mut watch = Watch::open(&connections[0], resource.folder(), revision).await?;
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

/// Returns the revision of the list.
async fn list(connections: &[Connection], resource: Resource) -> Result<i64> {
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
