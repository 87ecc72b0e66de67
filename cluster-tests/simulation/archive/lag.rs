//! Once the faults are healed, the archive must catch up and then stop writing.

use super::SimBucket;
use crate::net::HostNetwork;
use crate::world::client_url;
use anyhow::{Context as _, Result, ensure};
use lab_runs::metrics::metric_over;
use quorate::env::Network;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Longer than the backoff after several failed attempts to upload a base snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long to wait before reading the lag metric. Members update it within a second of a change.
pub(super) const NOTICE: Duration = Duration::from_millis(1100);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The archive counts as idle after this many intervals without a write. That is longer than the pause between two
/// announcements.
const SILENT_INTERVALS: u64 = 12;

/// The archive's state at the end of the run, while the members are still running.
#[derive(Debug)]
pub(crate) struct Ending {
    /// The hash and length of the trace when the recording ended. Later events are excluded, because `wait` reads the
    /// members' metrics, which include real memory sizes that vary between runs.
    pub(crate) trace: (u64, u64),
    pub(super) caught_up: Result<()>,
}

impl Ending {
    pub(crate) async fn wait(bucket: &SimBucket, network: &HostNetwork, nodes: &[usize]) -> Self {
        let trace = (bucket.trace.hash(), bucket.trace.events());
        bucket.heal_after(0);
        let caught_up = async {
            catch_up(network, nodes).await?;
            // With a short retention, even an idle cluster writes new base snapshots, so check only with the default.
            if bucket.settings.keep_s.is_none() {
                wait_for_writes_to_stop(bucket).await?;
            }
            Ok(())
        };
        Self {
            trace,
            caught_up: caught_up.await,
        }
    }
}

/// How far the archive is behind, in seconds, according to a member's metrics.
pub(super) async fn behind(network: &HostNetwork, node: usize) -> Result<f64> {
    let url = client_url(node);
    let address = url.trim_start_matches("http://");
    let read = async {
        let stream = network.connect(address).await?;
        metric_over(stream, address, "quorate_archive_behind_seconds").await
    };
    let read = timeout(Duration::from_secs(5), read).await;
    read.with_context(|| format!("n{node} doesn't serve its metrics"))?
}

/// Waits until each member has reported an archive lag of zero.
pub(super) async fn catch_up(network: &HostNetwork, nodes: &[usize]) -> Result<()> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    sleep(NOTICE).await;
    for &node in nodes {
        while let seconds = behind(network, node).await?
            && seconds > 0.0
        {
            ensure!(
                Instant::now() < deadline,
                "n{node} still reports a lag of {seconds:.1} s"
            );
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn wait_for_writes_to_stop(bucket: &SimBucket) -> Result<()> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT / 3;
    let silence_ms = bucket.settings.interval_ms * SILENT_INTERVALS;
    while let Some((at, path)) = bucket.written().pop()
        && bucket.unix_ms() < at + silence_ms
    {
        ensure!(
            Instant::now() < deadline,
            "the idle cluster keeps writing, most recently {path}"
        );
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
