//! gRPC's round-robin balancer, as etcd's Go client uses it.
//!
//! It keeps a connection to every endpoint, and sends calls only over those on which the server has sent its SETTINGS.

use anyhow::{Context as _, Result};
use hyper_util::rt::TokioIo;
use lab_runs::workload::client::Members;
use parking_lot::Mutex;
use quorate::env::{Network, Stream};
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

// These three are gRPC's defaults.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(120);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(6);
/// How often the list of endpoints is compared with the cluster's members.
const SYNC_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Balancer {
    ready: watch::Sender<BTreeMap<usize, Channel>>,
    next: AtomicUsize,
    /// When the last dial began, for each member that isn't connected.
    dialed: Mutex<BTreeMap<usize, Instant>>,
}

impl Balancer {
    /// The next connected member. Waits while there is none, because etcd's client sets `WaitForReady`.
    pub(super) async fn pick(&self) -> (usize, Channel) {
        let mut changes = self.ready.subscribe();
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        loop {
            let picked = {
                let ready = changes.borrow_and_update();
                let picked = ready.iter().nth(turn % ready.len().max(1));
                picked.map(|(node, channel)| (*node, channel.clone()))
            };
            match picked {
                Some(picked) => return picked,
                // The sender is in `self`, so this cannot fail.
                None => changes.changed().await.unwrap_or_default(),
            }
        }
    }

    /// The members that aren't connected, and how long ago each was last dialed.
    pub(super) fn unconnected(&self) -> Vec<(usize, Duration)> {
        let dialed = self.dialed.lock();
        Vec::from_iter(dialed.iter().map(|(node, at)| (*node, at.elapsed())))
    }

    /// Keeps a connection to each member until it is dropped.
    pub(super) async fn run(self: Arc<Self>, network: Arc<dyn Network>, members: Members) {
        let mut tasks = JoinSet::new();
        let mut known: BTreeMap<usize, AbortHandle> = BTreeMap::new();
        loop {
            for (node, task) in known.extract_if(.., |node, _| members.url(*node).is_none()) {
                task.abort();
                self.ready.send_modify(|ready| drop(ready.remove(&node)));
            }
            for (node, url) in members.all() {
                let connect = || tasks.spawn(self.clone().keep(network.clone(), node, url));
                known.entry(node).or_insert_with(connect);
            }
            sleep(SYNC_INTERVAL).await;
        }
    }

    async fn keep(self: Arc<Self>, network: Arc<dyn Network>, node: usize, url: String) {
        let mut backoff = BACKOFF_MIN;
        loop {
            self.dialed.lock().insert(node, Instant::now());
            let connecting = timeout(CONNECT_TIMEOUT, connect(network.as_ref(), &url));
            let Ok(Ok((channel, mut state))) = connecting.await else {
                sleep(backoff).await;
                backoff = BACKOFF_MAX.min(backoff * 8 / 5);
                continue;
            };
            backoff = BACKOFF_MIN;
            self.dialed.lock().remove(&node);
            self.ready
                .send_modify(|ready| drop(ready.insert(node, channel)));
            drop(state.wait_for(|state| *state == State::Closed).await);
            self.ready.send_modify(|ready| drop(ready.remove(&node)));
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Connecting,
    Ready,
    Closed,
}

/// Returns a channel with exactly one connection, once the server has sent its first bytes.
async fn connect(network: &dyn Network, url: &str) -> Result<(Channel, watch::Receiver<State>)> {
    let (state, mut states) = watch::channel(State::Connecting);
    let stream = network.connect(url.trim_start_matches("http://")).await?;
    let socket = Mutex::new(Some(Socket {
        stream,
        state: state.clone(),
    }));
    let connector = service_fn(move |_: Uri| {
        let socket = socket.lock().take();
        if socket.is_none() {
            // tonic tries to reconnect after a GOAWAY. Close the channel instead, so that the balancer reconnects.
            state.send_replace(State::Closed);
        }
        let closed = || io::Error::from(io::ErrorKind::NotConnected);
        std::future::ready(socket.map(TokioIo::new).ok_or_else(closed))
    });
    let channel = Endpoint::from_shared(url.to_owned())?
        // Identify as gRPC for Go, because members choose their error responses based on the client's library.
        .user_agent("grpc-go/1.75.0")?
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .connect_with_connector(connector)
        .await?;
    let is_ready = *states.wait_for(|it| *it != State::Connecting).await? == State::Ready;
    is_ready
        .then_some((channel, states))
        .context("the member closed the connection")
}

/// A stream that reports when its first byte arrives and when it is dropped.
struct Socket {
    stream: Stream,
    state: watch::Sender<State>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.state.send_replace(State::Closed);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > before && *self.state.borrow() == State::Connecting {
            self.state.send_replace(State::Ready);
        }
        read
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
