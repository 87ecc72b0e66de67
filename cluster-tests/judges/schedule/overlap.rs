//! Draws faults that overlap.

use super::Step;
use super::fault::{Fault, Shape, Who};
use super::generate::{ScheduleSpec, step};
use super::nemesis::{AT_NEWCOMER, COMBINED, REPAIRS, StepPattern, fitting};
use quorate_fault_injection::links::link_state::Cut;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// About how long it takes to exceed the quota and to make room again.
const QUOTA_MS: u64 = 3000;
/// About how long a new member takes from its start to its promotion.
const JOIN_MS: u64 = 400;

impl ScheduleSpec<'_> {
    /// Two to four overlapping faults that end independently.
    pub(super) fn combination(&self, at_ms: u64, for_ms: u64, random: &mut StdRng) -> Vec<Step> {
        let faults = fitting(self.nodes, self.simulated)
            .filter(|it| {
                it.pattern == StepPattern::Single || (self.simulated && it.is_half_broken())
            })
            .map(|nemesis| (nemesis.make)(random));
        let faults: Vec<Fault> = faults.filter(|it| !is_exclusive(it)).collect();
        let (count, mut steps) = (random.random_range(2..=4), Vec::new());
        for fault in faults.sample(random, count) {
            let late = random.random_range(0..=for_ms / 3);
            let length = random.random_range(for_ms / 3..=for_ms - late);
            steps.push(step(COMBINED, at_ms + late, length, fault.clone()));
        }
        steps.sort_by_key(|step| step.at_ms);
        steps
    }

    /// Returns the step `own`, and sometimes faults that overlap it.
    ///
    /// `combination` never draws the faults that `is_exclusive` lists, so they would always run alone. To test them
    /// under other faults too, a simulation adds some here half of the time.
    pub(super) fn with_other_faults(&self, mut own: Step, random: &mut StdRng) -> Vec<Step> {
        let (at_ms, for_ms) = (own.at_ms, own.for_ms);
        // The nemeses in `REPAIRS` get their extra faults from `interrupt_repair`.
        let damages_one =
            own.fault.damages() == Some(Who::One) && !REPAIRS.contains(&own.nemesis.as_str());
        let others = match own.fault {
            _ if !self.simulated => Vec::new(),
            Fault::Members { .. } | Fault::Destroy { .. } if random.random() => {
                self.around_change(&mut own, random)
            }
            Fault::OverQuota if random.random() => {
                own.for_ms = for_ms.max(QUOTA_MS);
                let begins = at_ms + random.random_range(0..QUOTA_MS / 2);
                let mut others = self.combination(begins, QUOTA_MS, random);
                // The writes that fill the quota would saturate a low-bandwidth link, and no store could serve over it.
                others.retain(|it| !limits_rate(&it.fault));
                others
            }
            Fault::Damage { .. } if damages_one && random.random() => last_copy(&mut own, random),
            _ if damages_one && random.random() => {
                // Start the other faults before the damage. They can make the quorum depend on this member, and then
                // the loss of its data matters most.
                let lead_ms = random.random_range(0..2 * for_ms);
                own.at_ms += lead_ms;
                self.combination(at_ms, lead_ms + 2 * for_ms, random)
            }
            _ => Vec::new(),
        };
        let mut steps = [vec![own], others].concat();
        steps.sort_by_key(|step| step.at_ms);
        steps
    }

    /// Draws faults that overlap a membership change. A fault can target only members that exist when it begins, so the
    /// faults begin either before the change, or once the new member runs.
    fn around_change(&self, change: &mut Step, random: &mut StdRng) -> Vec<Step> {
        let mut others = self.combination(change.at_ms, change.for_ms, random);
        if random.random() {
            let last = others.last().map_or(change.at_ms, |it| it.at_ms);
            change.at_ms = last + random.random_range(20..500);
        } else {
            for step in &mut others {
                step.at_ms = change.at_ms + random.random_range(1..JOIN_MS);
                AT_NEWCOMER.clone_into(&mut step.nemesis);
            }
        }
        others
    }
}

/// Makes a minority fall behind just before `damage`, and kills the leader when `damage` begins. The damaged member
/// then returns among peers that lack the entries that it has lost.
fn last_copy(damage: &mut Step, random: &mut StdRng) -> Vec<Step> {
    let (at_ms, lead_ms) = (damage.at_ms, random.random_range(600..1200));
    (damage.at_ms, damage.for_ms) = (at_ms + lead_ms, random.random_range(100..600));
    let behind = Fault::Partition {
        shape: Shape::Minority,
        how: Cut::Reset,
    };
    let away_ms = damage.for_ms + random.random_range(1000..3000);
    vec![
        step(COMBINED, at_ms, lead_ms + 100, behind),
        step(
            COMBINED,
            damage.at_ms,
            away_ms,
            Fault::Kill { who: Who::Leader },
        ),
    ]
}

/// Whether combinations must leave out this fault. Two such faults at once could lose the majority permanently, or
/// leave no member that can free space under the quota.
fn is_exclusive(fault: &Fault) -> bool {
    fault.damages().is_some() || matches!(fault, Fault::Members { .. } | Fault::OverQuota)
}

fn limits_rate(fault: &Fault) -> bool {
    match fault {
        Fault::Degrade { quality, .. } | Fault::LargeValues { quality, .. } => {
            quality.rate.is_some()
        }
        _ => matches!(fault, Fault::CatchUp { .. }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_that_combinations_leave_out_sometimes_meet_others() {
        for (name, other) in [
            ("replace", COMBINED),
            ("replace", AT_NEWCOMER),
            ("over-quota", COMBINED),
            ("damage-running", COMBINED),
            ("damage-log", COMBINED),
            ("damage-old-disk", COMBINED),
        ] {
            let nemeses = [name.to_owned()];
            let meets = |seed: &u64| {
                let spec = ScheduleSpec {
                    simulated: true,
                    ..ScheduleSpec::new(*seed, 3, 1000, &nemeses)
                };
                let steps = spec.schedule().unwrap().steps;
                assert!(steps.is_sorted_by_key(|it| it.at_ms));
                assert_eq!(steps.iter().filter(|it| is_exclusive(&it.fault)).count(), 1);
                let own = steps.iter().find(|it| it.nemesis == name).unwrap();
                let mut others = steps.iter().filter(|it| it.nemesis == other);
                others.any(|it| it.at_ms < own.ends_ms() && own.at_ms < it.ends_ms())
            };
            let count = (0..200).filter(meets).count();
            assert!((25..170).contains(&count), "{name}, {other}: {count}");
        }
    }
}
