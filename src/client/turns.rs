//! Makes the callers of one client take turns on a key, so that they don't defeat each other's comparisons.
//!
//! Turns only save attempts. Every write still compares what it has read, so it is correct without a turn too.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout_at};

/// The keys that callers hold or wait for, each with the number of those callers.
#[derive(Default)]
pub(super) struct Turns(Mutex<BTreeMap<Bytes, (usize, Arc<Line>)>>);

struct Line {
    holder: Arc<tokio::sync::Mutex<()>>,
    /// When the cluster last responded to a holder.
    moved: Mutex<Instant>,
}

/// One caller's place in the line for a key.
struct Ticket {
    turns: Arc<Turns>,
    key: Bytes,
    line: Arc<Line>,
}

/// A caller's turn on some keys. It ends when it is dropped.
#[derive(Default)]
pub(super) struct Turn(BTreeMap<Bytes, (Ticket, Option<OwnedMutexGuard<()>>)>);

impl Turns {
    /// Takes the keys in their order, so callers can't deadlock. It stops waiting for a line that hasn't moved for
    /// `patience`, because the holder may be stuck in an outage, or may be waiting for this caller.
    pub(super) async fn take(self: &Arc<Self>, keys: BTreeSet<Bytes>, patience: Duration) -> Turn {
        let (mut turn, began) = (Turn::default(), Instant::now());
        for key in keys {
            let ticket = self.ticket(key.clone());
            let deadline = || began.max(*ticket.line.moved.lock()) + patience;
            let mut first = pin!(ticket.line.holder.clone().lock_owned());
            let guard = loop {
                match timeout_at(deadline(), &mut first).await {
                    Err(_) if deadline() > Instant::now() => {}
                    guard => break guard.ok(),
                }
            };
            turn.0.insert(key, (ticket, guard));
        }
        turn
    }

    fn ticket(self: &Arc<Self>, key: Bytes) -> Ticket {
        let mut lines = self.0.lock();
        let (callers, line) = lines.entry(key.clone()).or_insert_with(|| {
            let (holder, moved) = (Arc::default(), Instant::now().into());
            (0, Arc::new(Line { holder, moved }))
        });
        *callers += 1;
        Ticket {
            turns: self.clone(),
            key,
            line: line.clone(),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut lines = self.turns.0.lock();
        match lines.get_mut(&self.key) {
            Some((callers @ 2.., _)) => *callers -= 1,
            _ => drop(lines.remove(&self.key)),
        }
    }
}

impl Turn {
    pub(super) fn covers(&self, keys: &BTreeSet<Bytes>) -> bool {
        keys.iter().all(|key| self.0.contains_key(key))
    }

    /// Call this when the cluster has responded, so that the callers behind this one keep waiting.
    pub(super) fn moved(&self) {
        for (ticket, _) in self.0.values() {
            *ticket.line.moved.lock() = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{sleep, timeout};

    const PATIENCE: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn a_caller_waits_only_while_its_line_moves_and_leaves_nothing_behind() {
        let turns = Arc::new(Turns::default());
        let take = |key: &'static str| turns.take([key.into()].into(), PATIENCE);
        let (holder, began) = (take("a").await, Instant::now());
        drop(take("b").await);
        assert!(timeout(PATIENCE / 5, take("a")).await.is_err());
        let moves = async {
            sleep(PATIENCE / 5).await;
            holder.moved();
        };
        drop(tokio::join!(take("a"), moves));
        assert_eq!(began.elapsed(), PATIENCE * 7 / 5);
        drop(holder);
        assert!(turns.0.lock().is_empty());
    }
}
