//! Keeps the connections to the watched peers open, and makes their progress visible.
//!
//! A connection that is opened only when a failover needs it can fail just then: a certificate has expired, or a name
//! server is down. So every connection carries one endless call, `Pulse`, which is repeated whenever it ends.
//!
//! The receiver sends a message on that call whenever more bytes have reached it. The sender of a large entry receives
//! nothing else until the entry has arrived, so its [watchdog](super::watchdog) would otherwise mistake a slow link for
//! a dead one. The control connection has no large messages. Its call carries the peer's orders for
//! [reversed connections](super::reversal) instead.

use super::dialler::Dialler;
use super::links::{Lane, Links, PeerLinks};
use super::meters::PeerMeter;
use super::reversal::{GREETING, ORDERS_MAX, Reversal, Reversed};
use crate::ticker::Ticker;
use futures_util::stream::{self, BoxStream, StreamExt};
use quorate_base::env::tasks::TaskSet;
use quorate_base::env::{ConnectionTraffic, Stream};
use quorate_base::types::NodeId;
use quorate_proto::peer::{PulseRequest, PulseResponse};
use std::collections::BTreeMap;
use std::error::Error;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

const LANES: [Lane; 3] = [Lane::Control, Lane::Entries, Lane::Relay];
const PULSE_INTERVAL: Duration = Duration::from_millis(200);
/// Fewer new bytes than this are assumed to be pings. They need no pulse message, because pings get their own
/// responses.
const PULSE_BYTES_MIN: u64 = 256;
/// The interval between connection attempts.
const REDIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The retry interval after a peer has rejected the call. The connection stays open anyway.
const REJECTED_INTERVAL: Duration = Duration::from_secs(2);
/// Orders are dropped after this long without incoming data. A working control connection receives a probe or a ping
/// about every second.
const QUIET_MAX: Duration = Duration::from_millis(1200);

type Pulses = BoxStream<'static, Result<PulseResponse, Status>>;

/// The receiver's side of the `Pulse` call. Sends a pulse if more bytes have arrived on the connection, unless this
/// member has since sent something else on it.
pub(super) fn pulses(connection: Arc<ConnectionTraffic>, ticker: Ticker) -> Pulses {
    let start = (connection.bytes_received(), connection);
    Box::pin(stream::unfold(
        start,
        move |(mut reported, connection)| async move {
            loop {
                connection.has_received(reported + PULSE_BYTES_MIN).await;
                let sent = connection.bytes_sent();
                ticker.tick(PULSE_INTERVAL).await;
                reported = connection.bytes_received();
                if connection.bytes_sent() == sent {
                    return Some((Ok(PulseResponse::default()), (reported, connection)));
                }
            }
        },
    ))
}

/// Sends the orders for reversed connections. The call ends when `orders` closes, so that the
/// caller makes a new offer.
///
/// Orders are dropped while nothing arrives on the connection. The caller's watchdog would mistake them for signs of
/// life, and keep a connection that works in one direction only.
pub(super) fn orders(
    orders: mpsc::Receiver<PulseResponse>,
    connection: Arc<ConnectionTraffic>,
) -> Pulses {
    let orders = ReceiverStream::new(orders).filter(move |_| {
        let received = connection.last_received();
        ready(received.is_some_and(|at| at.elapsed() < QUIET_MAX))
    });
    let end = stream::iter([Err(Status::aborted("the offer was replaced"))]);
    Box::pin(orders.map(Ok).chain(end))
}

impl Links {
    /// Keeps the connections to the watched members open, until it is dropped.
    pub async fn keep_open(self) {
        let mut kept: BTreeMap<NodeId, (PeerLinks, TaskSet<()>, TaskSet<()>)> = BTreeMap::new();
        let mut draining = TaskSet::new();
        let mut changes = self.changes();
        loop {
            let peers = self.to_keep_open();
            while draining.try_join_next().is_some() {}
            let replaced = kept.extract_if(.., |node, it| {
                !peers.get(node).is_some_and(|now| now.is(&it.0))
            });
            for (node, (links, _, streams)) in replaced {
                for lane in LANES {
                    self.peers()
                        .of(node)
                        .state
                        .lock()
                        .exclude(links.health(lane));
                }
                draining.spawn(drain(links, streams));
            }
            for (node, links) in peers {
                kept.entry(node).or_insert_with(|| {
                    let meter = self.peers().of(node);
                    let (mut tasks, mut streams) = (TaskSet::new(), TaskSet::new());
                    for lane in LANES {
                        let reversal = self.is_main(lane).then(|| self.reversal().clone());
                        let (links, opened) = (links.clone(), Arc::new(Notify::new()));
                        if lane != Lane::Relay {
                            streams.spawn(keep_calling(links.clone(), lane, opened.clone()));
                        }
                        tasks.spawn(keep_open(links, lane, meter.clone(), reversal, opened));
                    }
                    (links, tasks, streams)
                });
            }
            // The sender lives as long as `self`.
            changes.changed().await.ok();
        }
    }
}

