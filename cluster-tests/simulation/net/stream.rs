//! Connection endpoints, and a host's interface for connecting and listening.

use super::fabric::Fabric;
use quorate::env::network::BoxFuture;
use quorate::env::network_dns::{Dialed, SharedLookups};
use quorate::env::{Listener, Network, Stream};
use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::time::sleep;

/// One end of a connection.
#[derive(Debug)]
pub(super) struct End {
    fabric: Fabric,
    reads: u64,
    writes: u64,
    peer: String,
}

impl End {
    pub(super) fn new(fabric: Fabric, reads: u64, writes: u64, peer: String) -> Self {
        Self {
            fabric,
            reads,
            writes,
            peer,
        }
    }

    fn into_stream(self) -> Stream {
        let peer = self.peer.clone();
        Stream::new(self, peer)
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.fabric.close(self.writes, self.reads);
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.fabric.read(self.reads, buffer, context.waker());
        read.map_or(Poll::Pending, Poll::Ready)
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.fabric.write(self.writes, bytes, context.waker());
        written.map_or(Poll::Pending, Poll::Ready)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.fabric.finish(self.writes);
        Poll::Ready(Ok(()))
    }
}

/// A bound address.
#[derive(Debug)]
pub(super) struct Listening {
    fabric: Fabric,
    address: String,
}

impl Listening {
    pub(super) fn new(fabric: Fabric, address: String) -> Self {
        Self { fabric, address }
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.fabric.unlisten(&self.address);
    }
}

impl Listener for Listening {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(std::future::poll_fn(|context| {
            let end = self.fabric.accept(&self.address, context.waker());
            end.map_or(Poll::Pending, |end| Poll::Ready(end.map(End::into_stream)))
        }))
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}

/// The network as a host sees it.
#[derive(Clone)]
pub struct HostNetwork {
    fabric: Fabric,
    host: usize,
    /// Name lookups use the product's own code, so that members react to a slow name server as they do in production.
    lookups: Arc<OnceLock<SharedLookups>>,
}

impl HostNetwork {
    /// Host 0 runs the test harness. Each member's host has its node number.
    pub fn new(fabric: &Fabric, host: usize) -> Self {
        Self {
            fabric: fabric.clone(),
            host,
            lookups: Arc::default(),
        }
    }

    async fn dial(&self, to: usize, address: &str) -> io::Result<Stream> {
        let end = self.fabric.connect(self.host, to, address).await;
        let end = end.unwrap_or_else(|_| Err(io::ErrorKind::ConnectionAborted.into()));
        end.map(End::into_stream)
    }
}

/// The host of `10.0.0.N:port`.
fn host_of(address: &str) -> io::Result<usize> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let number = host.strip_prefix("10.0.0.").and_then(|n| n.parse().ok());
    number.ok_or_else(|| io::Error::other(format!("{address} is nowhere in the simulation")))
}

impl Network for HostNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let to = host_of(address)?;
            if self.host == 0 {
                return self.dial(to, address).await;
            }
            let delay = Duration::from_millis(self.fabric.lookup_ms(self.host, to));
            let lookup = async move {
                if !delay.is_zero() {
                    sleep(delay).await;
                }
                // The result is a placeholder. A simulated host never changes its address, so `dial` ignores it.
                Ok(vec![Ipv4Addr::UNSPECIFIED.into()])
            };
            let lookups = (self.lookups).get_or_init(|| SharedLookups::new(Handle::current()));
            let dialed = lookups.connect(address, lookup, |_| self.dial(to, address));
            let (Dialed::Current(stream) | Dialed::LastKnown(stream)) = dialed.await?;
            Ok(stream)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listening = self.fabric.listen(self.host, address)?;
            Ok(Box::new(listening) as Box<dyn Listener>)
        })
    }
}
