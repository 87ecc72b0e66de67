//! Closes a connection to a peer when data stops arriving on it.
//!
//! HTTP/2's keep-alive timeout can't tell a dead link from a slow one, because its ping waits behind everything that
//! was sent before it. So any byte counts as a sign of life here, except for the peer's own pings. An idle connection
//! receives ping responses, and one that is busy sending receives [pulses](super::pulse).

use super::link_health::{LinkHealth, LinkState};
use super::link_times::LinkTimes;
use super::meters::PeerMeter;
use crate::stopwatch::LATENESS_MAX;
use crate::ticker::Ticker;
use quorate_base::mark::reached;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// How much longer a connection stays open if its peer may only be paused, which means that it is silent on all
/// connections. This is one request timeout.
const PAUSE_GRACE: Duration = Duration::from_secs(5);
/// The checks of healthy connections share ticks of this period.
const TICK: Duration = Duration::from_millis(100);

/// Whether these bytes are only an HTTP/2 ping that the peer sent by itself. It does that when it receives nothing, so
/// the ping doesn't show that our calls arrive.
fn is_ping(bytes: &[u8]) -> bool {
    // The length, the type, no ACK flag, stream 0, and the payload.
    matches!(bytes, [0, 0, 8, 6, 0, 0, 0, 0, 0, payload @ ..] if payload.len() == 8)
}

pub(super) struct Watchdog<S> {
    stream: S,
    times: LinkTimes,
    ticker: Ticker,
    meter: Arc<PeerMeter>,
    health: Arc<LinkHealth>,
    /// Whether `PAUSE_GRACE` applies even when no forwarded batch is in flight. It is set for the connection that
    /// relays clients' writes.
    ///
    /// Closing that connection would leave their outcome unknown, whereas a paused peer can still respond to them when
    /// it resumes.
    waits_for_paused_peer: bool,
    /// The bytes from the peer on all connections at the last check, and for how many checks in a row they have grown.
    peer_traffic: (u64, u32),
    /// Whether the peer counts as gone if it closes this connection. A local timeout never marks the peer as gone.
    is_main: bool,
    last_read: Instant,
    /// Schedules the next check. Reads don't reset it, because they are far more frequent than checks.
    timer: Pin<Box<Sleep>>,
}

impl<S> Watchdog<S> {
    pub(super) fn new(
        stream: S,
        times: LinkTimes,
        ticker: Ticker,
        meter: Arc<PeerMeter>,
        health: Arc<LinkHealth>,
        waits_for_paused_peer: bool,
        is_main: bool,
    ) -> Self {
        Self {
            stream,
            times,
            ticker,
            meter,
            health,
            waits_for_paused_peer,
            is_main,
            peer_traffic: (0, 0),
            last_read: Instant::now(),
            timer: Box::pin(sleep(times.keep_alive_interval)),
        }
    }

    fn closed_by_peer(&mut self) {
        self.health.set(LinkState::Down);
        if std::mem::take(&mut self.is_main) {
            self.meter.state.lock().hung_up();
        }
    }

    /// A write can be the first to meet a reset. The connection is then dropped without another read.
    fn note_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(written, Poll::Ready(Err(_))) {
            self.closed_by_peer();
        }
        written
    }

    fn poll_silence(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            ready!(self.timer.as_mut().poll(context));
            let now = Instant::now();
            if now - self.timer.deadline() > 2 * LATENESS_MAX {
                // This process was paused, so it sent no ping that the peer could have answered.
                self.last_read = now;
            }
            let (suspect, dead) = self.times.silence_limits(self.meter.round_trip());
            let silence = now - self.last_read;
            let received = self.meter.traffic.received();
            let (before, checks) = self.peer_traffic;
            let has_grown = silence >= dead && received > before;
            self.peer_traffic = (received, if has_grown { checks + 1 } else { 0 });
            // When a paused peer resumes, all its connections receive data at about the same time. A single check could
            // see data on another connection just before this one gets any, so two checks must see traffic.
            let may_wake = (self.waits_for_paused_peer || self.health.batches.value() > 0)
                && self.peer_traffic.1 < 2
                && silence < dead + PAUSE_GRACE;
            if silence >= dead && !may_wake {
                self.health.set(LinkState::Down);
                reached("silent-connection-closed");
                let reason = format!("nothing received for {silence:.1?}");
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, reason));
            }
            if silence >= suspect {
                self.health.set(LinkState::Silent);
            }
            let mut limits = [suspect, dead].into_iter();
            let next = limits.find(|limit| *limit > silence);
            let next = next.unwrap_or(silence + self.times.keep_alive_interval / 2);
            // One slow round trip raises the limits only briefly, so check again soon in case they have dropped.
            let next = next.min(silence + self.times.keep_alive_interval * 2);
            let due = self.last_read + next;
            // Check early, on a shared tick. If that check finds no new data, it is repeated at the exact due time.
            let early = self.ticker.round_down(due, TICK);
            let is_early = silence < suspect && early > now;
            self.timer
                .as_mut()
                .reset(if is_early { early } else { due });
        }
    }
}

