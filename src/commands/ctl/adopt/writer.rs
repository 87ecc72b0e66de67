//! Sends transactions to the new cluster through one member, preferably the leader.
//!
//! Transactions that go through different members overtake each other, and then have to be repeated one by one.

use super::side::Side;
use crate::session::retry::retry;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_client::ClientError;
use quorate_proto::etcdserverpb::{StatusRequest, TxnRequest, TxnResponse};
use std::convert::Infallible;
use std::time::Duration;

const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends a transaction to the chosen member. If that fails, tries all members in turn.
pub(super) async fn send(new: &Side, request: &TxnRequest) -> Result<TxnResponse, ClientError> {
    match new.writer.txn(request.clone()).await {
        Err(error) if error.is_passing() => retry(|| new.client.txn(request.clone())).await,
        answer => answer,
    }
}

/// Chooses the leader or, if it isn't among the endpoints, the first voter that has a leader.
pub(super) async fn choose_member(new: &Side) {
    let members = new.members.iter().enumerate();
    let mut statuses: FuturesUnordered<_> = members
        .map(|(index, member)| async move { (index, member.status(StatusRequest {}).await) })
        .collect();
    let mut followers = Vec::new();
    while let Some((index, status)) = statuses.next().await {
        let Ok(status) = status else { continue };
        if status.header.map(|header| header.member_id) == Some(status.leader) {
            return new.writer.prefer(index);
        }
        if status.leader != 0 && !status.is_learner {
            followers.push(index);
        }
    }
    new.writer.prefer(followers.into_iter().min().unwrap_or(0));
}

/// Periodically chooses the member to write through, preferring the leader. This runs concurrently with the
/// transactions, so that an unresponsive member doesn't delay them.
pub(super) async fn track_leader(new: &Side) -> Infallible {
    loop {
        tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
        choose_member(new).await;
    }
}
