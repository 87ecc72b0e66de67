//! Builds the newest state that stopped members' directories can still give, together.

use super::donor::is_suspect;
use super::plan::{Copies, end_of, furthest};
use super::survey::Survey;
use crate::apply::applier::state_entries;
use crate::log::Fact;
use crate::wire::stored_membership;
use quorate_base::env::Disk;
use quorate_base::types::{NodeId, Position};
use quorate_store::state_machine::{StateMachine, StateOptions};
use std::io;
use std::path::Path;

pub struct Rescued {
    pub machine: StateMachine,
    /// The newest entry that any directory mentions.
    pub newest: Option<Position>,
    pub voters: usize,
    /// How many voters' logs are known to end within the rescued state.
    pub covered: usize,
    /// Whether a CORRUPT alarm names the member whose state was used.
    pub is_suspect: bool,
}

impl Rescued {
    /// Every acknowledged write is in the logs of a majority, so half of the voters are enough to have seen them all.
    pub fn is_complete(&self) -> bool {
        2 * self.covered >= self.voters.max(1) && !self.is_suspect
    }
}

/// Builds the state in the new directory `work`. Entries that may not have been committed are applied too, because clients
/// may have seen them acknowledged. Returns `None` if no state is intact, and no log reaches back to the start. Blocks.
pub fn rescue(
    members: &[(NodeId, Survey)],
    disk: &dyn Disk,
    work: &Path,
) -> io::Result<Option<Rescued>> {
    // Numbered by place, because two directories can be copies of one member.
    let copies: Copies = (0..)
        .zip(members.iter().map(|it| it.1.holdings()))
        .collect();
    let states = members.iter().filter_map(|(node, it)| {
        let state = it.state.as_ref()?;
        Some((is_suspect(&state.info.alarms, *node), state))
    });
    let best = states.max_by_key(|(is_suspect, state)| (!is_suspect, state.info.applied));
    let applied = best.and_then(|it| it.1.info.applied);
    let route = furthest(0, applied, &copies);
    let Some(reached) = end_of(&route).or(applied) else {
        return Ok(None);
    };
    disk.create_dir_all(work)?;
    if let Some((_, state)) = best {
        state.copy_to(disk, work, false)?;
    }
    let mut machine =
        StateMachine::open(work, &StateOptions::default()).map_err(io::Error::other)?;
    for (place, mut span) in route {
        let log = &members[usize::try_from(place).map_err(io::Error::other)?]
            .1
            .log;
        while span.first <= span.last {
            let entries =
                state_entries(&machine, log.entries(span.start(), span.last)?.into_iter())?;
            span.first += entries.len() as u64;
            machine
                .apply_unanswered(&entries)
                .map_err(io::Error::other)?;
            machine.maintain().map_err(io::Error::other)?;
        }
    }
    let ends = |node: NodeId| {
        members.iter().filter(move |it| it.0 == node).map(|it| {
            // A destroyed last record can leave no trace, so only the seal can confirm where the log ended.
            if it.1.log.is_torn || it.1.log.end != Fact::Known(it.1.log.sealed) {
                Fact::Lost
            } else {
                it.1.log.end
            }
        })
    };
    let is_reached = |end| matches!(end, Fact::Known(end) if end <= Some(reached));
    let is_covered = |node: &&NodeId| ends(**node).next().is_some() && ends(**node).all(is_reached);
    // During a change of members, either half of the configuration may have gone on alone.
    let stored = stored_membership(machine.membership().as_ref())?;
    let halves = stored.membership().get_joint_config().iter();
    let counts = halves.map(|voters| (voters.iter().filter(is_covered).count(), voters.len()));
    let (covered, voters) = counts
        .min_by_key(|(covered, voters)| 2 * covered >= *voters)
        .unwrap_or_default();
    Ok(Some(Rescued {
        newest: copies
            .values()
            .filter_map(|it| it.ends().max())
            .chain(members.iter().filter_map(|it| it.1.log.sealed))
            .max(),
        covered,
        voters,
        is_suspect: best.is_some_and(|it| it.0),
        machine,
    }))
}
