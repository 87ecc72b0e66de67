//! Closes a connection to a peer when data stops arriving on it.
//!
//! HTTP/2's keep-alive can't tell a dead link from a slow one, because its ping waits behind everything that was sent
//! before it. It also pings an unused connection as often as a busy one. So the watchdog sends its own pings, and any
//! byte counts as a sign of life, except for the peer's pings. A connection that is busy sending receives
//! [pulses](super::pulse).
//!
//! | a silent connection | is pinged after |
//! |---|---|
//! | that is in use | the keep-alive interval |
//! | that is unused | ten seconds |
//! | that is unused, while heartbeats or another connection to its peer falter | the keep-alive interval |

use super::link_health::{LinkHealth, LinkState};
use super::link_times::LinkTimes;
use super::links::Lane;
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

/// How long an unused connection goes without a ping.
const UNUSED_MAX: Duration = Duration::from_secs(10);
/// The same for the main connection, whose peer takes silence to mean that its [orders](super::pulse::orders) would be
/// lost. Probes normally come a little sooner.
const MAIN_UNUSED_MAX: Duration = Duration::from_millis(1100);
/// An HTTP/2 ping, and its response. h2 ignores the response, because it didn't send the ping itself.
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0watchdog";
const PONG: &[u8] = b"\0\0\x08\x06\x01\0\0\0\0watchdog";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ping {
    None,
    /// It waits for the end of the frame that is being written.
    Due,
    /// These bytes are still unwritten. Nothing else can be written meanwhile.
    Begun(&'static [u8]),
    Sent,
}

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
    lane: Lane,
    /// The bytes from the peer on all connections at the last check, and for how many checks in a row they have grown.
    peer_traffic: (u64, u32),
    /// Whether the peer counts as gone if it closes this connection. A local timeout never marks the peer as gone.
    is_main: bool,
    last_read: Instant,
    /// The earliest time for a ping, or `None` while the connection is unused.
    ping_due: Option<Instant>,
    ping: Ping,
    /// Whether h2 has written anything since the last ping became due.
    has_written: bool,
    /// h2 flushes only once it has written all its frames.
    is_between_frames: bool,
    /// Schedules the next check. Reads don't reset it, because they are far more frequent than checks.
    timer: Pin<Box<Sleep>>,
}

impl<S: AsyncWrite + Unpin> Watchdog<S> {
    pub(super) fn new(
        stream: S,
        times: LinkTimes,
        ticker: Ticker,
        meter: Arc<PeerMeter>,
        health: Arc<LinkHealth>,
        lane: Lane,
        is_main: bool,
    ) -> Self {
        Self {
            stream,
            times,
            ticker,
            meter,
            health,
            lane,
            is_main,
            peer_traffic: (0, 0),
            last_read: Instant::now(),
            ping_due: Some(Instant::now()),
            ping: Ping::None,
            has_written: false,
            is_between_frames: false,
            timer: Box::pin(sleep(times.keep_alive_interval)),
        }
    }

    fn closed_by_peer(&mut self) {
        self.health.set(LinkState::Down);
        if std::mem::take(&mut self.is_main) {
            self.meter.state.lock().hung_up();
            self.meter.doubt();
        }
    }

    /// Ends the connection's rest. It is pinged at `due`, or later if data has arrived recently.
    fn expect_data(&mut self, due: Instant) {
        if self.ping_due.is_none() {
            self.ping_due = Some(due);
            if due < self.timer.deadline() {
                let due = due.max(self.last_read + self.times.keep_alive_interval);
                let check = self.ticker.round_down(due, TICK).max(Instant::now());
                self.timer.as_mut().reset(check);
            }
        }
    }

