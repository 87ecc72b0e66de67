//! Lets a member call a peer that it cannot dial, over connections that the peer opens.
//!
//! ```text
//! A                                B, whose dials to A fail
//! │── Pulse: "I offer reversal" ──>│
//! │<───────── a ticket ────────────│
//! │── a new connection, ticket ───>│
//! │<── TLS handshake, and calls ───│
//! ```
//!
//! After the ticket, both ends act as if B had dialed. So B verifies A's server certificate against A's URL, and A
//! checks B like any caller. If several processes claim to be A, B keeps the offer of only one: the process that the
//! [locator](super::locator) admits.

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::canary::{Canary, planted};
use quorate_base::env::network::without_security;
use quorate_base::env::{Listener, Network, Stream};
use quorate_base::types::NodeId;
use quorate_proto::peer::PulseResponse;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};

/// The first bytes on a reversed connection. Its ticket follows.
pub(crate) const GREETING: [u8; 8] = *b"\0REVERS1";
/// The most connections that can be requested from one peer at a time.
pub(super) const ORDERS_MAX: usize = 32;

/// Attaches a stream to the runtime that calls it.
type Detached = Box<dyn FnOnce() -> io::Result<Stream> + Send>;

/// A connection that this member has opened for a peer, and must now serve.
pub struct Reversed {
    pub stream: Stream,
    /// Whether the peer begins with a TLS handshake.
    pub is_secure: bool,
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Reversal(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    offers: BTreeMap<NodeId, Offer>,
    tickets: u64,
    ordered: BTreeMap<u64, oneshot::Sender<Detached>>,
    port: Option<mpsc::Sender<Reversed>>,
}

struct Offer {
    host: Option<IpAddr>,
    process: u64,
    orders: mpsc::Sender<PulseResponse>,
    /// Each connection from this process has a weak reference, and fails once this is dropped.
    permit: Arc<()>,
}

impl Reversal {
    /// The connections that the peer port must serve besides those that it accepts.
    pub fn to_serve(&self) -> mpsc::Receiver<Reversed> {
        let (port, connections) = mpsc::channel(ORDERS_MAX);
        self.0.lock().port = Some(port);
        connections
    }

    pub(super) fn serve(&self, connection: Reversed) {
        if let Some(port) = &self.0.lock().port {
            // If this connection is dropped, the peer requests another.
            port.try_send(connection).ok();
        }
    }

    /// Records a peer's offer, which stands until the returned orders are dropped.
    ///
    /// Returns `None` if another process of the same member already has an offer. That process may only be paused or
    /// cut off, and a copy of its directory must not vote meanwhile. But a new process on the same host replaces the
    /// old offer, because after a power cut, that host's firewall can keep us from learning that the old connections
    /// are dead.
    pub(super) fn offered(
        &self,
        node: NodeId,
        process: u64,
        host: Option<IpAddr>,
    ) -> Option<mpsc::Receiver<PulseResponse>> {
        let (orders, ordered) = mpsc::channel(ORDERS_MAX);
        let offers = &mut self.0.lock().offers;
        if offers.get(&node).is_some_and(|it| {
            it.process != process && !it.orders.is_closed() && (host.is_none() || it.host != host)
        }) {
            return None;
        }
        let earlier = offers.remove(&node).filter(|it| it.process == process);
        let permit = earlier.map(|it| it.permit).unwrap_or_default();
        offers.insert(
            node,
            Offer {
                host,
                process,
                orders,
                permit,
            },
        );
        Some(ordered)
    }

    /// If a process other than `process` has made an offer as `node`, ends that offer and its connections.
    pub(super) fn admit_only(&self, node: NodeId, process: u64) {
        self.0
            .lock()
            .offers
            .retain(|peer, it| *peer != node || it.process == process);
    }

    /// The process that offers connections for this member.
    pub(super) fn offered_by(&self, node: NodeId) -> Option<u64> {
        let state = self.0.lock();
        let offer = state.offers.get(&node)?;
        (!offer.orders.is_closed()).then_some(offer.process)
    }

    /// The process at the other end of this member's reversed connections, if any are open.
    pub(super) fn connected_to(&self, node: NodeId) -> Option<u64> {
        let state = self.0.lock();
        let offer = state.offers.get(&node)?;
        (Arc::weak_count(&offer.permit) > 0).then_some(offer.process)
    }

