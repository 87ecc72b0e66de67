//! The state that all proxies of a cluster share: the faults on every link, and for each directed link the state that
//! outlives a connection (how long it is busy, and its random number generator).
//!
//! Every connection looks up both of its directions here. So a change is published once, and also applies to proxies
//! that are opened later.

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
    faulty_links: Mutex<BTreeMap<(usize, usize), SharedLink>>,
    seed: u64,
}

/// The state that all connections on one directed link share.
#[derive(Debug)]
pub struct SharedLink {
    /// A rate-limited link transmits one chunk at a time, across all of its connections.
    pub busy_until: Option<Instant>,
    pub rng: StdRng,
}

impl SharedLink {
    pub fn new(seed: u64) -> Self {
        Self {
            busy_until: None,
            rng: StdRng::seed_from_u64(seed),
        }
    }
}

impl NetworkConditions {
    /// Starts with all links clear. Each directed link draws its jitter and loss from its own generator, derived from
    /// `seed`.
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self {
            links: watch::Sender::new(LinkStates::clear()),
            faulty_links: Mutex::default(),
            seed,
        })
    }

    /// Applies new link states, also to open connections.
    pub fn set(&self, links: &LinkStates) {
        self.links.send_if_modified(|current| {
            if current == links {
                return false;
            }
            // New data doesn't have to wait for the backlog from before the change.
            for ((from, to), link) in self.lock().iter_mut() {
                if current.link(*from, *to) != links.link(*from, *to) {
                    link.busy_until = None;
                }
            }
            current.clone_from(links);
            true
        });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(usize, usize), SharedLink>> {
        self.faulty_links.lock()
    }

    pub fn links(&self) -> LinkStates {
        self.links.borrow().clone()
    }

    /// The link from `from` to `to`, as it affects a connection that `from` dialed.
    pub fn view(self: &Arc<Self>, from: usize, to: usize) -> View {
        View {
            conditions: Arc::clone(self),
            watched: self.links.subscribe(),
            from,
            to,
            dialler: from,
        }
    }
}

/// One connection's view of a directed link and its reverse.
#[derive(Debug)]
pub struct View {
    conditions: Arc<NetworkConditions>,
    watched: watch::Receiver<LinkStates>,
    from: usize,
    to: usize,
    dialler: usize,
}

impl View {
    /// The current state of the forward direction.
    pub fn quality(&self) -> LinkState {
        let links = self.watched.borrow();
        links.link_for_connection(self.from, self.to, self.dialler)
    }

    /// The current state of the reverse direction.
    pub fn back(&self) -> LinkState {
        let links = self.watched.borrow();
        links.link_for_connection(self.to, self.from, self.dialler)
    }

    /// Waits until any link changes.
    pub async fn changed(&mut self) {
        // Waiting can't fail, because this view holds `conditions`, which owns the sender.
        if self.watched.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// The view from the other end of the connection. A link change that this view hasn't reported yet is also reported
    /// by the new view.
    pub fn reversed(&self) -> Self {
        Self {
            conditions: Arc::clone(&self.conditions),
            watched: self.watched.clone(),
            from: self.to,
            to: self.from,
            dialler: self.dialler,
        }
    }

    /// Calls `act` with the state that this directed link's connections share.
    pub fn with_shared_link<T>(&self, act: impl FnOnce(&mut SharedLink) -> T) -> T {
        let mut faulty_links = self.conditions.lock();
        let (from, to) = (self.from as u64, self.to as u64);
        let link = faulty_links
            .entry((self.from, self.to))
            .or_insert_with(|| SharedLink::new(self.conditions.seed ^ (from << 40) ^ (to << 32)));
        act(link)
    }
}
