//! Row 19 in `goals.rs`: puts at a fixed rate of three times the cluster's capacity.
//!
//! The client shares the machine with the members, so its own CPU use affects the result. A rejected call costs it as
//! much as a successful one.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, approximate, closed_loop};
use crate::open::{Arrivals, open_loop};
use crate::setup::{Running, Setup};
use anyhow::Result;

const KEYS: Keys = Keys::new(10_000);
const CLIENTS: usize = 256;
const TIMES: f64 = 3.0;
/// The maximum number of requests in flight. It exceeds every server queue.
const CALLERS: usize = 20_000;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup.start(3, &[]).await?;
    servers.fill(KEYS, 0).await?;
    let connections = servers
        .connections(&servers.leader_first(), CALLERS)
        .await?;
    let callers = KvCaller::many(&connections, Call::Put, KEYS, CLIENTS);
    let (callers, _) = closed_loop(callers, Setup::WARM_UP).await?;
    let (_, fits) = closed_loop(callers, setup.duration).await?;
    let fits = fits.ensure_no_errors()?.per_second();
    let before = memory(&mut servers)?;

    let callers = KvCaller::many(&connections, Call::Put, KEYS, CALLERS);
    let arrivals = Arrivals {
        per_second: TIMES * fits,
        duration: setup.duration,
    };
    let seen = open_loop(callers, arrivals).await?;
    let after = memory(&mut servers)?;
    let mut add = |what: &str, unit, value| figures.add(format!("overload, {what}"), unit, value);
    add("goodput", Unit::Ratio, seen.outcome.per_second() / fits);
    add("memory", Unit::Ratio, after / before);
    add("p99", Unit::Millis, seen.outcome.quantile_ms(0.99));
    let offered = approximate(seen.offered);
    let refused = approximate(seen.outcome.failed()) / offered;
    add("refused", Unit::Ratio, refused);
    add("unasked", Unit::Ratio, approximate(seen.unsent) / offered);
    Ok(figures)
}

fn memory(servers: &mut Running) -> Result<f64> {
    let mut sum = 0.0;
    for node in servers.nodes() {
        sum += servers.resident_mb(node)?;
    }
    Ok(sum)
}
