//! The connections to each peer, opened through `env` and kept while the member runs.
//!
//! Each peer has two, so that nothing small waits behind something big: *entries*, and *control*
//! for heartbeats, votes and all other calls. Both have HTTP/2 keep-alive, so that a half-open
//! connection is noticed and replaced (invariant 11). A snapshot's files use [a connection of their
//! own](crate::raft::snapshot::channel).

use super::address_book::AddressBook;
use super::identity::{IdentityHeaders, Pins, SelfIdentity};
use super::liveness::{PeerLiveness, watched};
use super::meters::PeerMeters;
use crate::env::{ConnectionTraffic, Network, Stream, Traffic};
use crate::proto::peer::peer_client::PeerClient;
use crate::raft::consensus::log_store::READ_BYTES_MAX;
use crate::raft::type_config::{MemberNode, Membership};
use crate::types::NodeId;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::timeout;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};

/// The largest peer message: a read of the log holds at most
/// [`crate::raft::consensus::log_store::READ_BYTES_MAX`], or one entry, and an entry is at most one
/// batch plus one request.
pub(in crate::raft) const PEER_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// A batch, the request that ended it, and the entries read before it.
const _: () = assert!(
    crate::config::REQUEST_BYTES_MAX * 9 / 4 + 4 * READ_BYTES_MAX <= PEER_MESSAGE_BYTES_MAX,
    "every client request must fit a peer message"
);
/// HTTP/2 flow-control windows of a stream and of the connection, in bytes; a window must hold the appends in flight of one round trip.
const WINDOWS: (u32, u32) = (4 << 20, 16 << 20);
/// Windows for relayed calls: the largest that HTTP/2 allows for the connection, so that slow clients do not block the rest.
const RELAY_WINDOWS: (u32, u32) = (256 << 10, (1 << 31) - 1);

pub type Client = PeerClient<InterceptedService<Channel, IdentityHeaders>>;
pub type RelayChannel = InterceptedService<Channel, IdentityHeaders>;

/// The connections to one peer.
#[derive(Clone)]
pub struct PeerLinks {
    pub entries: Client,
    pub control: Client,
    /// Opens connections that are not kept.
    pub(in crate::raft) dialler: Dialler,
    /// In an `Arc`, because links are cloned for every batch and this one is rarely used.
    relay: Arc<RelayChannel>,
}

impl PeerLinks {
    /// A third connection, for the calls of clients while this member's disk is full.
    pub fn relay(&self) -> RelayChannel {
        (*self.relay).clone()
    }
}

/// Timeouts of the connections, derived from the election timeout.
#[derive(Clone, Copy, Debug)]
pub struct LinkTimes {
    pub connect_timeout: Duration,
    pub keep_alive_interval: Duration,
    pub keep_alive_timeout: Duration,
}

impl LinkTimes {
    pub fn from_election_timeout(longest: Duration) -> Self {
        Self {
            connect_timeout: longest * 2,
            keep_alive_interval: (longest * 2).max(Duration::from_millis(500)),
            keep_alive_timeout: (longest * 3).max(Duration::from_millis(1000)),
        }
    }
}

