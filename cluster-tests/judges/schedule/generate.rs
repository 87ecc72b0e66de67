//! Generates schedules from a seed.

use super::fault::{Corruption, DiskFault, Fault, Shape, Store, Who};
use super::half_broken::{repeated, with_kill};
use super::nemesis::{
    AT_MARKS, COMBINED, DAMAGE, EVERY_STATE, Nemesis, REPAIRS, StepPattern, find,
};
use super::traps::traps;
use super::{LastAct, Replicas, Schedule, Step};
use crate::schedule::ELECTION_TIMEOUT;
use anyhow::{Context, Result, ensure};
use quorate_fault_injection::links::link_state::Cut;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::ops::Range;
use std::time::Duration;

/// The time before the first fault, once the clients have made progress.
const CALM_MS: u64 = 100;
/// Damage faults begin no earlier than this, because until then few members have a snapshot or a table to damage.
const DAMAGE_AFTER_MS: u64 = 4000;
/// The minimum time after the last fault, if `Pace::lingers` is set or the run has no last act.
const RECOVERY_MS: u64 = 6000;
/// The minimum length to which a short run shortens its faults.
const FAULT_MS_MIN: u64 = 1500;
/// The minimum length of a fault during which the cluster must serve, in election timeouts. The judge allows writes to
/// stall for eight timeouts, so it could never fail a shorter fault.
const JUDGED_TIMEOUTS: u64 = 9;
const JUDGED_SPREAD_MS: u64 = 1500;
/// How many election timeouts the last act lasts if `Pace::lingers` is set, in addition to [`ALONE_START_MS`]. That is
/// long enough to show that the majority keeps making progress.
const ALONE_TIMEOUTS: u64 = 11;
/// Extra time for processes that have to start.
const ALONE_START_MS: u64 = 3500;
/// The length of the last act, and of the time after it, in a run that moves on as soon as its roll calls pass.
const BRIEF_MS: u64 = 400;
/// How long `doctor` gets to notice the faults of the last act.
const DOCTOR_NOTICES_MS: u64 = 6000;
/// The last act begins this long before the end of the fault that it leaves in place.
const OVERLAP_MS: u64 = 50;
/// Faults that destroy machines aren't repeated once this many have died. The dead stay members for a day, and count
/// toward the limit of 16 replicas.
const DESTROYED_MAX: usize = 6;

/// How dense a schedule is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The length of one fault, if there is enough time.
    pub fault_ms: Range<u64>,
    /// The time between two faults.
    pub pause_ms: Range<u64>,
    /// Whether `pause_ms` starts to count only when every member has recovered. Otherwise a fault can begin while
    /// members are still recovering from the previous one.
    pub awaits_recovery: bool,
    /// Whether the run keeps going for a while after each of its two roll calls has passed. That catches a cluster that
    /// recovers and then fails again.
    pub lingers: bool,
    /// See [`LastAct::trusts_doctor`].
    pub trusts_doctor: bool,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            fault_ms: 3000..8000,
            pause_ms: 1500..4000,
            awaits_recovery: false,
            lingers: true,
            trusts_doctor: false,
        }
    }
}

/// The parameters of a schedule.
#[derive(Clone, Debug)]
pub struct ScheduleSpec<'a> {
    pub seed: u64,
    pub nodes: usize,
    pub replicas: Option<Replicas>,
    /// The approximate length.
    pub total_ms: u64,
    /// The names of the faults to use. Each occurs at least once.
    pub nemeses: &'a [String],
    /// Whether combinations can include faults that only a simulation supports.
    pub simulated: bool,
    pub pace: Pace,
    /// The longest that a member waits for a leader. It determines the time allowed for recovery.
    pub election_timeout: Duration,
    /// Whether the schedule ends with a [`LastAct`], the final liveness test.
    pub last_act: bool,
}

/// Generates a schedule of about `total_ms` for `nodes` real members. It runs each of `nemeses` once in a seeded order,
/// and repeats them while there is time.
pub fn generate(seed: u64, nodes: usize, total_ms: u64, nemeses: &[String]) -> Result<Schedule> {
    ScheduleSpec::new(seed, nodes, total_ms, nemeses).schedule()
}

impl<'a> ScheduleSpec<'a> {
    /// The default parameters for real processes, without the final liveness test.
    pub fn new(seed: u64, nodes: usize, total_ms: u64, nemeses: &'a [String]) -> Self {
        Self {
            seed,
            nodes,
            replicas: None,
            total_ms,
            nemeses,
            simulated: false,
            pace: Pace::default(),
            election_timeout: ELECTION_TIMEOUT,
            last_act: false,
        }
    }

