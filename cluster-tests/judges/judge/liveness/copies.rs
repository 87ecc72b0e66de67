//! Proves from the samples that damage has left no usable copy of the state. Such a cluster needs an operator.

use super::happened;
use crate::judge::clients::needs_snapshot;
use crate::judge::voters::Voters;
use crate::record::recording::Recording;
use crate::record::timeline::{Sample, Window};
use crate::schedule::fault::{Fault, Store, Who};
use std::collections::BTreeSet;
use std::ops::Range;

pub const NO_COPY: &str =
    "no member has an intact state that the damaged members' logs can bring up to date";

pub struct LostCopies {
    /// When the states were damaged.
    pub since: u64,
    /// A state with this index would be enough for a repair.
    pub needed_index: u64,
}

/// Detects that a majority's states are damaged, and that no copy is left to repair them from.
///
/// A repair takes an intact state and applies the damaged member's log to it. That is impossible if every intact member
/// ends before every damaged member's log begins. A log that was never purged needs no copy, because it can be applied
/// to an empty state.
pub fn lost_copies(recording: &Recording) -> Option<LostCopies> {
    let damage = happened(recording).find(|it| {
        matches!(
            it.fault,
            Fault::Damage {
                who: Who::Majority | Who::All,
                what: Store::State,
                ..
            }
        )
    })?;
    let last = |node: usize| recording.samples.iter().rfind(|it| it.node == node);
    let nodes = recording
        .samples
        .iter()
        .map(|it| it.node)
        .max()
        .unwrap_or(0);
    // A member that was removed still has samples, but can't supply a copy, because its machine is gone.
    let has_left = |node: &usize| {
        let members = recording.requests.last().map(|it| &it.members);
        members.is_some_and(|it| !it.contains(node))
    };
    let (damaged, intact): (Vec<&Sample>, Vec<&Sample>) = (1..=nodes)
        .filter(|node| damage.struck.contains(node) || !has_left(node))
        .filter_map(last)
        .partition(|it| damage.struck.contains(&it.node) && !is_repaired(it));
    let newest_intact = intact.iter().map(|it| it.last_log.max(it.applied)).max();
    let voters = Voters::of(recording);
    let votes = |node: &&usize| voters.includes(**node, damage.began);
    let still_damaged = damaged.iter().map(|it| &it.node).filter(votes).count();
    let repaired = damage.struck.iter().filter(votes).count() - still_damaged;
    // Decide from the members that the fault hit. The number of sampled members isn't the cluster's size, because
    // members may have joined and left.
    let is_majority = match damage.fault {
        Fault::Damage { who: Who::All, .. } => still_damaged > repaired,
        _ => !damaged.is_empty() && repaired == 0,
    };
    let needed_index = damaged.iter().map(|it| it.purged).min()?;
    (is_majority && needed_index > newest_intact.unwrap_or(0)).then_some(LostCopies {
        since: damage.began,
        needed_index,
    })
}

/// The period in which a connected majority may have no intact state.
///
/// If all states were damaged, it lasts until a majority has a state again. A member whose log was never purged counts
/// at once, and any other member counts from its repair. That repair can come from the archive, but it has no time
/// limit, because the bucket has outages.
pub fn time_without_copy(recording: &Recording) -> Option<Range<u64>> {
    if let Some(lost) = lost_copies(recording) {
        return Some(lost.since..u64::MAX);
    }
    let damage = happened(recording).find(|it| {
        matches!(
            it.fault,
            Fault::Damage {
                who: Who::All,
                what: Store::State,
                ..
            }
        )
    })?;
    let (voters, mut repaired) = (Voters::of(recording), Vec::new());
    for node in (damage.struck.iter()).filter(|it| voters.includes(**it, damage.began)) {
        let mut own = recording.samples.iter().filter(|it| it.node == *node);
        let repair = own
            .clone()
            .find(|it| is_repaired(it))
            .map_or(u64::MAX, |it| it.at);
        let is_purged = own.any(|it| it.at < repair && it.purged > 0);
        repaired.push(if is_purged { repair } else { damage.began });
    }
    repaired.sort_unstable();
    Some(damage.began..*repaired.get(repaired.len() / 2)?).filter(|it| !it.is_empty())
}

/// Whether a member outside this fault needs a snapshot for a majority to form, and no other such member can send one.
///
/// That happens if an earlier fault damaged the state of every up-to-date member outside the fault, and none of them is
/// repaired during `window`.
pub(super) fn spares_no_copy(recording: &Recording, window: &Window) -> bool {
    let samples = recording.samples.iter().filter(|it| {
        (window.began..window.ended).contains(&it.at) && !window.struck.contains(&it.node)
    });
    let mut spared = BTreeSet::from_iter(samples.clone().map(|it| it.node));
    let voters = Voters::of(recording);
    spared.retain(|it| voters.includes(*it, window.began));
    let (behind, current): (Vec<usize>, Vec<usize>) = spared
        .into_iter()
        .partition(|node| needs_snapshot(recording, *node, window.began));
    let stays_damaged = |node: &usize| {
        let last = samples.clone().rfind(|it| it.node == *node);
        last.is_some_and(|it| it.knows_damage)
            && happened(recording).any(|it| {
                it.fault.damages().is_some() && it.began < window.began && it.struck.contains(node)
            })
    };
    !behind.is_empty()
        && (1..=recording.about.nodes / 2).contains(&current.len())
        && current.iter().all(stays_damaged)
}

