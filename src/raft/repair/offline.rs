//! Combines the data directories of stopped members into the newest state that can still be recovered.

use super::donor::is_suspect;
use super::plan::{Copies, Route, furthest};
use super::survey::Survey;
use crate::apply::applier::state_entries;
use crate::log::Fact;
use crate::snapshot::manifest::position_of;
use crate::wire::stored_membership;
use quorate_base::env::Disk;
use quorate_base::types::{NodeId, Position};
use quorate_store::mvcc;
use quorate_store::state_machine::salvage::Salvaged;
use quorate_store::state_machine::{Entry, Error, StateMachine, StateOptions};
use std::io;
use std::path::Path;

pub struct Rescued {
    pub state: Salvaged,
    /// The newest entry that any directory mentions.
    pub newest: Option<Position>,
    pub voters: usize,
    /// The voters and learners that the rescued state knows.
    pub members: Vec<NodeId>,
    /// How many voters' logs are known to end within the rescued state.
    pub covered: usize,
    /// Whether a CORRUPT alarm names the member whose state was used.
    pub is_suspect: bool,
}

impl Rescued {
    /// Whether the rescued state is known to have every acknowledged write. That requires the logs of a majority,
    /// because each such write is in a majority's logs, and any two majorities overlap.
    ///
    /// Exactly half of the voters is not enough. With voters A, B, C and D, the logs of A and B can miss writes: C and
    /// D can remove A, and then form a majority without B.
    pub fn is_complete(&self) -> bool {
        2 * self.covered > self.voters && !self.is_suspect
    }

    fn is_better_than(&self, other: &Self) -> bool {
        let by_revision = self.state.is_position_lost() || other.state.is_position_lost();
        let rank = |it: &Self| {
            let (store, losses) = (it.state.machine.store(), it.state.losses.as_ref());
            let progress = (by_revision.then(|| store.revision()), store.applied());
            // The tuple is in order of priority. The number of keys comes last, because missing keys can be filled in
            // from the other copy.
            let has_auth = losses.is_none_or(|it| !it.has_lost_auth());
            (
                !it.is_suspect,
                progress,
                losses.is_none(),
                has_auth,
                store.keys(),
            )
        };
        rank(self) > rank(other)
    }
}

/// Rebuilds the state in the new directory `work`, by applying the logs to an intact state. Entries that aren't known
/// to be committed are applied too, because clients may have seen them acknowledged. Returns `None` if no state is
/// intact and no log reaches back to the start. Blocks.
pub fn rescue(
    members: &[(NodeId, Survey)],
    disk: &dyn Disk,
    work: &Path,
) -> io::Result<Option<Rescued>> {
    let states = members.iter().filter_map(|(node, it)| {
        let state = it.state.as_ref()?;
        Some((is_suspect(&state.info.alarms, *node), state))
    });
    let best = states.max_by_key(|(is_suspect, state)| (!is_suspect, state.info.applied));
    disk.create_dir_all(work)?;
    if let Some((_, state)) = best {
        state.copy_to(disk, work, false)?;
    }
    let machine = StateMachine::open(work, &StateOptions::default()).map_err(io::Error::other)?;
    let rescued = catch_up(
        members,
        Salvaged::whole(machine),
        best.is_some_and(|it| it.0),
    )?;
    Ok(Some(rescued).filter(|it| it.state.machine.applied().is_some()))
}

