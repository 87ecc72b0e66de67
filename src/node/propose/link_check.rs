//! A former leader checks its link to its successor with a padded call, before it forwards any batch.
//!
//! It may have lost leadership because its links lose large packets. The writes that have piled up meanwhile make large
//! batches, whose outcome would stay unknown. While the batches are unsent, their commands can still be rejected
//! safely, so that clients try another member.

use quorate_base::env::tasks::spawn;
use quorate_raft::Padded;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a batch waits for its turn before it checks the leader and its callers again.
pub(super) const TURN_WAIT: Duration = Duration::from_millis(100);

#[derive(Clone, Default)]
pub(super) struct LinkCheck(watch::Sender<State>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Done,
    Due,
    /// The link to the leader of this term is being checked.
    Running(u64),
}

impl LinkCheck {
    /// Called while this member leads.
    pub(super) fn require(&self) {
        self.replace(|state| state != State::Due, State::Due);
    }

    /// Whether batches may go to the leader of `term`. If a check is due, this starts it, and waits for it briefly.
    pub(super) async fn is_done<Check>(&self, term: u64, check: impl FnOnce() -> Check) -> bool
    where
        Check: Future<Output = Padded> + Send + 'static,
    {
        if *self.0.borrow() == State::Done {
            return true;
        }
        let running = State::Running(term);
        let is_due =
            |state| matches!(state, State::Running(other) if other < term) || state == State::Due;
        if self.replace(is_due, running) {
            let (this, check) = (self.clone(), check());
            spawn(async move {
                let next = match check.await {
                    Padded::Answered | Padded::Lost => State::Done,
                    Padded::NotSent => State::Due,
                };
                this.replace(|state| state == running, next);
            });
        }
        let mut states = self.0.subscribe();
        let ended = timeout(TURN_WAIT, states.wait_for(|it| *it != running)).await;
        matches!(ended, Ok(Ok(state)) if *state == State::Done)
    }

    fn replace(&self, applies: impl FnOnce(State) -> bool, next: State) -> bool {
        self.0.send_if_modified(|state| {
            let applies = applies(*state);
            if applies {
                *state = next;
            }
            applies
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{Ready, pending, ready};
    use tokio::sync::oneshot;

    fn unexpected() -> Ready<Padded> {
        panic!("no check is due")
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_former_leader_waits_and_only_until_its_call_was_sent_and_has_ended() {
        for outcome in [Padded::Answered, Padded::Lost] {
            let check = LinkCheck::default();
            assert!(check.is_done(1, unexpected).await);
            check.require();
            assert!(!check.is_done(2, || ready(Padded::NotSent)).await);
            let (end, ended) = oneshot::channel();
            assert!(!check.is_done(2, || async { ended.await.unwrap() }).await);
            assert!(!check.is_done(2, unexpected).await);
            end.send(outcome).unwrap();
            assert!(check.is_done(2, unexpected).await);
            assert!(check.is_done(3, unexpected).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn check_of_an_earlier_leader_neither_delays_nor_replaces_that_of_the_next() {
        let check = LinkCheck::default();
        check.require();
        let (end, ended) = oneshot::channel();
        assert!(!check.is_done(2, || async { ended.await.unwrap() }).await);
        assert!(!check.is_done(3, pending).await);
        end.send(Padded::Answered).unwrap();
        assert!(!check.is_done(3, unexpected).await);
        assert!(check.is_done(4, || ready(Padded::Answered)).await);
    }
}
