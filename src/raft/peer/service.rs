//! The peer port, which handles calls from other members.
//!
//! The caller's identity is checked before the request body is decoded ([`super::identity`]). Then every value is
//! checked against openraft's assumptions: a member sends only its own vote, entries are consecutive, and formats are
//! known. openraft's responses are returned as values, never as transport errors.

use super::calls;
use super::forward::{self, ForwardCall};
use super::hashes;
use super::identity::{CallingPeer, Credentials, Pins, Source};
use super::inspect::InspectSource;
use super::levels::{self, UpgradeHandler};
use super::links::PEER_MESSAGE_BYTES_MAX;
use super::locator::Locator;
use super::members::{self, MembershipHandler};
use super::meters::PeerTable;
use super::pulse;
use crate::Member;
use crate::consensus::facade::Consensus;
use crate::consensus::read_index::{Asker, ReadFailure};
use crate::fatal::FatalError;
use crate::peer::append::heartbeat::{self, Purpose, Route};
use crate::peer::append::server;
use crate::repair::donor::Donor;
use crate::snapshot::channel;
use crate::snapshot::receive::{Refused, SnapshotReceiver, check_position};
use crate::snapshot::rejection::higher_vote;
use crate::snapshot::snapshots::Snapshots;
use crate::type_config::{TypeConfig, Vote, position_of};
use crate::wire::{self, WireError};
use futures_util::stream::BoxStream;
use hyper::body::Incoming;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use quorate_base::env::{ConnectionTraffic, Stream, Worker};
use quorate_base::types::{ClusterId, NodeId, Position};
use quorate_proto::peer::hello_response::Disk;
use quorate_proto::peer::peer_server::{Peer, PeerServer};
use quorate_proto::peer::{self, call, call_result};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

/// A lease request from another member. It is for the task that keeps the lease timers.
pub struct LeaseCall {
    pub questions: Vec<peer::LeaseQuestion>,
    pub asker: Option<Asker>,
    pub answer: oneshot::Sender<peer::LeaseResponse>,
}

/// Marks a client's call that another member relays, and holds the client's address.
pub const RELAYED_FOR: &str = "quorate-relayed-for-bin";
/// The number of relayed calls that can wait for the main thread.
pub const RELAYED_QUEUE_MAX: usize = 1024;

pub struct RelayedCall {
    pub request: http::Request<Incoming>,
    pub answer: oneshot::Sender<http::Response<Body>>,
}

/// The gRPC service of the peer port. It opens before consensus runs, because a starting member must respond to `Hello`
/// before it is allowed to vote. Cheap to clone.
#[derive(Clone)]
pub struct PeerService {
    shared: Arc<Shared>,
}

/// What the service gets once consensus runs. Elections must not wait for the node, so these come first.
pub struct Handlers {
    pub consensus: Consensus,
    pub membership: Arc<dyn MembershipHandler>,
    pub upgrade: Arc<dyn UpgradeHandler>,
}

/// What the service gets once the node exists. Batches and lease calls are rejected at once if their queue is full.
pub struct NodeHandlers {
    pub forward: mpsc::Sender<ForwardCall>,
    pub lease: mpsc::Sender<LeaseCall>,
    pub relayed: mpsc::Sender<RelayedCall>,
    pub inspect: Arc<dyn InspectSource>,
}

struct Shared {
    name: String,
    pins: Pins,
    locator: Locator,
    handlers: OnceLock<Handlers>,
    node: OnceLock<NodeHandlers>,
    stored_end: Option<Position>,
    receiver: SnapshotReceiver,
    donor: Donor,
    meters: PeerTable,
    forwards: Semaphore,
    inspector: Worker,
    /// Reports reasons to stop the process.
    fatal: mpsc::Sender<FatalError>,
}

