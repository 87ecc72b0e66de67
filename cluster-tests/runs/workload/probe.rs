//! Probes send a write and a read to each member in turn, at a fixed interval, without waiting for earlier ones. An
//! ordinary client is blocked until its request times out, so it can't tell exactly when the cluster recovered. Probes
//! can.
//!
//! An ordinary client also switches members when a write times out, so it would never read from a leader that doesn't
//! know that it is partitioned. A probe reads the key that the previous probe has just written through another member.

use super::client::{ClientContext, failure};
use super::wire::perform_in_time;
use crate::member_client::MemberClient;
use crate::tasks::reap;
use lab_judges::record::call::{Call, Range, Txn};
use lab_judges::record::operation::{Operation, Outcome};
use lab_judges::workload::DEADLINE;
use lab_judges::workload::PROBE;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

const PERIOD: Duration = Duration::from_millis(40);
/// Below this many operations per second, probes come half as often, so that they don't dominate a simulation's cost.
const LIGHT_RATE: u32 = 150;
/// A lull slows the probes only in clusters of up to this many members. Probes visit the members in turn, and the
/// `liveness-answers` judge needs one on each member every second.
const STRETCHED_MEMBERS_MAX: usize = 5;

#[derive(Clone)]
struct Connection {
    client: MemberClient,
    /// Set after a timeout, so that later probes reconnect. After a long power cut, TCP's backoff can keep the old
    /// connection silent for as long as the power was off.
    has_timed_out: Arc<AtomicBool>,
}

pub async fn work(mut context: ClientContext, rate: u32) {
    let period = if rate < LIGHT_RATE {
        2 * PERIOD
    } else {
        PERIOD
    };
    let mut probes = JoinSet::new();
    let mut connections: BTreeMap<String, Connection> = BTreeMap::new();
    let mut next = Instant::now();
    for count in 0_usize.. {
        let is_small = context.members.all().len() <= STRETCHED_MEMBERS_MAX;
        let stretch = if is_small { context.tempo.stretch() } else { 1 };
        next = (next + period * stretch).max(Instant::now());
        if !context.sleep(next).await {
            break;
        }
        reap(&mut probes);
        let members = context.members.all();
        let Some((node, url)) = members.get(count % members.len().max(1)) else {
            continue;
        };
        connections.retain(|_, it| !it.has_timed_out.load(Relaxed));
        if !connections.contains_key(url) {
            let Ok(client) = MemberClient::open(url, DEADLINE) else {
                continue;
            };
            let connection = Connection {
                client,
                has_timed_out: Arc::default(),
            };
            connections.insert(url.clone(), connection);
        }
        if let Some(connection) = connections.get(url) {
            let write = Call::Txn(Txn::put(key(count), count.to_string()));
            let read = Call::Range(Range::one(key(count.saturating_sub(1))));
            // Probes overlap, so each is recorded as a separate client.
            for (call, client) in [
                (write, format!("{PROBE}.{count}")),
                (read, format!("{PROBE}.{count}.read")),
            ] {
                probes.spawn(probe(
                    context.clone(),
                    connection.clone(),
                    *node,
                    call,
                    client,
                ));
            }
        }
    }
    probes.join_all().await;
}

/// Keys are reused, so that the store stays small.
fn key(count: usize) -> String {
    format!("{PROBE}/{:02}", count % 50)
}

async fn probe(
    context: ClientContext,
    mut connection: Connection,
    node: usize,
    call: Call,
    client: String,
) {
    let (invoked, deadline) = (context.recorder.now(), Instant::now() + DEADLINE);
    let outcome = match perform_in_time(&mut connection.client, &call).await {
        Ok((header, answer)) => Outcome::Ok { header, answer },
        Err(status) => failure(&status),
    };
    if Instant::now() >= deadline {
        connection.has_timed_out.store(true, Relaxed);
    }
    context.recorder.operation(Operation {
        client,
        workload: PROBE.to_owned(),
        node,
        invoked,
        completed: context.recorder.now(),
        token: None,
        call,
        outcome,
    });
}
