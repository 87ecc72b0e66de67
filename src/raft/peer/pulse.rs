//! Keeps the connections to all peers open, and makes their progress visible.
//!
//! A connection that is opened only when a failover needs it can fail just then: a certificate has expired, or a name
//! server is down. So every connection carries one endless call, `Pulse`, which is repeated whenever it ends.
//!
//! The receiver sends a message on that call whenever more bytes have reached it. The sender of a large entry receives
//! nothing else until the entry has arrived, so its [watchdog](super::watchdog) would otherwise mistake a slow link for
//! a dead one.

use super::links::{Lane, Links, PeerLinks};
use super::meters::PeerMeter;
use futures_util::stream::{self, BoxStream};
use quorate_base::env::ConnectionTraffic;
use quorate_base::types::NodeId;
use quorate_proto::peer::{PulseRequest, PulseResponse};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

const PULSE_INTERVAL: Duration = Duration::from_millis(250);
/// Fewer new bytes than this are assumed to be pings. They need no pulse message, because pings get their own
/// responses.
const PULSE_BYTES_MIN: u64 = 256;
/// The interval between connection attempts.
const REDIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The retry interval after a peer has rejected the call, as older releases do. The connection stays open anyway.
const REJECTED_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between checks for new members and addresses.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(500);

/// The receiver's side of the call: sends a message whenever more bytes have arrived on the connection.
pub(super) fn pulses(
    connection: Arc<ConnectionTraffic>,
) -> BoxStream<'static, Result<PulseResponse, Status>> {
    let start = (connection.bytes_received(), connection);
    Box::pin(stream::unfold(start, |(reported, connection)| async move {
        loop {
            sleep(PULSE_INTERVAL).await;
            let received = connection.bytes_received();
            if received - reported >= PULSE_BYTES_MIN {
                return Some((Ok(PulseResponse {}), (received, connection)));
            }
        }
    }))
}

impl Links {
    /// Keeps these connections to every member open, until it is dropped. Must run on the runtime that uses them.
    pub async fn keep_open(self, lanes: &'static [Lane]) {
        let mut kept: BTreeMap<NodeId, (PeerLinks, JoinSet<()>)> = BTreeMap::new();
        loop {
            let peers = self.to_all();
            kept.retain(|node, (links, _)| peers.get(node).is_some_and(|now| now.is(links)));
            for (node, links) in peers {
                kept.entry(node).or_insert_with(|| {
                    let meter = self.meters().of(node);
                    let keep = |lane: &Lane| keep_open(links.clone(), *lane, meter.clone());
                    let tasks = lanes.iter().map(keep).collect();
                    (links, tasks)
                });
            }
            sleep(MEMBERS_INTERVAL).await;
        }
    }
}

async fn keep_open(links: PeerLinks, lane: Lane, meter: Arc<PeerMeter>) {
    meter.include(links.health(lane));
    let mut client = links.client(lane);
    loop {
        let (begun, received) = (Instant::now(), meter.traffic.received());
        match client.pulse(PulseRequest {}).await {
            Ok(pulses) => {
                let mut pulses = pulses.into_inner();
                while let Ok(Some(_)) = pulses.message().await {}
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
        // Leave redialing a peer that is down to the prober. One caller is enough.
        while meter.traffic.received() == received {
            sleep(REDIAL_INTERVAL).await;
        }
    }
}
