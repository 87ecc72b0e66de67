//! Row 30 in `goals.rs`: paged lists and watchers that catch up, on one member with more values than its cache holds.

use super::watch::{wait_for_events, watch_from};
use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, approximate, closed_loop};
use crate::setup::Setup;
use anyhow::Result;
use std::sync::Arc;
use std::time::Instant;

const BYTES: u64 = 200_000_000;
const PAGE_KEYS: i64 = 500;
const CLIENTS: usize = 2;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    // Quorate stores values above 4 KiB separately, so a list needs a second lookup for each of these keys.
    for kilobytes in [5, 10, 100] {
        let value_bytes = kilobytes * 1000;
        let keys = Keys {
            count: BYTES / value_bytes as u64,
            value_bytes,
        };
        let mut servers = setup.start(1, &[]).await?;
        servers.fill(keys, 0).await?;
        servers.wait_until_idle().await?;
        let connections = servers.connections(&[1], CLIENTS).await?;
        let listers = KvCaller::many(&connections, Call::List(PAGE_KEYS), keys, CLIENTS);
        let (listers, _) = closed_loop(listers, Setup::WARM_UP).await?;
        let (_, lists) = servers.measured(listers, setup.duration).await?;
        figures.add(
            format!("list of {kilobytes} kB, rate"),
            Unit::PerSecond,
            lists.outcome.per_second(),
        );
        figures.add(
            format!("list of {kilobytes} kB, servers"),
            Unit::Micros,
            lists.servers_us,
        );

        let (received, start) = (Arc::default(), Instant::now());
        let _watcher = watch_from(1, &connections, 1, &received).await?;
        wait_for_events(&received, keys.count).await?;
        let rate = approximate(keys.count) / start.elapsed().as_secs_f64();
        figures.add(
            format!("old watch of {kilobytes} kB, events"),
            Unit::PerSecond,
            rate,
        );
    }
    Ok(figures)
}