    fn timeouts_ms(&self, count: u64) -> u64 {
        let one = u64::try_from(self.election_timeout.as_millis()).unwrap_or(u64::MAX);
        one.saturating_mul(count)
    }

    /// The length of the last act, and the time after it.
    fn ending_ms(&self) -> (u64, u64) {
        let alone_ms = self.timeouts_ms(ALONE_TIMEOUTS) + ALONE_START_MS;
        match (self.has_last_act(), self.pace.lingers) {
            (true, false) => (BRIEF_MS, BRIEF_MS),
            (true, true) => (alone_ms, RECOVERY_MS.max(alone_ms)),
            (false, _) => (0, RECOVERY_MS.max(alone_ms)),
        }
    }

    /// The final liveness test isolates a majority, so it needs a cluster in which a majority isn't every member.
    fn has_last_act(&self) -> bool {
        self.last_act && self.nodes >= 3 && !self.nemeses.is_empty()
    }

    pub fn schedule(&self) -> Result<Schedule> {
        let mut random = StdRng::seed_from_u64(self.seed);
        for name in self.nemeses.iter().filter(|name| *name != COMBINED) {
            let (nemesis, nodes) = (known(name)?, self.nodes);
            ensure!(
                nodes >= nemesis.nodes_min,
                "{name} needs {} members, here are {nodes}",
                nemesis.nodes_min
            );
        }
        let (act_ms, recovery_ms) = self.ending_ms();
        let end = self.total_ms.saturating_sub(recovery_ms + act_ms);
        let steps = self.steps(end, &mut random)?;
        let healed = steps.iter().map(Step::ends_ms).max().unwrap_or(end);
        let last_act = self
            .has_last_act()
            .then(|| self.draw_last_act(healed, act_ms, &mut random));
        let has_traps = self.nemeses.iter().any(|name| name == AT_MARKS);
        let mut schedule = Schedule {
            seed: self.seed,
            nodes: self.nodes,
            replicas: self.replicas,
            steps,
            traps: Vec::from_iter(has_traps.then(|| traps(self.seed)).into_iter().flatten()),
            last_act,
            ends_ms: 0,
        };
        schedule.ends_ms = schedule.healed_ms() + recovery_ms;
        if self.pace.lingers || !self.has_last_act() {
            schedule.ends_ms = schedule.ends_ms.max(self.total_ms);
        }
        Ok(schedule)
    }

    /// Generates steps until `end`, or longer if some nemesis hasn't run yet.
    fn steps(&self, end: u64, random: &mut StdRng) -> Result<Vec<Step>> {
        let mut names: Vec<&String> = self.nemeses.iter().filter(|it| *it != AT_MARKS).collect();
        // A short run gets short faults, so that all of them fit.
        let share = end.saturating_sub(CALM_MS) / names.len().max(1) as u64;
        let (mut steps, mut at, mut is_first_round) = (Vec::<Step>::new(), CALM_MS, true);
        while !names.is_empty() {
            names.shuffle(random);
            for name in &names {
                if name.starts_with(DAMAGE) {
                    at = at.max(DAMAGE_AFTER_MS);
                }
                let mut turn = self.turn(name, at, share, random)?;
                let over = turn.iter().map(Step::ends_ms).max().unwrap_or(at);
                if !is_first_round && over > end {
                    return Ok(steps);
                }
                if let Some(first) = turn.first_mut() {
                    first.awaits_recovery |= self.pace.awaits_recovery || steps.is_empty();
                }
                steps.extend(turn);
                let pause = random.random_range(self.pace.pause_ms.clone());
                at = over + pause.min((share / 3).max(500));
            }
            // Damage can surface much later, so don't damage a second member while the first might still fail.
            names.retain(|name| !name.starts_with(DAMAGE));
            let destroyed = steps.iter().map(|step| match step.fault {
                Fault::Destroy { machines, .. } => machines,
                _ => 0,
            });
            if destroyed.sum::<usize>() >= DESTROYED_MAX {
                names.retain(|name| !name.starts_with("destroy-"));
            }
            is_first_round = false;
        }
        Ok(steps)
    }