/// Keeps the streams of replaced connections until the batches on them are answered.
async fn drain(links: PeerLinks, _streams: TaskSet<()>) {
    loop {
        sleep(REDIAL_INTERVAL).await;
        if links.health(Lane::Entries).batches.value() == 0 {
            return;
        }
    }
}

/// Opens a stream of calls on each new connection.
async fn keep_calling(links: PeerLinks, lane: Lane, opened: Arc<Notify>) {
    loop {
        opened.notified().await;
        links.carry_calls(lane).await;
    }
}

async fn keep_open(
    links: PeerLinks,
    lane: Lane,
    meter: Arc<PeerMeter>,
    reversal: Option<Reversal>,
    opened: Arc<Notify>,
) {
    let offers_reversal = reversal.is_some();
    meter.state.lock().include(links.health(lane));
    let mut client = links.client(lane);
    loop {
        let (begun, received) = (Instant::now(), meter.traffic.received());
        match client.pulse(PulseRequest { offers_reversal }).await {
            Ok(pulses) => {
                opened.notify_one();
                let mut pulses = pulses.into_inner();
                let mut orders = TaskSet::new();
                while let Ok(Some(order)) = pulses.message().await {
                    while orders.try_join_next().is_some() {}
                    if let Some(reversal) = &reversal
                        && order.ticket != 0
                        && orders.len() < ORDERS_MAX
                    {
                        orders.spawn(fill(order, links.dialler.for_orders(), reversal.clone()));
                    }
                }
            }
            // Only a transport error has a source, so this status is a rejection by the peer.
            Err(status) if status.source().is_none() => {
                while links.works(lane) && begun.elapsed() < REJECTED_INTERVAL {
                    sleep(REDIAL_INTERVAL).await;
                }
            }
            Err(_) => {}
        }
        sleep_until(begun + REDIAL_INTERVAL).await;
        // Wait for traffic from the peer before retrying, because the prober already redials a peer that is down. But a
        // call that offers reversed connections is retried after `REJECTED_INTERVAL` even without traffic, because a
        // joining member probes no peers.
        while meter.traffic.received() == received
            && !(offers_reversal && begun.elapsed() > REJECTED_INTERVAL)
        {
            sleep(REDIAL_INTERVAL).await;
        }
    }
}

async fn fill(order: PulseResponse, dialler: Dialler, reversal: Reversal) -> io::Result<()> {
    let mut stream = dialler.dial().await?;
    stream
        .write_all(&[GREETING, order.ticket.to_le_bytes()].concat())
        .await?;
    stream.flush().await?;
    // Add a suffix to the address, so that TLS skips its check that the peer's certificate names this address. We may
    // have dialed a proxy, which the certificate needn't name.
    let peer = format!("{} (reversed)", stream.peer());
    reversal.serve(Reversed {
        stream: Stream::new(stream, peer),
        is_secure: order.is_secure,
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::poll;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn arriving_bytes_get_a_pulse_only_if_nothing_else_goes_back() {
        let connection = Arc::new(ConnectionTraffic::default());
        let mut pulses = pulses(connection.clone(), Ticker::start());
        for (received, sent, has_pulse) in [
            (1000, 20, false),
            (1000, 0, true),
            (17, 0, false),
            (1000, 0, true),
        ] {
            connection.received(received);
            assert!(poll!(pulses.next()).is_pending());
            connection.sent(sent);
            advance(PULSE_INTERVAL).await;
            assert_eq!(poll!(pulses.next()).is_ready(), has_pulse);
        }
    }
}
