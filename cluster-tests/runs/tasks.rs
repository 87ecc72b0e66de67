//! Collects ended tasks without losing their panics. A check that has crashed must not look like one that found nothing.

use std::panic::resume_unwind;
use tokio::task::{JoinError, JoinSet};

/// Removes the tasks that have ended, and returns their panics.
pub fn panics(tasks: &mut JoinSet<()>) -> impl Iterator<Item = JoinError> {
    std::iter::from_fn(|| tasks.try_join_next())
        .filter_map(Result::err)
        .filter(JoinError::is_panic)
}

/// Removes the tasks that have ended. If one panicked, the calling task panics too, and its owner reports that.
pub fn reap(tasks: &mut JoinSet<()>) {
    if let Some(panic) = panics(tasks).next() {
        resume_unwind(panic.into_panic());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[should_panic(expected = "a broken check")]
    async fn panic_is_found_behind_finished_and_canceled_tasks() {
        let mut tasks = JoinSet::new();
        tasks.spawn(async {});
        tasks.spawn(std::future::pending()).abort();
        tasks.spawn(async { panic!("a broken check") });
        while !tasks.is_empty() {
            tokio::task::yield_now().await;
            reap(&mut tasks);
        }
    }
}
