//! What openraft calls to reach one peer: votes, leadership transfer and snapshots here, entries
//! and heartbeats in [`append::client`](super::append::client).
//!
//! * Every call has a deadline. The one that openraft proposes (`RPCOption`) is the heartbeat
//!   interval, which a loaded machine misses while nothing is wrong, so heartbeats and votes get
//!   half an election timeout. [`crate::raft::runtime`] keeps openraft from giving up sooner.
//! * `pre_vote` is a real call. openraft's default implementation grants it without asking.

use super::append::acknowledged::Acknowledged;
use super::links::{Links, PeerLinks};
use super::meters::PeerMeter;
use crate::proto::peer;
use crate::raft::snapshot::dir::SnapshotDir;
use crate::raft::snapshot::refresh::Refresher;
use crate::raft::snapshot::send;
use crate::raft::type_config::{MemberNode, TypeConfig, Vote};
use crate::raft::wire;
use crate::types::NodeId;
use openraft::OptionalSend;
use openraft::alias::SnapshotOf;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, NetBackoff, NetSnapshot, NetTransferLeader, NetVote, RPCOption};
use openraft::raft::{
    SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Deadlines of calls to a peer.
#[derive(Clone, Copy, Debug)]
pub(in crate::raft) struct NetworkTimes {
    /// Heartbeats, votes, leadership.
    pub control: Duration,
    /// Longest silence of a stream of entries that has unanswered requests.
    pub stall: Duration,
    /// Longest silence of a snapshot transfer.
    pub snapshot_stall: Duration,
}

impl NetworkTimes {
    pub(in crate::raft) fn from_election_timeout(longest: Duration) -> Self {
        Self {
            control: longest / 2,
            stall: (longest * 4).max(Duration::from_secs(2)),
            snapshot_stall: Duration::from_secs(10),
        }
    }
}

/// The way to one peer. openraft makes one for each purpose: entries, heartbeats, votes, snapshots.
pub(in crate::raft) struct PeerNetwork {
    pub(super) node: NodeId,
    /// The peer's address when openraft first called it; [`Links`] may know a newer one.
    pub(super) member: MemberNode,
    pub(super) links: Links,
    pub(super) meter: Arc<PeerMeter>,
    pub(super) times: NetworkTimes,
    pub(super) heartbeat: bool,
    /// Ends the stream of entries, when housekeeping must purge the log past what is in flight.
    pub(super) reset: Arc<Notify>,
    pub(super) acknowledged: Acknowledged,
    pub(super) refresher: Refresher,
    /// The next snapshot to send was just made: it is not old, however much is logged meanwhile.
    pub(super) is_snapshot_fresh: bool,
}

pub(in crate::raft) type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

pub(in crate::raft) fn unreachable(why: impl Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

impl PeerNetwork {
    /// Looked up for every call: a member's address may change, and openraft keeps the first one.
    pub(super) fn links(&self) -> RpcResult<PeerLinks> {
        self.links.to(self.node, &self.member).map_err(unreachable)
    }

    async fn ask_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre_vote: bool,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let mut client = self.links()?.control;
        let request = peer::VoteRequest {
            vote: Some(wire::vote_to_proto(&request.vote)),
            last_log: request.last_log_id.as_ref().map(wire::log_id_to_proto),
            pre_vote,
            leadership_transfer: request.leadership_transfer,
        };
        let answer = timeout(self.times.control, client.vote(request)).await;
        let answer = answer
            .map_err(unreachable)?
            .map_err(unreachable)?
            .into_inner();
        Ok(VoteResponse {
            vote: wire::vote_from_proto(answer.vote).map_err(unreachable)?,
            vote_granted: answer.granted,
            last_log_id: answer.last_log.map(wire::log_id_from_proto),
        })
    }
}

impl NetVote<TypeConfig> for PeerNetwork {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.ask_vote(request, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.ask_vote(request, true).await
    }
}

impl NetTransferLeader<TypeConfig> for PeerNetwork {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let mut client = self.links()?.control;
        let request = peer::TransferLeaderRequest {
            from_leader: Some(wire::vote_to_proto(request.from_leader())),
            to: *request.to_node_id(),
            last_log: request.last_log_id().map(wire::log_id_to_proto),
        };
        let answer = timeout(self.times.control, client.transfer_leader(request)).await;
        let answer = answer
            .map_err(unreachable)?
            .map_err(unreachable)?
            .into_inner();
        if !answer.accepted {
            return Err(unreachable(answer.reason));
        }
        Ok(Ok(()))
    }
}

impl NetSnapshot<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotDir;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotDir>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let links = self
            .links()
            .map_err(|error| StreamingError::Unreachable(Unreachable::from_string(error)))?;
        if self.links.liveness().stands_by(self.node) {
            let full = Unreachable::from_string("the member has no disk space for a snapshot");
            return Err(StreamingError::Unreachable(full));
        }
        // Once this member is deposed it must not wait for a disk that hangs.
        let mut cancel = std::pin::pin!(cancel);
        if !std::mem::take(&mut self.is_snapshot_fresh) {
            let refreshed = tokio::select! {
                closed = &mut cancel => return Err(StreamingError::Closed(closed)),
                refreshed = self.refresher.refresh(&snapshot) => refreshed,
            };
            match refreshed {
                Ok(false) => {}
                // openraft tries again at once, with the newer snapshot.
                Ok(true) => {
                    self.is_snapshot_fresh = true;
                    return Err(NetworkError::from_string("the snapshot is outdated").into());
                }
                // The old one can still be sent.
                Err(error) => tracing::warn!(%error, "cannot build a newer snapshot"),
            }
        }
        let last = snapshot.meta.last_log_id;
        let transfer = send::send(links, vote, snapshot, self.times.snapshot_stall);
        let transfer = self.meter.snapshots_sent.counted(transfer);
        tokio::select! {
            closed = &mut cancel => Err(StreamingError::Closed(closed)),
            sent = transfer => match sent {
                Ok(answered) => {
                    if answered == vote {
                        self.acknowledged.matched(&vote, last);
                    }
                    Ok(SnapshotResponse::new(answered))
                }
                Err(error) => {
                    tracing::warn!(peer = format!("{:x}", self.node), %error, "cannot send snapshot");
                    Err(StreamingError::Unreachable(Unreachable::from_string(error)))
                }
            },
        }
    }
}

impl NetBackoff<TypeConfig> for PeerNetwork {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}
