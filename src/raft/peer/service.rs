//! The peer port: answers the calls of other members.
//!
//! The caller's identity is checked before the body of a call is decoded ([`super::identity`]).
//! Then every value is checked for what openraft takes for granted: members speak for themselves
//! only, entries are consecutive, formats are known. openraft's answers are returned as values,
//! never as transport errors.

use super::forward::{self, ForwardCall};
use super::hashes;
use super::identity::{Caller, Pins, Source};
use super::inspect::Figures;
use super::links::PEER_MESSAGE_BYTES_MAX;
use super::locator::Locator;
use super::members::{self, MembershipHandler};
use super::meters::PeerMeters;
use crate::env::{ConnectionTraffic, Stream, Worker};
use crate::mvcc::feature_level;
use crate::proto::peer;
use crate::proto::peer::hello_response::Disk;
use crate::proto::peer::peer_server::{Peer, PeerServer};
use crate::raft::Member;
use crate::raft::consensus::facade::Consensus;
use crate::raft::consensus::read_index::ReadFailure;
use crate::raft::fatal::FatalError;
use crate::raft::peer::append::server;
use crate::raft::snapshot::receive::{Refused, SnapshotReceiver, check_position, higher_vote};
use crate::raft::type_config::{TypeConfig, Vote, position_of};
use crate::raft::wire::{self, WireError};
use crate::types::{ClusterId, NodeId};
use futures_util::stream::BoxStream;
use hyper::body::Incoming;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

/// A question about leases from another member. The API's runtime answers it, where the leases'
/// clock is.
pub struct LeaseCall {
    pub request: peer::LeaseRequest,
    pub answer: oneshot::Sender<peer::LeaseResponse>,
}

/// Marks a client's call that another member relays, and holds the client's address.
pub const RELAYED_FOR: &str = "quorate-relayed-for-bin";
/// Relayed calls that wait for the API's runtime to pick them up.
const RELAYED_QUEUE_MAX: usize = 1024;

pub struct RelayedCall {
    pub request: http::Request<Incoming>,
    pub answer: oneshot::Sender<http::Response<Body>>,
}

/// The gRPC service of the peer port. It opens before consensus runs, because a starting member
/// must answer `Hello` before it may vote. Cheap to clone.
#[derive(Clone)]
pub struct PeerService {
    shared: Arc<Shared>,
}

struct Shared {
    name: String,
    pins: Pins,
    locator: Locator,
    consensus: OnceLock<Consensus>,
    membership_handler: OnceLock<Arc<dyn MembershipHandler>>,
    receiver: SnapshotReceiver,
    meters: PeerMeters,
    forwards: Semaphore,
    /// To the task that proposes batches.
    forward_calls: OnceLock<mpsc::Sender<ForwardCall>>,
    inspector: Worker,
    /// To the task that keeps the leases.
    lease_calls: OnceLock<mpsc::Sender<LeaseCall>>,
    relayed_calls: OnceLock<mpsc::Sender<RelayedCall>>,
    figures: OnceLock<Arc<dyn Figures>>,
    /// Reports reasons to stop the process.
    fatal: mpsc::Sender<FatalError>,
}

impl PeerService {
    pub fn new(
        name: String,
        pins: Pins,
        locator: Locator,
        receiver: SnapshotReceiver,
        meters: PeerMeters,
        inspector: Worker,
        fatal: mpsc::Sender<FatalError>,
    ) -> Self {
        let shared = Arc::new(Shared {
            name,
            pins,
            locator,
            consensus: OnceLock::new(),
            membership_handler: OnceLock::new(),
            receiver,
            meters,
            forwards: Semaphore::new(forward::FORWARDS_MAX),
            forward_calls: OnceLock::new(),
            inspector,
            lease_calls: OnceLock::new(),
            figures: OnceLock::new(),
            relayed_calls: OnceLock::new(),
            fatal,
        });
        Self { shared }
    }

    /// Opens the calls that need consensus.
    pub fn set_consensus(&self, consensus: Consensus, membership: Arc<dyn MembershipHandler>) {
        // Called once; a second call would change nothing. So are the setters below.
        self.shared.membership_handler.set(membership).ok();
        self.shared.consensus.set(consensus).ok();
    }

