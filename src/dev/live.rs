//! What the page and the terminal show: the members, observed from outside.
//!
//! While anyone is watching, each member is polled fifty times a second, so that an election can be replayed in slow
//! motion. Each member has its own polling task, so that a paused member doesn't delay updates for the others.

use super::fault::Fault;
use super::load::Load;
use super::members::{Life, Members};
use super::observer::ExternalObserver;
use super::status::Status;
use parking_lot::Mutex;
use quorate_base::config::{ETCD_VERSION, QUORATE_VERSION};
use quorate_base::env::Env;
use quorate_node::{Member, Observation};
use quorate_server::diagnosis::events::{BLIP_MS, Event, EventDetector};
use quorate_server::diagnosis::{diagnose, frame::Frame, frames::Frames};
use quorate_server::http::ui::feed::{Feed, Hello};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The polling interval with and without viewers.
const TICK: Duration = Duration::from_millis(20);
const IDLE_TICK: Duration = Duration::from_secs(1);
/// 30 seconds of frames at the faster polling rate.
const FRAMES_MAX: usize = 1_500;
/// How long a poll waits for a member's response.
const POLL_TIMEOUT: Duration = Duration::from_millis(150);
/// Ticks between two refreshes of the member list.
const ROSTER_TICKS: usize = 100;
/// How long a leader keeps receiving traffic after it is partitioned. This is well below the election timeout.
///
/// The delay lets pending acknowledgements arrive. A leader has one entry in flight at a time, so if the partition
/// dropped the acknowledgement of an entry that the followers already have, the leader would never append another. The
/// page would then have no entry to show that only the leader has.
const LAST_ACKNOWLEDGEMENTS: Duration = Duration::from_millis(150);
/// How many events are buffered for a terminal that falls behind.
const EVENTS_MAX: usize = 256;

/// The live data that the page and the terminal show. Cheap to clone.
#[derive(Clone)]
pub(super) struct Live {
    feed: Arc<Feed>,
    clock: Arc<dyn quorate_base::env::Clock>,
    members: Arc<Mutex<Members>>,
    load: Arc<Load>,
    status: watch::Sender<Status>,
    events: broadcast::Sender<Event>,
}

impl Live {
    pub(super) fn new(env: &Env, members: Arc<Mutex<Members>>, load: Arc<Load>) -> Self {
        Self {
            feed: Feed::new(FRAMES_MAX),
            clock: env.clock.clone(),
            members,
            load,
            status: watch::Sender::default(),
            events: broadcast::Sender::new(EVENTS_MAX),
        }
    }

    /// The stream of `/ui/api/live`.
    pub(super) fn stream(&self) -> http::Response<quorate_server::api::HttpBody> {
        self.feed.stream(&Hello {
            version: QUORATE_VERSION,
            etcd: ETCD_VERSION,
            mode: "write",
            dev: true,
            auth: false,
            cluster: "quorate dev".to_owned(),
            me: String::new(),
            tick: u64::try_from(TICK.as_millis()).unwrap_or(0),
        })
    }

    /// Subscribes to the cluster's status. While the receiver exists, members are polled at the faster rate.
    pub(super) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Whether the page is open in a browser.
    pub(super) fn is_page_open(&self) -> bool {
        self.feed.has_readers()
    }

