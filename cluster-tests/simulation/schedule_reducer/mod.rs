//! Finds the smallest schedule that still fails in the same way.
//!
//! Schedules are data and runs are deterministic, so a failing schedule can be shrunk by trial. The reducer removes
//! faults ([`lab_judges::shrink`]), ends the run earlier, removes members, workloads and settings, shortens faults and closes the gaps
//! between them. A smaller schedule that still fails replaces the larger one, until a whole round changes nothing.
//!
//! This module only chooses the candidates. [`super::minimize`] runs them.

use super::world::Setup;
use anyhow::Result;
use lab_judges::report::text::counted;
use lab_judges::schedule::nemesis;
use lab_judges::schedule::traps::Trap;
use lab_judges::schedule::{LastAct, Schedule, Step, seconds};
use lab_judges::shrink::shrink;
use lab_judges::workload::Workload;
use std::fmt;

/// The time that clients get before the first fault.
const CALM_MS: u64 = 2000;
/// The minimum length of a shortened fault.
const FAULT_MS_MIN: u64 = 500;
/// The smallest reduction in a schedule's length that is worth another simulator run.
const WORTH_MS: u64 = 500;
/// The time after the last fault that generated schedules leave for recovery.
pub const RECOVERY_MS: u64 = 6000;
const SMALLER_CLUSTERS: [usize; 2] = [3, 5];

/// The input that is shrunk.
#[derive(Clone, Debug, PartialEq)]
pub struct Case {
    pub schedule: Schedule,
    pub workloads: Vec<Workload>,
    pub setup: Setup,
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = self.parts().len() as u64;
        let workloads = self.workloads.len() as u64;
        write!(
            formatter,
            "{} on {} members, {}, {} s",
            counted(faults, "fault", "faults"),
            self.schedule.nodes,
            counted(workloads, "workload", "workloads"),
            seconds(self.schedule.ends_ms)
        )
    }
}

/// The limits of shrinking.
#[derive(Clone, Copy, Debug)]
pub struct Reducer {
    /// The time to keep after the last fault. If a run ended as soon as its faults were healed, the cluster would have
    /// no time to recover, and the run would fail for that reason alone.
    pub recovery_ms: u64,
}

/// A part of a schedule that can be left out.
#[derive(Clone)]
enum Part {
    Step(Step),
    Trap(Trap),
    LastAct(LastAct),
}

impl Case {
    fn parts(&self) -> Vec<Part> {
        let steps = self.schedule.steps.iter().cloned().map(Part::Step);
        let last = self.schedule.last_act.iter().cloned().map(Part::LastAct);
        let traps = self.schedule.traps.iter().cloned().map(Part::Trap);
        traps.chain(steps).chain(last).collect()
    }

    fn with_parts(&self, parts: &[Part]) -> Self {
        let mut case = self.clone();
        case.schedule.steps.clear();
        case.schedule.traps.clear();
        case.schedule.last_act = None;
        for part in parts {
            match part {
                Part::Step(step) => case.schedule.steps.push(step.clone()),
                Part::Trap(trap) => case.schedule.traps.push(trap.clone()),
                Part::LastAct(act) => case.schedule.last_act = Some(act.clone()),
            }
        }
        case
    }

    /// Moves this step, and everything after it, earlier by `by_ms`.
    fn moved(&self, step: usize, by_ms: u64) -> Self {
        let mut case = self.clone();
        let schedule = &mut case.schedule;
        for later in schedule.steps.iter_mut().skip(step) {
            later.at_ms -= by_ms;
        }
        if let Some(act) = &mut schedule.last_act {
            act.at_ms = act.at_ms.saturating_sub(by_ms);
        }
        schedule.ends_ms -= by_ms;
        case
    }
}

impl Reducer {
    /// Returns the smallest failing case that the search finds. `fails` must return true for the initial `case`. To end
    /// the search early, for example when a budget is spent, make `fails` return false for every further candidate.
    pub async fn reduce(
        &self,
        mut case: Case,
        fails: &mut impl AsyncFnMut(&Case) -> Result<bool>,
    ) -> Result<Case> {
        loop {
            let before = case.clone();
            case = fewer_faults(case, fails).await?;
            // Start with the reductions that make all further runs cheaper.
            case = self.sooner(case, fails).await?;
            case = fewer_members(case, fails).await?;
            case = fewer_workloads(case, fails).await?;
            case = plainer(case, fails).await?;
            case = shorter(case, fails).await?;
            case = together(case, fails).await?;
            if case == before {
                return Ok(case);
            }
        }
    }

