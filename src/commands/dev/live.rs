//! What the page and the terminal show: the members, observed from outside.
//!
//! While anyone is watching, each member is polled twenty times a second, so that an election is visible.

use super::fault::Fault;
use super::faults_in_effect::FaultsInEffect;
use super::load::Load;
use super::machine::Life;
use super::members::Members;
use super::polling::{Pace, Polled, Polling, TICK};
use super::status::Status;
use parking_lot::Mutex;
use quorate_base::config::{ETCD_VERSION, QUORATE_VERSION};
use quorate_base::env::Env;
use quorate_diagnosis::events::{Event, EventDetector};
use quorate_diagnosis::frame::{Controls, Frame, id_text};
use quorate_diagnosis::{assess, frames::Frames, outage::Outages, recovery::Recovery};
use quorate_fault_injection::links::topology::Topology;
use quorate_server::http::ui::feed::{Feed, Hello};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;

/// Enough frames for the five minutes that the charts show, because the feed keeps at most five frames a second.
const FRAMES_MAX: usize = 1_500;
/// How long a leader keeps receiving traffic after it is partitioned. This is well below the election timeout.
///
/// The page shows that a partitioned leader has an entry that no follower has, so the leader must append one more
/// entry. But it has only one entry in flight at a time, and would never append another if the partition dropped the
/// acknowledgement of the current one. The delay lets that acknowledgement arrive.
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
    /// Held while a machine is being added, so that two don't get the same number.
    adding: Arc<tokio::sync::Mutex<()>>,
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
            adding: Arc::default(),
        }
    }

    /// The stream of `/ui/api/live`.
    pub(super) fn stream(
        &self,
        query: Option<&str>,
    ) -> http::Response<quorate_server::api::HttpBody> {
        let hello = Hello {
            version: QUORATE_VERSION,
            etcd: ETCD_VERSION,
            mode: "write",
            dev: true,
            flags: self.members.lock().factory.plan.shared_flags(),
            auth: false,
            cluster: "quorate dev".to_owned(),
            me: String::new(),
            tick: u64::try_from(TICK.as_millis()).unwrap_or(0),
        };
        self.feed.stream(&hello, query, || true)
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

    /// Injects a fault, and reports what it has changed.
    pub(super) fn inject(&self, fault: Fault) -> anyhow::Result<()> {
        let leader = self.status.borrow().leader;
        self.change(|members| {
            let cut_leader = leader
                .filter(|leader| fault == Fault::Cut(*leader) && members.cuts().next().is_none());
            members.inject(fault)?;
            members.enforce_cuts(cut_leader);
            if cut_leader.is_some() {
                let members = self.members.clone();
                drop(tokio::spawn(async move {
                    sleep(LAST_ACKNOWLEDGEMENTS).await;
                    members.lock().enforce_cuts(None);
                }));
            }
            Ok(())
        })
    }

    /// Starts an empty machine that joins the cluster as a replica, and returns its number.
    pub(super) async fn add_machine(&self) -> anyhow::Result<usize> {
        let _turn = self.adding.lock().await;
        let (factory, last, peers) = {
            let members = self.members.lock();
            (members.factory.clone(), members.last(), members.present())
        };
        anyhow::ensure!(!peers.is_empty(), "no member is left to join");
        let number = factory.next_number(last).await?;
        let machine = factory.build(number, &peers).await?;
        self.change(|members| members.add(number, machine))?;
        Ok(number)
    }

    /// Replaces the current partitions with `topology`, and reports what that has changed.
    pub(super) fn partition(&self, topology: &Topology) {
        self.change(|members| members.partition(topology));
    }

    /// Publishes an event for each change that `act` makes, even if it fails halfway.
    fn change<T>(&self, act: impl FnOnce(&mut Members) -> T) -> T {
        let mut members = self.members.lock();
        let before = FaultsInEffect::of(&mut members);
        let result = act(&mut members);
        let after = FaultsInEffect::of(&mut members);
        drop(members);
        for event in after.events_since(&before, self.clock.unix_ms()) {
            self.publish(event);
        }
        result
    }

    /// Polls the members until the future is dropped. `storm` returns the storm's report for each frame.
    pub(super) async fn run(self, env: Env, storm: impl Fn() -> Option<Value>) {
        let live = self.clone();
        let pace = Pace::new(move || live.is_watched());
        let mut polling = Polling::start(&env, self.members.clone(), pace.clone()).await;
        let polled = polling.polled();
        // The page needs a random ID to notice that a new cluster runs at the same address, because the cluster ID
        // would be the same.
        let origin = id_text(env.randomness.next_u64());
        tokio::join!(
            polling.run(),
            self.publish_frames(&polled, &pace, storm, origin)
        );
    }

    async fn publish_frames(
        &self,
        polled: &Mutex<Polled>,
        pace: &Pace,
        storm: impl Fn() -> Option<Value>,
        origin: String,
    ) {
        let (mut frames, mut detector) = (Frames::default(), EventDetector::default());
        let (mut outages, mut recovery) = (Outages::default(), Recovery::default());
        loop {
            let Polled { roster, reports } = polled.lock().clone();
            self.feed.publish_members(&roster);
            frames.set_members(roster);
            let seen = Vec::from_iter(reports.values().map(|(t, seen)| (*t, seen)));
            let mut frame = frames.next_from_dated(self.clock.unix_ms(), &seen);
            self.complete(&mut frame);
            frame.storm = storm();
            frame.origin = Some(origin.clone());
            recovery.prepare(&mut frame);
            assess(&mut frame, frames.members());
            let outage = outages.read(&mut frame, frames.members());
            for event in detector
                .read(&frame, frames.members())
                .into_iter()
                .chain(outage)
                .chain(recovery.read(&frame))
            {
                self.publish(event);
            }
            self.feed.publish_frame(&frame);
            let status = Status::of(&frame, &self.members.lock());
            self.status.send_replace(status);
            // Write to partitioned leaders only while someone is watching. These writes exist only for display, and a
            // `--keep` cluster should otherwise get only the user's writes.
            if self.is_watched() {
                self.write_to_cut_off_leaders(&frame);
            }
            pace.next_round().await;
        }
    }

    /// Sends one write per frame to a partitioned leader, so that it always appends an entry that no majority has. The
    /// regular load isn't enough for that: the leader accepts writes only until it notices the partition, and the
    /// load's writers may all be waiting elsewhere during that time.
    fn write_to_cut_off_leaders(&self, frame: &Frame) {
        let members = self.members.lock();
        for member in members
            .present()
            .into_iter()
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

    /// Reports the start or the result of a storm.
    pub(super) fn announce_storm(&self, text: String) {
        self.publish(Event::new(self.clock.unix_ms(), "storm", text));
    }

    fn publish(&self, event: Event) {
        self.feed.publish_event(&event);
        // Sending fails if no terminal is subscribed, which is harmless.
        drop(self.events.send(event));
    }

    fn is_watched(&self) -> bool {
        self.feed.has_readers() || self.status.receiver_count() > 0
    }

    /// Adds what the members can't report themselves: killed and paused processes, partitions and the load's counts.
    fn complete(&self, frame: &mut Frame) {
        let mut members = self.members.lock();
        for member in members.listed() {
            let id = members.id(member);
            let Some(state) = frame.of.iter_mut().find(|it| it.id == id) else {
                continue;
            };
            state.role = match members.life(member) {
                Life::Runs if state.evidence.responds_since == 0 => "starting",
                Life::Runs => state.role,
                Life::Paused => "paused",
                Life::Killed => "killed",
                Life::Destroyed => "destroyed",
            };
            let cut = members.is_isolated(member);
            state.controls = Some(Controls { cut });
        }
        let way = |(from, to)| format!("{}>{}", members.id_text(from), members.id_text(to));
        frame.cuts = Some(members.cuts().map(way).collect());
        let tally = self.load.tally();
        frame.acknowledged = Some(tally.acknowledged);
        frame.lost = Some(tally.lost);
        frame.changed = Some(tally.changed);
    }
}
