//! Traps start a fault at the moment when a member reaches a [mark](super::marks).

use super::fault::{DiskFault, Fault, Shape, Who};
use super::marks::MARKS;
use quorate_fault_injection::links::link_state::Cut;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use std::fmt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The marks that most runs reach many times, each with an upper bound for `Trap::spares`. For example, a trap at
/// `log-purged` springs at one of the first 20 purges.
const FREQUENT: &[(&str, u32)] = &[
    (FORWARDS, 150),
    ("log-purged", 20),
    ("log-segment-full", 10),
    ("vote-saved", 20),
];

/// The prefixes of the marks that a run can focus on. Some are listed several times, to be drawn more often.
const FOCI: [&str; 12] = [
    FORWARDS,
    FORWARDS,
    FORWARDS,
    FORWARDS,
    TRANSFERS,
    TRANSFERS,
    REPAIRS,
    REPAIRS,
    REPAIRS,
    "log-",
    "vote-",
    "snapshot-received",
];
pub const FORWARDS: &str = "batch-forwarded";
pub const TRANSFERS: &str = "snapshot-sending";
pub const REPAIRS: &str = "repair-fetches-";

/// A fault that starts once, when a member reaches a mark. Other faults start on a timer, so they rarely hit a narrow
/// window. Only the simulation has traps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Trap {
    pub mark: String,
    /// How many times the mark is passed before the trap springs, counted over all members.
    pub spares: u32,
    #[serde(default)]
    pub strikes: Strikes,
    /// How many more writes and syncs the member can do before the trap springs. This lets a trap hit the steps between
    /// two marks too.
    #[serde(default)]
    pub disk_steps: u32,
    /// Whether the members that are killed also lose their unsynced writes.
    pub cuts_power: bool,
    pub down_ms: u64,
    /// Whether leadership is transferred repeatedly while the fault lasts.
    #[serde(default)]
    pub changes_term: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Strikes {
    /// Kills the member that has reached the mark.
    #[default]
    Member,
    /// Kills that member, and enough others to make up a majority.
    Majority,
    All,
    /// Kills the leader, no matter which member has reached the mark.
    Leader,
    /// Makes the leader's syncs fail.
    LeadersDisk,
    /// Cuts the member off.
    Links,
    /// Drops only the traffic to the member, so that its calls take effect without a response.
    Responses,
    /// Resets its connections, so that whatever it transfers fails.
    Connections,
    /// Pauses it.
    Process,
}

impl Trap {
    /// Whether the trap kills the member that has reached the mark.
    pub fn kills_member(&self) -> bool {
        matches!(
            self.strikes,
            Strikes::Member | Strikes::Majority | Strikes::All
        )
    }

    /// The trap's fault. `node` has reached the mark, and `leader` is the real leader.
    ///
    /// Some of these faults target the leader's role, such as `Shape::IsolateLeader`. So the caller must give that role
    /// to `node` when it applies the fault.
    pub fn fault(&self, node: usize, leader: Option<usize>) -> Fault {
        let kill = |who| match self.cuts_power {
            true => Fault::PowerCut { who },
            false => Fault::Kill { who },
        };
        let cut = |how| Fault::Partition {
            shape: Shape::IsolateLeader,
            how,
        };
        match self.strikes {
            Strikes::Member => kill(Who::Node(node)),
            Strikes::Majority => kill(Who::Majority),
            Strikes::All => kill(Who::All),
            Strikes::Leader => kill(Who::Node(leader.unwrap_or(node))),
            Strikes::LeadersDisk => Fault::Disk {
                who: Who::Node(leader.unwrap_or(node)),
                trouble: DiskFault::SyncError,
            },
            Strikes::Links => cut(Cut::Drop),
            Strikes::Responses => Fault::Partition {
                shape: Shape::LeaderDeaf,
                how: Cut::Drop,
            },
            Strikes::Connections => cut(Cut::Reset),
            Strikes::Process => Fault::Pause {
                who: Who::Node(node),
            },
        }
    }
}

