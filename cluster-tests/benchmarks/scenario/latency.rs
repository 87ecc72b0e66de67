//! Latency at a fixed rate, the same for both systems: 25%, 50% and 75% of etcd's maximum throughput, which is measured
//! first. See [`open`](crate::open).

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, closed_loop};
use crate::open::{Arrivals, open_loop};
use crate::setup::Setup;
use crate::system::EtcdCapacity;
use anyhow::{Context as _, Result};

const KEYS: Keys = Keys::new(10_000);
const PARTS: [(&str, f64); 3] = [("25%", 0.25), ("50%", 0.5), ("75%", 0.75)];
/// The maximum number of requests in flight.
const CALLERS: usize = 4_096;
const CONNECTED_AS: usize = 256;

impl EtcdCapacity {
    /// Measures the throughput in a closed loop of 256 clients.
    pub async fn measure(setup: &Setup) -> Result<Self> {
        let servers = setup.start(3, &[]).await?;
        servers.fill(KEYS, 0).await?;
        let connections = servers
            .connections(&servers.leader_first(), CONNECTED_AS)
            .await?;
        let mut most = Self::default();
        for (call, most) in [(Call::Put, &mut most.puts), (Call::Get, &mut most.gets)] {
            let callers = KvCaller::many(&connections, call, KEYS, CONNECTED_AS);
            let (callers, _) = closed_loop(callers, Setup::WARM_UP).await?;
            let (_, outcome) = closed_loop(callers, setup.duration).await?;
            *most = outcome.ensure_no_errors()?.per_second();
        }
        Ok(most)
    }
}

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let servers = setup.start(3, &[]).await?;
    servers.fill(KEYS, 0).await?;
    let connections = servers
        .connections(&servers.leader_first(), CONNECTED_AS)
        .await?;
    let EtcdCapacity { puts, gets } = setup.etcd_capacity;
    for (call, most) in [(Call::Put, puts), (Call::Get, gets)] {
        let warm = KvCaller::many(&connections, call, KEYS, 64);
        closed_loop(warm, Setup::WARM_UP).await?;
        for (part, share) in PARTS {
            let callers = KvCaller::many(&connections, call, KEYS, CALLERS);
            let arrivals = Arrivals {
                per_second: most * share,
                duration: setup.duration,
            };
            let seen = open_loop(callers, arrivals).await?;
            let name = format!("{} at {part} of etcd's most", call.name());
            let outcome = seen
                .outcome
                .ensure_no_errors()
                .with_context(|| name.clone())?;
            for (what, quantile) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
                let value = outcome.quantile_ms(quantile);
                figures.add(format!("{name}, {what}"), Unit::Millis, value);
            }
        }
    }
    Ok(figures)
}
