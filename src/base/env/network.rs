//! The network interface, and the stream type that all connections use.

use super::send_file::send_file;
use super::{ConnectionTraffic, DiskFile, Worker};
use bytes::Bytes;
use rustix::net::{SendFlags, send};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{self, Handle};
use tokio::time::timeout;

pub use futures_util::future::BoxFuture;

/// The chunk size for sending a file when `sendfile` can't be used.
const COPIED_BYTES: u64 = 256 << 10;
/// See [`Stream::limit_unsent_bytes`].
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// With its headers, this much data fits IPv6's minimum MTU of 1280 bytes.
const SMALL_PACKET_BYTES: usize = 1200;

/// The prefix of an address that uses TLS. Only wrappers around a [`Network`] understand it, not the code that opens
/// sockets. It includes the slashes because a host can be named `tls`.
const SECURE: &str = "tls://";

pub fn secure_address(address: &str) -> String {
    format!("{SECURE}{address}")
}

/// The address without its TLS prefix, or `None` if it has no such prefix.
pub fn without_security(address: &str) -> Option<&str> {
    address.strip_prefix(SECURE)
}

/// Opens and accepts connections. Addresses are `host:port`, or `unix:` and a path.
pub trait Network: Send + Sync + 'static {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>>;
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    /// Listens on a Unix socket that only this process's user and root can connect to. Returns `None` if this network
    /// has no file system.
    fn listen_for_owner<'a>(
        &'a self,
        _path: &'a Path,
    ) -> BoxFuture<'a, io::Result<Option<Box<dyn Listener>>>> {
        Box::pin(async { Ok(None) })
    }
    /// Runs the client's TLS handshake on a connection that the other end opened. Fails unless that end proves to be
    /// the host in `address`.
    fn verify<'a>(
        &'a self,
        _stream: Stream,
        _address: &'a str,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
    /// Announces that the caller will dial `address`, and will itself verify the other end's identity. The network can
    /// then dial a guessed IP address while the name lookup is still running.
    fn allow_guess(&self, _address: &str) {}
    /// Whether [`Self::verify`] can succeed.
    fn can_verify(&self) -> bool {
        false
    }
}

/// What a TLS listener does with each new connection. Returns `None` if it rejects the connection.
pub type Handshake = Arc<dyn Fn(Stream) -> BoxFuture<'static, Option<Stream>> + Send + Sync>;

pub trait Listener: Send {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>>;
    /// The bound address, with the actual port if port 0 was requested.
    fn local_address(&self) -> String;
    /// How many connections may be open at once.
    fn connections_max(&self) -> usize {
        usize::MAX
    }
    /// `None` without TLS.
    fn handshake(&self) -> Option<Handshake> {
        None
    }
}

pub trait ReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ReadWrite for T {}

/// The raw connection underneath a [`Session`].
pub type Wire<'a> = Pin<&'a mut dyn ReadWrite>;