/// A call failed because there was no connection, so it was certainly not sent.
#[derive(Debug, thiserror::Error)]
#[error("not connected: {0}")]
pub(super) struct NotConnected(#[source] io::Error);

/// Whether a failed call was certainly not sent.
pub fn was_never_sent(status: &tonic::Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<NotConnected>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The connections to all peers, opened when first used. Cheap to clone.
#[derive(Clone)]
pub struct Links {
    inner: Arc<Inner>,
}

struct Inner {
    pins: Pins,
    network: Arc<dyn Network>,
    addresses: AddressBook,
    times: LinkTimes,
    meters: PeerMeters,
    liveness: PeerLiveness,
    /// Whether the ends of these connections count for `liveness`: one of a peer's is enough.
    are_watched: bool,
    /// The members by the membership in force, which may be newer than what a caller knows.
    members: Arc<Mutex<HashMap<NodeId, MemberNode>>>,
    /// Where members were found that are not at their registered URLs ([`super::locator`]).
    moved: Arc<Mutex<HashMap<NodeId, Vec<String>>>>,
    /// By node: the addresses that were dialled, and the connections.
    open: Mutex<HashMap<NodeId, (Vec<String>, PeerLinks)>>,
}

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
                meters: PeerMeters::default(),
                liveness: PeerLiveness::new(times.keep_alive_interval),
                are_watched: true,
                members: Arc::default(),
                moved: Arc::default(),
                open: Mutex::default(),
            }),
        }
    }

    /// Measurements of all connections, including those of [`Self::separate`].
    pub fn meters(&self) -> &PeerMeters {
        &self.inner.meters
    }

    /// Which peers answer.
    pub fn liveness(&self) -> &PeerLiveness {
        &self.inner.liveness
    }

    pub fn me(&self) -> SelfIdentity {
        self.inner.pins.me()
    }

    /// Takes over the addresses of a new membership.
    pub(in crate::raft) fn update_members(&self, membership: &Membership) {
        let nodes = membership.nodes().map(|(id, node)| (*id, node.clone()));
        let mut members = self.inner.members.lock();
        let before = std::mem::replace(&mut *members, nodes.collect());
        // A `member update` takes precedence over what this member has found out.
        self.inner.moved.lock().retain(|node, _| {
            let (old, new) = (before.get(node), members.get(node));
            old.map(|old| &old.peer_urls) == new.map(|new| &new.peer_urls)
        });
        let mut open = self.inner.open.lock();
        open.retain(|node, _| members.contains_key(node));
    }

    pub(super) fn pins(&self) -> &Pins {
        &self.inner.pins
    }

    pub(super) fn times(&self) -> LinkTimes {
        self.inner.times
    }

    pub(super) fn member_ids(&self) -> BTreeSet<NodeId> {
        self.inner.members.lock().keys().copied().collect()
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
    }

    /// An [`anonymous_client`] for each address behind these URLs.
    pub(super) fn anonymous_clients(&self, urls: &[String]) -> Vec<PeerClient<Channel>> {
        let inner = &self.inner;
        let client = |address| anonymous_client(inner.network.clone(), vec![address], inner.times);
        let addresses = inner.addresses.addresses(urls);
        addresses.into_iter().map(client).collect()
    }

    /// The same peers with connections of its own, for calls from another runtime: a connection
    /// lives on the runtime that opened it.
    pub fn separate(&self) -> Self {
        let inner = &self.inner;
        Self {
            inner: Arc::new(Inner {
                pins: inner.pins.clone(),
                network: inner.network.clone(),
                addresses: inner.addresses.clone(),
                times: inner.times,
                meters: inner.meters.clone(),
                liveness: inner.liveness.clone(),
                are_watched: false,
                members: inner.members.clone(),
                moved: inner.moved.clone(),
                open: Mutex::default(),
            }),
        }
    }

    /// The connections to a peer: at the address that it has moved to, at the one in the membership in force, or else at
    /// that of `member`.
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
        let mut open = self.inner.open.lock();
        if let Some((dialled, links)) = open.get(&node)
            && *dialled == addresses
        {
            return Ok(links.clone());
        }
        let headers = IdentityHeaders::new(self.inner.pins.clone(), node);
        let (network, times) = (&self.inner.network, self.inner.times);
        let traffic = &self.inner.meters.of(node).traffic;
        let dialler = Dialler::new(network.clone(), addresses.clone(), times, traffic);
        let watched = self.inner.are_watched;
        let watched = watched.then(|| (self.inner.liveness.clone(), node));
        let client = |watched| {
            let channel = channel(dialler.clone(), times, WINDOWS, watched);
            PeerClient::with_interceptor(channel, headers.clone())
                .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
                .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
        };
        let links = PeerLinks {
            entries: client(None),
            control: client(watched),
            relay: Arc::new(InterceptedService::new(
                channel(dialler.clone(), times, RELAY_WINDOWS, None),
                headers,
            )),
            dialler,
        };
        open.insert(node, (addresses, links.clone()));
        Ok(links)
    }
}

