//! Tests of surprising etcd behavior around individual watch responses and their timing.

use super::listener::Listener;
use crate::requests::Operation as _;
use crate::requests::{compact, delete, grant, just, leased, put, revision, watch, with};
use anyhow::{Context as _, Result, bail, ensure};
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use prost::Message as _;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCancelRequest, WatchResponse};
use quorate_proto::mvccpb::event::EventType;
use std::time::Duration;
use tokio::time::Instant;

/// The request limit plus 512 KiB.
const MESSAGE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The interval at which a progress request is repeated, because the server can ignore it.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// The revisions of a message's events.
fn revisions(message: &WatchResponse) -> Vec<i64> {
    let pairs = message.events.iter().filter_map(|event| event.kv.as_ref());
    pairs.map(|pair| pair.mod_revision).collect()
}

pub(super) async fn watches_are_confirmed_first_and_get_the_right_ids(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    let old = client.put("a", "old").await?;
    // The server already has an event for this watch, but must send the confirmation first.
    let mut listener = Listener::open(&client, watch("a", "", old)).await?;
    listener.next_event().await?;
    let now = client.put("b", "x").await?;
    client.kv.compact(compact(now)).await?;
    let create = |end, start, watch_id| {
        RequestUnion::CreateRequest(with(watch("a", end, start), |it| it.watch_id = watch_id))
    };
    let cancel = |watch_id| RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
    let cases: [(&str, _, &[_]); 7] = [
        (
            "an ID that the client chose",
            create("", 0, 1),
            &[(1, true, false)],
        ),
        ("the lowest free ID", create("", 0, 0), &[(2, true, false)]),
        ("an ID in use", create("", 0, 1), &[(-1, true, true)]),
        ("a backward range", create("Z", 0, 0), &[(-1, true, true)]),
        ("canceling an unknown ID", cancel(99), &[]),
        ("canceling a watcher", cancel(1), &[(1, false, true)]),
        (
            "a compacted revision",
            create("", old, 0),
            &[(3, true, false), (3, false, true)],
        ),
    ];
    for (what, request, responses) in cases {
        listener.send(request).await?;
        for expected in responses {
            let message = listener.next().await?;
            let found = (message.watch_id, message.created, message.canceled);
            ensure!(
                found == *expected,
                "{what}: (ID, created, canceled) is {found:?} instead of {expected:?}"
            );
        }
    }
    Ok(())
}

/// A compaction overtakes a watcher whose stream is backed up. The watcher must be canceled or get every event.
pub(super) async fn a_slow_watcher_is_canceled_rather_than_skipping_events(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    let missed = client.put("slow", "old").await?;
    let mut listener =
        Listener::open(&cluster.client(1, CLUSTER_TIMEOUT)?, watch("flood", "", 0)).await?;
    // Write more data than fits in HTTP/2's flow-control window and the server's queue, so that the stream backs up.
    for _ in 0..300 {
        client.put("flood", vec![b'x'; 48 << 10]).await?;
    }
    let now = client.put("slow", "new").await?;
    client.kv.compact(compact(now)).await?;
    listener
        .send(RequestUnion::CreateRequest(watch("slow", "", missed)))
        .await?;
    // Act as a slow client, which keeps writing for a while before it reads.
    let mut ticks = tokio::time::interval(ASK_AGAIN);
    for _ in 0..5 {
        ticks.tick().await;
        client.put("other", "x").await?;
    }
    let mut id = None;
    loop {
        let Some(message) = listener.next_within(ASK_AGAIN).await? else {
            client.put("slow", "newest").await?;
            continue;
        };
        // Not every store lets the client choose the ID.
        id = id.or(message.created.then_some(message.watch_id));
        match revisions(&message).first().copied() {
            _ if id != Some(message.watch_id) => {}
            Some(first) if first != missed => {
                bail!("a watch from revision {missed} was not canceled, and began at {first}")
            }
            None if !message.canceled => {}
            _ => return Ok(()),
        }
    }
}

