//! Retries that let long commands survive a change of leader.

use quorate_base::env::clock::SystemRandomness;
use quorate_client::{Backoff, ClientError, Reason};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// After an outage this long the command fails. The user can run it again.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// The pause before asking again for something that a member will have soon.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// Repeats `call` while the cluster is unavailable. The request can take effect more than once.
pub(crate) async fn retry<T, Call>(call: impl Fn() -> Call) -> Result<T, ClientError>
where
    Call: Future<Output = Result<T, ClientError>>,
{
    let (start, mut backoff) = (Instant::now(), Backoff::default());
    loop {
        match call().await {
            Err(error) if error.is_passing() && start.elapsed() < OUTAGE_MAX => {
                sleep(backoff.next(&SystemRandomness)).await;
            }
            result => return result,
        }
    }
}

/// Treats an error with this `reason` as success. A retry gets such an error if the first attempt succeeded and only
/// its response was lost.
pub(crate) fn ignore<T>(result: Result<T, ClientError>, reason: Reason) -> Result<(), ClientError> {
    match result {
        Err(error) if error.reason() != reason => Err(error),
        _ => Ok(()),
    }
}