    /// Hands a connection to the dialler that ordered it, if that still waits.
    pub(super) fn arrived(&self, ticket: u64, stream: Stream) {
        let waiting = self.0.lock().ordered.remove(&ticket);
        if let Some(waiting) = waiting
            && let Ok(detached) = stream.detach()
        {
            waiting.send(Box::new(detached)).ok();
        }
    }

    /// A network in which every address leads to this peer, through a reversed connection.
    pub(super) fn network(&self, node: NodeId, direct: Arc<dyn Network>) -> Arc<dyn Network> {
        Arc::new(ToPeer {
            reversal: self.clone(),
            node,
            direct,
        })
    }

    async fn order(&self, node: NodeId, is_secure: bool) -> Option<Stream> {
        let (arrival, arrived) = oneshot::channel();
        let (orders, process) = {
            let state = &mut *self.0.lock();
            let offer = state.offers.get(&node)?;
            state.tickets += 1;
            let ticket = offer.process.wrapping_add(state.tickets);
            offer
                .orders
                .try_send(PulseResponse { ticket, is_secure })
                .ok()?;
            state.ordered.retain(|_, it| !it.is_closed());
            state.ordered.insert(ticket, arrival);
            (offer.orders.clone(), offer.process)
        };
        let stream = tokio::select! {
            biased;
            attach = arrived => attach.ok()?().ok()?,
            () = orders.closed() => return None,
        };
        let state = self.0.lock();
        let offer = state.offers.get(&node).filter(|it| it.process == process)?;
        let (peer, permit) = (stream.peer().to_owned(), Arc::downgrade(&offer.permit));
        Some(Stream::new(Revocable { stream, permit }, peer))
    }
}

struct ToPeer {
    reversal: Reversal,
    node: NodeId,
    direct: Arc<dyn Network>,
}

impl Network for ToPeer {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let host = without_security(address);
            // Disable reversal for this planted bug, because reversal would hide it.
            if (host.is_some() && !self.direct.can_verify())
                || planted(Canary::UnreachableLeaderStays)
            {
                return Err(ErrorKind::Unsupported.into());
            }
            let stream = self.reversal.order(self.node, host.is_some()).await;
            let stream = stream.ok_or(ErrorKind::NotConnected)?;
            match host {
                Some(host) => self.direct.verify(stream, host).await,
                None => Ok(stream),
            }
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.direct.listen(address)
    }
}

struct Revocable {
    stream: Stream,
    permit: Weak<()>,
}

impl Revocable {
    fn stream(&mut self) -> io::Result<Pin<&mut Stream>> {
        match self.permit.strong_count() {
            0 => Err(io::Error::other("another process is this member now")),
            _ => Ok(Pin::new(&mut self.stream)),
        }
    }
}

impl AsyncRead for Revocable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Revocable {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::network_memory::MemoryNetwork;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test]
    async fn connection_ends_when_another_process_is_admitted() {
        let reversal = Reversal::default();
        let mut orders = reversal.offered(2, 70, None).unwrap();
        let (near, mut far) = duplex(8);
        let (stream, ()) = tokio::join!(reversal.order(2, false), async {
            let ticket = orders.recv().await.unwrap().ticket;
            reversal.arrived(ticket, Stream::new(near, String::new()));
        });
        let mut stream = stream.unwrap();
        far.write_all(b"ab").await.unwrap();
        let _renewed = reversal.offered(2, 70, None).unwrap();
        reversal.admit_only(2, 70);
        assert_eq!(stream.read_u8().await.unwrap(), b'a');
        assert_eq!(reversal.connected_to(2), Some(70));
        reversal.admit_only(2, 71);
        assert!(stream.read_u8().await.is_err());
        assert!(reversal.order(2, false).await.is_none());
    }

    #[test]
    fn standing_offer_is_replaced_only_from_the_same_host() {
        let reversal = Reversal::default();
        let offer = |process, host| reversal.offered(2, process, Some([10, 0, 0, host].into()));
        let _silent = offer(70, 1).unwrap();
        assert!(offer(71, 2).is_none());
        drop(offer(72, 1).unwrap());
        assert!(offer(71, 2).is_some(), "the last offer has ended");
    }

    #[tokio::test]
    async fn tls_address_is_not_reversed_if_no_certificate_can_be_verified() {
        let reversal = Reversal::default();
        let orders = reversal.offered(2, 70, None).unwrap();
        let network = reversal.network(2, Arc::new(MemoryNetwork::default()));
        assert!(network.connect("tls://peer:2380").await.is_err());
        assert!(orders.is_empty());
    }
}
