//! `quorate archive base`: asks the leader for a new base, through the bucket.

use super::outcome::complain;
use anyhow::anyhow;
use quorate_archive::requests::Reason;
use quorate_archive::{ArchiveLine, Bucket, choice, descent};
use quorate_base::env::Env;
use quorate_directory::from_archive::{self, RestoreError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the leader gets, unless `--command-timeout` says otherwise.
const WAIT: Duration = Duration::from_secs(600);
/// A wait longer than this is explained on stderr.
const QUIET: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(500);

/// Returns the text to print once the base is complete.
pub(super) async fn run(
    bucket: &Bucket,
    wanted: Option<ArchiveLine>,
    limit: Option<Duration>,
    env: &Env,
) -> Result<String, RestoreError> {
    let all = from_archive::timelines(bucket, wanted).await?;
    let timeline = match descent::current(&all)[..] {
        [only] => only,
        [] => return Err(anyhow!("there is no archive at {}", bucket.url).into()),
        ref several => {
            let several = choice::described(several.iter().copied());
            let text = "more than one timeline could be the current one, so choose one with --line";
            return Err(anyhow!("{text}: {several}").into());
        }
    };
    let (line, random) = (timeline.line, env.randomness.next_u64());
    let request = bucket
        .request_base(timeline, Reason::Operator, random)
        .await?;
    let (asked, limit, mut is_explained) = (Instant::now(), limit.unwrap_or(WAIT), false);
    loop {
        if let Some((base, _)) = bucket.newest_base(line).await?
            && base.index >= request.entry
        {
            return Ok(format!("timeline {line} has a new base at {base}\n"));
        }
        if asked.elapsed() >= limit {
            return Err(anyhow!(
                "timeline {line} has no new base after {limit:?}. Check that its cluster is running, and read the \
                 leader's log. A large base may need longer. The request stays in the bucket"
            )
            .into());
        }
        if asked.elapsed() >= QUIET && !std::mem::replace(&mut is_explained, true) {
            complain(&format!(
                "waiting up to {limit:?} for the leader to upload a base"
            ));
        }
        sleep(POLL).await;
    }
}
