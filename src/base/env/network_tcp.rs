//! TCP, and Unix sockets for `unix:` addresses. Nagle's algorithm is off at both ends, because it makes a put wait for
//! a delayed acknowledgment, and throughput falls more than tenfold.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of real sockets"
)]
#![allow(
    clippy::disallowed_types,
    reason = "env is the one home of real sockets"
)]

use super::connection_limit::connections_max;
use super::network::{BoxFuture, Listener, Network, Stream};
use super::network_dns::Dialed;
use super::race::first_success;
use super::{address_order, network_dns, network_unix};
use crate::env::tasks::spawn;
use rustix::net::{netdevice, sockopt};
use socket2::SockRef;
use std::io;
use std::net::{IpAddr, Ipv6Addr, Shutdown, SocketAddr, SocketAddrV6};
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

#[derive(Debug, Clone, Copy)]
pub struct Tcp;

impl Network for Tcp {
    fn listen_for_owner<'a>(
        &'a self,
        path: &'a std::path::Path,
    ) -> BoxFuture<'a, io::Result<Option<Box<dyn Listener>>>> {
        Box::pin(async { network_unix::listen_for_owner(path).await.map(Some) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            if let Some(path) = network_unix::path_of(address) {
                return network_unix::connect(path).await;
            }
            let stream = match literal(address)? {
                Some(numeric) => connect_any(vec![numeric]).await?,
                None => Box::pin(connect_by_name(address)).await?,
            };
            stream.set_nodelay(true)?;
            Ok(Stream::tcp(stream, address.to_owned()))
        })
    }

    fn allow_guess(&self, address: &str) {
        if network_unix::path_of(address).is_none()
            && matches!(literal(address), Ok(None))
            && let Ok((host, _)) = host_and_port(address)
        {
            spawn(network_dns::guess(host.to_owned()));
        }
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            if let Some(path) = network_unix::path_of(address) {
                return network_unix::listen(path).await;
            }
            // Bind only the first address. If its port is in use, falling back to the other family would hide the
            // conflict.
            let first = resolve(address).await?[0];
            let listener = bind(first).await?;
            let address = listener.local_addr()?.to_string();
            Ok(Box::new(Accept { listener, address }) as Box<dyn Listener>)
        })
    }
}

async fn connect_by_name(address: &str) -> io::Result<TcpStream> {
    let (host, port) = host_and_port(address)?;
    match network_dns::connect(host, |found| connect_any(with_port(found, port))).await? {
        Dialed::Current(stream) => Ok(stream),
        Dialed::LastKnown(stream) => {
            let (socket, reached) = (SockRef::from(&stream).try_clone()?, stream.peer_addr()?);
            let host = host.to_owned();
            // Close the connection if the lookup shows that the host no longer has this address. Otherwise it could
            // stay connected to the wrong machine.
            spawn(async move {
                let found = network_dns::addresses_of(&host).await;
                if found.is_ok_and(|it| !it.contains(&reached.ip())) {
                    socket.shutdown(Shutdown::Both).ok();
                }
            });
            Ok(stream)
        }
    }
}

async fn connect_any(mut addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    address_order::arrange(&mut addresses);
    // Try an IPv6 address second, however many IPv4 addresses there are.
    if let Some(at @ 2..) = addresses.iter().position(SocketAddr::is_ipv6) {
        addresses[1..=at].rotate_right(1);
    }
    let connect = async |address| Ok((reject_self(TcpStream::connect(address).await?)?, address));
    let (stream, address) = first_success(addresses.into_iter().map(connect).collect()).await?;
    address_order::reached(address);
    Ok(stream)
}

/// If nothing listens on a local port, a dial can get that same port for its own end, and so connect to itself. That would
/// keep the port's owner from starting.
fn reject_self(stream: TcpStream) -> io::Result<TcpStream> {
    if stream.peer_addr().ok() != Some(stream.local_addr()?) {
        return Ok(stream);
    }
    // A reset frees the port at once.
    sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
    Err(io::ErrorKind::ConnectionRefused.into())
}

