//! One link: a TCP proxy in front of a member's peer port.
//!
//! Every connection watches the two directed links between the dialing and the dialed member
//! ([`super::network_conditions`]), and behaves accordingly:
//!
//! * [`Cut::Drop`] discards everything in that direction, including the end of the stream. The sender sees a healthy
//!   connection to a silent peer, as on a real network that loses packets. A receiver's reset travels in the reverse
//!   direction, so if that is cut, the sender keeps writing without an error until the link heals.
//! * A connection that lost bytes is unusable, so it is reset when the direction heals. Real TCP would retransmit after
//!   a long backoff. A reset is quicker, and is the harder case for the product.
//! * A connection that is opened while either direction drops bytes or blocks new connections ([`Cut::NewOnly`]) is
//!   accepted but not forwarded, because a handshake needs both directions. It is reset when the link heals.
//! * [`Cut::Reset`] in either direction immediately resets both open and new connections.
//! * [`Cut::Closed`] drops both directions, but only for connections that were dialed in its direction.
//! * [`Cut::NewRefused`] in either direction resets new connections and leaves open ones alone.
//! * Latency, loss and rate limits delay bytes without reordering them ([`super::wire`]). The handshake is not delayed,
//!   because the proxy accepts immediately.

use super::diallers::{Dialler, Diallers};
use super::link_state::Cut;
use super::network_conditions::{NetworkConditions, View};
use super::pump::pump;
use anyhow::{Context, Result};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The members that dial a proxy.
#[derive(Clone, Debug)]
pub enum Source {
    /// Only this member knows the proxy's address.
    Node(usize),
    /// Any member.
    Any(Arc<Diallers>),
}

/// The member that a proxy forwards to.
#[derive(Clone, Debug)]
pub struct Target {
    pub node: usize,
    /// The member doesn't have to be listening yet.
    pub address: String,
}

/// A running proxy. Dropping it stops it and closes its connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    accept: JoinHandle<()>,
}

impl Proxy {
    /// Listens on `listen` (port 0 picks a free one), and forwards connections as the link state allows.
    pub async fn open(
        listen: &str,
        source: Source,
        target: Target,
        conditions: &Arc<NetworkConditions>,
    ) -> Result<Self> {
        let listener = TcpListener::bind(listen.parse::<SocketAddr>()?)
            .await
            .with_context(|| format!("cannot listen on {listen}"))?;
        let address = listener
            .local_addr()
            .context("cannot get the proxy's listen address")?;
        let accept = tokio::spawn(accept(listener, source, target, Arc::clone(conditions)));
        Ok(Self { address, accept })
    }

    /// The listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accept.abort();
    }
}

/// The accept loop. It owns the connections, so aborting it aborts them too.
async fn accept(
    listener: TcpListener,
    source: Source,
    target: Target,
    conditions: Arc<NetworkConditions>,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                // Ignore a failed accept, such as when file descriptors run out, and try again.
                if let Ok((dialler, _)) = accepted {
                    let (source, target, conditions) = (source.clone(), target.clone(), Arc::clone(&conditions));
                    connections.spawn(async move {
                        let from = match source.of(&dialler).await {
                            Dialler::Member(node) => node,
                            // The dialer has already closed its socket, so it can't be identified. A real network would
                            // still deliver what it sent, such as a small snapshot. If no link has a fault, the
                            // sender's identity doesn't matter, so forward the data.
                            Dialler::Finished if conditions.links().is_clear() => target.node,
                            Dialler::Finished | Dialler::Unknown => return reset(&dialler),
                        };
                        connection(dialler, &target.address, conditions.view(from, target.node)).await;
                    });
                }
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

impl Source {
    async fn of(&self, dialler: &TcpStream) -> Dialler {
        match self {
            Self::Node(node) => Dialler::Member(*node),
            Self::Any(diallers) => diallers.who(dialler).await,
        }
    }
}

/// The outcome of a TCP handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handshake {
    Passes,
    Hangs,
    Reset,
}

fn handshake(view: &View) -> Handshake {
    for link in [view.quality(), view.back()] {
        match link.cut {
            None => {}
            Some(Cut::Reset | Cut::NewRefused) => return Handshake::Reset,
            Some(Cut::Drop | Cut::Closed | Cut::NewOnly) => return Handshake::Hangs,
        }
    }
    Handshake::Passes
}

/// Forwards one connection. `view` is the direction from the dialer to the target.
async fn connection(dialler: TcpStream, target: &str, view: View) {
    match handshake(&view) {
        Handshake::Passes => {}
        Handshake::Hangs => return hang(dialler, view).await,
        Handshake::Reset => return reset(&dialler),
    }
    let dial = async { anyhow::Ok(TcpStream::connect(target.parse::<SocketAddr>()?).await?) };
    let Ok(Ok(dialled)) = timeout(CONNECT_TIMEOUT, dial).await else {
        return reset(&dialler);
    };
    // Nagle's algorithm in the proxy would look like latency in the product.
    if dialler
        .set_nodelay(true)
        .and_then(|()| dialled.set_nodelay(true))
        .is_err()
    {
        return;
    }
    let (mut dialler, mut dialled) = (dialler, dialled);
    let back = view.reversed();
    let outcome = {
        let (dialler_read, dialler_write) = dialler.split();
        let (dialled_read, dialled_write) = dialled.split();
        tokio::try_join!(
            pump(dialler_read, dialled_write, view),
            pump(dialled_read, dialler_write, back),
        )
    };
    if outcome.is_err() {
        reset(&dialler);
        reset(&dialled);
    }
}

/// Handles a connection that was opened during a partition: discards its data until the link heals, then resets it.
async fn hang(mut dialler: TcpStream, mut view: View) {
    let mut buffer = vec![0; 16 << 10];
    while handshake(&view) == Handshake::Hangs {
        tokio::select! {
            read = dialler.read(&mut buffer) => match read {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            },
            () = view.changed() => {}
        }
    }
    reset(&dialler);
}

/// Makes the peer see a reset instead of an orderly close when the stream is dropped.
fn reset(stream: &TcpStream) {
    // This fails only if the socket is already gone.
    drop(stream.set_zero_linger());
}

#[cfg(test)]
mod tests;
