//! Generates schedules from a seed.

use super::fault::{DiskFault, Fault, Shape, Who};
use super::half_broken::{QUIET_MS, clear_ms, repeated, with_kill};
use super::nemesis::{COMBINED, Nemesis, StepPattern, find, fitting};
use super::{LastAct, Schedule, Step};
use crate::cluster::link_state::Cut;
use crate::cluster::local::ELECTION_TIMEOUT;
use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use std::ops::Range;
use std::time::Duration;

/// The time before the first fault. A run proves nothing unless its clients have made progress.
const CALM_MS: u64 = 2000;
/// The minimum time after the last fault, in which liveness is checked.
const RECOVERY_MS: u64 = 6000;
/// The shortest fault.
const FAULT_MS_MIN: u64 = 1500;
/// How many election timeouts an isolated majority runs on its own. The liveness judge allows eight for the first
/// write, and the remainder shows that the majority keeps making progress.
const ALONE_TIMEOUTS: u64 = 11;
/// Extra time for processes that have to start.
const ALONE_START_MS: u64 = 3500;

/// How dense a schedule is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The length of one fault, if there is enough time.
    pub fault_ms: Range<u64>,
    /// The time between two faults.
    pub pause_ms: Range<u64>,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            fault_ms: 3000..8000,
            pause_ms: 1500..4000,
        }
    }
}

/// The parameters of a schedule.
#[derive(Clone, Debug)]
pub struct ScheduleSpec<'a> {
    pub seed: u64,
    pub nodes: usize,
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

    /// The time after the last fault.
    fn recovery_ms(&self) -> u64 {
        RECOVERY_MS.max(self.timeouts_ms(ALONE_TIMEOUTS) + ALONE_START_MS)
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
        let alone_ms = self.timeouts_ms(ALONE_TIMEOUTS) + ALONE_START_MS;
        let act_ms = if self.has_last_act() { alone_ms } else { 0 };
        let recovery_ms = self.recovery_ms();
        let end = self.total_ms.saturating_sub(recovery_ms + act_ms);
        let steps = self.steps(end, &mut random)?;
        let healed = clear_ms(&steps);
        let last_act = self
            .has_last_act()
            .then(|| self.draw_last_act(healed, alone_ms, &mut random));
        let mut schedule = Schedule {
            seed: self.seed,
            nodes: self.nodes,
            steps,
            last_act,
            ends_ms: 0,
        };
        schedule.ends_ms = self.total_ms.max(schedule.healed_ms() + recovery_ms);
        Ok(schedule)
    }

    /// Generates steps until `end`, or longer if some nemesis hasn't run yet.
    fn steps(&self, end: u64, random: &mut StdRng) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        let mut at = CALM_MS;
        let mut round: Vec<&String> = Vec::new();
        let mut generated = 0;
        while !self.nemeses.is_empty() {
            if round.is_empty() {
                round = self.nemeses.iter().collect();
                round.shuffle(random);
            }
            let Some(name) = round.pop() else { break };
            if let Some(nemesis) = find(name).filter(|nemesis| nemesis.is_half_broken()) {
                let begins = if steps.is_empty() { at } else { at + QUIET_MS };
                let turn = match nemesis.pattern {
                    StepPattern::Repeated => repeated(nemesis, begins, random),
                    StepPattern::WithKill | StepPattern::Single => {
                        with_kill(nemesis, begins, random)
                    }
                };
                at = clear_ms(&turn);
                if generated >= self.nemeses.len() && at > end {
                    break;
                }
                generated += 1;
                steps.extend(turn);
                continue;
            }
            // A short run gets short faults, so that all of them fit.
            let turn = end.saturating_sub(CALM_MS) / self.nemeses.len() as u64;
            let usual = random.random_range(self.pace.fault_ms.clone());
            let lasts = find(name).and_then(|nemesis| nemesis.lasts_ms.clone());
            let length = match lasts {
                Some(lasts) => random
                    .random_range(lasts.clone())
                    .min(turn)
                    .max(lasts.start),
                None => usual.min(turn * 2 / 3).max(FAULT_MS_MIN),
            };
            let again = generated >= self.nemeses.len();
            if again && at + length > end {
                break;
            }
            generated += 1;
            // Damage can surface much later, so don't damage a second member while the first might still fail.
            if again && name.starts_with("damage") && steps.iter().any(damages) {
                if self.nemeses.iter().all(|name| name.starts_with("damage")) {
                    break;
                }
                continue;
            }
            self.push_steps(name, at, length, &mut steps, random)?;
            if super::nemesis::REPAIRS.contains(&name.as_str()) {
                at += interrupt_repair(at + length, &mut steps, random)?;
            }
            at += length
                + random
                    .random_range(self.pace.pause_ms.clone())
                    .min((turn / 3).max(500));
        }
        Ok(steps)
    }

    /// Draws the final liveness test. It begins either shortly after the last fault ends, or shortly before.
    fn draw_last_act(&self, healed_ms: u64, for_ms: u64, random: &mut StdRng) -> LastAct {
        let at_ms = if random.random() {
            healed_ms + random.random_range(500..2000)
        } else {
            healed_ms.saturating_sub(random.random_range(0..1000))
        };
        let partition = |how| Fault::Partition {
            shape: Shape::Rest,
            how,
        };
        let who = Who::Rest;
        let fault = match random.random_range(0..if self.simulated { 6 } else { 4 }) {
            0 => partition(Cut::Drop),
            1 => partition(Cut::Reset),
            2 => Fault::Kill { who },
            3 => Fault::Pause { who },
            4 => Fault::PowerCut { who },
            _ => Fault::Disk {
                who,
                trouble: DiskFault::Hang,
            },
        };
        LastAct {
            at_ms,
            for_ms,
            fault,
        }
    }

    fn push_steps(
        &self,
        name: &str,
        at_ms: u64,
        for_ms: u64,
        steps: &mut Vec<Step>,
        random: &mut StdRng,
    ) -> Result<()> {
        if name != COMBINED {
            steps.push(Step {
                at_ms,
                for_ms,
                nemesis: name.to_owned(),
                fault: (known(name)?.make)(random),
            });
            return Ok(());
        }
        // Two to four overlapping faults that end independently. Membership changes are excluded, and so is file
        // damage, which can force a member's replacement. Combined with other faults, either could lose the majority
        // permanently.
        let fit: Vec<&Nemesis> = fitting(self.nodes, self.simulated)
            .filter(|nemesis| nemesis.is_drawn() && !changes_members(nemesis, random))
            .collect();
        let count = random.random_range(2..=4);
        for nemesis in fit.choose_multiple(random, count) {
            let late = random.random_range(0..=for_ms / 3);
            steps.push(Step {
                at_ms: at_ms + late,
                for_ms: random.random_range(for_ms / 3..=for_ms - late),
                nemesis: COMBINED.to_owned(),
                fault: (nemesis.make)(random),
            });
        }
        steps.sort_by_key(|step| step.at_ms);
        Ok(())
    }
}

