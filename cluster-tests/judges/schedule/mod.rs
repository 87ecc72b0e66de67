//! Fault schedules, as data.
//!
//! A [`Schedule`] is a list of steps, each a [`Fault`] with a start time and a length. It is generated from a seed,
//! printed and stored with the history, and can be passed back in to repeat a run.
//!
//! A fault names roles, such as "the leader", which [`Roles`](roles::Roles) binds to nodes when the fault begins. From
//! then on, its [`effect`] is a pure function of time that gives the *state* of every link and the *life* of every
//! member. Where faults overlap, the worse state wins. Real processes and simulations both just follow that function.
//! Every step ends, so every schedule ends healed.
//!
//! | file | idea |
//! |---|---|
//! | [`fault`] | the taxonomy as an enum |
//! | [`roles`] | which member is the leader, the follower, the hub |
//! | [`effect`] | a fault's effect at a given moment |
//! | [`kind`] | a named fault, and what must hold while it lasts |
//! | [`catalogue`] | the list of all named faults |
//! | [`nemesis`] | looks up faults by name and by cluster size |
//! | [`half_broken`] | the sizes and steps of faults that only slow a cluster down, or half break it |
//! | [`marks`] `traps` | the product's coverage marks; faults that start at a mark |
//! | [`generate`] | schedules from a seed |
//! | `overlap` | several faults at once |
//! | [`mod@file`] [`written`] | schedules from a file, and from the command line |

pub mod catalogue;
pub mod effect;
pub mod fault;
pub mod file;
pub mod generate;
pub mod half_broken;
pub mod kind;
pub mod marks;
pub mod nemesis;
mod overlap;
pub mod roles;
pub mod traps;
pub mod written;

use fault::Fault;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use traps::Trap;

/// Quorate's default maximum election timeout. Every liveness bound is a multiple of it.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Schedule {
    pub seed: u64,
    /// The number of voters.
    pub nodes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Replicas>,
    /// Sorted by start time.
    pub steps: Vec<Step>,
    /// The traps stay armed until the last act begins.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub traps: Vec<Trap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_act: Option<LastAct>,
    /// When clients stop. This leaves time to check liveness after the last step.
    pub ends_ms: u64,
}

/// The replicas that join the cluster before the first fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Replicas {
    pub count: usize,
    /// The members' `--replace-after`.
    pub replace_after_ms: u64,
}

impl Replicas {
    /// The replicas of a run on real processes: as many as `wanted`, or else two if one of `nemeses` needs any.
    pub fn of(wanted: Option<usize>, nemeses: &[String]) -> anyhow::Result<Option<Self>> {
        let needy = nemeses.iter().find(|it| nemesis::needs_replicas(it));
        let count = wanted.unwrap_or(if needy.is_some() { 2 } else { 0 });
        if let (0, Some(name)) = (count, needy) {
            anyhow::bail!("{name} needs at least one replica");
        }
        Ok((count > 0).then_some(Self {
            count,
            // Long enough for a debug build to restart on a busy machine.
            replace_after_ms: 5000,
        }))
    }

    /// The flags that all members need.
    pub fn flags(self) -> [String; 2] {
        [
            "--allow-unproven-join".to_owned(),
            format!("--replace-after={}ms", self.replace_after_ms),
        ]
    }
}

/// The final liveness test, as in TigerBeetle's VOPR. A random majority is healed, and outside it the active faults stay
/// as they are. Each member of that majority must pass a roll call (`cluster-tests/runs/run/roll_call.rs`). Then the others are healed
/// too, and all must pass one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct LastAct {
    /// The planned start. Membership changes in progress finish first.
    pub at_ms: u64,
    /// The minimum duration. The act lasts longer if its roll call has not finished.
    pub for_ms: u64,
    /// A further fault for the members outside the majority.
    pub fault: Fault,
    /// Whether a member of the majority is killed at the end, if `doctor` says that the cluster can lose one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trusts_doctor: bool,
}

impl LastAct {
    pub fn ends_ms(&self) -> u64 {
        self.at_ms + self.for_ms
    }

    /// The step that the `ScheduleRunner` (`cluster-tests/runs/run/schedule_runner/`) runs for this final liveness test.
    pub fn as_step(&self) -> Step {
        Step {
            at_ms: self.at_ms,
            for_ms: self.for_ms,
            nemesis: nemesis::LAST_ACT.to_owned(),
            fault: self.fault.clone(),
            awaits_recovery: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Step {
    pub at_ms: u64,
    pub for_ms: u64,
    /// The fault's name in the catalogue.
    pub nemesis: String,
    pub fault: Fault,
    /// Whether the schedule's clock stops before this step, until every member has recovered from the earlier ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_recovery: bool,
}

impl Step {
    pub fn ends_ms(&self) -> u64 {
        self.at_ms + self.for_ms
    }
}

impl Schedule {
    /// All faults, including the last act's.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        let steps = self.steps.iter().map(|step| &step.fault);
        steps.chain(self.last_act.iter().map(|act| &act.fault))
    }

    /// The distinct nemeses.
    pub fn names(&self) -> Vec<String> {
        let mut names =
            Vec::from_iter((!self.traps.is_empty()).then(|| nemesis::AT_MARKS.to_owned()));
        for step in &self.steps {
            if !names.contains(&step.nemesis) {
                names.push(step.nemesis.clone());
            }
        }
        names
    }

    /// When the last fault is over.
    pub fn healed_ms(&self) -> u64 {
        let steps = self.steps.iter().map(Step::ends_ms).max().unwrap_or(0);
        steps.max(self.last_act.as_ref().map_or(0, LastAct::ends_ms))
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(replicas) = self.replicas {
            let (count, after) = (replicas.count, seconds(replicas.replace_after_ms));
            writeln!(
                formatter,
                "replicas: {count}; a silent voter is replaced after {after} s"
            )?;
        }
        for step in &self.steps {
            let (from, to) = (seconds(step.at_ms), seconds(step.ends_ms()));
            let also = nemesis::for_program(&step.nemesis);
            writeln!(
                formatter,
                "{from:>6} to {to:>6} s  {}: {}{also}",
                step.nemesis, step.fault
            )?;
        }
        if !self.traps.is_empty() {
            let traps: Vec<String> = self.traps.iter().map(Trap::to_string).collect();
            writeln!(formatter, "traps: {}", traps.join(", "))?;
        }
        if let Some(act) = &self.last_act {
            let (from, to) = (seconds(act.at_ms), seconds(act.ends_ms()));
            writeln!(formatter, "{from:>6} to {to:>6} s  last act: {}", act.fault)?;
        }
        write!(
            formatter,
            "{:>6} s            clients stop",
            seconds(self.ends_ms)
        )
    }
}

/// Milliseconds as seconds: "12.5".
pub fn seconds(ms: u64) -> String {
    format!("{}.{}", ms / 1000, ms % 1000 / 100)
}