    /// Opens the call that forwards commands. When the queue is full it refuses at once.
    pub fn set_forward_calls(&self, queue: mpsc::Sender<ForwardCall>) {
        self.shared.forward_calls.set(queue).ok();
    }

    /// Opens the call about leases. When the queue is full it refuses at once.
    pub fn set_lease_calls(&self, queue: mpsc::Sender<LeaseCall>) {
        self.shared.lease_calls.set(queue).ok();
    }

    /// Opens the port for relayed calls.
    pub fn relayed_calls(&self) -> mpsc::Receiver<RelayedCall> {
        let (queue, calls) = mpsc::channel(RELAYED_QUEUE_MAX);
        self.shared.relayed_calls.set(queue).ok();
        calls
    }

    /// Answers a call that has [`RELAYED_FOR`]. One that is not taken gets the same answer as from a release without relaying.
    pub async fn answer_relayed(self, request: http::Request<Incoming>) -> http::Response<Body> {
        let (answer, answered) = oneshot::channel();
        let taken = async {
            let metadata = MetadataMap::from_headers(request.headers().clone());
            self.check(&metadata).await.ok()?;
            self.shared
                .relayed_calls
                .get()?
                .send(RelayedCall { request, answer })
                .await
                .ok()
        };
        if taken.await.is_none() {
            return Status::unimplemented("").into_http();
        }
        answered
            .await
            .unwrap_or_else(|_| Status::unavailable("etcdserver: server stopped").into_http())
    }

    /// Who adds to what this member says of itself.
    pub fn set_figures(&self, figures: Arc<dyn Figures>) {
        self.shared.figures.set(figures).ok();
    }

    /// Hands over a peer's connection that carries the files of the offer with this ticket.
    pub fn receive_files(&self, ticket: u64, stream: Stream) {
        self.shared.receiver.connected(ticket, stream);
    }

    /// The cluster's id and members as this member knows them, once consensus runs.
    pub fn cluster(&self) -> Option<(ClusterId, Vec<Member>)> {
        let members = self.shared.consensus.get()?.members();
        Some((self.shared.pins.me().cluster, members))
    }

    pub fn into_server(self) -> PeerServer<Self> {
        PeerServer::new(self)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }

    async fn check(&self, metadata: &MetadataMap) -> Result<Caller, Status> {
        let caller = self.shared.pins.check(metadata).await?;
        let source = Source::of(metadata);
        self.shared.locator.admit(caller.node, source).await?;
        Ok(caller)
    }

    async fn caller<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let caller = self.check(request.metadata()).await?;
        // From now on the bytes of this connection count for the caller.
        let traffic = request.extensions().get::<Option<Arc<ConnectionTraffic>>>();
        if let Some(Some(traffic)) = traffic {
            traffic.belongs_to(|| self.shared.meters.of(caller.node).traffic.clone());
        }
        Ok(caller)
    }

    fn consensus(&self) -> Result<&Consensus, Status> {
        self.shared
            .consensus
            .get()
            .ok_or_else(|| Status::unavailable("this member is starting"))
    }

    fn membership_handler(&self) -> Result<&dyn MembershipHandler, Status> {
        self.consensus()?;
        let handler = self.shared.membership_handler.get();
        let handler = handler.ok_or_else(|| Status::unavailable("this member is starting"))?;
        Ok(handler.as_ref())
    }

    /// Decodes an append. Stops the process if a newer build wrote it, or if it shows that this
    /// member has lost entries that it had acknowledged.
    fn read_append(
        &self,
        caller: Caller,
        request: peer::AppendRequest,
    ) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        let acknowledged = request.acknowledged;
        let request = wire::append_from_proto(request).map_err(|error| self.refuse(&error))?;
        speaks_for_itself(caller, request.vote.leader_id.voted_for)?;
        if !request.vote.committed {
            return Err(Status::invalid_argument(
                "received entries from a member that is not an elected leader",
            ));
        }
        if let Some(acknowledged) = acknowledged
            && let Some(reason) = self
                .consensus()?
                .has_lost(&request.vote, acknowledged.index)
        {
            self.shared
                .fatal
                .try_send(FatalError::LogLost(reason.clone()))
                .ok();
            return Err(Status::failed_precondition(reason));
        }
        Ok(request)
    }

    fn refuse(&self, error: &WireError) -> Status {
        if matches!(error, WireError::NewerFormat { .. }) {
            self.shared
                .fatal
                .try_send(FatalError::NewerFormat(error.to_string()))
                .ok();
        }
        Status::invalid_argument(error.to_string())
    }

    fn refuse_snapshot(&self, reason: Refused) -> Status {
        reason.into_status(&self.shared.fatal)
    }

    /// The vote of a snapshot's sender, which must have been elected.
    fn sender_of(&self, caller: Caller, vote: Option<peer::Vote>) -> Result<Vote, Status> {
        let vote = wire::vote_from_proto(vote).map_err(|error| self.refuse(&error))?;
        speaks_for_itself(caller, vote.leader_id.voted_for)?;
        if !vote.committed {
            return Err(Status::invalid_argument(
                "received a snapshot from a member that is not an elected leader",
            ));
        }
        Ok(vote)
    }
}