    /// Ready unless a ping is partly written.
    fn poll_ping(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            self.ping = match self.ping {
                Ping::Due if self.is_between_frames => Ping::Begun(PING),
                Ping::None | Ping::Due | Ping::Sent => return Poll::Ready(Ok(())),
                Ping::Begun([]) => {
                    ready!(Pin::new(&mut self.stream).poll_flush(context))?;
                    Ping::Sent
                }
                Ping::Begun(rest) => {
                    let written = Pin::new(&mut self.stream).poll_write(context, rest);
                    match ready!(self.note_write(written))? {
                        0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                        written => Ping::Begun(&rest[written..]),
                    }
                }
            };
        }
    }

    /// Ready once h2 can write.
    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_ping(context))?;
        (self.has_written, self.is_between_frames) = (true, false);
        if self.ping_due.is_none() {
            self.expect_data(Instant::now() + self.times.keep_alive_interval / 2);
        }
        Poll::Ready(Ok(()))
    }

    /// A write can be the first to meet a reset. The connection is then dropped without another read.
    fn note_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(written, Poll::Ready(Err(_))) {
            self.closed_by_peer();
        }
        written
    }

    fn poll_silence(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.health.take_doubt(context.waker()) {
            self.expect_data(Instant::now());
        }
        let interval = self.times.keep_alive_interval;
        loop {
            if let Poll::Ready(Err(error)) = self.poll_ping(context) {
                return Poll::Ready(error);
            }
            ready!(self.timer.as_mut().poll(context));
            let now = Instant::now();
            if now - self.timer.deadline() > 2 * LATENESS_MAX {
                // This process was paused, so it sent no ping that the peer could have answered.
                self.last_read = now;
            }
            let rest = match self.is_main {
                true => MAIN_UNUSED_MAX,
                false => UNUSED_MAX,
            };
            let pinged = self.ping_due.unwrap_or(self.last_read + rest);
            let pinged = pinged.max(self.last_read + interval);
            if now < pinged {
                // Check early, on a shared tick. If that check finds no new data, it is repeated at the exact due time.
                let early = self.ticker.round_down(pinged, TICK);
                let check = if early > now { early } else { pinged };
                self.timer.as_mut().reset(check);
                continue;
            }
            let was_unused = self.ping_due.replace(pinged).is_none();
            if self.ping == Ping::None {
                (self.ping, self.has_written) = (Ping::Due, false);
            }
            let (suspect, dead) = self.times.silence_limits(self.meter.round_trip());
            let silence = interval + (now - pinged);
            let received = self.meter.traffic.received();
            let (before, checks) = self.peer_traffic;
            let has_grown = silence >= dead && received > before;
            self.peer_traffic = (received, if has_grown { checks + 1 } else { 0 });
            // When a paused peer resumes, all its connections receive data at about the same time. A single check could
            // see data on another connection just before this one gets any, so two checks must see traffic.
            // Closing a connection that carries clients' writes would leave their outcome unknown, whereas a paused peer
            // can still respond to them.
            let may_wake = (self.lane == Lane::Relay || self.health.batches.value() > 0)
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
            // Calls on the main connection are answered at once, so there a ping is a bad sign already.
            if silence >= suspect || (self.is_main && !was_unused) {
                self.meter.doubt();
                // This connection is being tested already.
                self.health.take_doubt(context.waker());
            }
            let mut limits = [suspect, dead].into_iter();
            let next = limits.find(|limit| *limit > silence);
            let next = next.unwrap_or(silence + self.times.keep_alive_interval / 2);
            // One slow round trip raises the limits only briefly, so check again soon in case they have dropped.
            let next = next.min(silence + self.times.keep_alive_interval * 2);
            self.timer.as_mut().reset(now + (next - silence));
        }
    }
}

impl<S> Drop for Watchdog<S> {
    fn drop(&mut self) {
        self.health.closed();
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Watchdog<S> {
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
            // On the other connections, a response can follow long after a pulse. They rest only once a ping has found
            // nothing else under way.
            let is_quiet = !self.has_written && buffer.filled()[before..] == *PONG;
            if self.lane == Lane::Control || is_quiet {
                self.ping_due = None;
            }
            if !matches!(self.ping, Ping::Begun(_)) {
                self.ping = Ping::None;
            }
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
        ready!(self.poll_turn(context))?;
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note_write(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_between_frames = true;
        ready!(self.poll_ping(context))?;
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
        ready!(self.poll_turn(context))?;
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
                Lane::Entries,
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
        near.lane = Lane::Relay;
        assert!(stays_open(&mut near, ms(4050)).await);
        let other = quorate_base::env::ConnectionTraffic::of(near.meter.traffic.clone());
        other.received(100);
        assert!(stays_open(&mut near, ms(300)).await);
        other.received(100);
        assert!(!stays_open(&mut near, ms(300)).await);
    }

    /// Answers every ping for `period`, and returns their number.
    async fn pings(near: &mut Watchdog<DuplexStream>, far: &mut DuplexStream, period: u64) -> u32 {
        let mut count = 0;
        let answer = async {
            let mut frame = [0; PING.len()];
            while far.read_exact(&mut frame).await.is_ok() {
                count += u32::from(frame == PING);
                if frame == PING {
                    far.write_all(PONG).await.unwrap();
                }
            }
        };
        let read = async { while near.read(&mut [0; 64]).await.is_ok() {} };
        let both = futures_util::future::join(answer, read);
        assert!(timeout(ms(period), both).await.is_err());
        count
    }

    #[tokio::test(start_paused = true)]
    async fn unused_connection_is_pinged_rarely_until_it_is_used_or_doubted() {
        let (mut near, mut far) = connection();
        near.flush().await.unwrap();
        assert_eq!(pings(&mut near, &mut far, 1000).await, 1);
        assert_eq!(pings(&mut near, &mut far, 21_000).await, 2);
        near.health.doubt();
        assert_eq!(pings(&mut near, &mut far, 2000).await, 1);
        near.write_all(&[0; PING.len()]).await.unwrap();
        near.flush().await.unwrap();
        assert_eq!(pings(&mut near, &mut far, 2000).await, 1);
        assert_eq!(near.health.get(), LinkState::Working);
        near.health.doubt();
        assert!(!stays_open(&mut near, ms(1100)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn ping_never_splits_a_frame() {
        let (mut near, mut far) = connection();
        near.write_all(b"fra").await.unwrap();
        assert!(stays_open(&mut near, ms(700)).await);
        near.write_all(b"me").await.unwrap();
        near.flush().await.unwrap();
        let mut sent = [0; 64];
        let length = far.read(&mut sent).await.unwrap();
        assert_eq!(sent[..length], [b"frame", PING].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_member_keeps_its_connections() {
        let (mut near, _far) = connection();
        advance(ms(60_000)).await;
        assert!(stays_open(&mut near, ms(800)).await);
        assert_eq!(near.health.get(), LinkState::Working);
    }
}
