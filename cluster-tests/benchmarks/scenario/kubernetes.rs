//! Row 28 in `goals.rs`: puts of the size of Kubernetes' objects.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, closed_loop};
use crate::setup::Setup;
use anyhow::Result;

pub(super) const OBJECTS: Keys = Keys {
    count: 2_000,
    value_bytes: 10_240,
};
const CLIENTS: usize = 64;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup
        .start(3, &["--quota-backend-bytes=8589934592"])
        .await?;
    servers.fill(OBJECTS, 0).await?;
    let connections = servers
        .connections(&servers.leader_first(), CLIENTS)
        .await?;
    let writers = KvCaller::many(&connections, Call::Put, OBJECTS, CLIENTS);
    let (writers, _) = closed_loop(writers, Setup::WARM_UP).await?;
    let (_, puts) = servers.measured(writers, setup.duration).await?;
    let mut add =
        |what: &str, unit, value| figures.add(format!("put of 10 kB c=64, {what}"), unit, value);
    add("rate", Unit::PerSecond, puts.outcome.per_second());
    add("p99", Unit::Millis, puts.outcome.quantile_ms(0.99));
    add("servers", Unit::Micros, puts.servers_us);
    Ok(figures)
}
