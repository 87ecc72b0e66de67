//! An in-memory network that can partition members from their peers.
//!
//! Clients can still reach a partitioned member, unless their connections are closed separately with `sever_clients`.
//! Closing them avoids a deadlock: a stopping member waits for its clients, but clients on the test's thread can't run
//! while the test waits for the member.

use futures_util::future::{FusedFuture, FutureExt};
use parking_lot::Mutex;
use quorate::env::network::{BoxFuture, Listener, Network, Stream};
use quorate::env::network_memory::MemoryNetwork;
use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{
    AsyncRead, AsyncWrite, Join, ReadBuf, ReadHalf, WriteHalf, copy_bidirectional, duplex, join,
    split,
};
use tokio::sync::watch;

const PIPE_BYTES: usize = 1 << 20;

/// Connections by who opens and who accepts them. `None` stands for any member.
type Dials = (Option<usize>, Option<usize>);

/// One direction of the connections that the first member has opened to the second.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Flow {
    LargeRequests(usize, usize),
    Responses(usize, usize),
}

/// The current network partitions. All clones share the same state.
#[derive(Clone, Default)]
pub struct Cuts {
    blocked: Arc<watch::Sender<BTreeSet<Dials>>>,
    /// The members whose client connections are severed.
    severed: Arc<watch::Sender<BTreeSet<usize>>>,
    /// The links whose next new connection fails, as `(from, to)`.
    failing: Arc<Mutex<BTreeSet<(usize, usize)>>>,
    held: Arc<watch::Sender<BTreeSet<Flow>>>,
    refuses_dials: Arc<Mutex<bool>>,
}

impl Cuts {
    /// Partitions a member: closes its connections to and from all other members, and refuses new ones.
    pub fn cut_off(&self, member: usize) {
        self.block([(Some(member), None), (None, Some(member))]);
    }

    pub fn cut_link(&self, one: usize, other: usize) {
        self.block([(Some(one), Some(other)), (Some(other), Some(one))]);
    }

    /// Closes and refuses the connections that other members open to this one.
    pub fn close_port(&self, member: usize) {
        self.block([(None, Some(member))]);
    }

    pub fn block(&self, dials: impl IntoIterator<Item = Dials>) {
        self.blocked.send_modify(|blocked| blocked.extend(dials));
    }

    /// Makes the next attempt to connect from one member to another fail. Open connections keep working.
    pub fn fail_next_dial(&self, from: usize, to: usize) {
        self.failing.lock().insert((from, to));
    }

    /// Makes every new connection between members fail for good. Open connections keep working.
    pub fn refuse_dials(&self) {
        *self.refuses_dials.lock() = true;
    }

    /// Holds back what `to` sends on the connections that `from` has opened, without closing them.
    pub fn hold_responses(&self, from: usize, to: usize) {
        self.held.send_modify(|held| {
            held.insert(Flow::Responses(from, to));
        });
    }

    /// Stalls each connection that `from` has opened to `to`, once it carries a large request. Heartbeats still arrive.
    pub fn hold_large_requests(&self, from: usize, to: usize) {
        self.held.send_modify(|held| {
            held.insert(Flow::LargeRequests(from, to));
        });
    }

    /// Makes reads from `stream` wait while `flow` is held.
    fn holdable<S: AsyncRead + AsyncWrite>(
        &self,
        stream: S,
        flow: Flow,
    ) -> Join<Holdable<S>, WriteHalf<S>> {
        let (inner, writer) = split(stream);
        let reader = Holdable {
            inner,
            flow,
            held: self.held.subscribe(),
            release: None,
            is_in_large_message: false,
        };
        join(reader, writer)
    }

    pub fn heal(&self) {
        self.held.send_replace(BTreeSet::new());
        self.blocked.send_replace(BTreeSet::new());
    }

    /// Makes the member see all its clients disconnect. They can still read what it has already sent.
    pub fn sever_clients(&self, member: usize) {
        self.severed.send_modify(|severed| {
            severed.insert(member);
        });
    }

    /// Lets clients connect to the member again.
    pub fn admit_clients(&self, member: usize) {
        self.severed.send_modify(|severed| {
            severed.remove(&member);
        });
    }
}

