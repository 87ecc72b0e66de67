//! A listener for TLS, or for both TLS and plaintext. The first byte identifies the protocol.
//!
//! Each new connection gets its own task, and is returned once its handshake completes, so connections never wait for
//! each other.

use super::server::ServerTls;
use crate::env::network::{BoxFuture, Handshake};
use crate::env::tasks::TaskSet;
use crate::env::{Listener, Stream};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until, timeout};

/// The handshake timeout, as in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent handshakes, further capped at a quarter of the connection limit. Other connections
/// wait in the kernel's backlog.
const HANDSHAKES_MAX: usize = 4096;
/// How often the certificate files are checked for changes, so that existing connections are reverified. Every new
/// connection also triggers a check.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The size of the first read, which usually holds the whole `ClientHello`.
const FIRST_BYTES: usize = 4096;
/// The first byte of a TLS connection. HTTP never starts with it.
const HANDSHAKE: u8 = 0x16;

pub struct SecureListener {
    listener: Box<dyn Listener>,
    tls: ServerTls,
    takes_plain: bool,
    handshakes: TaskSet<Option<Stream>>,
    handshakes_max: usize,
    next_reload: Instant,
}

impl SecureListener {
    /// `takes_plain` determines whether plaintext connections are accepted too.
    pub fn new(listener: Box<dyn Listener>, tls: ServerTls, takes_plain: bool) -> Self {
        let handshakes_max = (listener.connections_max() / 4).clamp(1, HANDSHAKES_MAX);
        Self {
            listener,
            tls,
            takes_plain,
            handshakes: TaskSet::new(),
            handshakes_max,
            next_reload: Instant::now() + RELOAD_INTERVAL,
        }
    }
}

impl Listener for SecureListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            loop {
                let has_capacity = self.handshakes.len() < self.handshakes_max;
                tokio::select! {
                    Some(done) = self.handshakes.join_next() => {
                        if let Ok(Some(stream)) = done {
                            return Ok(stream);
                        }
                    }
                    () = sleep_until(self.next_reload) => {
                        self.tls.reload();
                        self.next_reload = Instant::now() + RELOAD_INTERVAL;
                    }
                    accepted = self.listener.accept(), if has_capacity => {
                        let begun = begin(accepted?, self.tls.clone(), self.takes_plain);
                        self.handshakes.spawn(begun);
                    }
                }
            }
        })
    }

    fn handshake(&self) -> Option<Handshake> {
        let (tls, takes_plain) = (self.tls.clone(), self.takes_plain);
        Some(Arc::new(move |stream| {
            Box::pin(begin(stream, tls.clone(), takes_plain))
        }))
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
    let begun = timeout(HANDSHAKE_TIMEOUT, negotiate(stream, tls, takes_plain)).await;
    begun.unwrap_or_else(|_| {
        tracing::debug!(peer, "TLS handshake timed out");
        None
    })
}

async fn negotiate(mut stream: Stream, tls: ServerTls, takes_plain: bool) -> Option<Stream> {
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
