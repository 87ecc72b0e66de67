//! The storm: random faults under load, followed by a check of every write that was acknowledged meanwhile.
//!
//! Faults come one at a time, and each is healed before the next. They go through [`Live::inject`], so the page and the
//! terminal show them like any other.

use super::fault::Fault;
use super::live::Live;
use super::load::Load;
use super::members::Members;
use super::terminal::grouped;
use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use quorate_base::env::Randomness;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

pub(super) const SECONDS_DEFAULT: u64 = 60;
const SECONDS_MAX: u64 = 600;
/// How long a storm waits for its first acknowledged write, and how often it looks.
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_WRITE_POLL: Duration = Duration::from_millis(10);
/// The delay before the first fault. It is short enough that even the shortest storm has a fault.
const FIRST_FAULT_AFTER: Duration = Duration::from_millis(500);
/// How long a fault lasts, and the pause before the next one. Together they average three seconds, or 20 faults a
/// minute.
const FAULT_MS: Range<u64> = 1_000..2_500;
const CALM_MS: Range<u64> = 500..2_000;
/// The chance that a fault targets the leader. Otherwise it hits any member.
const LEADER_CHANCE: f64 = 0.6;

/// Runs one storm at a time, and remembers the last.
pub(super) struct Storm {
    members: Arc<Mutex<Members>>,
    live: Live,
    load: Arc<Load>,
    /// Whether the storm must run the write load itself, because nothing else is running it.
    drives_load: bool,
    randomness: Arc<dyn Randomness>,
    /// The report without its live numbers, and when the storm started.
    progress: Mutex<(Report, Instant)>,
}

/// The response of `/dev/storm`.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) state: State,
    pub(super) seconds: u64,
    /// Excludes the check at the end.
    pub(super) elapsed_ms: u64,
    pub(super) faults: u64,
    pub(super) acknowledged: u64,
    /// The writes that are gone or have the wrong value. It is final only in [`State::Done`].
    pub(super) missing: u64,
    /// How many of those a client has deleted or overwritten. The rest are lost.
    pub(super) changed: u64,
    pub(super) longest_wait_ms: u64,
    pub(super) error: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    #[default]
    Idle,
    Running,
    Checking,
    Done,
    Failed,
}

impl Report {
    fn result(&self) -> String {
        let changed = match self.changed {
            0 => String::new(),
            count => format!(" {} deleted or overwritten by a client,", grouped(count)),
        };
        format!(
            "Storm finished: {} {}, {} writes acknowledged,{changed} {} lost, longest wait {:.1} s",
            self.faults,
            if self.faults == 1 { "fault" } else { "faults" },
            grouped(self.acknowledged),
            grouped(self.missing - self.changed),
            Duration::from_millis(self.longest_wait_ms).as_secs_f32()
        )
    }
}

impl Storm {
    pub(super) fn new(
        members: Arc<Mutex<Members>>,
        live: Live,
        load: Arc<Load>,
        drives_load: bool,
        randomness: Arc<dyn Randomness>,
    ) -> Arc<Self> {
        Arc::new(Self {
            members,
            live,
            load,
            drives_load,
            randomness,
            progress: Mutex::new((Report::default(), Instant::now())),
        })
    }

    /// Starts a storm in the background. Fails if one is already running.
    pub(super) fn start(self: &Arc<Self>, seconds: u64) -> Result<()> {
        let mut progress = self.progress.lock();
        let is_busy = matches!(progress.0.state, State::Running | State::Checking);
        ensure!(!is_busy, "a storm is already running");
        let report = Report {
            state: State::Running,
            seconds,
            ..Report::default()
        };
        *progress = (report, Instant::now());
        self.load.start_recording();
        self.live
            .announce_storm(format!("Storm started: {seconds} s of random faults"));
        // The task is detached. If it is still running at shutdown, the runtime drops it.
        drop(tokio::spawn(self.clone().run(seconds)));
        Ok(())
    }