/// One member's view of the network.
pub struct CutNetwork {
    pub member: usize,
    pub cuts: Cuts,
    pub inner: MemoryNetwork,
}

/// The number of the member that has this peer address, or `None` for any other address.
fn peer(address: &str) -> Option<usize> {
    let number = address.strip_prefix("peer-")?.split(':').next()?;
    number.parse().ok()
}

impl Network for CutNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let Some(other) = peer(address) else {
            return self.inner.connect(address);
        };
        Box::pin(async move {
            let (from, to) = (Some(self.member), Some(other));
            let ends = [(from, None), (None, to), (from, to)];
            let is_cut =
                move |blocked: &BTreeSet<Dials>| ends.iter().any(|end| blocked.contains(end));
            let mut blocked = self.cuts.blocked.subscribe();
            if is_cut(&blocked.borrow_and_update()) || *self.cuts.refuses_dials.lock() {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            if self.cuts.failing.lock().remove(&(self.member, other)) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let far = self.inner.connect(address).await?;
            let (near, middle) = duplex(PIPE_BYTES);
            let cuts = &self.cuts;
            let mut far = cuts.holdable(far, Flow::Responses(self.member, other));
            let mut middle = cuts.holdable(middle, Flow::LargeRequests(self.member, other));
            tokio::spawn(async move {
                tokio::select! {
                    // Check for a partition first. Otherwise one more request, and even its response, could get through
                    // after `cut_off` has returned.
                    biased;
                    _ = blocked.wait_for(is_cut) => {}
                    _ = copy_bidirectional(&mut middle, &mut far) => {}
                }
            });
            Ok(Stream::new(near, address.to_owned()))
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        if peer(address).is_some() {
            return self.inner.listen(address);
        }
        Box::pin(async move {
            Ok(Box::new(ClientListener {
                inner: self.inner.listen(address).await?,
                member: self.member,
                severed: self.cuts.severed.subscribe(),
            }) as Box<dyn Listener>)
        })
    }
}

struct Holdable<S> {
    inner: ReadHalf<S>,
    flow: Flow,
    is_in_large_message: bool,
    held: watch::Receiver<BTreeSet<Flow>>,
    release: Option<BoxFuture<'static, ()>>,
}

impl<S: AsyncRead> AsyncRead for Holdable<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let is_affected = self.is_in_large_message || matches!(self.flow, Flow::Responses(..));
        if is_affected && self.held.borrow().contains(&self.flow) {
            let (mut held, flow) = (self.held.clone(), self.flow);
            let release = async move { drop(held.wait_for(|it| !it.contains(&flow)).await) };
            let release = self.release.get_or_insert_with(|| Box::pin(release));
            ready!(release.as_mut().poll(context));
        }
        self.release = None;
        let read = Pin::new(&mut self.inner).poll_read(context, buffer);
        self.is_in_large_message = buffer.remaining() == 0;
        read
    }
}

/// A client listener whose connections can be severed.
struct ClientListener {
    inner: Box<dyn Listener>,
    member: usize,
    severed: watch::Receiver<BTreeSet<usize>>,
}

impl Listener for ClientListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let inner = self.inner.accept().await?;
            let (peer, member) = (inner.peer().to_owned(), self.member);
            let mut severed = self.severed.clone();
            let end = async move {
                // If the sender was dropped, the connection is never severed.
                if severed.wait_for(|all| all.contains(&member)).await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let stream = Severable {
                inner,
                end: Box::pin(end.fuse()),
            };
            Ok(Stream::new(stream, peer))
        })
    }

    fn local_address(&self) -> String {
        self.inner.local_address()
    }

    fn connections_max(&self) -> usize {
        self.inner.connections_max()
    }
}

/// The member's end of a client's connection.
struct Severable<End> {
    inner: Stream,
    end: Pin<Box<End>>,
}

impl<End: FusedFuture<Output = ()>> AsyncRead for Severable<End> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.inner).poll_read(context, buffer);
        if read.is_ready() {
            return read;
        }
        // Returning without data signals the end of the stream.
        if self.end.is_terminated() || self.end.as_mut().poll(context).is_ready() {
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }
}

impl<End> AsyncWrite for Severable<End> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