/// Whether the member has completed a repair, and knows of no more damage. `repairs` also rises when a member rebuilds
/// only its snapshot, so it doesn't prove that the state is intact.
fn is_repaired(sample: &Sample) -> bool {
    sample.repairs > 0 && !sample.knows_damage
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::request::{Kind, Request};
    use crate::schedule::fault::Corruption;

    fn proves(purged: [u64; 2], repairs: u64) -> bool {
        proves_for(
            Who::Majority,
            vec![1, 2],
            [purged[0], purged[1], 0],
            repairs,
        )
    }

    fn proves_for(who: Who, struck: Vec<usize>, purged: [u64; 3], repairs: u64) -> bool {
        lost_copies(&damaged(who, struck, purged, repairs)).is_some()
    }

    fn damaged(who: Who, struck: Vec<usize>, purged: [u64; 3], repairs: u64) -> Recording {
        let sample = |node, purged, repairs| Sample {
            node,
            purged,
            repairs,
            last_log: 100,
            ..Sample::default()
        };
        Recording {
            windows: vec![Window {
                step: 0,
                nemesis: "damage-majority".to_owned(),
                fault: Fault::Damage {
                    who,
                    what: Store::State,
                    how: Corruption::Flip,
                },
                text: String::new(),
                began: 1,
                ended: 2,
                leader: None,
                struck,
                skipped: None,
            }],
            samples: vec![
                sample(1, purged[0], 0),
                sample(2, purged[1], repairs),
                sample(3, purged[2], 0),
            ],
            ..Recording::default()
        }
    }

    #[test]
    fn time_without_a_copy_ends_when_a_majority_is_repaired() {
        let mut recording = damaged(Who::All, vec![1, 2, 3], [50, 50, 50], 0);
        for (node, at, end) in [(1, 10, u64::MAX), (2, 20, 20), (3, 30, 20)] {
            recording.samples.push(Sample {
                node,
                at,
                repairs: 1,
                last_log: 100,
                ..Sample::default()
            });
            assert_eq!(time_without_copy(&recording), Some(1..end));
        }
        let whole_logs = damaged(Who::All, vec![1, 2, 3], [50, 0, 0], 0);
        assert_eq!(time_without_copy(&whole_logs), None);
    }

    #[test]
    fn damage_to_every_state_is_no_excuse_if_a_log_is_whole_or_a_repaired_member_is_in_reach() {
        let proves = |purged, repairs| proves_for(Who::All, vec![1, 2, 3], purged, repairs);
        assert!(proves([50, 50, 50], 0));
        assert!(!proves([50, 50, 0], 0));
        assert!(!proves([50, 50, 50], 1));
    }

    #[test]
    fn fault_spares_no_copy_only_if_one_member_is_behind_and_the_other_stays_damaged() {
        let spares_none = |last_log, knows_damage, damaged_node| {
            let mut recording = damaged(Who::One, vec![damaged_node], [150, 150, 0], 0);
            recording.about.nodes = 3;
            recording.samples[0].last_log = 200;
            recording.samples[2].last_log = last_log;
            for node in [1, 3] {
                recording.samples.push(Sample {
                    node,
                    at: 15,
                    knows_damage: knows_damage && node == 1,
                    ..Sample::default()
                });
            }
            let window = Window {
                began: 10,
                ended: 20,
                struck: vec![2],
                ..recording.windows[0].clone()
            };
            spares_no_copy(&recording, &window)
        };
        assert!(spares_none(100, true, 1));
        assert!(!spares_none(150, true, 1), "the log is enough");
        assert!(!spares_none(100, false, 1), "the state can be sent");
        assert!(!spares_none(100, true, 2), "no fault explains the damage");
    }

    #[test]
    fn removed_member_is_no_copy() {
        let proves = |members: &[usize]| {
            let mut recording = damaged(Who::Majority, vec![1, 2], [50, 50, 0], 0);
            recording.requests.push(Request {
                kind: Kind::Get,
                invoked: 3,
                completed: 4,
                asked: Vec::new(),
                attempts: 0,
                dialed: Vec::new(),
                members: members.to_vec(),
                error: None,
            });
            lost_copies(&recording).is_some()
        };
        assert!(!proves(&[1, 2, 3]));
        assert!(proves(&[1, 2]));
    }

    #[test]
    fn member_that_still_reports_damage_after_a_repair_is_no_copy() {
        let mut recording = damaged(Who::All, vec![1, 2, 3], [50, 50, 50], 1);
        recording.samples[1].knows_damage = true;
        assert!(lost_copies(&recording).is_some());
    }

    #[test]
    fn copy_is_left_while_one_log_reaches_the_intact_member_or_one_member_is_repaired() {
        assert!(proves([101, 300], 0));
        assert!(!proves([100, 300], 0));
        assert!(!proves([101, 300], 1));
    }
}
