//! `--initial-corrupt-check`: a member compares its data with the other members' before it starts consensus. Members
//! that are unreachable or still starting are skipped, as in etcd.
//!
//! The majority of the compared members is taken to be correct. If there is no majority, the member does not start.

use crate::majority::{Agreement, HASH_TIMEOUT, Sources, agreement};
use anyhow::{Context, bail};
use futures_util::future::join_all;
use quorate_base::env::Worker;
use quorate_base::types::{HexId, NodeId};
use quorate_raft::{HashUnknown, Links, MemberNode};
use quorate_store::mvcc::hash::deep_hash::{DeepHash, deep_hash};
use quorate_store::mvcc::hash::hash_kv::Waiting;
use quorate_store::state_machine::Store;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::timeout;

/// Compares this member's hash with its peers'. Fails with etcd's message if they differ, unless the peers are the
/// outliers.
pub(super) async fn check(
    store: Arc<Store>,
    members: &[(NodeId, MemberNode)],
    links: &Links,
    hasher: &Worker,
) -> anyhow::Result<()> {
    let me = links.me().node;
    let reported = hashes(store, members, links, hasher).await?;
    match agreement(
        &reported,
        &reported.keys().copied().collect(),
        &Sources::new(),
    ) {
        Agreement::Outliers(outliers) if !outliers.contains(&me) => {
            let outliers: Vec<String> = outliers
                .into_iter()
                .map(|id| HexId(id).to_string())
                .collect();
            tracing::error!(
                members = outliers.join(","),
                "found different hash values from remote peers"
            );
        }
        Agreement::Outliers(_) | Agreement::Split => {
            bail!("{} found data inconsistency with peers", HexId(me));
        }
        Agreement::Unanimous => {
            let compared = reported.len() - 1;
            tracing::info!(
                compared,
                "initial corruption checking passed; no corruption"
            );
        }
    }
    Ok(())
}

/// The hash of all rows at this member's revision, from each member that can give one.
pub(super) async fn hashes(
    store: Arc<Store>,
    members: &[(NodeId, MemberNode)],
    links: &Links,
    hasher: &Worker,
) -> anyhow::Result<BTreeMap<NodeId, u64>> {
    let me = links.me().node;
    let mine = own(store, hasher).await.context("cannot hash the state")?;
    let others = members.iter().filter(|(id, _)| *id != me);
    let asked = others.map(async |(id, member)| {
        let asked = links.deep_hash_of(*id, member, mine.revision);
        let late = |_| Err(HashUnknown::NotYet("timed out".to_owned()));
        (*id, timeout(HASH_TIMEOUT, asked).await.unwrap_or_else(late))
    });
    let mut reported = BTreeMap::from([(me, mine.hash)]);
    for (id, hash) in join_all(asked).await {
        let peer = HexId(id);
        match hash {
            Ok(theirs) if theirs.compacted == mine.compacted => {
                reported.insert(id, theirs.hash);
            }
            Ok(theirs) => tracing::warn!(
                %peer,
                ours = mine.compacted,
                theirs = theirs.compacted,
                "found different compact revision values from remote peer"
            ),
            Err(error) => tracing::warn!(%peer, %error, "cannot fetch hash from remote peer"),
        }
    }
    Ok(reported)
}

async fn own(store: Arc<Store>, hasher: &Worker) -> anyhow::Result<DeepHash> {
    let waiting = Waiting::default();
    let abandoned = waiting.abandoned();
    let hashed = hasher.run(move || deep_hash(&store.view()?, 0, &abandoned));
    let hashed = hashed.await??;
    hashed.context("hashing was canceled")
}