impl PeerService {
    /// `stored_end` is where the log ended when it was opened. Peers with a torn last write can ask for that while the log
    /// is still being replayed.
    pub fn new(
        name: String,
        pins: Pins,
        locator: Locator,
        snapshots: Snapshots,
        stored_end: Option<Position>,
        inspector: Worker,
        fatal: mpsc::Sender<FatalError>,
    ) -> Self {
        let shared = Arc::new(Shared {
            name,
            donor: Donor::new(pins.me().node, snapshots.clone()),
            pins,
            meters: locator.links().peers().clone(),
            locator,
            handlers: OnceLock::new(),
            node: OnceLock::new(),
            stored_end,
            receiver: SnapshotReceiver::new(snapshots),
            forwards: Semaphore::new(forward::FORWARDS_MAX),
            inspector,
            fatal,
        });
        Self { shared }
    }

    /// A second call has no effect.
    pub fn attach(&self, handlers: Handlers) {
        self.shared.handlers.set(handlers).ok();
    }

    /// A second call has no effect.
    pub fn attach_node(&self, handlers: NodeHandlers) {
        self.shared.node.set(handlers).ok();
    }

    /// Handles a call that has the [`RELAYED_FOR`] header. If the call is rejected, the response is the same as from a
    /// release that doesn't support relaying.
    pub async fn answer_relayed(self, request: http::Request<Incoming>) -> http::Response<Body> {
        let (answer, answered) = oneshot::channel();
        let taken = async {
            let metadata = MetadataMap::from_headers(request.headers().clone());
            self.check(&Credentials::of(&metadata).ok()?, None)
                .await
                .ok()?;
            self.shared
                .node
                .get()?
                .relayed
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

    /// Passes on a peer's connection that carries the files for the snapshot offer with this ticket.
    pub fn receive_files(&self, ticket: u64, stream: Stream) {
        self.shared.receiver.connected(ticket, stream);
    }

    /// Passes on a connection that a peer has opened for this member to use.
    pub fn receive_reversed(&self, ticket: u64, stream: Stream) {
        self.shared.locator.reversal().arrived(ticket, stream);
    }

    /// The cluster's ID and members as this member knows them, or `None` until consensus runs.
    pub fn cluster(&self) -> Option<(ClusterId, Vec<Member>)> {
        let members = self.running()?.members();
        Some((self.shared.pins.me().cluster, members))
    }

    /// The cluster's ID, and the term once consensus runs.
    pub fn standing(&self) -> (ClusterId, Option<u64>) {
        let term = self.running().map(Consensus::term);
        (self.shared.pins.me().cluster, term)
    }

    pub fn donor(&self) -> &Donor {
        &self.shared.donor
    }

    fn report(&self, consensus: &Consensus) -> peer::MemberReport {
        let mut report = consensus.report();
        report.has_unusable_state |= self.donor().status.has_diverged();
        report.knows_damage = self.donor().status.knows_damage();
        report
    }

    pub fn into_server(self) -> PeerServer<Self> {
        PeerServer::new(self)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }

    /// Also attributes the traffic on `connection` to the caller from now on.
    pub(super) async fn check(
        &self,
        credentials: &Credentials,
        connection: Option<&Arc<ConnectionTraffic>>,
    ) -> Result<CallingPeer, Status> {
        let caller = self.shared.pins.check_call(credentials, false).await?;
        self.shared
            .locator
            .admit(caller.node, &credentials.source)
            .await?;
        if let Some(traffic) = connection {
            traffic.belongs_to(|| self.shared.meters.of(caller.node).traffic.clone());
        }
        Ok(caller)
    }

    async fn caller<T>(&self, request: &Request<T>) -> Result<CallingPeer, Status> {
        let credentials = Credentials::of(request.metadata())?;
        self.check(&credentials, connection_of(request)).await
    }

    /// Checks that a caller who asks for this member's data is a member of the cluster. Returns consensus if it is
    /// running.
    async fn check_recipient<T>(&self, request: &Request<T>) -> Result<Option<&Consensus>, Status> {
        match self
            .shared
            .locator
            .is_member(self.caller(request).await?.node)
        {
            true => Ok(self.running()),
            false => Err(Status::failed_precondition(
                "only members of this cluster can ask for its data",
            )),
        }
    }

    fn running(&self) -> Option<&Consensus> {
        Some(&self.shared.handlers.get()?.consensus)
    }

    fn handlers(&self) -> Result<&Handlers, Status> {
        self.shared.handlers.get().ok_or_else(starting)
    }

    fn consensus(&self) -> Result<&Consensus, Status> {
        Ok(&self.handlers()?.consensus)
    }

    fn node(&self) -> Result<&NodeHandlers, Status> {
        self.shared.node.get().ok_or_else(starting)
    }

    /// Decodes an append. Stops the process if a newer build wrote it, or if it shows that this
    /// member has lost entries that it had acknowledged.
    fn read_append(
        &self,
        caller: CallingPeer,
        request: peer::AppendRequest,
    ) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        let acknowledged = request.acknowledged;
        let request = wire::append_from_proto(request).map_err(|error| self.refuse(&error))?;
        check_sender(caller, request.vote.leader_id.voted_for)?;
        if !request.vote.committed {
            return Err(Status::invalid_argument(
                "received entries from a member that is not an elected leader",
            ));
        }
        let Some(request) = self.consensus()?.screen(request) else {
            return Err(self.shared.locator.links().reject_history(caller.node));
        };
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

    fn check_snapshot(
        &self,
        caller: CallingPeer,
        last: Option<Position>,
        vote: &Vote,
    ) -> Result<(), Status> {
        check_position(last, vote)?;
        let consensus = self.consensus()?;
        match !consensus.is_rival(vote) && last.is_none_or(|it| consensus.fits(it)) {
            true => Ok(()),
            false => Err(self.shared.locator.links().reject_history(caller.node)),
        }
    }

    fn refuse_snapshot(&self, reason: Refused) -> Status {
        reason.into_status(&self.shared.fatal)
    }

    /// Decodes the vote of a snapshot's sender, which must be an elected leader.
    fn sender_of(&self, caller: CallingPeer, vote: Option<peer::Vote>) -> Result<Vote, Status> {
        let vote = wire::vote_from_proto(vote).map_err(|error| self.refuse(&error))?;
        check_sender(caller, vote.leader_id.voted_for)?;
        if !vote.committed {
            return Err(Status::invalid_argument(
                "received a snapshot from a member that is not an elected leader",
            ));
        }
        Ok(vote)
    }
}

/// The frequent calls, which arrive on a [stream](calls) or on their own.
impl PeerService {
    pub(super) async fn answer(
        &self,
        credentials: &Credentials,
        request: call::Request,
    ) -> Result<call_result::Response, Status> {
        use {call::Request as Asked, call_result::Response as Answer};
        let caller = self.check(credentials, None).await?;
        Ok(match request {
            Asked::Heartbeat(it) => {
                Answer::Heartbeat(self.answer_heartbeat(caller, it, Route::Call).await?)
            }
            Asked::ReadIndex(it) => Answer::ReadIndex(self.answer_read_index(caller, it).await?),
            Asked::Forward(it) => Answer::Forward(self.answer_forward(it).await?),
            Asked::Lease(it) => Answer::Lease(self.answer_lease(caller, it).await?),
            Asked::Hello(it) => Answer::Hello(self.answer_hello(caller, it)?),
        })
    }

    pub(super) async fn answer_heartbeat(
        &self,
        caller: CallingPeer,
        request: peer::AppendRequest,
        route: Route,
    ) -> Result<peer::AppendResponse, Status> {
        let (consensus, report) = (self.consensus()?, request.report);
        let purpose = match report {
            Some(report) if report.lacks_quorum => Purpose::Search,
            _ if request.only_asks => Purpose::Read,
            _ => Purpose::Heartbeat,
        };
        if let Ok(leader) = self.sender_of(caller, request.vote)
            && consensus.is_rival(&leader)
        {
            Box::pin(consensus.outbid(&leader)).await;
        }
        let request = self.read_append(caller, request)?;
        let meter = self.shared.meters.of(caller.node);
        meter.note_call();
        if let Some(report) = report {
            consensus
                .election()
                .note_leader_report(&request, report, route);
        }
        let report = report.filter(|_| route != Route::Unanswered);
        if let Some(millis) = report.and_then(|it| it.round_trip_ms) {
            let round_trip = Duration::from_millis(millis.into());
            meter
                .state
                .lock()
                .round_trip
                .record(round_trip, Instant::now());
        }
        let answer = heartbeat::answer(consensus, request, purpose).await?;
        let is_probe =
            report.is_some() && route == Route::Call && meter.state.lock().is_probe_due();
        let hello = is_probe.then(|| self.answer_hello(caller, peer::HelloRequest::default()));
        Ok(peer::AppendResponse {
            report: report.map(|_| self.report(consensus)),
            hello: hello.and_then(Result::ok),
            ..wire::answer_to_proto(&answer)
        })
    }

    async fn answer_read_index(
        &self,
        caller: CallingPeer,
        request: peer::ReadIndexRequest,
    ) -> Result<peer::ReadIndexResponse, Status> {
        let asker = Asker::of(caller.node, request.vote);
        let answer = self.consensus()?.read_index_for(asker).await;
        let position = answer.map_err(|failure| match failure {
            ReadFailure::NotLeader => Status::failed_precondition("not leader"),
            ReadFailure::NoQuorum => Status::unavailable("no quorum"),
            ReadFailure::Stopped => stopped("fatal"),
        })?;
        Ok(peer::ReadIndexResponse {
            leader: self.shared.pins.me().node,
            position: Some(wire::position_to_proto(position)),
        })
    }

    async fn answer_forward(
        &self,
        batch: peer::ForwardRequest,
    ) -> Result<peer::ForwardResponse, Status> {
        let consensus = self.consensus()?;
        let calls = self.shared.node.get().map(|it| &it.forward);
        // The batch was definitely not accepted, so the caller retries.
        let calls = calls.ok_or_else(|| Status::failed_precondition("this member is starting"))?;
        let _counted = self.shared.meters.forwarded.raised();
        forward::forward(consensus, calls, &self.shared.forwards, batch).await
    }

    async fn answer_lease(
        &self,
        caller: CallingPeer,
        request: peer::LeaseRequest,
    ) -> Result<peer::LeaseResponse, Status> {
        let queue = &self.node()?.lease;
        let (answer, answered) = oneshot::channel();
        let call = LeaseCall {
            questions: request.questions,
            asker: Asker::of(caller.node, request.vote),
            answer,
        };
        let queued = queue.try_send(call);
        queued.map_err(|_| Status::resource_exhausted("too many lease requests"))?;
        // The caller has its own deadline.
        answered.await.map_err(stopped)
    }

    fn answer_hello(
        &self,
        caller: CallingPeer,
        request: peer::HelloRequest,
    ) -> Result<peer::HelloResponse, Status> {
        if let process @ 1.. = request.stopping_process {
            self.shared.meters.of(caller.node).state.lock().stopping = Some(process);
        }
        if !self.donor().status.lock().repairing.is_empty() {
            // Fail the probe, so that the caller doesn't count on this member for a quorum.
            return Err(Status::unavailable("this member is repairing its files"));
        }
        let consensus = self.running();
        let disk_space = consensus.map(Consensus::disk_space);
        let last_log = consensus
            .map(|it| it.log().state())
            .and_then(|log| log.last.or(log.purged))
            .or(self.shared.stored_end);
        Ok(peer::HelloResponse {
            known_incarnation: caller.known.unwrap_or(0),
            incarnation: self.shared.pins.me().incarnation,
            origin: self.shared.pins.origin(),
            has_joined_restore: self.shared.pins.attempt().is_some(),
            level: levels::supported_level(),
            disk: disk_space.map_or(Disk::HasRoom, Disk::from).into(),
            last_log: last_log.map(wire::position_to_proto),
            process: self.shared.pins.process(),
            moved: self.shared.locator.moved(),
            report: consensus.map(|it| self.report(it)),
            reports_version: self.shared.meters.reports_version(),
        })
    }
}

fn starting() -> Status {
    Status::unavailable("this member is starting")
}

fn connection_of<T>(request: &Request<T>) -> Option<&Arc<ConnectionTraffic>> {
    let traffic = request.extensions().get::<Option<Arc<ConnectionTraffic>>>();
    traffic?.as_ref()
}

fn check_sender(caller: CallingPeer, node: NodeId) -> Result<(), Status> {
    if caller.node == node {
        return Ok(());
    }
    Err(Status::invalid_argument(
        "a member cannot send requests on behalf of another",
    ))
}

pub(crate) fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("consensus has stopped: {error}"))
}

