//! A port with TLS, or with both: the first byte decides.
//!
//! Whoever connects gets a task, and is handed on when both ends agree; nobody waits for another.

use super::server::ServerTls;
use crate::env::network::BoxFuture;
use crate::env::{Listener, Stream};
use std::io;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// How long it may take to agree, as in etcd.
const PATIENCE: Duration = Duration::from_secs(10);
/// So many may be about it at a time, and no more than a quarter of those that may be connected; the others wait in the
/// kernel.
const HANDSHAKES_MAX: usize = 4096;
/// New connections look at the files themselves. For the others somebody does it so often.
const LOOKS: Duration = Duration::from_secs(10);
/// Read first: a client's whole greeting, as a rule.
const FIRST_BYTES: usize = 4096;
/// How TLS begins. HTTP never does.
const HANDSHAKE: u8 = 0x16;

pub struct SecureListener {
    listener: Box<dyn Listener>,
    tls: ServerTls,
    takes_plain: bool,
    handshakes: JoinSet<Option<Stream>>,
    handshakes_max: usize,
    next_look: Instant,
}

impl SecureListener {
    /// `takes_plain`: whether who speaks no TLS is served too.
    pub fn new(listener: Box<dyn Listener>, tls: ServerTls, takes_plain: bool) -> Self {
        let handshakes_max = (listener.connections_max() / 4).clamp(1, HANDSHAKES_MAX);
        Self {
            listener,
            tls,
            takes_plain,
            handshakes: JoinSet::new(),
            handshakes_max,
            next_look: Instant::now() + LOOKS,
        }
    }
}

impl Listener for SecureListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            loop {
                let has_room = self.handshakes.len() < self.handshakes_max;
                tokio::select! {
                    Some(done) = self.handshakes.join_next() => {
                        if let Ok(Some(stream)) = done {
                            return Ok(stream);
                        }
                    }
                    () = sleep_until(self.next_look) => {
                        self.tls.look();
                        self.next_look = Instant::now() + LOOKS;
                    }
                    accepted = self.listener.accept(), if has_room => {
                        let begun = begin(accepted?, self.tls.clone(), self.takes_plain);
                        self.handshakes.spawn(begun);
                    }
                }
            }
        })
    }

    fn local_address(&self) -> String {
        self.listener.local_address()
    }

    fn connections_max(&self) -> usize {
        let connections = self.listener.connections_max();
        connections.saturating_sub(self.handshakes_max).max(1)
    }
}

async fn begin(stream: Stream, tls: ServerTls, takes_plain: bool) -> Option<Stream> {
    let peer = stream.peer().to_owned();
    let begun = timeout(PATIENCE, agree(stream, tls, takes_plain)).await;
    begun.unwrap_or_else(|_| {
        tracing::debug!(peer, "TLS handshake timed out");
        None
    })
}

async fn agree(mut stream: Stream, tls: ServerTls, takes_plain: bool) -> Option<Stream> {
    let mut first = Vec::with_capacity(FIRST_BYTES);
    stream
        .read_buf(&mut first)
        .await
        .ok()
        .filter(|read| *read > 0)?;
    if first.first() == Some(&HANDSHAKE) {
        return tls.accept(stream, first).await;
    }
    if takes_plain {
        return Some(stream.unread(first));
    }
    tls.refuse_plain(&stream);
    None
}
