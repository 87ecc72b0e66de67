//! The connections to each peer, opened through `env` and kept while the member runs.
//!
//! Each peer has one connection per [`Lane`], so that small messages never wait behind large ones. A
//! [watchdog](super::watchdog) detects a half-open connection and replaces it (invariant 11). Snapshot files use [a
//! separate connection](crate::snapshot::channel).

use super::address_book::AddressBook;
use super::calls::{self, CallStream, Frequent};
use super::dialler::{Attempts, Dialler};
use super::histories::Histories;
use super::identity::{IdentityHeaders, Pins, SelfIdentity};
use super::link_health::{LinkHealth, LinkState};
use super::link_times::LinkTimes;
use super::meters::PeerTable;
use super::reversal::Reversal;
use super::watchdog::Watchdog;
use crate::consensus::log_store::READ_BYTES_MAX;
use crate::ticker::Ticker;
use crate::type_config::{MemberNode, Membership};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_base::env::{Network, Stream};
use quorate_base::types::NodeId;
use quorate_proto::peer::peer_client::PeerClient;
use quorate_proto::peer::{ForwardRequest, ForwardResponse};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status};

/// The size limit for a peer message. A read of the log returns at most [`crate::consensus::log_store::READ_BYTES_MAX`]
/// or a single entry, and an entry is no larger than a full batch plus one request.
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// A peer message must be large enough for a full batch, the request that overfilled it, and the preceding entries in
/// the same log read.
const _: () = assert!(
    quorate_base::config::REQUEST_BYTES_MAX * 9 / 4 + 4 * READ_BYTES_MAX <= PEER_MESSAGE_BYTES_MAX,
    "every client request must fit a peer message"
);
/// The HTTP/2 flow-control windows for a stream and for the connection, in bytes. A window must hold one round trip's
/// worth of appends.
const WINDOWS: (u32, u32) = (4 << 20, 16 << 20);
/// The flow-control windows for relayed calls. The connection window is the largest that HTTP/2 allows, so that slow
/// clients don't block other clients.
const RELAY_WINDOWS: (u32, u32) = (256 << 10, (1 << 31) - 1);

pub type Client = PeerClient<InterceptedService<Channel, IdentityHeaders>>;
pub type RelayChannel = InterceptedService<Channel, IdentityHeaders>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Heartbeats, votes and all other small calls.
    Control,
    /// Log entries and forwarded batches.
    Entries,
    /// Clients' calls that this member passes to the leader, and large rounds of lease renewals.
    Relay,
}

/// The connections to one peer.
#[derive(Clone)]
pub struct PeerLinks {
    pub entries: Client,
    pub control: Client,
    /// Opens temporary connections.
    pub(crate) dialler: Dialler,
    /// In an `Arc`, because links are cloned for every batch.
    shared: Arc<SharedLinks>,
}

struct SharedLinks {
    relay: RelayChannel,
    /// Indexed by [`Lane`].
    health: [Arc<LinkHealth>; 3],
    streams: [CallStream; 3],
    identity: IdentityHeaders,
}

impl PeerLinks {
    pub fn relay(&self) -> RelayChannel {
        self.shared.relay.clone()
    }

    /// False after an overdue response or a failed dial, until data arrives again.
    pub fn works(&self, lane: Lane) -> bool {
        self.health(lane).get() == LinkState::Working
    }

    /// Whether a call would go into an open connection that seems dead, which would leave its outcome unknown.
    pub fn is_silent(&self, lane: Lane) -> bool {
        self.health(lane).get() == LinkState::Silent
    }

    pub(super) fn health(&self, lane: Lane) -> &Arc<LinkHealth> {
        &self.shared.health[lane as usize]
    }

    pub fn client(&self, lane: Lane) -> Client {
        match lane {
            Lane::Control => self.control.clone(),
            Lane::Entries => self.entries.clone(),
            Lane::Relay => PeerClient::new(self.relay()),
        }
    }

