//! Row 31 in `bench/goals.rs`: the puts of a quiet client, while another one floods the same members from the same address.

use super::go_client::run;
use crate::bench::figures::{Figures, Unit};
use crate::bench::load::Keys;
use crate::bench::setup::Setup;
use anyhow::Result;

const QUIET: &str = "-retry -callers=3 -connections=3 -interval=20ms";
const FLOODS: [(&str, &str); 6] = [
    ("small puts", "-callers=5000"),
    ("large puts", "-callers=200 -value-bytes=200000"),
    ("lists", "-callers=50 -call=list"),
    (
        "small puts from 200 connections",
        "-callers=5000 -connections=200",
    ),
    (
        "large puts from 200 connections",
        "-callers=200 -value-bytes=200000 -connections=200",
    ),
    (
        "lists from 50 connections",
        "-callers=50 -call=list -connections=50",
    ),
];

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    // A p99 needs about a thousand calls.
    let duration = 3 * setup.duration;
    for (name, flags) in FLOODS {
        let servers = setup
            .start(3, &["--quota-backend-bytes=8589934592"])
            .await?;
        servers
            .fill(
                Keys {
                    count: 10_000,
                    value_bytes: 1000,
                },
                0,
            )
            .await?;
        let (endpoints, flags) = (
            servers.endpoints()?,
            format!("-retry -connections=3 {flags}"),
        );
        let flood = run(&flags, duration + 2 * Setup::WARM_UP, &endpoints);
        let quiet = async {
            tokio::time::sleep(Setup::WARM_UP).await;
            run(QUIET, duration, &endpoints).await
        };
        let ([calls, seconds, _], [.., p99]) = tokio::try_join!(flood, quiet)?;
        figures.add(
            format!("flood of {name}, rate"),
            Unit::PerSecond,
            calls / seconds,
        );
        figures.add(format!("flood of {name}, quiet p99"), Unit::Millis, p99);
    }
    Ok(figures)
}
