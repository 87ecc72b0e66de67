//! [`Nemesis`]: a named kind of fault, and what the cluster must still do while it lasts.

use super::fault::Fault;
use rand::rngs::StdRng;
use std::ops::Range;

/// The names of faults that damage files start with this.
pub const DAMAGE: &str = "damage";

/// Damage whose repair is interrupted by further faults.
pub const REPAIRS: [&str; 2] = ["damage-any", "damage-majority"];

pub const DIVERGE: &str = "damage-silently";

pub const EVERY_STATE: &str = "damage-every-state";

pub const RUNNING_SNAPSHOT: &str = "damage-running-snapshot";

pub const OVER_QUOTA: &str = "over-quota";

/// The fault that sets [traps](super::traps::Trap).
pub const AT_MARKS: &str = "kill-at-marks";

/// What must hold while a fault lasts, in addition to safety, which must always hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// Some member must acknowledge a write within this many election timeouts of the fault's start. With `None`, the
    /// cluster may be unavailable until the fault is healed.
    pub serves_within: Option<u32>,
    /// The maximum number of leader changes that the fault may cause.
    pub elections_max: Option<u32>,
    /// Why the cluster may be unavailable. Set if and only if `serves_within` is `None`.
    pub excuse: Option<&'static str>,
}

/// The steps that one occurrence of a nemesis consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepPattern {
    /// One step, at the schedule's pace.
    Single,
    /// A long step, during which the leader or a follower is killed and restarted.
    WithKill,
    /// A few steps of very different lengths.
    Repeated,
    /// No steps, but traps.
    Traps,
}

/// A named kind of fault.
#[derive(Clone, Debug)]
pub struct Nemesis {
    pub name: &'static str,
    /// The smallest cluster for which the fault makes sense.
    pub nodes_min: usize,
    pub expects: Expectation,
    /// Whether the fault targets the leader. If so, the run counts as having isolated or lost a leader.
    pub leader: bool,
    /// Whether the fault works on real processes as well as in a simulation.
    pub real: bool,
    /// The length that the fault needs to be effective, regardless of the schedule's pace. `None` allows any length.
    pub lasts_ms: Option<Range<u64>>,
    pub pattern: StepPattern,
    pub make: fn(&mut StdRng) -> Fault,
}

impl Nemesis {
    /// Whether it is one of the [slow and half-broken](super::half_broken) faults, which take half a minute each.
    pub fn is_half_broken(&self) -> bool {
        matches!(self.pattern, StepPattern::WithKill | StepPattern::Repeated)
    }
}

impl PartialEq for Nemesis {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}
