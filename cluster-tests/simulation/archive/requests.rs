//! Plays an operator who asks for a new base while faults are active.

use super::{SimBucket, URL};
use anyhow::{Context as _, Result, anyhow};
use lab_runs::workload::client::ClientContext;
use quorate_archive::Bucket;
use quorate_archive::requests::Reason;
use rand::RngExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Requests one new base, in about half of the runs. An error from the bucket is ignored, so the request may or may not
/// have arrived.
pub(crate) async fn ask_for_base(mut context: ClientContext, bucket: SimBucket) {
    let mut random = context.random("base-request");
    let wait = Duration::from_millis(random.random_range(1000..20_000));
    if random.random() && context.sleep(Instant::now() + wait).await {
        drop(request(bucket, random.random()).await);
    }
}

async fn request(objects: SimBucket, random: u64) -> Result<()> {
    let env = crate::env::operator(Arc::new(objects));
    let url = URL.parse().map_err(|why| anyhow!("{why}"))?;
    let bucket = Bucket::open_with(&url, false, [], &env)?;
    let timelines = bucket.timelines().await?;
    let timeline = timelines.last().context("no timeline yet")?;
    let request = bucket.request_base(timeline, Reason::Operator, random);
    Ok(request.await.map(drop)?)
}
