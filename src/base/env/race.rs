//! Races several attempts with staggered starts, so that one that hangs doesn't delay the rest.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::io;
use std::time::Duration;
use tokio::time::sleep;

/// How long an attempt runs before the next one starts in parallel, as in Go's dialer.
pub(super) const HEAD_START: Duration = Duration::from_millis(300);

/// Starts the attempts in order. The next one starts as soon as an attempt fails, or after a short delay. Returns the
/// first success, or the first error if all of them fail.
pub(super) async fn first_success<T>(
    attempts: Vec<impl Future<Output = io::Result<T>>>,
) -> io::Result<T> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failure = None;
    loop {
        running.extend(waiting.next());
        tokio::select! {
            finished = running.next() => match finished {
                Some(Ok(success)) => return Ok(success),
                Some(Err(error)) => failure = failure.or(Some(error)),
                None => return Err(failure.unwrap_or_else(|| io::ErrorKind::NotFound.into())),
            },
            () = async { sleep(HEAD_START).await }, if waiting.len() > 0 => {}
        }
    }
}
