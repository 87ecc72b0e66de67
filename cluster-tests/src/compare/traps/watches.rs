//! Traps of watches that show in single messages, or take time.

use super::listener::Listener;
use crate::cluster::local::{Cluster, PATIENCE};
use crate::compare::requests::Operation as _;
use crate::compare::requests::{compact, delete, grant, just, leased, put, revision, watch, with};
use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCancelRequest, WatchResponse};
use quorate_proto::mvccpb::event::EventType;
use std::time::Duration;
use tokio::time::Instant;

/// A message may be as long as a request and half a megabyte more.
const MESSAGE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Between two requests for progress that may go unanswered.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// The revisions of a message's events.
fn revisions(message: &WatchResponse) -> Vec<i64> {
    let pairs = message.events.iter().filter_map(|event| event.kv.as_ref());
    pairs.map(|pair| pair.mod_revision).collect()
}

pub(super) async fn created_comes_first_and_ids_are_the_clients_or_the_servers(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut door = cluster.door(1, PATIENCE)?;
    let old = door.put("a", "old").await?;
    // It has an event to send at once, but confirms the watch first.
    let mut listener = Listener::open(&door, watch("a", "", old)).await?;
    listener.next_event().await?;
    let now = door.put("b", "x").await?;
    door.kv.compact(compact(now)).await?;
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

/// While a stream is clogged, a compaction passes one of its watchers. That one must be canceled, or get every event.
pub(super) async fn a_slow_watcher_is_canceled_rather_than_skipping_events(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut door = cluster.door(1, PATIENCE)?;
    let missed = door.put("slow", "old").await?;
    let mut listener = Listener::open(&cluster.door(1, PATIENCE)?, watch("flood", "", 0)).await?;
    // More than HTTP/2's window and a server's queue hold.
    for _ in 0..300 {
        door.put("flood", vec![b'x'; 48 << 10]).await?;
    }
    let now = door.put("slow", "new").await?;
    door.kv.compact(compact(now)).await?;
    listener
        .send(RequestUnion::CreateRequest(watch("slow", "", missed)))
        .await?;
    // The client is slow: it writes on for a while before it reads.
    let mut ticks = tokio::time::interval(ASK_AGAIN);
    for _ in 0..5 {
        ticks.tick().await;
        door.put("other", "x").await?;
    }
    let mut id = None;
    loop {
        let Some(message) = listener.next_within(ASK_AGAIN).await? else {
            door.put("slow", "newest").await?;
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
    let mut door = cluster.door(1, PATIENCE)?;
    let mut listener = Listener::open(&door, watch("\0", "\0", 0)).await?;
    let many: Vec<_> = (0..100).map(|n| put(format!("{n:03}"), "x").op()).collect();
    door.kv.txn(just(many)).await?;
    let whole = listener.next().await?;
    ensure!(
        whole.events.len() == 100 && !whole.fragment,
        "{} events",
        whole.events.len()
    );

    // Two pairs of 700 KiB in one revision, and as much before: more than a message holds.
    let large = || vec![b'x'; 700 * 1024];
    for _ in 0..2 {
        door.kv
            .txn(just([put("1", large()).op(), put("2", large()).op()]))
            .await?;
    }
    let now = revision(&mut door).await?;
    for fragment in [true, false] {
        let past = with(watch("\0", "\0", now), |watch| {
            (watch.fragment, watch.prev_kv) = (fragment, true);
        });
        let mut listener = Listener::open(&door, past).await?;
        let mut told = Vec::new();
        while told.len() < 2 {
            let message = listener.next().await?;
            told.extend(revisions(&message));
            // All but the last are fragments, if that was asked for.
            ensure!(
                message.fragment == (fragment && told.len() < 2),
                "{} of {fragment}",
                message.fragment
            );
            let bytes = message.encoded_len();
            ensure!(
                !fragment || bytes <= MESSAGE_BYTES_MAX,
                "a fragment of {bytes} bytes"
            );
        }
        ensure!(told == [now, now], "{told:?}");
    }
    Ok(())
}

pub(super) async fn progress_is_never_ahead_of_an_event(cluster: &mut Cluster) -> Result<()> {
    let mut door = cluster.door(cluster.node_count(), PATIENCE)?;
    let start = revision(&mut door).await? + 1;
    let mut listener = Listener::open(&door, watch("a", "", start)).await?;
    // The watcher waits for a revision that is not there: what is known says nothing of it.
    listener.ask_progress().await?;
    let early = listener.next_within(Duration::from_millis(500)).await?;
    ensure!(
        early.is_none(),
        "a watch from a future revision got a progress notification: {early:?}"
    );
    // Whenever progress is told, all before it has been told.
    let mut heard = 0;
    for now in start..start + 50 {
        door.put("a", "x").await?;
        let deadline = Instant::now() + PATIENCE;
        loop {
            listener.ask_progress().await?;
            match listener.next_within(ASK_AGAIN).await? {
                Some(message) if message.watch_id == -1 => {
                    let told = message.header.as_ref().map_or(0, |header| header.revision);
                    ensure!(
                        heard == told,
                        "progress {told} when {heard} was told: {message:?}"
                    );
                    if told == now {
                        break;
                    }
                }
                Some(message) => {
                    heard = *revisions(&message)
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

pub(super) async fn a_deletion_at_the_compacted_revision_is_still_told(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut door = cluster.door(1, PATIENCE)?;
    door.put("a", "x").await?;
    door.kv.delete_range(delete("a", "")).await?;
    let deleted = revision(&mut door).await?;
    door.put("b", "x").await?;
    door.kv
        .compact(with(compact(deleted), |it| it.physical = true))
        .await?;
    for node in cluster.nodes() {
        let mut door = cluster.door(node, PATIENCE)?;
        // So that this member has compacted too.
        revision(&mut door).await?;
        let first = Listener::open(&door, watch("\0", "\0", deleted))
            .await?
            .next_event()
            .await?;
        ensure!(
            first == (EventType::Delete, deleted),
            "a watch from the deletion at revision {deleted} began with {first:?}"
        );
    }
    Ok(())
}

pub(super) async fn the_keys_of_an_expired_lease_go_in_one_revision_in_order(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut door = cluster.door(cluster.node_count(), PATIENCE)?;
    door.lease.lease_grant(grant(1701, 2)).await?;
    for key in ["c", "a", "b"] {
        door.kv.put(leased(key, 1701)).await?;
    }
    let next = revision(&mut door).await? + 1;
    let create = with(watch("a", "d", next), |watch| watch.prev_kv = true);
    let message = Listener::open(&door, create).await?.next().await?;
    let pairs = message.events.iter().filter_map(|event| event.kv.as_ref());
    let keys: Vec<_> = pairs.map(|pair| pair.key.as_ref()).collect();
    ensure!(
        keys == [b"a", b"b", b"c"] && revisions(&message) == [next; 3],
        "{message:?}"
    );
    let before = message
        .events
        .iter()
        .filter_map(|event| event.prev_kv.as_ref());
    ensure!(
        before.filter(|pair| pair.lease == 1701).count() == 3,
        "{message:?}"
    );
    Ok(())
}