    pub(super) fn report(&self) -> Report {
        let (report, started) = self.progress.lock().clone();
        let (tally, longest_wait) = self.load.recorded();
        Report {
            elapsed_ms: millis(started.elapsed()).min(report.seconds * 1000),
            acknowledged: tally.acknowledged,
            missing: tally.lost + tally.changed,
            changed: tally.changed,
            longest_wait_ms: millis(longest_wait),
            ..report
        }
    }

    /// The report for the page, unless there has been no storm yet.
    pub(super) fn for_page(&self) -> Option<serde_json::Value> {
        let report = self.report();
        (report.state != State::Idle).then(|| serde_json::json!(report))
    }

    async fn run(self: Arc<Self>, seconds: u64) {
        tokio::select! {
            () = self.inject_faults_for(Duration::from_secs(seconds)) => {}
            () = self.load.write(), if self.drives_load => {}
        }
        self.progress.lock().0.state = State::Checking;
        let checked = self.check().await;
        let (state, error, text) = match checked {
            Ok(()) => (State::Done, String::new(), self.report().result()),
            Err(error) => (
                State::Failed,
                format!("{error:#}"),
                format!("Storm failed: {error:#}"),
            ),
        };
        self.live.announce_storm(text);
        let report = &mut self.progress.lock().0;
        (report.state, report.error) = (state, error);
    }

    /// Starts the storm's clock at the first acknowledged write. A cluster that is still recovering from an earlier
    /// fault could otherwise spend a short storm without any write to check.
    async fn inject_faults_for(&self, duration: Duration) {
        drop(self.live.inject(Fault::HealAll));
        let first_write = async {
            while self.load.recorded().0.acknowledged == 0 {
                self.progress.lock().1 = Instant::now();
                sleep(FIRST_WRITE_POLL).await;
            }
        };
        if timeout(FIRST_WRITE_TIMEOUT, first_write).await.is_ok() {
            timeout(duration, self.inject_faults()).await.ok();
        }
    }

    /// Injects faults forever. A step that fails is skipped, because the user may be injecting and healing faults at
    /// the same time.
    async fn inject_faults(&self) {
        let mut random = StdRng::seed_from_u64(self.randomness.next_u64());
        let status = self.live.status();
        sleep(FIRST_FAULT_AFTER).await;
        loop {
            let (present, voters) = {
                let members = self.members.lock();
                (members.present(), members.voters())
            };
            let drawn = draw(&mut random, &present, &voters, status.borrow().leader);
            if let Some((fault, repair)) = drawn
                && !self.is_in_effect(fault)
                && self.live.inject(fault).is_ok()
            {
                self.progress.lock().0.faults += 1;
                sleep(Duration::from_millis(random.random_range(FAULT_MS))).await;
                if self.is_in_effect(fault) {
                    drop(self.live.inject(repair));
                }
            }
            sleep(Duration::from_millis(random.random_range(CALM_MS))).await;
        }
    }

    async fn check(&self) -> Result<()> {
        let healed = self.live.inject(Fault::HealAll);
        // Call `check_recording` even if healing failed, because it also resumes the load's cleanup.
        let checked = self.load.check_recording().await;
        healed.context("cannot heal the cluster")?;
        // The error's source would only repeat its text.
        checked.map_err(|error| anyhow::anyhow!("cannot read the writes back: {error}"))?;
        let unexplained = self.load.recorded().0.unexplained;
        ensure!(
            unexplained == 0,
            "cannot tell whether a client deleted {unexplained} missing writes, because their history was compacted"
        );
        ensure!(
            self.report().acknowledged > 0,
            "no writes were acknowledged, so there was nothing to check"
        );
        Ok(())
    }

    fn is_in_effect(&self, fault: Fault) -> bool {
        self.members.lock().is_in_effect(fault)
    }
}

