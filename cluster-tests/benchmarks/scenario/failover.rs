//! Rows 14 and 15 in `goals.rs`: the leader is killed, and later stopped gracefully, while clients use the other
//! two members.
//!
//! The figure is the longest time that a client went without a response, including requests in flight.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, Outcome, approximate, closed_loop};
use crate::setup::{Running, Setup};
use anyhow::Result;
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::cluster::process;
use std::time::Duration;

const KEYS: Keys = Keys::new(10_000);
const CLIENTS: usize = 16;
/// How long each failover is measured. It must exceed seven seconds, which is how long in-flight requests hang on etcd.
const WINDOW: Duration = Duration::from_secs(9);
const UNTIL_THEN: Duration = Duration::from_secs(1);

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup.start(3, &[]).await?;
    servers.fill(KEYS, 0).await?;

    let killed = load_meanwhile(&mut servers, How::Killed).await?;
    report(&mut figures, "leader killed", &killed);

    let leader = servers.leader;
    let all = servers.nodes();
    let cluster = servers.cluster()?;
    cluster.member(leader)?.start()?;
    cluster.wait_serving(&all, CLUSTER_TIMEOUT).await?;
    servers.leader = cluster.wait_leader(&all, CLUSTER_TIMEOUT).await?;

    let stopped = load_meanwhile(&mut servers, How::Stopped).await?;
    report(&mut figures, "leader stopped", &stopped);
    Ok(figures)
}

#[derive(Clone, Copy)]
enum How {
    Killed,
    Stopped,
}

async fn load_meanwhile(servers: &mut Running, how: How) -> Result<Outcome> {
    let connections = servers.connections(&servers.followers(), CLIENTS).await?;
    let callers = KvCaller::many(&connections, Call::Put, KEYS, CLIENTS);
    let leader = servers.leader;
    let member = servers.cluster()?.member(leader)?;
    let end = async {
        tokio::time::sleep(UNTIL_THEN).await;
        match how {
            How::Killed => {
                member.kill();
                Ok(())
            }
            How::Stopped => process::terminate(member, CLUSTER_TIMEOUT).await,
        }
    };
    let (loaded, ended) = tokio::join!(closed_loop(callers, WINDOW), end);
    ended?;
    Ok(loaded?.1)
}

fn report(figures: &mut Figures, what: &str, seen: &Outcome) {
    let gap = seen.gap.as_secs_f64();
    figures.add(format!("{what}, worst gap"), Unit::Seconds, gap);
    let failed = approximate(seen.failed());
    figures.add(format!("{what}, failed"), Unit::Times, failed);
}