    /// The steps of one occurrence of a nemesis. `share` is the time that the run has for it.
    fn turn(&self, name: &str, at_ms: u64, share: u64, random: &mut StdRng) -> Result<Vec<Step>> {
        let usual = random.random_range(self.pace.fault_ms.clone());
        let usual = usual.min((share * 2 / 3).max(FAULT_MS_MIN));
        // Vary the length, because what happens at a fault's end depends on the timers that have fired by then.
        let judged = self.timeouts_ms(JUDGED_TIMEOUTS) + random.random_range(0..JUDGED_SPREAD_MS);
        if name == COMBINED {
            return Ok(self.combination(at_ms, usual.max(judged), random));
        }
        let nemesis = known(name)?;
        match nemesis.pattern {
            StepPattern::Repeated => return Ok(repeated(nemesis, at_ms, random)),
            StepPattern::WithKill => return Ok(with_kill(nemesis, at_ms, random)),
            StepPattern::Single | StepPattern::Traps => {}
        }
        let length = nemesis.lasts_ms.clone().map_or(usual, |lasts| {
            random
                .random_range(lasts.clone())
                .min(share)
                .max(lasts.start)
        });
        let for_ms = match nemesis.expects.serves_within {
            Some(_) => length.max(judged),
            None => length,
        };
        let own = step(name, at_ms, for_ms, (nemesis.make)(random));
        let mut steps = self.with_other_faults(own, random);
        // Usually damage the snapshots too, so that the repair has to use the archive. Otherwise some member's own
        // snapshot nearly always survives, and is used instead.
        if name == EVERY_STATE && random.random_ratio(2, 3) {
            let (who, what, how) = (Who::All, Store::Snapshot, Corruption::Flip);
            steps.push(step(name, at_ms, for_ms, Fault::Damage { who, what, how }));
        }
        if REPAIRS.contains(&name) {
            interrupt_repair(at_ms + for_ms, &mut steps, random)?;
        }
        Ok(steps)
    }

    /// Draws the final liveness test. It usually begins just before the last fault ends, so that this fault stays
    /// active outside the healed majority.
    fn draw_last_act(&self, healed_ms: u64, for_ms: u64, random: &mut StdRng) -> LastAct {
        let leaves_fault = random.random_ratio(3, 4);
        let at_ms = if leaves_fault {
            healed_ms.saturating_sub(OVERLAP_MS)
        } else {
            healed_ms + random.random_range(self.pace.pause_ms.clone()).min(2000)
        };
        let partition = |shape, how| Fault::Partition { shape, how };
        let who = Who::Rest;
        let fault = match random.random_range(0..if self.simulated { 8 } else { 4 }) {
            _ if leaves_fault && random.random() => Fault::Nothing,
            0 => partition(Shape::Rest, Cut::Drop),
            1 => partition(Shape::Rest, Cut::Reset),
            2 => Fault::Kill { who },
            3 => Fault::Pause { who },
            4 => Fault::PowerCut { who },
            5 => partition(Shape::RestDeaf, Cut::Drop),
            6 => partition(Shape::RestMute, Cut::Drop),
            _ => Fault::Disk {
                who,
                trouble: DiskFault::Hang,
            },
        };
        let trusts_doctor = self.pace.trusts_doctor;
        LastAct {
            at_ms,
            for_ms: for_ms.max(DOCTOR_NOTICES_MS * u64::from(trusts_doctor)),
            fault,
            trusts_doctor,
        }
    }
}

pub(super) fn step(nemesis: &str, at_ms: u64, for_ms: u64, fault: Fault) -> Step {
    Step {
        at_ms,
        for_ms,
        nemesis: nemesis.to_owned(),
        fault,
        awaits_recovery: false,
    }
}

/// Adds faults just after damaged members start again at `at_ms`.
fn interrupt_repair(mut at_ms: u64, steps: &mut Vec<Step>, random: &mut StdRng) -> Result<()> {
    for _ in 0..random.random_range(0..=3) {
        let name =
            ["power-cut", "power-cut", "kill-all", "isolate-follower"][random.random_range(0..4)];
        at_ms += random.random_range(10..150);
        let for_ms = random.random_range(200..1000);
        steps.push(step(COMBINED, at_ms, for_ms, (known(name)?.make)(random)));
        at_ms += for_ms;
    }
    Ok(())
}

