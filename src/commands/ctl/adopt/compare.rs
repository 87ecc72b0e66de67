//! Checks that the new cluster is a copy of the old one. `HashKV` covers all keys and their history.

use super::leases::time_to_live;
use super::side::Side;
use crate::outcome::Failure;
use crate::session::retry::{PAUSE, ignore, retry};
use bytes::Bytes;
use quorate_base::types::{LeaseId, Revision};
use quorate_client::{Client, ClientError, Reason, Watch};
use quorate_proto::etcdserverpb::{
    CompactionRequest, HashKvRequest, HashKvResponse, RangeRequest, RangeResponse,
    WatchCreateRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use std::time::Duration;

/// The time limit for finding out why the clusters differ. It is needed because a watch sends nothing if a revision has
/// no events.
const DIAGNOSIS_MAX: Duration = Duration::from_secs(5);

pub(super) async fn ranged(
    client: &Client,
    request: RangeRequest,
) -> Result<RangeResponse, ClientError> {
    retry(|| client.range(request.clone())).await
}

/// The cluster's revision, from a linearizable read, so a lagging member cannot report an old one.
pub(super) async fn revision(client: &Client) -> Result<Revision, Failure> {
    let request = RangeRequest {
        key: Bytes::from_static(&[0]),
        count_only: true,
        ..RangeRequest::default()
    };
    let answer = ranged(client, request).await?;
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// Checks quickly that the new cluster's history can be a prefix of the old one's, and returns the last revision that both
/// have. Call this before [`hash`], which compacts the new cluster. That would destroy its history if it holds unrelated data.
pub(super) async fn check_keys(old: &Side, new: &Side) -> Result<Revision, Failure> {
    let (there, here) = (revision(&old.client).await?, revision(&new.client).await?);
    if here > there {
        let difference = format!(
            "the new cluster is at revision {here}, but the old one is only at {there}: they do \
             not share the same history. If you restored a Quorate backup there, restore it again with --keep-revisions"
        );
        return Err(diagnose(old, new, here, difference).await);
    }
    if first_keys(old, here).await? != first_keys(new, here).await? {
        let difference = format!(
            "the new cluster is not a copy of the old one: their keys differ at revision {here}"
        );
        return Err(diagnose(old, new, here, difference).await);
    }
    Ok(here)
}

/// Builds the error for clusters that differ. It names the expired lease if one caused the difference, and otherwise
/// reports `difference`.
async fn diagnose(old: &Side, new: &Side, last: Revision, difference: String) -> Failure {
    let search = Box::pin(expired_lease(&old.client, &new.client, last));
    match tokio::time::timeout(DIAGNOSIS_MAX, search).await {
        Ok(Some(lease)) => Failure::error(format!(
            "lease {lease:016x} expired in the new cluster while `adopt` wasn't renewing it. That deleted its keys at revision \
             {last}, so the clusters have diverged. Recreate the new cluster and run this again"
        )),
        Ok(None) | Err(_) => Failure::error(difference),
    }
}

/// If the new cluster's revision `last` is the expiry of a lease that was copied from the old cluster, returns that
/// lease's ID.
async fn expired_lease(old: &Client, new: &Client, last: Revision) -> Option<LeaseId> {
    let request = WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: last,
        prev_kv: true,
        fragment: true,
        ..WatchCreateRequest::default()
    };
    let mut watch = Watch::new(new, request);
    let event = loop {
        if let Some(event) = watch.next().await?.ok()?.events.into_iter().next() {
            break event;
        }
    };
    let is_deletion = event.r#type() == EventType::Delete;
    let deleted = event
        .prev_kv
        .filter(|pair| is_deletion && pair.lease != 0)?;
    if time_to_live(new, deleted.lease, false).await.ok()?.ttl > 0 {
        return None;
    }
    // Check that the key had the same lease in the old cluster, because leases also expire in unrelated clusters. Try
    // several revisions, because the old cluster may have compacted the put, or may not have reached `last`.
    for revision in [deleted.mod_revision, last, 0] {
        let request = RangeRequest {
            key: deleted.key.clone(),
            revision,
            ..RangeRequest::default()
        };
        if let Ok(answer) = ranged(old, request).await {
            return (answer.kvs.first()?.lease == deleted.lease).then_some(deleted.lease);
        }
    }
    None
}

/// The first keys at a revision, without their values and leases. Leases are left out because etcd 3.7 omits them from
/// `keys_only` responses. The hash comparison covers them anyway.
async fn first_keys(side: &Side, revision: Revision) -> Result<Vec<KeyValue>, Failure> {
    let request = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        limit: 100,
        revision,
        keys_only: true,
        ..RangeRequest::default()
    };
    match ranged(&side.client, request).await {
        Ok(answer) => {
            let pairs = answer.kvs.into_iter();
            Ok(pairs.map(|pair| KeyValue { lease: 0, ..pair }).collect())
        }
        Err(error) if error.reason() == Reason::Compacted => Err(too_old(revision)),
        Err(error) => Err(error.into()),
    }
}

/// Compares the hashes of both clusters at a revision that both have. Hashes are comparable only at the same compaction
/// revision, so this first compacts the new cluster as far as the old one.
pub(super) async fn hash(old: &Side, new: &Side, at: Revision) -> Result<u32, Failure> {
    let mut asked = at;
    loop {
        let there = hash_kv(&old.scanner, asked).await?;
        let here = hash_kv(&new.scanner, asked).await?;
        let (compacted, ours) = (there.compact_revision, here.compact_revision);
        // For the compacted revision itself, a member returns the hash from before that compaction. If both clusters are
        // still at that revision, revision 0 gets a fresh hash.
        let is_latest = [&there, &here].map(|it| it.header.map(|it| it.revision)) == [Some(at); 2];
        if (asked == 0 && !is_latest) || (asked != 0 && is_latest && ours > compacted) {
            asked = if is_latest { 0 } else { at };
            continue;
        }
        if ours > compacted {
            return Err(Failure::error(format!(
                "the new cluster has compacted up to revision {ours}, the old one up to \
                 {compacted}: run the new cluster without --auto-compaction-retention until the \
                 cutover"
            )));
        }
        if ours == compacted {
            if here.hash == there.hash {
                return Ok(here.hash);
            }
            let difference = format!(
                "the new cluster is not a copy of the old one: its HashKV at revision {at} is {} instead of {}. Start over \
                 from a snapshot",
                here.hash, there.hash
            );
            return Err(diagnose(old, new, at, difference).await);
        }
        let request = CompactionRequest {
            revision: compacted,
            physical: true,
        };
        let compacted = retry(|| new.scanner.compact(request)).await;
        ignore(compacted, Reason::Compacted)?;
    }
}

async fn hash_kv(client: &Client, revision: Revision) -> Result<HashKvResponse, Failure> {
    loop {
        match retry(|| client.hash_kv(HashKvRequest { revision })).await {
            Ok(answer) => return Ok(answer),
            // This member has not applied the revision yet.
            Err(error) if error.reason() == Reason::FutureRevision => {
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) if error.reason() == Reason::Compacted => {
                return Err(too_old(revision));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn too_old(revision: Revision) -> Failure {
    Failure::error(format!(
        "revision {revision} has been compacted: start over from a newer snapshot"
    ))
}