/// As in Go, `0.0.0.0` and `[::]` both mean every address of both families. If IPv6 is unavailable,
/// the address is bound as it is.
async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip().is_unspecified() {
        match bind_both_families(address.port()) {
            Ok(listener) => return Ok(listener),
            Err(error) => tracing::info!(%address, %error, "cannot listen on both IPv4 and IPv6"),
        }
    }
    TcpListener::bind(address).await
}

fn bind_both_families(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    // The kernel lowers the backlog to `net.core.somaxconn`.
    socket.listen(u16::MAX.into())
}

/// The addresses of a `host:port`, at least one. IPv4 comes first, so that servers and clients agree
/// on what `localhost` means.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Some(numeric) = literal(address)? {
        return Ok(vec![numeric]);
    }
    let (host, port) = host_and_port(address)?;
    let found = Box::pin(network_dns::addresses_of(host)).await?;
    Ok(with_port(found, port))
}

/// The IP address in a URL's host, which can have brackets, and its IPv6 zone. `None` if the host is a name.
pub(crate) fn ip_and_zone(host: &str) -> Option<(IpAddr, Option<&str>)> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    match bare.split_once("%25").or_else(|| bare.split_once('%')) {
        Some((ip, zone)) => Some((IpAddr::V6(ip.parse().ok()?), Some(zone))),
        None => Some((bare.parse().ok()?, None)),
    }
}

/// The socket address in a `host:port` that needs no lookup.
fn literal(address: &str) -> io::Result<Option<SocketAddr>> {
    let (host, port) = host_and_port(address)?;
    let Some((IpAddr::V6(ip), Some(zone))) = ip_and_zone(host) else {
        return Ok(ip_and_zone(host).map(|(ip, _)| SocketAddr::new(ip, port)));
    };
    let index = zone.parse().or_else(|_| {
        let index = netdevice::name_to_index(TcpSocket::new_v6()?, zone);
        index.map_err(|error| io::Error::other(format!("network interface {zone}: {error}")))
    })?;
    Ok(Some(SocketAddrV6::new(ip, port, 0, index).into()))
}

fn host_and_port(address: &str) -> io::Result<(&str, u16)> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "expected host:port");
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    Ok((host, port.parse().map_err(|_| invalid())?))
}

fn with_port(mut found: Vec<IpAddr>, port: u16) -> Vec<SocketAddr> {
    found.sort_by_key(IpAddr::is_ipv6);
    Vec::from_iter(found.into_iter().map(|ip| SocketAddr::new(ip, port)))
}

/// A blocking [`resolve`], for checking flags. It uses its own thread because runtimes can't nest.
#[cfg(feature = "member")]
pub(crate) fn resolve_now(address: &str) -> io::Result<Vec<SocketAddr>> {
    let address = address.to_owned();
    let lookup = std::thread::Builder::new().spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(resolve(&address))
    })?;
    lookup
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The idle time before TCP keepalive probes start, and the interval between them (Go's default).
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long the kernel waits for a client that neither responds nor reads. Longer than a client is allowed to pause
/// while reading a backup.
const DEAD_AFTER: Duration = Duration::from_secs(360);

/// Enables TCP keepalive. HTTP/2 has its own pings, but they don't cover HTTP/1 or a connection that is closing.
fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    let milliseconds = u32::try_from(DEAD_AFTER.as_millis()).map_err(io::Error::other)?;
    Ok(sockopt::set_tcp_user_timeout(stream, milliseconds)?)
}

struct Accept {
    listener: TcpListener,
    address: String,
}