impl fmt::Display for Trap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kill = if self.cuts_power { "power cut" } else { "kill" };
        match self.strikes {
            Strikes::Member => write!(formatter, "{kill}"),
            Strikes::Majority => write!(formatter, "{kill} of a majority"),
            Strikes::All => write!(formatter, "{kill} of all"),
            Strikes::Leader => write!(formatter, "{kill} of the leader"),
            Strikes::LeadersDisk => write!(formatter, "failing syncs of the leader"),
            Strikes::Links => write!(formatter, "cut"),
            Strikes::Responses => write!(formatter, "lost responses"),
            Strikes::Connections => write!(formatter, "reset"),
            Strikes::Process => write!(formatter, "pause"),
        }?;
        write!(formatter, " at {} #{}", self.mark, self.spares + 1)?;
        match self.disk_steps {
            0 => Ok(()),
            steps => write!(formatter, ", {steps} disk steps later"),
        }
    }
}

/// The prefix of the marks that this seed's traps focus on, if any.
pub fn focus(seed: u64) -> Option<&'static str> {
    let mut random = stream("focus", seed);
    let has_focus = random.random_ratio(2, 3);
    FOCI.choose(&mut random).copied().filter(|_| has_focus)
}

fn stream(name: &str, seed: u64) -> StdRng {
    StdRng::seed_from_u64(xxh3_64_with_seed(name.as_bytes(), seed))
}

/// Draws a run's traps. If the seed has a `focus`, only the marks with that prefix get traps, usually several each.
/// Otherwise about every third mark gets one.
///
/// Traps at the same mark spring one after another, so they also hit the retries. Each mark has its own random stream,
/// so that adding a mark doesn't change the other traps.
pub(super) fn traps(seed: u64) -> Vec<Trap> {
    let mut traps = Vec::new();
    for mark in MARKS {
        let mut random = stream(mark, seed);
        let count = match focus(seed) {
            None => random.random_ratio(1, 3).into(),
            Some(FORWARDS) if *mark == FORWARDS => 8,
            Some(REPAIRS) if mark.starts_with(REPAIRS) => random.random_range(2..=7),
            Some(focus) if mark.starts_with(focus) => random.random_range(1..=4),
            Some(_) => 0,
        };
        traps.extend((0..count).map(|_| draw(mark, &mut random)));
    }
    traps
}

/// The faults that can hurt whatever is under way at a mark. Some are listed twice, to be drawn more often.
fn suitable(mark: &str) -> &'static [Strikes] {
    use Strikes::{
        All, Connections, Leader, LeadersDisk, Links, Majority, Member, Process, Responses,
    };
    let is = |prefixes: &[&str]| prefixes.iter().any(|it| mark.starts_with(it));
    if is(&[REPAIRS]) {
        // Make every such trap fail the transfer. A repair then tries the next peer, so it reaches its last resort only
        // after several failures in a row.
        &[Connections]
    } else if is(&[TRANSFERS]) {
        &[
            Connections,
            Connections,
            Connections,
            Connections,
            Links,
            Leader,
            Member,
        ]
    } else if is(&[FORWARDS, "call-", "relayed-", "write-"]) {
        &[
            Responses,
            Responses,
            Responses,
            Connections,
            Leader,
            LeadersDisk,
            LeadersDisk,
            Process,
        ]
    } else {
        &[Member, Member, Member, Member, Majority, All, Leader, Links]
    }
}

fn draw(mark: &str, random: &mut StdRng) -> Trap {
    let spares = match FREQUENT.iter().find(|it| it.0 == mark) {
        Some((_, most)) => random.random_range(0..*most),
        None if mark.starts_with(REPAIRS) => 0,
        None => [0, 0, 1, 4][random.random_range(0..4)],
    };
    let strikes = suitable(mark).choose(random).copied().unwrap_or_default();
    // Cuts, lost responses and pauses can last up to 3.5 s. That is long enough for an election, or for the member to
    // need a snapshot.
    let is_long = matches!(
        strikes,
        Strikes::Links | Strikes::Responses | Strikes::Process
    );
    let mut trap = Trap {
        mark: mark.to_owned(),
        spares,
        strikes,
        disk_steps: 0,
        cuts_power: random.random_ratio(2, 3),
        down_ms: random.random_range(if is_long { 300..3500 } else { 20..600 }),
        changes_term: is_long && random.random(),
    };
    if trap.kills_member() && random.random() {
        trap.disk_steps = random.random_range(1..16);
    }
    trap
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_with_a_focus_has_traps_only_there() {
        for wanted in FOCI {
            let seed = (0..500).find(|it| focus(*it) == Some(wanted)).unwrap();
            let traps = traps(seed);
            assert!(!traps.is_empty() && traps.iter().all(|it| it.mark.starts_with(wanted)));
        }
    }
}