/// A layer that transforms a stream's bytes, namely TLS. It holds no socket, so it can move between runtimes with its
/// stream.
pub trait Session: Send {
    fn poll_read(
        &mut self,
        wire: Wire<'_>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>>;
    /// Accepts as much as it can. Some of that can stay buffered until a flush.
    fn poll_write(
        &mut self,
        wire: Wire<'_>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>>;
    fn poll_flush(&mut self, wire: Wire<'_>, context: &mut Context<'_>) -> Poll<io::Result<()>>;
    fn poll_shutdown(&mut self, wire: Wire<'_>, context: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// See [`Stream::common_name`].
    fn common_name(&self) -> Option<&Arc<str>>;
}

/// The transport underneath a stream.
enum Carrier {
    /// A TCP socket, which supports `sendfile`.
    Socket(TcpStream),
    Other(Box<dyn ReadWrite>),
}

/// A transport that is being moved between runtimes.
enum Detached {
    Socket(std::net::TcpStream),
    /// Stays registered with the runtime that created it, even after the move.
    Other(Box<dyn ReadWrite>),
}

impl Detached {
    fn attach(self) -> io::Result<Carrier> {
        Ok(match self {
            Self::Socket(socket) => Carrier::Socket(TcpStream::from_std(socket)?),
            Self::Other(other) => Carrier::Other(other),
        })
    }
}

impl Carrier {
    /// Leaves an empty transport behind.
    fn detach(&mut self) -> io::Result<Detached> {
        Ok(
            match std::mem::replace(self, Self::Other(Box::new(tokio::io::empty()))) {
                Self::Socket(socket) => Detached::Socket(socket.into_std()?),
                Self::Other(other) => Detached::Other(other),
            },
        )
    }

    fn wire(&mut self) -> Wire<'_> {
        match self {
            Self::Socket(socket) => Pin::new(socket),
            Self::Other(other) => Pin::new(&mut **other),
        }
    }
}

/// A duplex byte stream: TCP, TLS and a simulated link are one type to the layers above.
pub struct Stream {
    carrier: Carrier,
    /// `None` for a plaintext stream.
    session: Option<Box<dyn Session>>,
    /// Bytes that were pushed back. Reads return them first.
    unread: Bytes,
    peer: String,
    /// The counters for this stream's bytes, if any.
    traffic: Option<Arc<ConnectionTraffic>>,
    /// The runtime that the socket is registered with. Only set if the stream moves to whichever runtime reads it.
    runtime: Option<runtime::Id>,
}

impl Stream {
    pub fn new(inner: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, peer: String) -> Self {
        Self::carried_by(Carrier::Other(Box::new(inner)), peer)
    }

    pub(crate) fn tcp(socket: TcpStream, peer: String) -> Self {
        Self::carried_by(Carrier::Socket(socket), peer)
    }

    fn carried_by(carrier: Carrier, peer: String) -> Self {
        Self {
            carrier,
            session: None,
            unread: Bytes::new(),
            peer,
            traffic: None,
            runtime: None,
        }
    }

    /// Passes all further bytes through this session.
    pub fn secured(mut self, session: Box<dyn Session>) -> Self {
        self.session = Some(session);
        self
    }

    /// Whether the stream is encrypted.
    pub fn is_secure(&self) -> bool {
        self.session.is_some()
    }

    /// The common name in the other end's verified certificate, if it counts as a user name (`--client-cert-auth`).
    pub fn common_name(&self) -> Option<&Arc<str>> {
        self.session.as_ref()?.common_name()
    }

    /// Counts all further bytes in `traffic`.
    pub fn counted(mut self, traffic: Arc<ConnectionTraffic>) -> Self {
        self.traffic = Some(traffic);
        self
    }

    /// Makes writes wait for the network, so that the number of bytes written shows an upload's progress. Otherwise the
    /// kernel accepts megabytes at once.
    ///
    /// This doesn't limit the bytes in flight, and does nothing if the kernel lacks the option.
    pub fn limit_unsent_bytes(&self) {
        if let Carrier::Socket(socket) = &self.carrier {
            let socket = socket2::SockRef::from(socket);
            socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX).ok();
        }
    }

    /// Writes all `bytes`. Over plain TCP, they travel in packets that also pass a link with a misconfigured MTU.
    pub(crate) async fn write_in_small_packets(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let (Carrier::Socket(socket), None) = (&self.carrier, &self.session) else {
            return self.write_all(bytes).await;
        };
        while let Some(piece) = bytes.chunks(SMALL_PACKET_BYTES).next() {
            // EOR keeps the kernel from merging this piece with the next one.
            let write = || Ok(send(socket, piece, SendFlags::EOR | SendFlags::NOSIGNAL)?);
            let sent = socket.async_io(Interest::WRITABLE, write).await?;
            self.count_sent(&Poll::Ready(Ok(sent)));
            bytes = &bytes[sent..];
        }
        Ok(())
    }

    /// Detaches the stream from its runtime. Returns a closure that attaches it to the runtime that calls the closure.
    pub fn detach(mut self) -> io::Result<impl FnOnce() -> io::Result<Self> + Send> {
        let carrier = self.carrier.detach()?;
        Ok(move || {
            self.carrier = carrier.attach()?;
            Ok(self)
        })
    }

    /// Makes the stream move to whichever runtime reads it. One task must do all its reading and writing.
    pub fn following_its_task(mut self) -> Self {
        self.runtime = Some(Handle::current().id());
        self
    }

    fn follow_task(&mut self, context: &Context<'_>) -> io::Result<()> {
        if let Some(runtime) = &mut self.runtime
            && std::mem::replace(runtime, Handle::current().id()) != *runtime
        {
            self.carrier = self.carrier.detach()?.attach()?;
            // Wake the task, because moving the socket dropped the waker of any pending write.
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Pushes back bytes that were read to detect the protocol, so that they are read again.
    pub fn unread(mut self, bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        self.unread = match self.unread.is_empty() {
            true => bytes,
            // Some bytes from an earlier push-back are still unread, so put these in front of them.
            false => [bytes, self.unread].concat().into(),
        };
        self
    }

    /// Sends part of a file and returns the stream. Over plain TCP, the kernel sends straight from the page cache,
    /// without a copy. Disk reads block `worker`.
    ///
    /// Fails with `UnexpectedEof` if the file is too short, and with `TimedOut` if the other end accepts nothing for longer
    /// than `stall_timeout`.
    pub async fn send_file(
        mut self,
        file: &Arc<dyn DiskFile>,
        mut range: Range<u64>,
        (worker, stall_timeout): (&Worker, Duration),
    ) -> io::Result<Self> {
        if self.session.is_none()
            && let Carrier::Socket(socket) = self.carrier
        {
            let sends = send_file(socket, file, range.clone(), (worker, stall_timeout));
            let (socket, left) = sends.await?;
            if let Some(traffic) = &self.traffic {
                traffic.sent(usize::try_from(left.start - range.start).unwrap_or(usize::MAX));
            }
            self.carrier = Carrier::Socket(socket);
            range = left;
        }
        while !range.is_empty() {
            let end = range.end.min(range.start + COPIED_BYTES);
            let bytes = usize::try_from(end - range.start).map_err(io::Error::other)?;
            let file = file.clone();
            let read = worker.run(move || file.read_vec_at(bytes, range.start));
            timeout(stall_timeout, self.write_all(&read.await??)).await??;
            range.start = end;
        }
        Ok(self)
    }

    fn count_sent(&self, sent: &Poll<io::Result<usize>>) {
        if let (Some(traffic), Poll::Ready(Ok(bytes))) = (&self.traffic, sent) {
            traffic.sent(*bytes);
        }
    }

    /// The remote address, for logs.
    pub fn peer(&self) -> &str {
        &self.peer
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let count = self.unread.len().min(buffer.remaining());
            buffer.put_slice(&self.unread.split_to(count));
            return Poll::Ready(Ok(()));
        }
        self.follow_task(context)?;
        let before = buffer.filled().len();
        let this = &mut *self;
        let wire = this.carrier.wire();
        ready!(match &mut this.session {
            None => wire.poll_read(context, buffer),
            Some(session) => session.poll_read(wire, context, buffer),
        })?;
        if let Some(traffic) = &self.traffic {
            traffic.received(buffer.filled().len().saturating_sub(before));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let wire = this.carrier.wire();
        let sent = match &mut this.session {
            None => wire.poll_write(context, bytes),
            Some(session) => session.poll_write(wire, context, &[IoSlice::new(bytes)]),
        };
        self.count_sent(&sent);
        sent
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let wire = this.carrier.wire();
        match &mut this.session {
            None => wire.poll_flush(context),
            Some(session) => session.poll_flush(wire, context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let wire = this.carrier.wire();
        match &mut this.session {
            None => wire.poll_shutdown(context),
            Some(session) => session.poll_shutdown(wire, context),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let wire = this.carrier.wire();
        let sent = match &mut this.session {
            None => wire.poll_write_vectored(context, slices),
            Some(session) => session.poll_write(wire, context, slices),
        };
        self.count_sent(&sent);
        sent
    }

    fn is_write_vectored(&self) -> bool {
        match &self.carrier {
            _ if self.session.is_some() => true,
            Carrier::Socket(socket) => socket.is_write_vectored(),
            Carrier::Other(other) => other.is_write_vectored(),
        }
    }
}

#[cfg(feature = "member")]
impl hyper_util::client::legacy::connect::Connection for Stream {
    fn connected(&self) -> hyper_util::client::legacy::connect::Connected {
        hyper_util::client::legacy::connect::Connected::new()
    }
}

#[cfg(feature = "member")]
impl tonic::transport::server::Connected for Stream {
    /// The connection's byte counters. A service can assign them to a peer once it has identified the caller.
    type ConnectInfo = Option<Arc<ConnectionTraffic>>;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.traffic.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn bytes_pushed_back_twice_are_read_in_order() {
        let (mut far, near) = tokio::io::duplex(64);
        far.write_all(b"abcdefgh").await.unwrap();
        drop(far);
        let mut stream = Stream::new(near, "test".to_owned());
        let mut seen = [0; 6];
        stream.read_exact(&mut seen).await.unwrap();
        stream = stream.unread(seen.to_vec());
        let mut first = [0; 2];
        stream.read_exact(&mut first).await.unwrap();
        let mut all = String::new();
        let mut stream = stream.unread(first.to_vec());
        stream.read_to_string(&mut all).await.unwrap();
        assert_eq!(all, "abcdefgh");
    }
}