/// Reads the storm's length from the body of `POST /dev/storm`. The error is a message for the client.
pub(super) fn read_seconds(body: &[u8]) -> Result<u64, String> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Body {
        seconds: Option<u64>,
    }
    let body = if body.is_empty() { b"{}" } else { body };
    let body: Body =
        serde_json::from_slice(body).map_err(|error| format!("invalid request body: {error}"))?;
    match body.seconds.unwrap_or(SECONDS_DEFAULT) {
        seconds @ 1..=SECONDS_MAX => Ok(seconds),
        _ => Err(format!("seconds must be between 1 and {SECONDS_MAX}")),
    }
}

/// A random fault, and its repair. `None` if no member is left.
fn draw(
    random: &mut StdRng,
    present: &[usize],
    voters: &[usize],
    leader: Option<usize>,
) -> Option<(Fault, Fault)> {
    let leader = leader.filter(|_| random.random_bool(LEADER_CHANCE));
    let member = leader.or_else(|| present.choose(random).copied())?;
    // Every link has a voter at one end, because replicas don't call each other.
    let other = voters
        .iter()
        .copied()
        .filter(|it| *it != member)
        .choose(random);
    let kinds = 2 + usize::from(present.len() > 1) + usize::from(other.is_some());
    Some(match (random.random_range(0..kinds), other) {
        (0, _) => (Fault::Kill(member), Fault::Restart(member)),
        (1, _) => (Fault::Pause(member), Fault::Resume(member)),
        (3, Some(other)) => {
            let toggle = Fault::ToggleLink(member.min(other), member.max(other));
            (toggle, toggle)
        }
        _ => (Fault::Cut(member), Fault::Heal(member)),
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storm_duration_is_parsed_within_its_limits() {
        assert_eq!(read_seconds(b""), Ok(60));
        assert_eq!(read_seconds(b"{}"), Ok(60));
        assert_eq!(read_seconds(br#"{"seconds":1}"#), Ok(1));
        assert_eq!(read_seconds(br#"{"seconds":600}"#), Ok(600));
        for seconds in ["0", "601", "-1", "1.5", "\"9\""] {
            let body = format!("{{\"seconds\":{seconds}}}");
            assert!(read_seconds(body.as_bytes()).is_err(), "{body}");
        }
        assert!(read_seconds(br#"{"minutes":1}"#).is_err());
    }

    #[test]
    fn storm_draws_every_fault_with_a_bias_toward_the_leader() {
        let mut random = StdRng::seed_from_u64(1);
        let drawn: Vec<_> = (0..2000)
            .map(|_| {
                draw(&mut random, &[1, 2, 3], &[1, 2, 3], Some(2))
                    .unwrap()
                    .0
            })
            .collect();
        let count = |fault| drawn.iter().filter(|drawn| **drawn == fault).count();
        let mut counted = 0;
        for kind in [Fault::Kill, Fault::Pause, Fault::Cut] {
            let [first, leader, third] = [1, 2, 3].map(|member| count(kind(member)));
            assert!(first.min(third) > 0);
            assert!(leader > first + third);
            counted += first + leader + third;
        }
        for (a, b) in [(1, 2), (1, 3), (2, 3)] {
            assert!(count(Fault::ToggleLink(a, b)) > 0);
            counted += count(Fault::ToggleLink(a, b));
        }
        assert_eq!(counted, drawn.len());
    }

    #[test]
    fn storm_hits_only_members_and_links_that_exist() {
        let mut random = StdRng::seed_from_u64(1);
        let hit = (0..500).map(|_| {
            draw(&mut random, &[2, 5, 6], &[2], None)
                .unwrap()
                .0
                .members()
        });
        let hit = Vec::from_iter(std::collections::BTreeSet::from_iter(hit));
        assert_eq!(hit, [&[2][..], &[2, 5], &[2, 6], &[5], &[6]]);
        assert_eq!(draw(&mut random, &[], &[], None), None);
    }
}
