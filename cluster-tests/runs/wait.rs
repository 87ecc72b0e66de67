//! Waits for conditions by polling with a deadline, instead of sleeping for a fixed time.

use anyhow::{Result, bail};
use std::fmt::Display;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The result of one poll: ready, or not yet and why.
pub enum Attempt<T> {
    Ready(T),
    NotYet(String),
}

impl<T> Attempt<T> {
    /// Treats an error as "not yet", because members restart and fail during tests.
    pub fn from_result(result: Result<T>) -> Self {
        match result {
            Ok(value) => Self::Ready(value),
            Err(error) => Self::NotYet(format!("{error:#}")),
        }
    }
}

/// Polls until `look` is ready. At the deadline, fails with `what` and the last poll's result. A poll that hangs is
/// also canceled at the deadline.
pub async fn until<T, F>(what: impl Display, limit: Duration, mut look: F) -> Result<T>
where
    F: AsyncFnMut() -> Attempt<T>,
{
    let deadline = Instant::now() + limit;
    let mut last = String::from("nothing yet");
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        match timeout(left.max(Duration::from_millis(1)), look()).await {
            Ok(Attempt::Ready(value)) => return Ok(value),
            Ok(Attempt::NotYet(why)) => last = why,
            Err(_) => bail!("waited {limit:?} for {what}; last: {last}"),
        }
        if Instant::now() >= deadline {
            bail!("waited {limit:?} for {what}; last: {last}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Like [`until`], but retries `attempt` until it returns `Ok`.
pub async fn until_ok<T, F>(what: impl Display, limit: Duration, mut attempt: F) -> Result<T>
where
    F: AsyncFnMut() -> Result<T>,
{
    until(what, limit, async || Attempt::from_result(attempt().await)).await
}
