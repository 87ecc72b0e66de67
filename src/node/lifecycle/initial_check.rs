//! `--initial-corrupt-check`: a member compares what is on its disk with what the others hold,
//! before it takes part in anything. Members that cannot be reached, or are starting too, are left out,
//! as in etcd.
//!
//! The majority of those that could be compared is right. Where there is none, the member does not
//! start.

use crate::env::Worker;
use crate::mvcc::hash::deep_hash::{DeepHash, deep_hash};
use crate::mvcc::hash::hash_kv::Waiting;
use crate::node::majority::{Agreement, HASH_TIMEOUT, agreement};
use crate::raft::{HashUnknown, Links, MemberNode};
use crate::state_machine::Store;
use crate::types::{HexId, NodeId};
use anyhow::{Context, bail};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::timeout;

/// # Errors
/// One sentence, etcd's: this member differs from the others.
pub(super) async fn check(
    store: Arc<Store>,
    members: &[(NodeId, MemberNode)],
    links: &Links,
    hasher: &Worker,
) -> anyhow::Result<()> {
    let me = links.me().node;
    let mine = own(store, hasher).await.context("cannot hash the state")?;
    let others = members.iter().filter(|(id, _)| *id != me);
    let asked = others.map(async |(id, member)| {
        let asked = links.deep_hash_of(*id, member, mine.revision);
        let late = |_| Err(HashUnknown::NotYet("timed out".to_owned()));
        (*id, timeout(HASH_TIMEOUT, asked).await.unwrap_or_else(late))
    });
    let mut heard = BTreeMap::from([(me, mine.hash)]);
    for (id, hash) in join_all(asked).await {
        let peer = HexId(id);
        match hash {
            Ok(theirs) if theirs.compacted == mine.compacted => {
                heard.insert(id, theirs.hash);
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
    match agreement(&heard, &heard.keys().copied().collect()) {
        Agreement::Odd(odd) if !odd.contains(&me) => {
            let odd: Vec<String> = odd.into_iter().map(|id| HexId(id).to_string()).collect();
            tracing::error!(members = ?odd, "found different hash values from remote peers");
        }
        Agreement::Odd(_) | Agreement::Split => {
            bail!("{} found data inconsistency with peers", HexId(me));
        }
        Agreement::Whole => {
            let compared = heard.len() - 1;
            tracing::info!(
                compared,
                "initial corruption checking passed; no corruption"
            );
        }
    }
    Ok(())
}

async fn own(store: Arc<Store>, hasher: &Worker) -> anyhow::Result<DeepHash> {
    let waiting = Waiting::default();
    let abandoned = waiting.abandoned();
    let hashed = hasher.run(move || deep_hash(&store.view()?, 0, &abandoned));
    let hashed = hashed.await??;
    hashed.context("hashing was canceled")
}