    /// Tries to end the run earlier.
    async fn sooner(
        &self,
        mut case: Case,
        fails: &mut impl AsyncFnMut(&Case) -> Result<bool>,
    ) -> Result<Case> {
        let least = case.schedule.healed_ms().max(CALM_MS) + self.recovery_ms;
        let mut ends_ms = least;
        while ends_ms + WORTH_MS <= case.schedule.ends_ms {
            let mut sooner = case.clone();
            sooner.schedule.ends_ms = ends_ms;
            if fails(&sooner).await? {
                case = sooner;
                break;
            }
            // The failure didn't reproduce with this end time. Move halfway toward the end time that is known to fail.
            ends_ms = (ends_ms + case.schedule.ends_ms).div_ceil(2);
        }
        Ok(case)
    }
}

async fn fewer_faults(
    case: Case,
    fails: &mut impl AsyncFnMut(&Case) -> Result<bool>,
) -> Result<Case> {
    let parts = shrink(case.parts(), async |parts: &[Part]| {
        fails(&case.with_parts(parts)).await
    });
    let parts = parts.await?;
    Ok(case.with_parts(&parts))
}

async fn fewer_workloads(
    case: Case,
    fails: &mut impl AsyncFnMut(&Case) -> Result<bool>,
) -> Result<Case> {
    let with = |workloads: &[Workload]| Case {
        workloads: workloads.to_vec(),
        ..case.clone()
    };
    let workloads = shrink(case.workloads.clone(), async |some: &[Workload]| {
        // An empty list would select the seed's own workloads.
        Ok(!some.is_empty() && fails(&with(some)).await?)
    });
    let workloads = workloads.await?;
    Ok(with(&workloads))
}

/// Turns off each optional setting that the failure doesn't need.
async fn plainer(
    mut case: Case,
    fails: &mut impl AsyncFnMut(&Case) -> Result<bool>,
) -> Result<Case> {
    let changes: [fn(&mut Setup); 12] = [
        |it| it.timer_slack_ms = 0,
        |it| it.has_lulls = false,
        |it| it.archive = None,
        |it| it.piece_bytes_max = None,
        |it| it.lacks_hard_links = false,
        |it| it.padding_bytes_max = 0,
        |it| it.has_undo_client = false,
        |it| it.has_quota_client = false,
        |it| it.segment_bytes = None,
        |it| it.old_levels.clear(),
        |it| it.priorities.clear(),
        |it| it.auto_compaction_s = None,
    ];
    for change in changes {
        let mut plainer = case.clone();
        change(&mut plainer.setup);
        if plainer != case && fails(&plainer).await? {
            case = plainer;
        }
    }
    let with = |flags: &[String]| {
        let mut plainer = case.clone();
        plainer.setup.flags = flags.to_vec();
        plainer
    };
    let flags = shrink(case.setup.flags.clone(), async |some: &[String]| {
        fails(&with(some)).await
    });
    let flags = flags.await?;
    Ok(with(&flags))
}

async fn fewer_members(
    mut case: Case,
    fails: &mut impl AsyncFnMut(&Case) -> Result<bool>,
) -> Result<Case> {
    for nodes in SMALLER_CLUSTERS {
        let fits = |step: &Step| {
            nemesis::find(&step.nemesis).is_none_or(|nemesis| nemesis.nodes_min <= nodes)
        };
        if nodes >= case.schedule.nodes || !case.schedule.steps.iter().all(fits) {
            continue;
        }
        let mut smaller = case.clone();
        smaller.schedule.nodes = nodes;
        if fails(&smaller).await? {
            case = smaller;
        }
    }
    Ok(case)
}

/// Halves each fault's length for as long as the case still fails.
async fn shorter(
    mut case: Case,
    fails: &mut impl AsyncFnMut(&Case) -> Result<bool>,
) -> Result<Case> {
    for at in 0..case.schedule.steps.len() {
        loop {
            let mut halved = case.clone();
            let Some(step) = halved.schedule.steps.get_mut(at) else {
                break;
            };
            step.for_ms /= 2;
            if step.for_ms < FAULT_MS_MIN || !fails(&halved).await? {
                break;
            }
            case = halved;
        }
    }
    Ok(case)
}

/// Removes idle time between faults.
async fn together(
    mut case: Case,
    fails: &mut impl AsyncFnMut(&Case) -> Result<bool>,
) -> Result<Case> {
    for at in 0..case.schedule.steps.len() {
        let steps = &case.schedule.steps;
        let earlier = steps.iter().take(at).map(Step::ends_ms).max().unwrap_or(0);
        let Some(step) = steps.get(at) else { break };
        // Try the whole gap, then ever smaller parts of it, because the failure may need some of that time.
        let mut idle = step.at_ms.saturating_sub(earlier.max(CALM_MS));
        while idle >= WORTH_MS {
            let moved = case.moved(at, idle);
            if fails(&moved).await? {
                case = moved;
                break;
            }
            idle /= 2;
        }
    }
    Ok(case)
}

#[cfg(test)]
mod tests;
