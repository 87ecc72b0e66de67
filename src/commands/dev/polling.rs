//! Polls the members for their reports, and follows the member list.
//!
//! Each member has its own task, so that a paused member doesn't delay the others' reports.

use super::machine::Life;
use super::members::Members;
use super::observer::ExternalObserver;
use parking_lot::Mutex;
use quorate_base::env::Env;
use quorate_base::types::NodeId;
use quorate_diagnosis::events::BLIP_MS;
use quorate_node::{Member, Observation};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

/// How long a poll waits for a member's response.
const POLL_TIMEOUT: Duration = Duration::from_millis(150);
const LATE_TIMEOUT: Duration = Duration::from_millis(BLIP_MS);
const ROSTER_INTERVAL: Duration = Duration::from_secs(1);

/// The polling interval with and without viewers.
pub(super) const TICK: Duration = Duration::from_millis(50);
const IDLE_TICK: Duration = Duration::from_secs(1);

/// Starts the rounds of polls, so that each frame is built from fresh reports.
#[derive(Clone)]
pub(super) struct Pace {
    is_watched: Arc<dyn Fn() -> bool + Send + Sync>,
    rounds: watch::Sender<()>,
}

impl Pace {
    pub(super) fn new(is_watched: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            is_watched: Arc::new(is_watched),
            rounds: watch::Sender::new(()),
        }
    }

    /// Starts the next round when it is due, and gives the members a moment to respond. A new viewer ends an idle wait
    /// early, so that the first fault that the viewer injects is timed accurately too.
    pub(super) async fn next_round(&self) {
        let idle_since = Instant::now();
        while !(self.is_watched)() && idle_since.elapsed() + TICK < IDLE_TICK {
            sleep(TICK).await;
        }
        self.rounds.send_replace(());
        sleep(TICK).await;
    }
}

/// The latest results of the polls.
#[derive(Clone, Default)]
pub(super) struct Polled {
    /// Sorted by name.
    pub(super) roster: Vec<Member>,
    /// By peer address. Each has the time of its arrival, in Unix milliseconds.
    pub(super) reports: BTreeMap<String, (u64, Observation)>,
}

/// Dropping it ends the polls.
pub(super) struct Polling {
    env: Env,
    members: Arc<Mutex<Members>>,
    pace: Pace,
    polled: Arc<Mutex<Polled>>,
    tasks: JoinSet<()>,
    /// By peer address.
    polls: BTreeMap<String, (ExternalObserver, AbortHandle)>,
}

impl Polling {
    /// Returns after the first poll of each member. Otherwise the first frame would show an outage.
    pub(super) async fn start(env: &Env, members: Arc<Mutex<Members>>, pace: Pace) -> Self {
        let mut polling = Self {
            env: env.clone(),
            members,
            pace,
            polled: Arc::default(),
            tasks: JoinSet::new(),
            polls: BTreeMap::new(),
        };
        polling.poll_exactly(&[]).await;
        polling.refresh().await;
        polling
    }

    pub(super) fn polled(&self) -> Arc<Mutex<Polled>> {
        self.polled.clone()
    }

    /// Follows the member list forever. A change of the voters is picked up in the next round, so that the page shows a
    /// vote moving when it happens.
    pub(super) async fn run(&mut self) {
        let mut rounds = self.pace.rounds.subscribe();
        let (mut voters, mut refreshed) = (Vec::new(), Instant::now());
        while rounds.changed().await.is_ok() {
            let before = std::mem::replace(&mut voters, self.reported_voters());
            if before != voters || refreshed.elapsed() >= ROSTER_INTERVAL {
                refreshed = Instant::now();
                self.refresh().await;
            }
        }
    }

    fn reported_voters(&self) -> Vec<Vec<NodeId>> {
        let polled = self.polled.lock();
        let reports = polled
            .reports
            .values()
            .filter_map(|(_, seen)| seen.response.as_ref());
        reports.map(|it| it.voters.clone()).collect()
    }

    /// Updates the member list. If no member answers, the previous list stays.
    async fn refresh(&mut self) {
        let Some(mut roster) = self.ask_for_roster().await else {
            return;
        };
        // A member that is still joining has no list yet.
        if roster.is_empty() {
            return;
        }
        self.members.lock().follow(&mut roster);
        roster.sort_by(|a, b| a.name.cmp(&b.name));
        self.poll_exactly(&roster).await;
        self.polled.lock().roster = roster;
    }

    /// Asks the member that has applied the most, because one that is cut off has an old list.
    async fn ask_for_roster(&mut self) -> Option<Vec<Member>> {
        let address = {
            let polled = self.polled.lock();
            let applied = |seen: &Observation| Some(seen.response.as_ref()?.applied?.index);
            polled
                .reports
                .iter()
                .max_by_key(|(_, (_, seen))| applied(seen))?
                .0
                .clone()
        };
        self.polls.get_mut(&address)?.0.roster(LATE_TIMEOUT).await
    }

    /// Polls the members that `quorate dev` has started, and those in `roster` that the user has added.
    async fn poll_exactly(&mut self, roster: &[Member]) {
        let (places, listed) = {
            let members = self.members.lock();
            (members.places, members.listed())
        };
        let mut wanted = BTreeMap::from_iter(listed.iter().map(|it| (places.peer(*it), Some(*it))));
        let own = Vec::from_iter(listed.iter().map(|it| self.members.lock().id(*it)));
        let added = roster.iter().filter(|it| !own.contains(&it.id));
        for address in added.filter_map(|it| it.peer_urls.first()?.strip_prefix("http://")) {
            // The address can already be in `wanted`, because an added member can reuse that of a member that was
            // removed.
            wanted.entry(address.to_owned()).or_default();
        }
        self.polls.retain(|address, (_, task)| {
            let stays = wanted.contains_key(address);
            if !stays {
                task.abort();
                self.polled.lock().reports.remove(address);
            }
            stays
        });
        while self.tasks.try_join_next().is_some() {}
        for (address, number) in wanted {
            if !self.polls.contains_key(&address) {
                self.begin(address, number).await;
            }
        }
    }

    /// `number` is set if `quorate dev` has started the member.
    async fn begin(&mut self, address: String, number: Option<usize>) {
        let mut observer = ExternalObserver::new(&self.env.network, address.clone());
        let (polled, key) = (self.polled.clone(), address.clone());
        let clock = self.env.clock.clone();
        let record = move |seen: Option<Observation>| {
            polled
                .lock()
                .reports
                .extend(seen.map(|it| (key.clone(), (clock.unix_ms(), it))));
        };
        record(observer.look(LATE_TIMEOUT).await);
        let (shared, members) = (observer.clone(), self.members.clone());
        let mut rounds = self.pace.rounds.subscribe();
        let task = self.tasks.spawn(async move {
            while rounds.changed().await.is_ok() {
                let mut seen = observer.look(POLL_TIMEOUT).await;
                // If a running member misses a poll, poll it again with a longer timeout. Late responses are common on a
                // busy machine, and would make the page's headline flicker.
                let is_late = seen.as_ref().is_none_or(|it| it.response.is_none())
                    && number.is_none_or(|it| members.lock().life(it) == Life::Runs);
                if is_late {
                    seen = observer.look(LATE_TIMEOUT).await;
                }
                record(seen);
            }
        });
        self.polls.insert(address, (shared, task));
    }
}
