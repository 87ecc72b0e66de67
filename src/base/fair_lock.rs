//! A lock that clients get in the order of a [`FairQueue`].

use crate::fair_queue::FairQueue;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The capacity of the queue of waiters. Canceled calls stay in the queue until their turn comes, so it needs room for
/// them as well as for the calls that are still waiting.
const WAITERS_MAX: usize = 32_768;

/// `None` while the lock is free.
type Waiters = Arc<Mutex<Option<FairQueue<oneshot::Sender<Turn>>>>>;

#[derive(Default)]
pub struct FairLock(Waiters);

/// Passes the lock on when it is dropped, even if its waiter never received it.
pub struct Turn(Option<Waiters>);

impl FairLock {
    /// The lock only orders its callers and protects no data, so a caller goes ahead if the queue is full.
    pub async fn lock(&self, flow: impl AsRef<[u64]>, cost: usize) -> Turn {
        let (sender, turn) = oneshot::channel();
        {
            let mut state = self.0.lock();
            let Some(waiters) = state.as_mut() else {
                *state = Some(FairQueue::default());
                return Turn(Some(self.0.clone()));
            };
            if waiters.len() >= WAITERS_MAX {
                return Turn(None);
            }
            waiters.push(flow.as_ref(), cost, sender);
        }
        turn.await.unwrap_or_else(|_| Turn(None))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        while let Some(waiters) = self.0.take() {
            let mut state = waiters.lock();
            let Some((_, next)) = state.as_mut().and_then(|it| it.pop(usize::MAX)) else {
                *state = None;
                return;
            };
            drop(state);
            if let Err(mut unwanted) = next.send(Self(Some(waiters.clone()))) {
                self.0 = unwanted.0.take();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::poll;

    #[tokio::test]
    async fn quiet_client_goes_first_and_canceled_waiters_free_the_lock() {
        let lock = FairLock::default();
        let held = lock.lock([0; 3], 1).await;
        let mut flood = Vec::from_iter((0..9).map(|it| Box::pin(lock.lock([0, 1, it], 10 << 20))));
        for waiter in &mut flood {
            assert!(poll!(waiter).is_pending());
        }
        let mut quiet = Box::pin(lock.lock([0, 2, 0], 100_000));
        assert!(poll!(&mut quiet).is_pending());
        drop(held);
        assert!(poll!(&mut quiet).is_ready());
        flood.reverse();
        drop(flood);
        assert!(lock.0.lock().is_none());
    }
}