/// Like [`rescue`], but starts from the damaged states. Returns `None` unless the result is better than `intact`.
/// Blocks.
pub fn salvage(
    members: &[(NodeId, Survey)],
    intact: Option<&Rescued>,
    disk: &dyn Disk,
    work: &Path,
) -> io::Result<Option<Rescued>> {
    if intact.is_some_and(Rescued::is_complete) {
        return Ok(None);
    }
    let damaged = members.iter().filter(|it| it.1.state_damage.is_some());
    let dirs = damaged.flat_map(|(node, it)| it.state_dirs.iter().map(|dir| (*node, dir)));
    let mut best: Option<Rescued> = None;
    for (number, (node, dir)) in dirs.enumerate() {
        let state = match Salvaged::read(
            disk,
            dir,
            position_of(disk, dir),
            &work.join(number.to_string()),
        ) {
            // Skip this state. `Corrupt` means that its intact rows contradict each other, so none can be trusted.
            Ok(None) | Err(Error::State(mvcc::Error::Corrupt { .. })) => continue,
            Ok(Some(state)) => state,
            Err(error) => return Err(io::Error::other(error)),
        };
        let is_suspect = is_suspect(&state.machine.store().alarms(), node);
        let mut next = catch_up(members, state, is_suspect)?;
        if let Some(mut other) = best.take() {
            if !next.is_better_than(&other) {
                std::mem::swap(&mut next, &mut other);
            }
            if !other.is_suspect {
                next.state
                    .fill_from(&other.state)
                    .map_err(io::Error::other)?;
            }
        }
        let best = best.insert(next);
        if best.is_complete() && best.state.losses.is_none() {
            break;
        }
    }
    Ok(best.filter(|best| intact.is_none_or(|it| best.is_better_than(it))))
}

/// Applies entries from the members' logs to `state`, as far as their order can be established.
fn catch_up(
    members: &[(NodeId, Survey)],
    mut state: Salvaged,
    is_suspect: bool,
) -> io::Result<Rescued> {
    // Key the copies by their index in `members`, because two directories can have the same member ID.
    let copies: Copies = (0..)
        .zip(members.iter().map(|it| it.1.holdings()))
        .collect();
    let intact = copies
        .iter()
        .flat_map(|(place, it)| it.fragments.iter().flatten().map(|span| (*place, *span)))
        .filter(|it| it.1.is_intact);
    let route = match state.is_position_lost() {
        true => intact.clone().collect(),
        false => furthest(0, state.machine.applied(), &copies),
    };
    feed(members, route, &mut state, Salvaged::apply)?;
    let skipped = intact
        .filter(|it| Some(it.1.start()) > state.machine.applied())
        .collect();
    feed(members, skipped, &mut state, Salvaged::note_skipped)?;
    let (machine, reached) = (&state.machine, state.machine.applied());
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
    let is_reached = |end| matches!(end, Fact::Known(end) if end <= reached);
    let is_covered = |node: &&NodeId| ends(**node).next().is_some() && ends(**node).all(is_reached);
    // During a change of members, either half of the configuration may have gone on alone.
    let stored = stored_membership(machine.membership().as_ref())?;
    let surveyed = members
        .iter()
        .filter_map(|it| it.1.membership.as_ref())
        .max_by_key(|it| it.0);
    // Prefer the state's own membership row. If it is lost, use the newest membership found in any member's files.
    let surveyed = surveyed.filter(|_| machine.membership().is_none());
    let membership = surveyed.map_or(stored.membership(), |it| &it.1);
    let halves = membership.get_joint_config().iter();
    let counts = halves.map(|voters| (voters.iter().filter(is_covered).count(), voters.len()));
    let (covered, voters) = counts
        .min_by_key(|(covered, voters)| 2 * covered > *voters)
        .unwrap_or_default();
    Ok(Rescued {
        newest: copies
            .values()
            .filter_map(|it| it.ends().max())
            .chain(members.iter().filter_map(|it| it.1.log.sealed))
            .max(),
        covered,
        voters,
        members: membership.nodes().map(|it| *it.0).collect(),
        is_suspect,
        state,
    })
}

/// Reads the entries of `route`, and passes them to `take`.
fn feed(
    members: &[(NodeId, Survey)],
    route: Route,
    state: &mut Salvaged,
    take: fn(&mut Salvaged, &[Entry]) -> Result<(), Error>,
) -> io::Result<()> {
    for (place, mut span) in route {
        let (_, survey) = &members[usize::try_from(place).map_err(io::Error::other)?];
        while span.first <= span.last {
            let logged = survey.log.entries(span.start(), span.last)?;
            let entries = state_entries(&state.machine, logged.into_iter())?;
            span.first += entries.len() as u64;
            take(state, &entries).map_err(io::Error::other)?;
        }
    }
    Ok(())
}
