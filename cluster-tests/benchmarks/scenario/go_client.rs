//! Row 27 in `goals.rs`: puts and gets through etcd's Go client. That client needs more CPU time than the benchmark's
//! own, which leaves less for the servers on the same machine.

use crate::figures::{Figures, Unit};
use crate::load::Keys;
use crate::setup::Setup;
use anyhow::{Context as _, Result, bail, ensure};
use std::time::Duration;
use tokio::process::Command;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup.start(3, &[]).await?;
    servers.fill(Keys::new(10_000), 0).await?;
    let endpoints = servers.endpoints()?;
    for call in ["put", "get"] {
        let flags = format!("-call={call}");
        run(&flags, Setup::WARM_UP, &endpoints).await?;
        let before = servers.spent()?;
        let [calls, seconds, p99] = run(&flags, setup.duration, &endpoints).await?;
        let mut add = |what: &str, unit, value| {
            figures.add(format!("Go client, {call} c=256, {what}"), unit, value);
        };
        add("rate", Unit::PerSecond, calls / seconds);
        add("p99", Unit::Millis, p99);
        add(
            "servers",
            Unit::Micros,
            servers.spent()?.servers_us(before, calls),
        );
    }
    Ok(figures)
}

/// Runs `clients/go/throughput`. Returns the number of calls, the seconds they took, and the p99 in milliseconds.
pub(super) async fn run(flags: &str, duration: Duration, endpoints: &[String]) -> Result<[f64; 3]> {
    let program = std::env::var_os("GO_THROUGHPUT_BIN")
        .context("GO_THROUGHPUT_BIN is not set; use scripts/bench")?;
    let output = Command::new(program)
        .args(flags.split(' '))
        .arg(format!("-duration={}ms", duration.as_millis()))
        .args(endpoints)
        .kill_on_drop(true)
        .output()
        .await
        .context("start the Go client")?;
    ensure!(
        output.status.success(),
        "the Go client: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout)?;
    let [calls, seconds, p99] = Vec::from_iter(text.split_whitespace())[..] else {
        bail!("the Go client printed {text:?}");
    };
    Ok([calls.parse()?, seconds.parse()?, p99.parse()?])
}
