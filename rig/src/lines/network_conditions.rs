//! What all proxies of a cluster share: the state of every link, and of each directed link what outlives a
//! connection: until when it is busy, and its dice.
//!
//! Every connection looks up its own two ways here, so a change is one value sent once,
//! and a proxy opened later is under it like the others.

use super::link_state::{LinkState, LinkStates};
use parking_lot::{Mutex, MutexGuard};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

/// The state of all links of one cluster, as its proxies see it.
#[derive(Debug)]
pub struct NetworkConditions {
    links: watch::Sender<LinkStates>,
    ways: Mutex<BTreeMap<(usize, usize), Way>>,
    seed: u64,
}

/// What the connections of one directed way have in common.
#[derive(Debug)]
pub struct Way {
    /// A narrow link carries one piece after the other, of whichever connection.
    pub busy_until: Option<Instant>,
    pub dice: StdRng,
}

impl Way {
    pub fn new(seed: u64) -> Self {
        Self {
            busy_until: None,
            dice: StdRng::seed_from_u64(seed),
        }
    }
}

impl NetworkConditions {
    /// Clear. Jitter and loss are drawn from `seed`, for each way its own numbers.
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self {
            links: watch::Sender::new(LinkStates::clear()),
            ways: Mutex::default(),
            seed,
        })
    }

    /// From here on it is so, for open connections too.
    pub fn set(&self, links: &LinkStates) {
        self.links.send_if_modified(|current| {
            if current == links {
                return false;
            }
            // What a link queued before the change need not be carried first.
            for ((from, to), way) in self.lock().iter_mut() {
                if current.way(*from, *to) != links.way(*from, *to) {
                    way.busy_until = None;
                }
            }
            current.clone_from(links);
            true
        });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(usize, usize), Way>> {
        self.ways.lock()
    }

    pub fn links(&self) -> LinkStates {
        self.links.borrow().clone()
    }

    /// What one direction of a connection sees of it.
    pub fn view(self: &Arc<Self>, from: usize, to: usize) -> View {
        View {
            conditions: Arc::clone(self),
            watched: self.links.subscribe(),
            from,
            to,
        }
    }
}

/// The state of one directed link and of the way back.
#[derive(Debug)]
pub struct View {
    conditions: Arc<NetworkConditions>,
    watched: watch::Receiver<LinkStates>,
    from: usize,
    to: usize,
}

impl View {
    /// What the way does to the bytes on it now.
    pub fn quality(&self) -> LinkState {
        self.watched.borrow().way(self.from, self.to)
    }

    /// What the way back does now.
    pub fn back(&self) -> LinkState {
        self.watched.borrow().way(self.to, self.from)
    }

    /// Waits until any link changes.
    pub async fn changed(&mut self) {
        // The sender lives in the conditions, which this view holds.
        if self.watched.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// The same two ways seen from the other end. A change that this view has not told of yet, the
    /// other tells of too.
    pub fn turned(&self) -> Self {
        Self {
            conditions: Arc::clone(&self.conditions),
            watched: self.watched.clone(),
            from: self.to,
            to: self.from,
        }
    }

    /// Does something with what the connections of this way share.
    pub fn with_way<T>(&self, act: impl FnOnce(&mut Way) -> T) -> T {
        let mut ways = self.conditions.lock();
        let (from, to) = (self.from as u64, self.to as u64);
        let way = ways
            .entry((self.from, self.to))
            .or_insert_with(|| Way::new(self.conditions.seed ^ (from << 40) ^ (to << 32)));
        act(way)
    }
}
