//! An open HTTP/2 connection to a member, and how the client notices that the member has gone silent.
//!
//! A frozen process or a dead machine closes no connection. Pings would find that out too late, because etcd disconnects a client that
//! pings more often than every five seconds. So a caller that has heard nothing for a while makes a health check instead.

use super::admission::Observed;
use super::channel::Channel;
use super::error::is_from_member;
use http::uri::Authority;
use parking_lot::Mutex;
use quorate_base::env::ConnectionTraffic;
use quorate_base::env::network::without_security;
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_client::HealthClient;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::Status;

/// How long a connection may be quiet while a response is due.
const QUIET_CALL: Duration = Duration::from_millis(400);
/// How long a connection may be quiet while a watch waits. A live member's responses to progress requests arrive sooner.
const QUIET_WATCH: Duration = Duration::from_millis(2500);
const NO_RESPONSE: &str = "the member doesn't respond";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Call,
    /// A stream that never ends by itself.
    Stream,
}

pub(super) struct Link {
    pub(super) channel: Channel,
    pulse: Arc<Pulse>,
    /// A clone of [`Pulse::streams`], if this handle is for a stream.
    _stream: Option<Arc<()>>,
}

type OnSilence = Box<dyn Fn(&Link) + Send + Sync>;

struct Pulse {
    /// The member is silent if not one byte arrives for this long after a probe.
    probe_timeout: Duration,
    on_silence: OnSilence,
    /// Its clones count the open streams.
    streams: Arc<()>,
    traffic: Arc<ConnectionTraffic>,
    /// The bytes received, and when that number was first seen.
    heard: Mutex<(u64, Instant)>,
    is_probed: AtomicBool,
    is_silent: watch::Sender<bool>,
}

impl Link {
    /// `traffic` must count the bytes of `stream`.
    pub(super) async fn over(
        stream: Observed,
        address: &str,
        traffic: Arc<ConnectionTraffic>,
        probe_timeout: Duration,
        on_silence: OnSilence,
    ) -> io::Result<Self> {
        // The HTTP/2 authority for requests. A Unix socket has none, so use a placeholder.
        let place = without_security(address).unwrap_or(address);
        let authority = match place.starts_with("unix:") {
            true => "localhost",
            false => place,
        };
        let authority = authority.parse::<Authority>().map_err(io::Error::other)?;
        let channel = Channel::over(stream, authority).await;
        Ok(Self {
            channel: channel.map_err(io::Error::other)?,
            _stream: None,
            pulse: Arc::new(Pulse {
                probe_timeout,
                on_silence,
                streams: Arc::default(),
                traffic,
                heard: Mutex::new((0, Instant::now())),
                is_probed: AtomicBool::new(false),
                is_silent: watch::Sender::new(false),
            }),
        })
    }

    /// Returns another handle, unless the server's limit of concurrent streams leaves no room. Streams keep one place
    /// free, because calls and probes would otherwise wait behind them forever.
    pub(super) fn share(&self, purpose: Purpose) -> Option<Self> {
        let (streams, is_stream) = (self.streams(), purpose == Purpose::Stream);
        let has_room =
            streams == 0 || streams + usize::from(is_stream) < self.channel.streams_max();
        has_room.then(|| self.handle(purpose))
    }

    fn handle(&self, purpose: Purpose) -> Self {
        Self {
            channel: self.channel.clone(),
            pulse: self.pulse.clone(),
            _stream: (purpose == Purpose::Stream).then(|| self.pulse.streams.clone()),
        }
    }

    pub(super) fn streams(&self) -> usize {
        Arc::strong_count(&self.pulse.streams) - 1
    }

    /// Whether both are handles of one connection.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.pulse, &other.pulse)
    }

    /// Succeeds if the member responds, even with an error.
    pub(super) async fn probe(&self, limit: Duration) -> Result<(), String> {
        let mut health = HealthClient::new(self.channel.clone());
        match timeout(limit, health.check(HealthCheckRequest::default())).await {
            Ok(Err(status)) if !is_from_member(&status) => Err(cause(&status)),
            Ok(_) => Ok(()),
            Err(_) => Err(NO_RESPONSE.to_owned()),
        }
    }

    /// Run this beside a call. It returns if the member goes silent, with an error that looks like that of a lost
    /// connection.
    pub(super) async fn fails_call(&self) -> Status {
        sleep(QUIET_CALL).await;
        Box::pin(self.silence(QUIET_CALL)).await
    }

    /// Like [`Self::fails_call`], but for a watch, which can be idle. Canceling this future doesn't restart the wait.
    pub(super) async fn fails_watch(&self) -> Status {
        self.silence(QUIET_WATCH).await
    }

    async fn silence(&self, quiet_max: Duration) -> Status {
        let mut verdict = self.pulse.is_silent.subscribe();
        loop {
            let (now, mut due) = (Instant::now(), self.quiet_since() + quiet_max);
            if due <= now {
                due = now + quiet_max;
                if !self.pulse.is_probed.swap(true, Relaxed) {
                    tokio::spawn(self.handle(Purpose::Call).check());
                }
            }
            if timeout_at(due, verdict.wait_for(|it| *it)).await.is_ok() {
                let mut status = Status::unavailable(NO_RESPONSE);
                status.set_source(Arc::new(io::Error::from(io::ErrorKind::TimedOut)));
                return status;
            }
        }
    }

    fn quiet_since(&self) -> Instant {
        let (mut heard, bytes) = (self.pulse.heard.lock(), self.pulse.traffic.bytes_received());
        if heard.0 != bytes {
            *heard = (bytes, Instant::now());
        }
        heard.1
    }

    /// Probes the member, and declares it silent if nothing arrives. Any received bytes count, because on a slow link
    /// the probe's response can be queued behind a large response.
    async fn check(self) {
        let before = self.quiet_since();
        let due = Instant::now() + self.pulse.probe_timeout;
        let has_failed = self.probe(self.pulse.probe_timeout).await.is_err();
        if has_failed {
            // Wait for the full timeout even if the probe failed early. A member that is closing the connection rejects
            // the probe at once, but can still answer earlier calls.
            sleep_until(due).await;
        }
        if has_failed && self.quiet_since() == before {
            // `is_probed` stays set, because a silent link is never probed again.
            self.pulse.is_silent.send_replace(true);
            (self.pulse.on_silence)(&self);
        } else {
            self.quiet_since();
            self.pulse.is_probed.store(false, Relaxed);
        }
    }
}

/// Waits for `wanted`, unless `failure` comes first.
pub(super) async fn unless<T>(
    failure: impl Future<Output = Status>,
    wanted: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        biased;
        outcome = wanted => outcome,
        status = failure => Err(status),
    }
}

/// The innermost error. The outer ones only say "transport error".
pub(super) fn cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |it| (*it).source());
    let innermost = causes.last().unwrap_or(error);
    let status = innermost.downcast_ref::<Status>();
    status.map_or_else(|| innermost.to_string(), |it| it.message().to_owned())
}