fn known(name: &str) -> Result<&'static Nemesis> {
    find(name).with_context(|| {
        format!(
            "there is no nemesis {name:?}: {}",
            super::nemesis::names().join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::nemesis::names;
    use super::*;

    fn all() -> Vec<String> {
        names().into_iter().map(str::to_owned).collect()
    }

    #[test]
    fn seed_determines_the_schedule() {
        let one = generate(7, 5, 300_000, &all()).unwrap();
        assert_eq!(one, generate(7, 5, 300_000, &all()).unwrap());
        assert_ne!(one, generate(8, 5, 300_000, &all()).unwrap());
    }

    #[test]
    fn schedule_fits_every_requested_fault_before_the_recovery_period() {
        for (nodes, seconds) in [(5, 60), (5, 600)] {
            let schedule = generate(3, nodes, seconds * 1000, &all()).unwrap();
            assert!(!schedule.traps.is_empty());
            for name in names().into_iter().filter(|name| *name != AT_MARKS) {
                assert!(
                    schedule.steps.iter().any(|step| step.nemesis == name),
                    "{name}"
                );
            }
            assert!(schedule.healed_ms() + RECOVERY_MS <= schedule.ends_ms);
        }
    }

    #[test]
    fn simulated_schedule_ends_with_a_liveness_test_of_an_isolated_majority() {
        for seed in 0..50 {
            let nemeses = ["combined".to_owned(), "disk-hang".to_owned()];
            let brief = ScheduleSpec {
                simulated: true,
                last_act: true,
                election_timeout: Duration::from_millis(1000),
                ..ScheduleSpec::new(seed, 3, 60_000, &nemeses)
            };
            let schedule = brief.schedule().unwrap();
            let act = schedule.last_act.clone().unwrap();
            let steps = &schedule.steps;
            assert!(steps.is_sorted_by_key(|step| step.at_ms), "{schedule}");
            assert!(steps.iter().all(|step| step.at_ms < act.at_ms));
            // The judge allows eight election timeouts, plus the time to start a process.
            assert!(act.for_ms > 11_000, "{act:?}");
            assert!(schedule.healed_ms() + 11_000 <= schedule.ends_ms);
            let hangs = steps
                .iter()
                .find(|step| step.nemesis == "disk-hang")
                .unwrap();
            assert!(hangs.for_ms >= 10_000);
        }
    }

    #[test]
    fn fault_under_which_the_cluster_must_serve_outlasts_the_allowed_stall() {
        let nemeses = ["isolate-leader", "kill-one", "slow", "kill-all"].map(str::to_owned);
        let brief = ScheduleSpec {
            election_timeout: Duration::from_secs(1),
            ..ScheduleSpec::new(1, 3, 5000, &nemeses)
        };
        for step in brief.schedule().unwrap().steps {
            let allowed = known(&step.nemesis).unwrap().expects.serves_within;
            let is_judged = allowed.is_some_and(|it| step.for_ms > u64::from(it) * 1000);
            assert_eq!(is_judged, step.nemesis != "kill-all", "{step:?}");
        }
    }

    #[test]
    fn schedule_uses_each_file_damage_fault_only_once() {
        let nemeses = ["damage-log".to_owned(), "kill-one".to_owned()];
        let schedule = generate(5, 3, 300_000, &nemeses).unwrap();
        assert_eq!(schedule.faults().filter_map(Fault::damages).count(), 1);
        let alone = generate(5, 3, 300_000, &nemeses[..1]).unwrap();
        assert_eq!(alone.steps.len(), 1);
        let kinds = ["damage-log".to_owned(), "damage-state".to_owned()];
        assert_eq!(generate(5, 3, 300_000, &kinds).unwrap().steps.len(), 2);
    }

    #[test]
    fn schedule_round_trips_through_json() {
        let schedule = generate(1, 5, 60_000, &all()).unwrap();
        let text = serde_json::to_string(&schedule).unwrap();
        assert_eq!(schedule, serde_json::from_str(&text).unwrap());
        assert!(
            !text.contains("last-act"),
            "an absent last act must not be serialized"
        );
        let last_act = Some(LastAct {
            at_ms: 2_000_000,
            for_ms: 3000,
            fault: Fault::Pause { who: Who::Rest },
            trusts_doctor: true,
        });
        let schedule = Schedule {
            last_act,
            ..schedule
        };
        assert_eq!(schedule.healed_ms(), 2_003_000);
        let text = serde_json::to_string(&schedule).unwrap();
        assert_eq!(schedule, serde_json::from_str(&text).unwrap());
    }

    #[test]
    fn schedule_without_a_last_act_field_parses() {
        let text = r#"{"seed":1,"nodes":3,"ends-ms":9000,"steps":[{"at-ms":1,"for-ms":2,
            "nemesis":"kill-one","fault":{"kind":"kill","who":"one"}}]}"#;
        let schedule: Schedule = serde_json::from_str(text).unwrap();
        assert_eq!((schedule.last_act, schedule.steps.len()), (None, 1));
    }

    #[test]
    fn unknown_or_unsuitable_nemesis_is_an_error() {
        let error = generate(1, 3, 60_000, &["ring".to_owned()]).unwrap_err();
        assert!(error.to_string().contains("needs 5"), "{error}");
        assert!(generate(1, 3, 60_000, &["x".to_owned()]).is_err());
    }
}
