//! Finds out whether a timeline has the cluster's newest writes, without access to the cluster.
//!
//! An archive that has lost its last objects looks complete, and so does one that the members no longer write to. Only
//! the next upload shows where the cluster is: it either continues the timeline, or leaves a gap.

use anyhow::anyhow;
use quorate_archive::requests::Reason;
use quorate_archive::{ArchiveLine, Bucket, names};
use quorate_base::env::Env;
use quorate_directory::from_archive::RestoreError;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A leader looks for requests at least every ten seconds.
pub(super) const WAIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(500);

/// Asks the leader for an upload, and returns whether one arrived within `limit`.
pub(super) async fn is_confirmed(
    bucket: &Bucket,
    line: ArchiveLine,
    limit: Duration,
    env: &Env,
) -> Result<bool, RestoreError> {
    let timeline = bucket.timeline(line).await?;
    let Some(timeline) = timeline.filter(|it| it.first_base.is_some()) else {
        return Ok(false);
    };
    let known = bucket.lines().await?;
    // Keep waiting even if the request fails, because a busy cluster uploads without being asked.
    let request = bucket.request_base(&timeline, Reason::Newest, env.randomness.next_u64());
    let (request, deadline) = (request.await.ok(), Instant::now() + limit);
    let is_confirmed = loop {
        let chapter = bucket.chapters(line).await?.pop().unwrap_or_default();
        let later = bucket.logs(line, chapter, timeline.end.index + 1).await?;
        if !later.is_empty() || Instant::now() >= deadline {
            break Ok(!later.is_empty());
        }
        if !bucket.lines().await?.is_subset(&known) {
            break Err(anyhow!("a new timeline has just begun: run this again").into());
        }
        sleep(POLL.min(limit)).await;
    };
    if let Some(request) = request {
        // If the bucket refuses deletions, the request expires with its chapter.
        let path = format!("{}/{}", names::requests(line), request.name);
        bucket.delete(vec![path]).await.ok();
    }
    is_confirmed
}