    /// Makes one of the frequent calls, on the lane's [stream](calls) if it can.
    pub async fn call<R: Frequent>(
        &self,
        lane: Lane,
        request: R,
    ) -> Result<Response<R::Response>, Status> {
        match self.shared.streams[lane as usize].call(&request).await {
            Some(outcome) => outcome,
            // Boxed, because it is large and rare.
            None => Box::pin(request.send_alone(self.client(lane))).await,
        }
    }

    pub async fn forward(
        &self,
        batch: ForwardRequest,
    ) -> Result<Response<ForwardResponse>, Status> {
        let _in_flight = self.health(Lane::Entries).batches.raised();
        self.call(Lane::Entries, batch).await
    }

    pub(super) fn identity(&self) -> &IdentityHeaders {
        &self.shared.identity
    }

    /// Opens the lane's stream of calls, and returns when it has ended or the peer has refused it.
    pub(super) async fn carry_calls(&self, lane: Lane) {
        let stream = &self.shared.streams[lane as usize];
        calls::carry(stream, self.client(lane), self.identity().clone()).await;
    }

    /// Whether both handles refer to the same connections.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }
}

/// A call failed because there was no connection, so it was definitely not sent.
#[derive(Debug, thiserror::Error)]
#[error("not connected: {0}")]
pub(super) struct NotConnected(#[source] io::Error);

/// Whether a failed call was definitely not sent.
pub fn was_never_sent(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<NotConnected>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The connections to all peers, opened when first used or by [`Self::keep_open`]. Cheap to clone.
#[derive(Clone)]
pub struct Links {
    inner: Arc<Inner>,
}

struct Inner {
    pins: Pins,
    network: Arc<dyn Network>,
    addresses: AddressBook,
    times: LinkTimes,
    ticker: Ticker,
    /// Raft's runtime. All connections run on it, even those that another thread is the first to use.
    runtime: Handle,
    /// Signaled when [`Links::to_keep_open`] may have changed, for these links or separate ones.
    changes: watch::Sender<()>,
    peers: PeerTable,
    reversal: Reversal,
    histories: Histories,
    /// Whether a peer counts as gone when it closes the control connection of these links. Watching one connection per
    /// peer is enough, so this is false for links made by `separate`.
    are_watched: bool,
    /// The effective membership, which can be newer than the member details that a caller passes in.
    members: Arc<Mutex<HashMap<NodeId, MemberNode>>>,
    /// The actual URLs of members that are not at their registered ones ([`super::locator`]).
    moved: Arc<Mutex<HashMap<NodeId, Vec<String>>>>,
    open: Mutex<HashMap<NodeId, (Dialled, PeerLinks)>>,
}

/// The addresses of a peer's connections, and the version of this member's certificates that the peer has accepted.
/// Connections with old certificates are replaced while they still work, because a write would be lost if the peer
/// closed them after a revocation.
type Dialled = (Vec<String>, u64);

impl Links {
    pub fn new(
        pins: Pins,
        network: Arc<dyn Network>,
        addresses: AddressBook,
        times: LinkTimes,
    ) -> Self {
        Self {
            inner: Arc::new(Inner {
                pins,
                network,
                addresses,
                times,
                ticker: Ticker::start(),
                runtime: Handle::current(),
                changes: watch::Sender::new(()),
                peers: PeerTable::new(times.keep_alive_interval),
                reversal: Reversal::default(),
                histories: Histories::default(),
                are_watched: true,
                members: Arc::default(),
                moved: Arc::default(),
                open: Mutex::default(),
            }),
        }
    }

    /// What this member knows about each peer. Connections made through [`Self::separate`] update the same table.
    pub fn peers(&self) -> &PeerTable {
        &self.inner.peers
    }

    pub fn ticker(&self) -> Ticker {
        self.inner.ticker
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.inner.changes.subscribe()
    }

    pub fn reversal(&self) -> &Reversal {
        &self.inner.reversal
    }

    pub(super) fn histories(&self) -> &Histories {
        &self.inner.histories
    }

    /// Whether this lane is the main connection to each peer, which shows whether the peer's process is alive.
    pub(super) fn is_main(&self, lane: Lane) -> bool {
        self.inner.are_watched && lane == Lane::Control
    }

    pub fn me(&self) -> SelfIdentity {
        self.inner.pins.me()
    }

    /// Adopts the addresses of a new membership.
    pub(crate) fn update_members(&self, membership: &Membership) {
        let nodes = membership.nodes().map(|(id, node)| (*id, node.clone()));
        let mut members = self.inner.members.lock();
        let before = std::mem::replace(&mut *members, nodes.collect());
        // A `member update` takes precedence over an address that this member has discovered.
        self.inner.moved.lock().retain(|node, _| {
            let (old, new) = (before.get(node), members.get(node));
            old.map(|old| &old.peer_urls) == new.map(|new| &new.peer_urls)
        });
        // Close connections to non-members only once this member is listed. A joining member first replays old
        // memberships, which may not include its leader.
        if members.contains_key(&self.me().node) {
            self.inner
                .open
                .lock()
                .retain(|node, _| members.contains_key(node));
        }
        self.inner.changes.send_replace(());
    }

    pub fn pins(&self) -> &Pins {
        &self.inner.pins
    }

    pub(super) fn times(&self) -> LinkTimes {
        self.inner.times
    }

    /// The election timeout, extended for the round trip to this peer.
    pub(crate) fn election_timeout(&self, node: NodeId) -> Duration {
        let round_trip = self.peers().of(node).round_trip();
        self.inner.times.election_timeout(round_trip)
    }

    /// The connections to all other members that have an address.
    pub(crate) fn to_all(&self) -> BTreeMap<NodeId, PeerLinks> {
        let members = BTreeMap::from_iter(self.inner.members.lock().clone());
        let others = members.iter().filter(|(node, _)| **node != self.me().node);
        others
            .filter_map(|(node, member)| Some((*node, self.to(*node, member).ok()?)))
            .collect()
    }

    /// The connections to a member, if it has an address.
    pub(crate) fn to_member(&self, node: NodeId) -> Option<PeerLinks> {
        self.to(node, &MemberNode::default()).ok()
    }

    /// Closes the connections to the peers that aren't watched, once their calls have ended. A joining member keeps
    /// them, because it may not know its leader from the membership.
    pub(super) fn close_unwatched(&self) {
        if self.registered_urls(self.me().node).is_some() {
            let mut open = self.inner.open.lock();
            open.retain(|node, _| self.peers().is_watched(*node));
        }
        self.inner.changes.send_replace(());
    }

    /// The connections to the watched peers. While this member is joining, it adds the peers that it has called.
    pub(super) fn to_keep_open(&self) -> BTreeMap<NodeId, PeerLinks> {
        let watched = self.member_ids().into_iter();
        let watched = watched.filter(|node| self.peers().is_watched(*node));
        let mut peers =
            BTreeMap::from_iter(watched.filter_map(|node| Some((node, self.to_member(node)?))));
        if self.registered_urls(self.me().node).is_none() {
            let open = self.inner.open.lock();
            peers.extend(open.iter().map(|(node, (_, links))| (*node, links.clone())));
        }
        peers
    }

    pub(crate) fn member_ids(&self) -> BTreeSet<NodeId> {
        self.inner.members.lock().keys().copied().collect()
    }

    pub(crate) fn ids_without_replicas(&self) -> BTreeSet<NodeId> {
        let members = self.inner.members.lock();
        members
            .iter()
            .filter(|it| !it.1.is_replica)
            .map(|it| *it.0)
            .collect()
    }

    /// A member's peer URLs in the membership.
    pub(super) fn registered_urls(&self, node: NodeId) -> Option<Vec<String>> {
        Some(self.inner.members.lock().get(&node)?.peer_urls.clone())
    }

    /// The URLs that are dialled instead of the registered ones, if any.
    pub(super) fn moved_urls(&self, node: NodeId) -> Option<Vec<String>> {
        self.inner.moved.lock().get(&node).cloned()
    }

    pub(super) fn dialled_urls(&self, node: NodeId) -> Option<Vec<String>> {
        self.moved_urls(node).or_else(|| self.registered_urls(node))
    }

    /// Dials a member at these URLs until its registered ones change.
    pub(super) fn dial_at(&self, node: NodeId, urls: Vec<String>) {
        let members = self.inner.members.lock();
        let mut moved = self.inner.moved.lock();
        match members.get(&node) {
            Some(member) if member.peer_urls != urls => moved.insert(node, urls),
            _ => moved.remove(&node),
        };
        self.inner.changes.send_replace(());
    }

    /// An [`anonymous_client`] for each address behind these URLs.
    pub(super) fn anonymous_clients(&self, urls: &[String]) -> Vec<PeerClient<Channel>> {
        let inner = &self.inner;
        let client = |address| anonymous_client(inner.network.clone(), vec![address], inner.times);
        let addresses = inner.addresses.addresses(urls);
        addresses.into_iter().map(client).collect()
    }

    fn reversed_network(&self, node: NodeId) -> Arc<dyn Network> {
        self.reversal().network(node, self.inner.network.clone())
    }

    /// An [`anonymous_client`] for the process that offers reversed connections as this member.
    pub(super) fn reversed_client(&self, node: NodeId) -> Option<PeerClient<Channel>> {
        let addresses = self.inner.addresses.addresses(&self.dialled_urls(node)?);
        let mut times = self.inner.times;
        // The caller has a timeout of its own.
        times.connect_timeout = LinkTimes::PING_TIMEOUT;
        Some(anonymous_client(
            self.reversed_network(node),
            addresses,
            times,
        ))
    }

    /// Returns links to the same peers that have their own connections. A large call that stalls on them because of a
    /// faulty network doesn't delay other calls.
    pub fn separate(&self) -> Self {
        let inner = &self.inner;
        Self {
            inner: Arc::new(Inner {
                pins: inner.pins.clone(),
                network: inner.network.clone(),
                addresses: inner.addresses.clone(),
                times: inner.times,
                ticker: inner.ticker,
                runtime: inner.runtime.clone(),
                changes: inner.changes.clone(),
                peers: inner.peers.clone(),
                reversal: inner.reversal.clone(),
                histories: inner.histories.clone(),
                are_watched: false,
                members: inner.members.clone(),
                moved: inner.moved.clone(),
                open: Mutex::default(),
            }),
        }
    }

    /// The connections to a peer. They use the address that it has moved to, if any, then the one in the effective
    /// membership, and finally the one in `member`.
    pub fn to(&self, node: NodeId, member: &MemberNode) -> io::Result<PeerLinks> {
        let addresses = {
            let members = self.inner.members.lock();
            let latest = members.get(&node).unwrap_or(member);
            let moved = self.inner.moved.lock();
            let urls = moved.get(&node).unwrap_or(&latest.peer_urls);
            self.inner.addresses.addresses(urls)
        };
        if addresses.is_empty() {
            let urls = &member.peer_urls;
            return Err(io::Error::other(format!(
                "no dialable peer URL among {urls:?}"
            )));
        }
        let wanted = (addresses, self.peers().accepted_certificates(node));
        let mut open = self.inner.open.lock();
        if let Some((dialled, links)) = open.get(&node)
            && *dialled == wanted
        {
            return Ok(links.clone());
        }
        let links = self.connect(node, wanted.0.clone(), self.inner.times);
        open.insert(node, (wanted, links.clone()));
        self.inner.changes.send_replace(());
        Ok(links)
    }

    /// A client with a separate connection, whose timeouts tolerate the stalls of a congested link.
    pub(crate) fn patient_client(&self, node: NodeId) -> Option<Client> {
        let addresses = self.inner.addresses.addresses(&self.dialled_urls(node)?);
        (!addresses.is_empty()).then(|| {
            self.connect(node, addresses, self.inner.times.patient())
                .entries
        })
    }

    fn connect(&self, node: NodeId, addresses: Vec<String>, times: LinkTimes) -> PeerLinks {
        let inner = &self.inner;
        let _on_rafts_loop = inner.runtime.enter();
        let meter = inner.peers.of(node);
        let network = inner.network.clone();
        // Dialing a guessed IP address is safe, because each call names the cluster and the member that it is meant
        // for.
        for address in &addresses {
            network.allow_guess(address);
        }
        let dialler = Dialler::new(network, addresses, times.connect_timeout, &meter.traffic)
            .or_reversed(self.reversed_network(node));
        let health: [Arc<LinkHealth>; 3] = Default::default();
        let identity = IdentityHeaders::new(inner.pins.clone(), node);
        let channel = |lane: Lane, windows| {
            let (meter, health) = (meter.clone(), health[lane as usize].clone());
            let (is_watched, ticker) = (self.is_main(lane), inner.ticker);
            let failed = {
                let (meter, health) = (meter.clone(), health.clone());
                move |error: &io::Error| {
                    health.set(LinkState::Down);
                    if error.kind() == io::ErrorKind::ConnectionRefused {
                        meter.state.lock().refused();
                    }
                }
            };
            let channel = channel(&endpoint(windows), dialler.clone(), failed, move |stream| {
                Watchdog::new(
                    stream,
                    times,
                    ticker,
                    meter.clone(),
                    health.clone(),
                    lane,
                    is_watched,
                )
            });
            InterceptedService::new(channel, identity.clone())
        };
        let client = |lane| {
            PeerClient::new(channel(lane, WINDOWS))
                .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
                .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
        };
        let (entries, control) = (client(Lane::Entries), client(Lane::Control));
        let relay = channel(Lane::Relay, RELAY_WINDOWS);
        PeerLinks {
            entries,
            control,
            dialler,
            shared: Arc::new(SharedLinks {
                relay,
                health,
                streams: Default::default(),
                identity,
            }),
        }
    }
}

/// A client that sends no identity, for a member that has no ID yet.
pub fn anonymous_client(
    network: Arc<dyn Network>,
    addresses: Vec<String>,
    times: LinkTimes,
) -> PeerClient<Channel> {
    let dialler = Dialler::new(network, addresses, times.connect_timeout, &Arc::default());
    // This client's calls are small, so a keep-alive ping never waits behind a large message.
    let endpoint = endpoint(WINDOWS)
        .keep_alive_while_idle(true)
        .http2_keep_alive_interval(times.keep_alive_interval)
        .keep_alive_timeout(times.keep_alive_interval * 2);
    PeerClient::new(channel(&endpoint, dialler, |_| {}, |stream| stream))
}

fn endpoint(windows: (u32, u32)) -> Endpoint {
    // The URI only fills the `:authority` header. The connector chooses the address.
    Endpoint::from_static("http://peer.quorate")
        // By default, the connection closes after 1,024 responses to calls that were already canceled.
        .http2_max_local_error_reset_streams(None)
        .initial_stream_window_size(windows.0)
        .initial_connection_window_size(windows.1)
}

fn channel<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    endpoint: &Endpoint,
    dialler: Dialler,
    failed: impl Fn(&io::Error) + Send + Sync + 'static,
    wrap: impl Fn(Stream) -> S + Send + Sync + 'static,
) -> Channel {
    let attempts = tokio::sync::Mutex::new(Attempts::default());
    let shared = Arc::new((dialler, attempts, failed, wrap));
    let connector = tower::service_fn(move |_: Uri| {
        let shared = shared.clone();
        async move {
            let (dialler, attempts, failed, wrap) = &*shared;
            let dialled = dialler.dial_briefly(&mut *attempts.lock().await).await;
            let stream = dialled.inspect_err(failed);
            Ok::<_, NotConnected>(TokioIo::new(wrap(stream.map_err(NotConnected)?)))
        }
    });
    endpoint.connect_with_connector_lazy(connector)
}
