//! Lets writes that list many keys take turns.
//!
//! Such a list is read while its entry is applied, so every other write and linearizable read of the member waits for it. One
//! at a time, they wait for only one.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};

/// Sending the list takes several times as long as reading it.
const REST_PER_TURN: u32 = 8;
const REST_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Default)]
pub(super) struct Turns {
    member: Arc<Mutex<()>>,
    /// Floods wait here first, so that another client's write waits for only one of theirs. It holds the end of their rest.
    floods: Arc<Mutex<Option<Instant>>>,
}

/// The turn ends when this is dropped.
pub struct ListingTurn {
    _member: OwnedMutexGuard<()>,
    floods: Option<OwnedMutexGuard<Option<Instant>>>,
    /// When the turn began, if a flood must rest after it.
    paced_since: Option<Instant>,
}

impl Turns {
    /// `delays_someone` tells whether a flood must rest after this turn.
    pub(super) async fn take(
        self,
        is_flood: impl Fn() -> bool,
        delays_someone: impl Fn() -> bool,
    ) -> ListingTurn {
        let mut floods = None;
        loop {
            let member = self.member.clone().lock_owned().await;
            // Only now, because the writes ahead of this one may have revealed the flood.
            if floods.is_some() || !is_flood() {
                return ListingTurn {
                    _member: member,
                    floods,
                    paced_since: delays_someone().then(Instant::now),
                };
            }
            drop(member);
            if let Some(end) = **floods.insert(self.floods.clone().lock_owned().await) {
                sleep_until(end).await;
            }
        }
    }
}

impl Drop for ListingTurn {
    fn drop(&mut self) {
        let rest = |begun: Instant| (begun.elapsed() * REST_PER_TURN).min(REST_MAX);
        if let Some(rest_end) = &mut self.floods {
            **rest_end = self.paced_since.map(|it| Instant::now() + rest(it));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    #[tokio::test(start_paused = true)]
    async fn lists_go_one_at_a_time_and_only_a_flood_that_delays_someone_rests() {
        for (is_flood, is_delayed, millis) in
            [(true, false, 30), (false, true, 30), (true, true, 190)]
        {
            let (turns, begun) = (Turns::default(), Instant::now());
            let list = async |_| {
                let _turn = turns.clone().take(|| is_flood, || is_delayed).await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            };
            join_all((0..3).map(list)).await;
            assert_eq!(begun.elapsed().as_millis(), millis);
        }
    }
}
