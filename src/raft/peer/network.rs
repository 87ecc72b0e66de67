//! openraft's interface to one peer. Votes, leadership transfers and snapshots are here. Entries and heartbeats are in
//! [`append::client`](super::append::client).
//!
//! * The deadline that openraft proposes (`RPCOption`) is the heartbeat interval, which a slow link or disk misses while
//!   nothing is wrong. Calls get [`CALL_TIMEOUT`] instead, so a late vote still counts in its term. A dead link ends them
//!   sooner.
//! * `pre_vote` is a real call. openraft's default implementation grants it without asking.

use super::append::read_ahead::ReadAhead;
use super::links::{Links, PeerLinks};
use super::meters::PeerMeter;
use super::retry_delay;
use crate::consensus::election::state::ElectionState;
use crate::snapshot::dir::SnapshotDir;
use crate::snapshot::refresh::Refresher;
use crate::snapshot::send;
use crate::snapshot::transfers::Turn;
use crate::type_config::{MemberNode, TypeConfig, Vote};
use crate::wire;
use openraft::alias::SnapshotOf;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, NetBackoff, NetSnapshot, NetTransferLeader, NetVote, RPCOption};
use openraft::raft::{
    SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes};
use quorate_base::canary::{Canary, planted};
use quorate_base::types::NodeId;
use quorate_proto::peer;
use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The timeout for heartbeats, votes and leadership transfers.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest that a snapshot transfer can go without progress.
const SNAPSHOT_STALL: Duration = Duration::from_secs(10);

/// A client for one peer. openraft creates one for each purpose: entries, heartbeats, votes and snapshots.
pub(crate) struct PeerNetwork {
    pub(super) node: NodeId,
    /// The peer's address when openraft first called it; [`Links`] may know a newer one.
    pub(super) member: MemberNode,
    pub(super) links: Links,
    pub(super) meter: Arc<PeerMeter>,
    pub(super) election: Arc<ElectionState>,
    /// This member's last applied index.
    pub(super) applied: watch::Receiver<u64>,
    pub(super) heartbeat: bool,
    pub(super) refresher: Refresher,
    pub(super) read_ahead: ReadAhead,
    /// The next snapshot to send was just built. It isn't refreshed again, however much the log has grown since.
    pub(super) is_snapshot_fresh: bool,
    /// A replica keeps its turn while openraft fetches the fresh snapshot.
    pub(super) turn: Option<Turn>,
}

pub(crate) type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

pub(crate) fn unreachable(why: impl Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

impl PeerNetwork {
    /// The connections to the peer. They are looked up for every call, because the peer's address can change, and
    /// openraft keeps the address that it saw first.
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
            leadership_transfer: request.leadership_transfer_from.is_some(),
        };
        let election = self.links.election_timeout(self.node);
        let limit = match pre_vote {
            // Planted bug: a vote that waits for a disk is dropped.
            _ if planted(Canary::SlowIsDead) => election / 2,
            // A pre-vote gets its own timeout, because openraft would count a late grant toward a later round.
            true => election * 4,
            false => CALL_TIMEOUT,
        };
        let answer = timeout(limit, client.vote(request)).await;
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
        let answer = timeout(CALL_TIMEOUT, client.transfer_leader(request)).await;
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
        let mut turn = self.turn.take();
        let links = self
            .links()
            .map_err(|error| StreamingError::Unreachable(Unreachable::from_string(error)))?;
        if self.links.peers().is_on_standby(self.node) {
            let full = Unreachable::from_string("the member has no disk space for a snapshot");
            return Err(StreamingError::Unreachable(full));
        }
        // A deposed leader must not keep waiting for a hung disk.
        let mut cancel = std::pin::pin!(cancel);
        if self.member.is_replica && turn.is_none() {
            // A dead replica must not use up a turn just to time out.
            if self.links.peers().connected_for(self.node).is_none() {
                let silent = Unreachable::from_string("the replica doesn't respond");
                return Err(StreamingError::Unreachable(silent));
            }
            let transfers = snapshot.snapshot.transfers().clone();
            turn = tokio::select! {
                closed = &mut cancel => return Err(StreamingError::Closed(closed)),
                turn = transfers.turn_for_replica() => Some(turn),
            };
        }
        if !std::mem::take(&mut self.is_snapshot_fresh) {
            let refreshed = tokio::select! {
                closed = &mut cancel => return Err(StreamingError::Closed(closed)),
                refreshed = self.refresher.refresh(&snapshot) => refreshed,
            };
            match refreshed {
                Ok(false) => {}
                // openraft tries again, with the newer snapshot. A timeout makes it do so without a delay.
                Ok(true) => {
                    (self.is_snapshot_fresh, self.turn) = (true, turn);
                    return Err(StreamingError::Timeout(Timeout {
                        action: RPCTypes::InstallSnapshot,
                        id: self.links.me().node,
                        target: self.node,
                        timeout: Duration::ZERO,
                    }));
                }
                // The old snapshot can still be sent.
                Err(error) => tracing::warn!(%error, "cannot build a newer snapshot"),
            }
        }
        let last = snapshot.meta.last_log_id;
        let transfer = send::send(links, vote, snapshot, SNAPSHOT_STALL);
        let transfer = self.meter.snapshots_sent.counted(transfer);
        tokio::select! {
            closed = &mut cancel => Err(StreamingError::Closed(closed)),
            sent = transfer => match sent {
                Ok(answered) => {
                    if answered == vote {
                        self.meter.acknowledged.matched(&vote, last);
                    }
                    Ok(SnapshotResponse::new(answered))
                }
                Err(error) => {
                    let error = super::survey::root_cause(&error);
                    tracing::warn!(peer = format!("{:x}", self.node), %error, "cannot send snapshot");
                    Err(StreamingError::Unreachable(Unreachable::from_string(error)))
                }
            },
        }
    }
}

impl NetBackoff<TypeConfig> for PeerNetwork {
    fn backoff(&self) -> Option<Backoff> {
        let meter = self.meter.clone();
        let snapshots_sent = move || meter.snapshots_sent.succeeded.value();
        Some(Backoff::new(retry_delay::delays(snapshots_sent)))
    }
}