fn speaks_for_itself(caller: Caller, node: NodeId) -> Result<(), Status> {
    if caller.node == node {
        return Ok(());
    }
    Err(Status::invalid_argument(
        "a member cannot send requests on behalf of another",
    ))
}

pub(in crate::raft) fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("consensus has stopped: {error}"))
}

#[tonic::async_trait]
impl Peer for PeerService {
    type AppendStream = BoxStream<'static, Result<peer::AppendResponse, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let caller = self.caller(&request).await?;
        let consensus = self.consensus()?;
        let service = self.clone();
        let read = move |request| service.read_append(caller, request);
        Ok(Response::new(server::append_stream(
            consensus,
            request.into_inner(),
            read,
        )))
    }

    async fn heartbeat(
        &self,
        request: Request<peer::AppendRequest>,
    ) -> Result<Response<peer::AppendResponse>, Status> {
        let caller = self.caller(&request).await?;
        let consensus = self.consensus()?;
        let request = request.into_inner();
        let only_asks = request.only_asks;
        let request = self.read_append(caller, request)?;
        let answer = if only_asks {
            server::confirm_leader(consensus, request).await?
        } else {
            server::append(consensus, request).await?
        };
        Ok(Response::new(wire::answer_to_proto(&answer)))
    }

    async fn vote(
        &self,
        request: Request<peer::VoteRequest>,
    ) -> Result<Response<peer::VoteResponse>, Status> {
        let caller = self.caller(&request).await?;
        let consensus = self.consensus()?;
        let request = request.into_inner();
        let vote = wire::vote_from_proto(request.vote).map_err(|error| self.refuse(&error))?;
        speaks_for_itself(caller, vote.leader_id.voted_for)?;
        if vote.committed {
            return Err(Status::invalid_argument(
                "a vote request cannot carry a committed vote",
            ));
        }
        let mut ask = VoteRequest::new(vote, request.last_log.map(wire::log_id_from_proto));
        ask.leadership_transfer = request.leadership_transfer;
        let answer = if request.pre_vote {
            consensus.raft().pre_vote(ask).await
        } else {
            consensus.raft().vote(ask).await
        };
        let answer = answer.map_err(stopped)?;
        Ok(Response::new(peer::VoteResponse {
            vote: Some(wire::vote_to_proto(&answer.vote)),
            granted: answer.vote_granted,
            last_log: answer.last_log_id.as_ref().map(wire::log_id_to_proto),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<peer::TransferLeaderRequest>,
    ) -> Result<Response<peer::TransferLeaderResponse>, Status> {
        let caller = self.caller(&request).await?;
        let request = request.into_inner();
        let from =
            wire::vote_from_proto(request.from_leader).map_err(|error| self.refuse(&error))?;
        speaks_for_itself(caller, from.leader_id.voted_for)?;
        let last = request.last_log.map(wire::log_id_from_proto);
        let request = TransferLeaderRequest::new(from, request.to, last);
        let answer = self
            .consensus()?
            .raft()
            .handle_transfer_leader(request)
            .await
            .map_err(stopped)?;
        let reason = answer
            .as_ref()
            .err()
            .map(ToString::to_string)
            .unwrap_or_default();
        Ok(Response::new(peer::TransferLeaderResponse {
            accepted: answer.is_ok(),
            reason,
        }))
    }

    async fn offer_snapshot(
        &self,
        request: Request<peer::SnapshotOffer>,
    ) -> Result<Response<peer::SnapshotAnswer>, Status> {
        let caller = self.caller(&request).await?;
        let status = self.consensus()?.status();
        let offer = request.into_inner();
        let vote = self.sender_of(caller, offer.vote)?;
        if let Some(higher) = higher_vote(&status, &vote) {
            return Ok(Response::new(peer::SnapshotAnswer {
                held_bytes: Vec::new(),
                vote: Some(wire::vote_to_proto(&higher)),
                ticket: 0,
            }));
        }
        let last = offer.last.map(wire::position_from_proto);
        check_position(last, &vote, status.committed)?;
        let offered = self.shared.receiver.offered(vote.leader_id.term, offer);
        let offered = offered.await;
        let (held_bytes, ticket) = offered.map_err(|reason| self.refuse_snapshot(reason))?;
        Ok(Response::new(peer::SnapshotAnswer {
            held_bytes,
            vote: None,
            ticket,
        }))
    }

    async fn install_snapshot(
        &self,
        request: Request<peer::SnapshotInstall>,
    ) -> Result<Response<peer::SnapshotReceipt>, Status> {
        let caller = self.caller(&request).await?;
        let consensus = self.consensus()?;
        let request = request.into_inner();
        let vote = self.sender_of(caller, request.vote)?;
        let meter = self.shared.meters.of(caller.node);
        let receiving = self.shared.receiver.receive(request.ticket, &meter.traffic);
        let received = meter.snapshots_received.counted(receiving).await;
        let snapshot = received.map_err(|reason| self.refuse_snapshot(reason))?;
        let last = snapshot.meta.last_log_id.as_ref().map(position_of);
        check_position(last, &vote, consensus.status().committed)?;
        consensus.heard_leader();
        let answer = consensus
            .raft()
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(stopped)?;
        let vote = Some(wire::vote_to_proto(&answer.vote));
        Ok(Response::new(peer::SnapshotReceipt { vote }))
    }

    async fn read_index(
        &self,
        request: Request<peer::ReadIndexRequest>,
    ) -> Result<Response<peer::ReadIndexResponse>, Status> {
        let caller = self.caller(&request).await?;
        let vote = wire::vote_from_proto(request.into_inner().vote).ok();
        let asker = vote.map(|vote| (caller.node, vote));
        let answer = self.consensus()?.read_index_for(asker).await;
        let position = answer.map_err(|failure| match failure {
            ReadFailure::NotLeader => Status::failed_precondition("not leader"),
            ReadFailure::NoQuorum => Status::unavailable("no quorum"),
            ReadFailure::Stopped => stopped("fatal"),
        })?;
        Ok(Response::new(peer::ReadIndexResponse {
            leader: self.shared.pins.me().node,
            position: Some(wire::position_to_proto(position)),
        }))
    }

    async fn forward(
        &self,
        request: Request<peer::ForwardRequest>,
    ) -> Result<Response<peer::ForwardResponse>, Status> {
        self.caller(&request).await?;
        let consensus = self.consensus()?;
        let calls = self.shared.forward_calls.get();
        // The batch was certainly not accepted, so the caller tries again.
        let calls = calls.ok_or_else(|| Status::failed_precondition("this member is starting"))?;
        let _counted = self.shared.meters.forwarded.raised();
        let (permits, batch) = (&self.shared.forwards, request.into_inner());
        let answer = forward::forward(consensus, calls, permits, batch);
        answer.await.map(Response::new)
    }

    async fn lease(
        &self,
        request: Request<peer::LeaseRequest>,
    ) -> Result<Response<peer::LeaseResponse>, Status> {
        self.caller(&request).await?;
        let queue = self.shared.lease_calls.get();
        let queue = queue.ok_or_else(|| Status::unavailable("this member is starting"))?;
        let (answer, answered) = oneshot::channel();
        let request = request.into_inner();
        let call = LeaseCall { request, answer };
        let queued = queue.try_send(call);
        queued.map_err(|_| Status::resource_exhausted("too many lease requests"))?;
        // The caller has a deadline of its own.
        let response = answered.await.map_err(stopped)?;
        Ok(Response::new(response))
    }

    async fn hello(
        &self,
        request: Request<peer::HelloRequest>,
    ) -> Result<Response<peer::HelloResponse>, Status> {
        let caller = self.caller(&request).await?;
        let consensus = self.shared.consensus.get();
        if let Some(consensus) = consensus
            && request.metadata().contains_key(members::CHECK_MEMBERSHIP)
        {
            consensus.membership_doubts().notify_one();
        }
        let room = consensus.map(Consensus::room);
        let last_log = consensus.and_then(|consensus| consensus.log().state().last);
        Ok(Response::new(peer::HelloResponse {
            known_incarnation: caller.known.unwrap_or(0),
            incarnation: self.shared.pins.me().incarnation,
            origin: self.shared.pins.origin(),
            level: feature_level::KNOWN,
            disk: room.map_or(Disk::HasRoom, Disk::from).into(),
            last_log: last_log.map(wire::position_to_proto),
            process: self.shared.pins.process(),
            moved: self.shared.locator.moved(),
        }))
    }

    async fn marks(
        &self,
        request: Request<peer::MarksRequest>,
    ) -> Result<Response<peer::MarksResponse>, Status> {
        self.caller(&request).await?;
        let store = self.consensus()?.store().load_full();
        Ok(Response::new(hashes::marks(&store)))
    }

    async fn deep_hash(
        &self,
        request: Request<peer::DeepHashRequest>,
    ) -> Result<Response<peer::DeepHashResponse>, Status> {
        self.caller(&request).await?;
        let store = self.consensus()?.store().load_full();
        let revision = request.into_inner().revision;
        let hashed = hashes::deep_hash(store, &self.shared.inspector, revision);
        Ok(Response::new(hashed.await?))
    }

    async fn change_members(
        &self,
        request: Request<peer::ChangeMembersRequest>,
    ) -> Result<Response<peer::ChangeMembersResponse>, Status> {
        self.caller(&request).await?;
        let handler = self.membership_handler()?;
        let answer = handler.change_members(request.into_inner()).await;
        Ok(Response::new(answer))
    }

    async fn admit(
        &self,
        request: Request<peer::AdmitRequest>,
    ) -> Result<Response<peer::AdmitResponse>, Status> {
        let pins = self.shared.pins.clone();
        let handler = self.membership_handler()?;
        let answer = handler.admit(request.into_inner(), pins).await;
        Ok(Response::new(answer))
    }

    async fn claim(
        &self,
        request: Request<peer::ClaimRequest>,
    ) -> Result<Response<peer::ClaimResponse>, Status> {
        let caller = self.caller(&request).await?;
        let answer = members::claim(self.consensus()?, caller).await;
        Ok(Response::new(answer))
    }

    async fn roster(
        &self,
        _: Request<peer::RosterRequest>,
    ) -> Result<Response<peer::RosterResponse>, Status> {
        let me = self.shared.pins.me();
        let answer = members::member_list(me.cluster, self.consensus()?).await;
        Ok(Response::new(answer))
    }

    async fn inspect(
        &self,
        request: Request<peer::InspectRequest>,
    ) -> Result<Response<peer::InspectResponse>, Status> {
        let me = self.shared.pins.me();
        let mut answer = peer::InspectResponse {
            cluster_id: me.cluster,
            member_id: me.node,
            name: self.shared.name.clone(),
            incarnation: me.incarnation,
            process: self.shared.pins.process(),
            role: "starting".to_owned(),
            ..peer::InspectResponse::default()
        };
        let Some(consensus) = self.shared.consensus.get() else {
            return Ok(Response::new(answer));
        };
        consensus.tell(&mut answer);
        if let Some(figures) = self.shared.figures.get() {
            figures.tell(&mut answer);
        }
        if request.into_inner().with_hash {
            let store = consensus.store().load_full();
            let hashed = self
                .shared
                .inspector
                .run(move || store.state_hash())
                .await
                .map_err(|error| Status::internal(error.to_string()))?;
            let (at, hash) = hashed.map_err(|error| Status::internal(error.to_string()))?;
            answer.hashed_at = at.map(wire::position_to_proto);
            answer.state_hash = hash.to_vec().into();
        }
        Ok(Response::new(answer))
    }
}