impl<S> Drop for Watchdog<S> {
    fn drop(&mut self) {
        self.health.closed();
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watchdog<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(context, buffer) else {
            return self.poll_silence(context).map(Err);
        };
        if is_ping(&buffer.filled()[before..]) {
            return Poll::Ready(read);
        }
        if buffer.filled().len() > before {
            self.last_read = Instant::now();
            self.health.set(LinkState::Working);
        } else if read.is_err() || buffer.remaining() > 0 {
            self.closed_by_peer();
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watchdog<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note_write(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.note_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::meters::PeerTable;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
    use tokio::time::{advance, timeout};

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[tokio::test]
    async fn peer_has_hung_up_whether_a_read_or_a_write_notices_it() {
        for writes in [false, true] {
            let (mut near, far) = connection();
            near.is_main = true;
            drop(far);
            match writes {
                true => assert!(near.write_all(b"call").await.is_err()),
                false => assert!(near.read_u8().await.is_err()),
            }
            near.meter.state.lock().refused();
            assert!(near.meter.state.lock().is_gone(), "writes: {writes}");
        }
    }

    fn connection() -> (Watchdog<DuplexStream>, DuplexStream) {
        let (near, far) = tokio::io::duplex(64);
        let times = LinkTimes::from_election_timeout(ms(300));
        let meter = PeerTable::default().of(2);
        (
            Watchdog::new(
                near,
                times,
                Ticker::start(),
                meter,
                Arc::default(),
                false,
                false,
            ),
            far,
        )
    }

    async fn stays_open(near: &mut Watchdog<DuplexStream>, period: Duration) -> bool {
        timeout(period, near.read_u8()).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn connection_stays_open_only_while_bytes_keep_arriving() {
        let (mut near, mut far) = connection();
        for _ in 0..20 {
            assert!(stays_open(&mut near, ms(1200)).await);
            far.write_u8(0).await.unwrap();
            near.read_u8().await.unwrap();
            assert_eq!(near.health.get(), LinkState::Working);
        }
        assert!(stays_open(&mut near, ms(1200)).await);
        assert_eq!(near.health.get(), LinkState::Silent);
        assert!(!stays_open(&mut near, ms(500)).await);
        assert_eq!(near.health.get(), LinkState::Down);
    }

    #[tokio::test(start_paused = true)]
    async fn the_response_to_a_ping_is_a_sign_of_life_but_the_peers_own_ping_is_not() {
        for (flags, state) in [(1, LinkState::Working), (0, LinkState::Silent)] {
            let (mut near, mut far) = connection();
            assert!(stays_open(&mut near, ms(1200)).await);
            let frame = [&[0, 0, 8, 6, flags, 0, 0, 0, 0], &b"12345678"[..]].concat();
            far.write_all(&frame).await.unwrap();
            assert_eq!(near.read(&mut [0; 64]).await.unwrap(), frame.len());
            assert_eq!(near.health.get(), state);
            assert_eq!(stays_open(&mut near, ms(500)).await, flags == 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_that_the_peer_closes_counts_as_a_disconnect() {
        let peers = PeerTable::default();
        peers.of(2).state.lock().answered(Instant::now());
        let (mut timed_out, _far) = connection();
        (timed_out.meter, timed_out.is_main) = (peers.of(2), true);
        assert!(!stays_open(&mut timed_out, ms(2000)).await);
        drop(timed_out);
        assert!(peers.connected_for(2).is_some());
        let (mut closed, far) = connection();
        (closed.meter, closed.is_main) = (peers.of(2), true);
        drop(far);
        assert!(!stays_open(&mut closed, ms(1)).await);
        assert_eq!(peers.connected_for(2), None);
    }

    #[tokio::test(start_paused = true)]
    async fn watchdog_waits_longer_for_a_peer_with_a_long_round_trip() {
        let (mut near, _far) = connection();
        (0..4).for_each(|_| {
            near.meter
                .state
                .lock()
                .measured(ms(400), None, Instant::now());
        });
        assert!(stays_open(&mut near, ms(5000)).await);
        assert!(!stays_open(&mut near, ms(1000)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn grace_period_applies_only_while_the_peer_is_silent_on_all_connections() {
        let (mut near, _far) = connection();
        near.waits_for_paused_peer = true;
        assert!(stays_open(&mut near, ms(4050)).await);
        let other = quorate_base::env::ConnectionTraffic::of(near.meter.traffic.clone());
        other.received(100);
        assert!(stays_open(&mut near, ms(300)).await);
        other.received(100);
        assert!(!stays_open(&mut near, ms(300)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_member_keeps_its_connections() {
        let (mut near, _far) = connection();
        advance(ms(60_000)).await;
        assert!(stays_open(&mut near, ms(800)).await);
        assert_eq!(near.health.get(), LinkState::Working);
    }
}