pub(super) async fn a_revision_is_one_message_and_fragments_are_contiguous(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    let mut listener = Listener::open(&client, watch("\0", "\0", 0)).await?;
    let many: Vec<_> = (0..100).map(|n| put(format!("{n:03}"), "x").op()).collect();
    client.kv.txn(just(many)).await?;
    let whole = listener.next().await?;
    ensure!(
        whole.events.len() == 100 && !whole.fragment,
        "{} events",
        whole.events.len()
    );

    // One revision has two 700 KiB values. With the previous values, that doesn't fit in one message.
    let large = || vec![b'x'; 700 * 1024];
    for _ in 0..2 {
        client
            .kv
            .txn(just([put("1", large()).op(), put("2", large()).op()]))
            .await?;
    }
    let now = revision(&mut client).await?;
    for fragment in [true, false] {
        let past = with(watch("\0", "\0", now), |watch| {
            (watch.fragment, watch.prev_kv) = (fragment, true);
        });
        let mut listener = Listener::open(&client, past).await?;
        let mut told = Vec::new();
        while told.len() < 2 {
            let message = listener.next().await?;
            told.extend(revisions(&message));
            // If fragments were requested, all responses but the last are marked as fragments.
            ensure!(
                message.fragment == (fragment && told.len() < 2),
                "a response has fragment={}, after {} of 2 events of a watch with fragment={fragment}",
                message.fragment,
                told.len()
            );
            let bytes = message.encoded_len();
            ensure!(
                !fragment || bytes <= MESSAGE_BYTES_MAX,
                "a fragment of {bytes} bytes"
            );
        }
        ensure!(
            told == [now, now],
            "the events have the revisions {told:?}, but both should have {now}"
        );
    }
    Ok(())
}

pub(super) async fn progress_is_never_ahead_of_an_event(cluster: &mut Cluster) -> Result<()> {
    let mut client = cluster.client(cluster.node_count(), CLUSTER_TIMEOUT)?;
    let start = revision(&mut client).await? + 1;
    let mut listener = Listener::open(&client, watch("a", "", start)).await?;
    // The watcher starts at a future revision, so there is no progress to report yet.
    listener.ask_progress().await?;
    let early = listener.next_within(Duration::from_millis(500)).await?;
    ensure!(
        early.is_none(),
        "a watch from a future revision got a progress notification"
    );
    // All events up to a progress notification's revision must arrive before it.
    let mut received = 0;
    for now in start..start + 50 {
        client.put("a", "x").await?;
        let deadline = Instant::now() + CLUSTER_TIMEOUT;
        loop {
            listener.ask_progress().await?;
            match listener.next_within(ASK_AGAIN).await? {
                Some(message) if message.watch_id == -1 => {
                    let told = message.header.as_ref().map_or(0, |header| header.revision);
                    ensure!(
                        received == told,
                        "a progress notification has revision {told}, but the last event had {received}"
                    );
                    if told == now {
                        break;
                    }
                }
                Some(message) => {
                    received = *revisions(&message)
                        .last()
                        .context("a message without events")?;
                }
                None if Instant::now() > deadline => bail!("no progress at {now}"),
                None => {}
            }
        }
    }
    Ok(())
}

pub(super) async fn deletion_at_the_compacted_revision_is_delivered(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    client.put("a", "x").await?;
    client.kv.delete_range(delete("a", "")).await?;
    let deleted = revision(&mut client).await?;
    client.put("b", "x").await?;
    client
        .kv
        .compact(with(compact(deleted), |it| it.physical = true))
        .await?;
    for node in cluster.nodes() {
        let mut client = cluster.client(node, CLUSTER_TIMEOUT)?;
        // Make sure that this member has applied the compaction.
        revision(&mut client).await?;
        let first = Listener::open(&client, watch("\0", "\0", deleted))
            .await?
            .next_event()
            .await?;
        ensure!(
            first == (EventType::Delete, deleted),
            "a watch from the deletion at revision {deleted} began with a {} at revision {}",
            first.0.as_str_name(),
            first.1
        );
    }
    Ok(())
}

pub(super) async fn the_keys_of_an_expired_lease_go_in_one_revision_in_order(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(cluster.node_count(), CLUSTER_TIMEOUT)?;
    client.lease.lease_grant(grant(1701, 2)).await?;
    for key in ["c", "a", "b"] {
        client.kv.put(leased(key, 1701)).await?;
    }
    let next = revision(&mut client).await? + 1;
    let create = with(watch("a", "d", next), |watch| watch.prev_kv = true);
    let message = Listener::open(&client, create).await?.next().await?;
    let pairs = message.events.iter().filter_map(|event| event.kv.as_ref());
    let keys: Vec<&[u8]> = pairs.map(|pair| pair.key.as_ref()).collect();
    ensure!(
        keys == [b"a", b"b", b"c"] && revisions(&message) == [next; 3],
        "a, b and c should be deleted in this order at revision {next}, but the watch got [{}] at the revisions {:?}",
        keys.join(&b", "[..]).escape_ascii(),
        revisions(&message)
    );
    let before = message
        .events
        .iter()
        .filter_map(|event| event.prev_kv.as_ref());
    ensure!(
        before.filter(|pair| pair.lease == 1701).count() == 3,
        "the previous values of the deleted keys don't name their lease"
    );
    Ok(())
}