/// A client that does not say who calls, for a member that has no id yet.
pub fn anonymous_client(
    network: Arc<dyn Network>,
    addresses: Vec<String>,
    times: LinkTimes,
) -> PeerClient<Channel> {
    let dialler = Dialler::new(network, addresses, times, &Arc::default());
    PeerClient::new(channel(dialler, times, WINDOWS, None))
}

/// Opens connections to one peer and counts their bytes.
#[derive(Clone)]
pub(in crate::raft) struct Dialler {
    network: Arc<dyn Network>,
    /// Every `host:port` at which the peer may answer.
    addresses: Arc<[String]>,
    /// The address to try first: the one after the last that answered. The connection there has
    /// ended, or it was a proxy without the peer behind it.
    next: Arc<AtomicUsize>,
    /// For each address.
    connect_timeout: Duration,
    traffic: Arc<Traffic>,
}

impl Dialler {
    fn new(
        network: Arc<dyn Network>,
        addresses: Vec<String>,
        times: LinkTimes,
        traffic: &Arc<Traffic>,
    ) -> Self {
        Self {
            network,
            addresses: addresses.into(),
            next: Arc::default(),
            connect_timeout: times.connect_timeout,
            traffic: traffic.clone(),
        }
    }

    pub(in crate::raft) async fn dial(&self) -> io::Result<Stream> {
        let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
        let addresses = self.addresses.iter().enumerate();
        let next = self.next.load(Ordering::Relaxed);
        for (at, address) in addresses.cycle().skip(next).take(self.addresses.len()) {
            let dialled = timeout(self.connect_timeout, self.network.connect(address)).await;
            match dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(stream) => {
                    self.next.store(at + 1, Ordering::Relaxed);
                    let traffic = ConnectionTraffic::of(self.traffic.clone());
                    return Ok(stream.counted(Arc::new(traffic)));
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

fn channel(
    dialler: Dialler,
    times: LinkTimes,
    windows: (u32, u32),
    peer: Option<(PeerLiveness, NodeId)>,
) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        let (dialler, peer) = (dialler.clone(), peer.clone());
        async move {
            let dialled = dialler.dial().await.map_err(NotConnected)?;
            Ok::<_, NotConnected>(TokioIo::new(watched(dialled, peer)))
        }
    });
    // The URI only fills the `:authority` header; the connector knows where to go.
    Endpoint::from_static("http://peer.quorate")
        .http2_keep_alive_interval(times.keep_alive_interval)
        .keep_alive_timeout(times.keep_alive_timeout)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(windows.0)
        .initial_connection_window_size(windows.1)
        .connect_with_connector_lazy(connector)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::network_memory::MemoryNetwork;

    #[tokio::test]
    async fn a_peer_is_dialled_at_all_its_addresses() {
        let network = MemoryNetwork::default();
        let times = LinkTimes::from_election_timeout(Duration::from_secs(1));
        let addresses = ["here:1", "there:1"].map(ToOwned::to_owned).to_vec();
        let dialler = Dialler::new(Arc::new(network.clone()), addresses, times, &Arc::default());
        assert!(dialler.dial().await.is_err());
        let mut there = network.listen("there:1").await.unwrap();
        let _first = dialler.dial().await.unwrap();
        there.accept().await.unwrap();
        // The next connection tries the other address first.
        let mut here = network.listen("here:1").await.unwrap();
        let _second = dialler.dial().await.unwrap();
        here.accept().await.unwrap();
    }
}
