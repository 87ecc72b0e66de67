//! Row 32 in `goals.rs`: puts at the leader, with a round trip of 30 ms between any two members.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, Outcome, closed_loop};
use crate::open::{Arrivals, open_loop};
use crate::setup::{Running, Setup};
use anyhow::Result;
use lab_runs::cluster::link_state::{LinkState, LinkStates};
use lab_runs::cluster::local::Spec;
use lab_runs::cluster::proxies::Wiring;
use std::time::Duration;

/// The time for members to adapt to the links' delay, which is added only after startup. For the first 32 heartbeats, a
/// member takes the longer round trip for queueing rather than distance.
const WARM_UP: Duration = Duration::from_secs(5);
const SMALL: Keys = Keys::new(10_000);
const LARGE: Keys = Keys {
    count: 100,
    value_bytes: 100_000,
};

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let spec = setup.spec(3, &["--election-timeout=1000"])?;
    let mut servers = Running::start(Spec {
        wiring: Wiring::Proxies,
        ..spec
    })
    .await?;
    let (mut links, distant) = (
        LinkStates::clear(),
        LinkState {
            delay_ms: 15,
            ..LinkState::default()
        },
    );
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        links.worsen(one, other, &distant);
        links.worsen(other, one, &distant);
    }
    servers.cluster()?.set_links(&links)?;
    let connections = servers.connections(&[servers.leader], 64).await?;
    let callers = |keys, count| KvCaller::many(&connections, Call::Put, keys, count);
    let mut figures = Figures::default();
    let mut add = |load: &str, outcome: Outcome| {
        let (name, outcome) = (format!("30 ms apart, {load}"), outcome.ensure_no_errors()?);
        figures.add(
            format!("{name}, p50"),
            Unit::Millis,
            outcome.quantile_ms(0.5),
        );
        figures.add(
            format!("{name}, p99"),
            Unit::Millis,
            outcome.quantile_ms(0.99),
        );
        figures.add(
            format!("{name}, rate"),
            Unit::PerSecond,
            outcome.per_second(),
        );
        anyhow::Ok(())
    };
    let duration = setup.duration;
    closed_loop(callers(SMALL, 1), WARM_UP).await?;
    add("put c=1", closed_loop(callers(SMALL, 1), duration).await?.1)?;
    for per_second in [200.0, 1000.0] {
        let open = open_loop(
            callers(SMALL, 2000),
            Arrivals {
                per_second,
                duration,
            },
        )
        .await?;
        add(&format!("{per_second} puts/s"), open.outcome)?;
    }
    add(
        "put c=256",
        closed_loop(callers(SMALL, 256), duration).await?.1,
    )?;
    add(
        "put of 100 kB c=64",
        closed_loop(callers(LARGE, 64), duration).await?.1,
    )?;
    Ok(figures)
}