impl Listener for Accept {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let (stream, mut peer) = self.listener.accept().await?;
            // Logs, the audit log and fair shares should see 10.0.0.1, not ::ffff:10.0.0.1.
            peer.set_ip(peer.ip().to_canonical());
            stream.set_nodelay(true)?;
            enable_keepalive(&stream)?;
            Ok(Stream::tcp(stream, peer.to_string()))
        })
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }

    fn connections_max(&self) -> usize {
        connections_max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Disk;
    use crate::env::disk_real::RealDisk;
    use crate::env::threads::{RealThreads, Threads};
    use std::ops::Range;
    use std::sync::Arc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn addresses_with_brackets_or_a_zone_need_no_lookup() {
        let text = |address| literal(address).unwrap().map(|it| it.to_string());
        assert_eq!(text("[127.0.0.5]:1").unwrap(), "127.0.0.5:1");
        assert_eq!(text("[fe80::1%257]:1").unwrap(), "[fe80::1%7]:1");
        assert_eq!(text("[fe80::1%7]:1").unwrap(), "[fe80::1%7]:1");
        assert_eq!(text("db%25x:1"), None);
    }
    use tokio::time::timeout;

    #[tokio::test]
    async fn connection_to_itself_is_refused_and_frees_its_port() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let error = reject_self(socket.connect(address).await.unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        bind(address).await.unwrap();
    }

    /// Sends a file to a client that reads either all of it or nothing.
    async fn sent(bytes: &[u8], range: Range<u64>, reads: bool) -> io::Result<Vec<u8>> {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("file")).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        let file = Arc::from(file);
        let mut listener = Tcp.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address();
        let (near, far) = tokio::join!(Tcp.connect(&address), listener.accept());
        let (near, mut far) = (near.unwrap(), far.unwrap());
        let worker = RealThreads.worker("test").unwrap();
        let stall_timeout = Duration::from_millis(if reads { 10_000 } else { 50 });
        let sends = async {
            let mut near = near
                .send_file(&file, range, (&worker, stall_timeout))
                .await?;
            near.shutdown().await
        };
        let mut received = Vec::new();
        let reads = async {
            match reads {
                true => far.read_to_end(&mut received).await,
                false => Ok(0),
            }
        };
        tokio::try_join!(sends, reads)?;
        Ok(received)
    }

    #[tokio::test]
    async fn send_file_delivers_the_whole_range_or_fails() {
        // More than any socket buffer holds.
        let bytes: Vec<u8> = (0..8_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let length = bytes.len() as u64;
        let received = sent(&bytes, 7..length - 7, true).await.unwrap();
        assert!(received == bytes[7..bytes.len() - 7]);
        let short = sent(&bytes[..100], 0..101, true).await.unwrap_err();
        assert_eq!(short.kind(), io::ErrorKind::UnexpectedEof);
        let ignored = sent(&bytes, 0..length, false).await.unwrap_err();
        assert_eq!(ignored.kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn localhost_resolves_to_ipv4_first() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()
            .unwrap();
        runtime.block_on(async {
            let found = resolve("localhost:0").await.unwrap();
            assert!(found.is_sorted_by_key(SocketAddr::is_ipv6), "{found:?}");
            let listener = Tcp.listen("localhost:0").await.unwrap();
            let address: SocketAddr = listener.local_address().parse().unwrap();
            assert_eq!(address.ip(), found[0].ip());
        });
    }

    #[tokio::test]
    async fn only_a_caller_with_an_order_takes_turns_among_addresses() {
        let (mut listeners, mut all) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            all.push(listener.local_addr().unwrap());
            listeners.push(listener);
        }
        let dial = async || connect_any(all.clone()).await.unwrap().peer_addr().unwrap();
        let order = address_order::AddressOrder::default();
        for expected in [0, 1, 2, 0] {
            assert_eq!(order.apply(dial()).await, all[expected]);
            assert_eq!(dial().await, all[0]);
        }
        assert_eq!(order.machines(), 3);
    }

    #[tokio::test]
    async fn unresponsive_address_does_not_block_connecting_to_the_next_one() {
        // The kernel ignores new connections to a listener whose backlog is full.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = socket.listen(0).unwrap();
        let silent = full.local_addr().unwrap();
        let _queued = TcpStream::connect(silent).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        let stream = timeout(Duration::from_secs(60), connect_any(vec![silent, open])).await;
        assert_eq!(stream.unwrap().unwrap().peer_addr().unwrap(), open);
    }
}
