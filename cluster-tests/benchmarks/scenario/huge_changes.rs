//! Single calls that change more data than fits in a member's memory, while a watcher asks for the previous values.

use super::limited;
use crate::connection::Connection;
use crate::figures::{Figures, Unit};
use crate::load::Keys;
use crate::setup::Setup;
use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest,
    RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::Streaming;

const LIMIT: u64 = 256 << 20;
const LEASE: i64 = 7;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
const MANY: Keys = Keys {
    count: 1_000_000,
    value_bytes: 100,
};
const LARGE: Keys = Keys {
    count: 125,
    value_bytes: 1_000_000,
};

#[derive(Clone, Copy, Debug)]
enum Change {
    Delete,
    Revoke,
    Overwrite,
}

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = limited::start(setup, LIMIT).await?;
    let link = servers.connect(servers.leader).await?;
    link.lease()
        .lease_grant(LeaseGrantRequest {
            id: LEASE,
            ttl: 3600,
        })
        .await?;
    for (change, keys, lease, per_call) in [
        (Change::Delete, MANY, 0, 125),
        (Change::Revoke, MANY, LEASE, 125),
        (Change::Overwrite, LARGE, 0, 1),
    ] {
        let calls = stream::iter(0..keys.count / per_call)
            .map(|call| put(&link, keys, call * per_call..(call + 1) * per_call, lease));
        calls.buffer_unordered(8).try_collect::<()>().await?;
        let session = link
            .lease()
            .lease_grant(LeaseGrantRequest { id: 0, ttl: 5 })
            .await?
            .into_inner()
            .id;
        let (responses, start) = (watch(&link).await?, Instant::now());
        let mut gap = Duration::ZERO;
        let made = async {
            tokio::select! {
                made = make(&link, change) => made.map(|()| start.elapsed()),
                Err(error) = keep_renewing(&link, session, &mut gap) => Err(error.context("a renewal failed")),
            }
        };
        let watched = async { timeout(4 * CLUSTER_TIMEOUT, receive(responses, keys)).await? };
        let (took, (), ()) = tokio::try_join!(made, watched, bystander(&link))
            .with_context(|| format!("{change:?}"))?;
        figures.add(
            format!("{change:?}, took"),
            Unit::Seconds,
            took.as_secs_f64(),
        );
        figures.add(
            format!("{change:?}, watched"),
            Unit::Seconds,
            start.elapsed().as_secs_f64(),
        );
        ensure!(
            gap < Duration::from_secs(1).max(took / 2),
            "{change:?}: a lease renewal waited for {gap:?}"
        );
        figures.add(
            format!("{change:?}, slowest renewal"),
            Unit::Seconds,
            gap.as_secs_f64(),
        );
        servers.wait_until_idle().await?;
        limited::check(&mut servers, LIMIT, &format!("{change:?}"), &mut figures)?;
    }
    Ok(figures)
}

async fn put(link: &Connection, keys: Keys, numbers: Range<u64>, lease: i64) -> Result<()> {
    let puts = numbers.map(|number| PutRequest {
        key: keys.key(number),
        value: vec![7; keys.value_bytes].into(),
        lease,
        ..PutRequest::default()
    });
    let success = puts
        .map(|put| RequestOp {
            request: Some(Request::RequestPut(put)),
        })
        .collect();
    link.kv()
        .txn(TxnRequest {
            success,
            ..TxnRequest::default()
        })
        .await?;
    Ok(())
}

/// Puts a key while the huge change is being applied. The put must wait rather than fail, however long that takes.
async fn bystander(link: &Connection) -> Result<()> {
    tokio::time::sleep(Duration::from_secs(1)).await;
    let put = PutRequest {
        key: "bystander".into(),
        ..PutRequest::default()
    };
    link.kv()
        .put(put)
        .await
        .context("another client's put failed")?;
    Ok(())
}

async fn make(link: &Connection, change: Change) -> Result<()> {
    match change {
        Change::Delete => {
            let request = DeleteRangeRequest {
                key: "bench/".into(),
                range_end: "bench0".into(),
                prev_kv: false,
            };
            link.kv().delete_range(request).await?;
        }
        Change::Revoke => {
            link.lease()
                .lease_revoke(LeaseRevokeRequest { id: LEASE })
                .await?;
        }
        Change::Overwrite => {
            put(
                link,
                Keys {
                    value_bytes: 1,
                    ..LARGE
                },
                0..LARGE.count,
                0,
            )
            .await?;
        }
    }
    Ok(())
}

/// Renews the lease until the future is dropped. Sets `gap` to the longest wait for a response, including a wait that
/// is still in progress.
async fn keep_renewing(link: &Connection, id: i64, gap: &mut Duration) -> Result<()> {
    loop {
        let sent = Instant::now();
        let mut answers = link
            .lease()
            .lease_keep_alive(stream::iter([LeaseKeepAliveRequest { id }]))
            .await?
            .into_inner();
        let answer = loop {
            let answer = timeout(RENEWAL_INTERVAL, answers.message()).await;
            *gap = sent.elapsed().max(*gap);
            if let Ok(answer) = answer {
                break answer?;
            }
        };
        ensure!(answer.is_some_and(|it| it.ttl > 0), "the lease has ended");
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

async fn watch(link: &Connection) -> Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest {
        key: "bench/".into(),
        range_end: "bench0".into(),
        prev_kv: true,
        fragment: true,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let mut responses = link
        .watch()
        .watch(stream::iter([request]))
        .await?
        .into_inner();
    ensure!(
        responses.message().await?.is_some_and(|it| it.created),
        "the watcher was not created"
    );
    Ok(responses)
}

async fn receive(mut responses: Streaming<WatchResponse>, keys: Keys) -> Result<()> {
    let mut seen = BTreeSet::new();
    while (seen.len() as u64) < keys.count {
        let response = responses.message().await?.context("the watch ended")?;
        ensure!(!response.canceled, "the watcher was cancelled");
        for event in response.events {
            let old = event.prev_kv.unwrap_or_default();
            ensure!(
                old.value.len() == keys.value_bytes && seen.insert(old.key),
                "an event is wrong or repeated"
            );
        }
    }
    Ok(())
}