#[tonic::async_trait]
impl Peer for PeerService {
    type AppendStream = BoxStream<'static, Result<peer::AppendResponse, Status>>;
    type PulseStream = BoxStream<'static, Result<peer::PulseResponse, Status>>;
    type CallsStream = BoxStream<'static, Result<peer::CallResult, Status>>;
    type FetchStateStream = BoxStream<'static, Result<peer::StatePiece, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let caller = self.caller(&request).await?;
        let consensus = self.consensus()?;
        let (links, source) = (self.shared.locator.links(), Source::of(request.metadata()));
        links.check_leader(caller.node, source).await?;
        if let Some(connection) = connection_of(&request) {
            let election = consensus.election();
            election.note_stream(caller.node, connection.clone());
        }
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
        let answer = self.answer_heartbeat(caller, request.into_inner(), Route::Call);
        answer.await.map(Response::new)
    }

    async fn pulse(
        &self,
        request: Request<peer::PulseRequest>,
    ) -> Result<Response<Self::PulseStream>, Status> {
        let caller = self.caller(&request).await?;
        let connection = connection_of(&request).cloned().unwrap_or_default();
        let locator = &self.shared.locator;
        if !request.get_ref().offers_reversal {
            let ticker = locator.links().ticker();
            return Ok(Response::new(pulse::pulses(connection, ticker)));
        }
        let process = Source::of(request.metadata()).process;
        let host = request.extensions().get().copied();
        let orders = locator.accept_offer(caller.node, process, host)?;
        Ok(Response::new(pulse::orders(orders, connection)))
    }

    async fn calls(
        &self,
        request: Request<Streaming<peer::Call>>,
    ) -> Result<Response<Self::CallsStream>, Status> {
        let caller = Credentials::of(request.metadata())?;
        self.check(&caller, connection_of(&request)).await?;
        let calls = request.into_inner();
        Ok(Response::new(calls::results(self.clone(), caller, calls)))
    }

    async fn vote(
        &self,
        request: Request<peer::VoteRequest>,
    ) -> Result<Response<peer::VoteResponse>, Status> {
        let caller = self.caller(&request).await?;
        let consensus = self.consensus()?;
        let request = request.into_inner();
        let vote = wire::vote_from_proto(request.vote).map_err(|error| self.refuse(&error))?;
        check_sender(caller, vote.leader_id.voted_for)?;
        if vote.committed {
            return Err(Status::invalid_argument(
                "a vote request cannot carry a committed vote",
            ));
        }
        let ask = VoteRequest::new(vote, request.last_log.map(wire::log_id_from_proto));
        let answer = if request.pre_vote {
            let answer = consensus.pre_vote(&ask);
            answer.ok_or_else(|| Status::unavailable("this member is saving a vote"))?
        } else {
            let answer = consensus.vote(ask, request.leadership_transfer).await;
            answer.map_err(stopped)?
        };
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
        check_sender(caller, from.leader_id.voted_for)?;
        let last = request.last_log.map(wire::log_id_from_proto);
        self.consensus()?.election().release(&from, request.to);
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
        let consensus = self.consensus()?;
        let (links, source) = (self.shared.locator.links(), Source::of(request.metadata()));
        let offer = request.into_inner();
        let vote = self.sender_of(caller, offer.vote)?;
        if let Some(higher) = higher_vote(consensus.last_vote(), &vote) {
            return Ok(Response::new(peer::SnapshotAnswer {
                vote: Some(wire::vote_to_proto(&higher)),
                ..peer::SnapshotAnswer::default()
            }));
        }
        let last = offer.last.map(wire::position_from_proto);
        self.check_snapshot(caller, last, &vote)?;
        links.check_leader(caller.node, source).await?;
        let (term, purpose) = (vote.leader_id.term, consensus.disk_space().for_snapshot());
        let offered = self.shared.receiver.offered(term, offer, purpose).await;
        let (held_bytes, ticket) = offered.map_err(|reason| self.refuse_snapshot(reason))?;
        Ok(Response::new(peer::SnapshotAnswer {
            held_bytes,
            vote: None,
            ticket,
            takes_files_in_call: true,
        }))
    }

    async fn carry_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotBytes>>,
    ) -> Result<Response<peer::SnapshotCarried>, Status> {
        self.caller(&request).await?;
        let connected = |ticket, stream| self.receive_files(ticket, stream);
        channel::from_call(request.into_inner(), connected).await?;
        Ok(Response::new(peer::SnapshotCarried {}))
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
        let (_, stall) = consensus.links().times().silence_limits(meter.round_trip());
        let receiver = &self.shared.receiver;
        let receiving = receiver.receive(request.ticket, &meter.traffic, stall);
        let received = meter.snapshots_received.counted(receiving).await;
        let snapshot = received.map_err(|reason| self.refuse_snapshot(reason))?;
        let last = snapshot.meta.last_log_id.as_ref().map(position_of);
        self.check_snapshot(caller, last, &vote)?;
        consensus.election().renew(&vote);
        if let Err(error) = self.shared.pins.set_copy_of(Some(caller.node)).await {
            tracing::warn!(%error, "cannot record where this member's state comes from");
        }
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
        let answer = self.answer_read_index(caller, request.into_inner());
        answer.await.map(Response::new)
    }

    async fn forward(
        &self,
        request: Request<peer::ForwardRequest>,
    ) -> Result<Response<peer::ForwardResponse>, Status> {
        self.caller(&request).await?;
        self.answer_forward(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn lease(
        &self,
        request: Request<peer::LeaseRequest>,
    ) -> Result<Response<peer::LeaseResponse>, Status> {
        let caller = self.caller(&request).await?;
        self.answer_lease(caller, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn hello(
        &self,
        request: Request<peer::HelloRequest>,
    ) -> Result<Response<peer::HelloResponse>, Status> {
        let caller = self.caller(&request).await?;
        let response = Response::new(self.answer_hello(caller, *request.get_ref())?);
        if let Some(consensus) = self.running()
            && request.metadata().contains_key(members::CHECK_MEMBERSHIP)
        {
            consensus.membership_doubts().notify_one();
        }
        Ok(super::large_packets::echo(&request, response))
    }

    async fn marks(
        &self,
        request: Request<peer::MarksRequest>,
    ) -> Result<Response<peer::MarksResponse>, Status> {
        self.caller(&request).await?;
        if request.get_ref().differs {
            self.donor().status.set_doubted(true);
        }
        let store = self.consensus()?.store().load_full();
        Ok(Response::new(hashes::marks(
            &store,
            self.shared.pins.copy_of(),
        )))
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

    async fn holdings(
        &self,
        request: Request<peer::HoldingsRequest>,
    ) -> Result<Response<peer::HoldingsResponse>, Status> {
        let consensus = self.check_recipient(&request).await?;
        let holdings = self.donor().holdings(consensus, request.get_ref().term);
        holdings.await.map(Response::new)
    }

    async fn fetch_entries(
        &self,
        request: Request<peer::Span>,
    ) -> Result<Response<peer::FetchedEntries>, Status> {
        let consensus = self.check_recipient(&request).await?;
        let entries = self.donor().entries(consensus, request.get_ref());
        entries.await.map(Response::new)
    }

    async fn fetch_state(
        &self,
        request: Request<peer::FetchStateRequest>,
    ) -> Result<Response<Self::FetchStateStream>, Status> {
        let consensus = self.check_recipient(&request).await?;
        self.donor().state(consensus).await.map(Response::new)
    }

    async fn change_members(
        &self,
        request: Request<peer::ChangeMembersRequest>,
    ) -> Result<Response<peer::ChangeMembersResponse>, Status> {
        self.caller(&request).await?;
        let handler = &self.handlers()?.membership;
        let answer = handler.change_members(request.into_inner()).await;
        Ok(Response::new(answer))
    }

    async fn admit(
        &self,
        request: Request<peer::AdmitRequest>,
    ) -> Result<Response<peer::AdmitResponse>, Status> {
        let handler = &self.handlers()?.membership;
        let answer = handler.admit(request.into_inner()).await;
        Ok(Response::new(answer))
    }

    async fn claim(
        &self,
        request: Request<peer::ClaimRequest>,
    ) -> Result<Response<peer::ClaimResponse>, Status> {
        let credentials = Credentials::of(request.metadata())?;
        let caller = self.shared.pins.check_call(&credentials, true).await?;
        self.shared
            .locator
            .admit(caller.node, &credentials.source)
            .await?;
        let answer = members::claim(self.consensus()?, caller).await;
        Ok(Response::new(answer))
    }

    async fn restore_status(
        &self,
        _: Request<peer::RestoreStatusRequest>,
    ) -> Result<Response<peer::RestoreStatusResponse>, Status> {
        Ok(Response::new(self.shared.pins.restore_status()))
    }

    async fn roster(
        &self,
        request: Request<peer::RosterRequest>,
    ) -> Result<Response<peer::RosterResponse>, Status> {
        let me = self.shared.pins.me();
        let is_for_member = Source::of(request.metadata()).process != 0;
        if !is_for_member {
            levels::check_can_join(self.consensus()?, *request.get_ref())?;
        }
        let answer = members::member_list(me.cluster, self.consensus()?, is_for_member).await;
        Ok(Response::new(answer))
    }

    async fn upgrade(
        &self,
        request: Request<peer::UpgradeReport>,
    ) -> Result<Response<peer::UpgradeReport>, Status> {
        self.caller(&request).await?;
        let handler = &self.handlers()?.upgrade;
        let report = handler.exchange(request.into_inner()).await;
        let report = report.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(report))
    }

    async fn bundle_part(
        &self,
        request: Request<peer::BundlePartRequest>,
    ) -> Result<Response<peer::BundlePartResponse>, Status> {
        self.caller(&request).await?;
        let json = self.node()?.inspect.bundle_part().ok_or_else(starting)?;
        Ok(Response::new(peer::BundlePartResponse { json }))
    }

    async fn client_uses(
        &self,
        request: Request<peer::ClientUseRequest>,
    ) -> Result<Response<peer::ClientUseResponse>, Status> {
        self.caller(&request).await?;
        let uses = self.node()?.inspect.client_uses().ok_or_else(starting)?;
        Ok(Response::new(uses))
    }

    async fn revocation_records(
        &self,
        _: Request<peer::RevocationRecordsRequest>,
    ) -> Result<Response<peer::RevocationRecordsResponse>, Status> {
        let records = self
            .node()?
            .inspect
            .revocation_records()
            .ok_or_else(starting)?;
        Ok(Response::new(peer::RevocationRecordsResponse { records }))
    }

    async fn inspect(
        &self,
        request: Request<peer::InspectRequest>,
    ) -> Result<Response<peer::InspectResponse>, Status> {
        if let Some(shared) = self.shared.meters.shared(request.metadata()) {
            return Ok(Response::new(shared));
        }
        let me = self.shared.pins.me();
        let mut answer = peer::InspectResponse {
            restore_attempt: self.shared.pins.attempt().map(Into::into),
            cluster_id: me.cluster,
            member_id: me.node,
            name: self.shared.name.clone(),
            incarnation: me.incarnation,
            process: self.shared.pins.process(),
            role: "starting".to_owned(),
            repairs: Some(self.donor().status.lock().clone()),
            ..peer::InspectResponse::default()
        };
        if request.metadata().contains_key(super::survey::WITH_HISTORY) {
            answer.history = self.shared.pins.account().encode().into();
        }
        let Some(consensus) = self.running() else {
            return Ok(Response::new(answer));
        };
        consensus.fill_inspection(&mut answer);
        if let Some(node) = self.shared.node.get() {
            node.inspect.fill_inspection(&mut answer);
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