/// Adds faults just after damaged members start again at `from_ms`. Returns how long they last.
fn interrupt_repair(from_ms: u64, steps: &mut Vec<Step>, random: &mut StdRng) -> Result<u64> {
    let mut at_ms = from_ms;
    for _ in 0..random.random_range(0..=3) {
        let name =
            ["power-cut", "power-cut", "kill-all", "isolate-follower"][random.random_range(0..4)];
        at_ms += random.random_range(10..150);
        let for_ms = random.random_range(200..1000);
        steps.push(Step {
            at_ms,
            for_ms,
            nemesis: COMBINED.to_owned(),
            fault: (known(name)?.make)(random),
        });
        at_ms += for_ms;
    }
    Ok(at_ms - from_ms)
}

fn damages(step: &Step) -> bool {
    matches!(step.fault, Fault::Damage { .. } | Fault::Diverge)
}

fn known(name: &str) -> Result<&'static Nemesis> {
    find(name).with_context(|| {
        format!(
            "there is no nemesis {name:?}: {}",
            super::nemesis::names().join(", ")
        )
    })
}

fn changes_members(nemesis: &Nemesis, random: &mut StdRng) -> bool {
    let fault = (nemesis.make)(random);
    matches!(fault, Fault::Members { .. } | Fault::Damage { .. })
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
            for name in names() {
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
    fn schedule_uses_each_file_damage_fault_only_once() {
        let nemeses = ["damage-log".to_owned(), "kill-one".to_owned()];
        let schedule = generate(5, 3, 300_000, &nemeses).unwrap();
        assert_eq!(
            schedule.steps.iter().filter(|step| damages(step)).count(),
            1
        );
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