    /// The events from now on.
    pub(super) fn events(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    /// Injects a fault and reports it as an event.
    pub(super) fn inject(&self, fault: Fault) -> anyhow::Result<()> {
        let mut members = self.members.lock();
        let leader = self.status.borrow().leader;
        let cut_leader =
            leader.filter(|leader| fault == Fault::Cut(*leader) && members.cuts().next().is_none());
        let event = members.inject(fault)?;
        members.enforce_cuts(cut_leader);
        drop(members);
        if cut_leader.is_some() {
            let members = self.members.clone();
            drop(tokio::spawn(async move {
                sleep(LAST_ACKNOWLEDGEMENTS).await;
                members.lock().enforce_cuts(None);
            }));
        }
        let t = self.clock.unix_ms();
        self.publish(Event { t, ..event });
        Ok(())
    }

    /// Polls the members until the future is dropped.
    pub(super) async fn run(self, env: Env) {
        let places = self.members.lock().places;
        let latest: Arc<Mutex<Vec<Option<Observation>>>> =
            Arc::new(Mutex::new(vec![None; places.count()]));
        let observer = |member| ExternalObserver::new(&env.network, places.peer(member));
        let mut observers: Vec<_> = places.members().map(observer).collect();
        let mut pollers = JoinSet::new();
        for (at, (member, mut observer)) in places.members().zip(observers.clone()).enumerate() {
            // Poll once before the first frame. Otherwise that frame would show an outage, and the second would report
            // a recovery.
            let first = observer.look(IDLE_TICK).await;
            latest.lock()[at] = first;
            let (latest, live) = (latest.clone(), self.clone());
            pollers.spawn(async move {
                loop {
                    let mut seen = observer.look(POLL_TIMEOUT).await;
                    // If a running member misses a poll, poll it again with a longer timeout. Late responses are common
                    // on a busy machine, and would make the page's headline flicker.
                    let is_late = seen.as_ref().is_some_and(|it| it.response.is_none())
                        && live.members.lock().life(member) == Life::Runs;
                    if is_late {
                        seen = observer.look(Duration::from_millis(BLIP_MS)).await;
                    }
                    latest.lock()[at] = seen;
                    sleep(live.tick()).await;
                }
            });
        }
        let (mut frames, mut detector) = (Frames::default(), EventDetector::default());
        for turn in 0_usize.. {
            let is_due = turn.is_multiple_of(ROSTER_TICKS) || frames.members().is_empty();
            // Without a majority, no member can return the member list, so keep the previous list.
            if is_due && let Some(members) = roster(&mut observers).await {
                self.feed.publish_members(&members);
                frames.set_members(members);
            }
            let seen: Vec<Observation> = latest.lock().iter().flatten().cloned().collect();
            let mut frame = frames.next(self.clock.unix_ms(), &seen);
            self.complete(&mut frame);
            frame.verdict = diagnose(&frame, frames.members());
            for event in detector.read(&frame, frames.members()) {
                self.publish(event);
            }
            self.feed.publish_frame(&frame);
            let status = Status::of(&frame, &self.members.lock());
            self.status.send_replace(status);
            // Write to partitioned leaders only while someone is watching. These writes exist only for display, and a
            // `--keep` cluster should otherwise get only the user's writes.
            if self.tick() == TICK {
                self.write_to_cut_off_leaders(&frame);
            }
            sleep(self.tick()).await;
        }
    }

    /// Sends one write per frame to a partitioned leader, so that it always appends an entry that no majority has. The
    /// regular load isn't enough for that: the leader accepts writes only until it notices the partition, and the
    /// load's writers may all be waiting elsewhere during that time.
    fn write_to_cut_off_leaders(&self, frame: &Frame) {
        let members = self.members.lock();
        for member in members
            .places
            .members()
            .filter(|member| members.is_cut_off(*member))
        {
            let id = members.id(member);
            if frame.of.iter().any(|it| it.id == id && it.role == "leader") {
                let load = self.load.clone();
                // The client's timeout ends the task.
                drop(tokio::spawn(
                    async move { load.write_nothing(member).await },
                ));
            }
        }
    }

    fn publish(&self, event: Event) {
        self.feed.publish_event(&event);
        // Sending fails if no terminal is subscribed, which is harmless.
        drop(self.events.send(event));
    }

    fn tick(&self) -> Duration {
        match self.feed.has_readers() || self.status.receiver_count() > 0 {
            true => TICK,
            false => IDLE_TICK,
        }
    }

    /// Adds what the members can't report themselves: killed and paused processes, partitions and the load's counts.
    fn complete(&self, frame: &mut Frame) {
        let mut members = self.members.lock();
        for member in members.places.members() {
            let role = match members.life(member) {
                Life::Runs => continue,
                Life::Paused => "paused",
                Life::Killed => "killed",
            };
            let id = members.id(member);
            for standing in frame.of.iter_mut().filter(|standing| standing.id == id) {
                standing.role = role;
            }
        }
        let way = |(from, to)| format!("{}>{}", members.id_text(from), members.id_text(to));
        frame.cuts = Some(members.cuts().map(way).collect());
        let tally = self.load.tally();
        frame.acknowledged = Some(tally.acknowledged);
        frame.lost = Some(tally.lost);
    }
}

/// The members sorted by name, from the first member that can list them.
async fn roster(observers: &mut [ExternalObserver]) -> Option<Vec<Member>> {
    for observer in observers {
        if let Some(mut members) = observer.roster(POLL_TIMEOUT).await {
            members.sort_by(|a, b| a.name.cmp(&b.name));
            return Some(members);
        }
    }
    None
}
