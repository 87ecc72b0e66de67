//! Proves from the samples that damage has left no usable copy of the state. Such a cluster needs an operator.

use super::happened;
use crate::history::recording::Recording;
use crate::history::timeline::Sample;
use crate::schedule::fault::{Fault, Store, Who};

pub const NO_COPY: &str =
    "no member has an intact state that the damaged members' logs can bring up to date";

pub struct LostCopies {
    /// When the states were damaged.
    pub since: u64,
    /// A state with this index would be enough for a repair.
    pub needed_index: u64,
}

/// Returns the loss if a majority's states are damaged and unrepaired, and every other member is behind all of their logs.
/// A log that was never purged is a copy too, because it can be applied to an empty state.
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
    let (damaged, intact): (Vec<&Sample>, Vec<&Sample>) = (1..=nodes)
        .filter_map(last)
        .partition(|it| damage.struck.contains(&it.node) && it.repairs == 0);
    let newest_intact = intact.iter().map(|it| it.last_log.max(it.applied)).max();
    let repaired = damage.struck.len() - damaged.len();
    // Members that have come and gone are in the samples too, so this counts only those that were struck.
    let is_majority = match damage.fault {
        Fault::Damage { who: Who::All, .. } => damaged.len() > repaired,
        _ => !damaged.is_empty() && repaired == 0,
    };
    let needed_index = damaged.iter().map(|it| it.purged).min()?;
    (is_majority && needed_index > newest_intact.unwrap_or(0)).then_some(LostCopies {
        since: damage.began,
        needed_index,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::timeline::Window;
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
        let sample = |node, purged, repairs| Sample {
            node,
            purged,
            repairs,
            last_log: 100,
            ..Sample::default()
        };
        lost_copies(&Recording {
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
        })
        .is_some()
    }

    #[test]
    fn damage_to_every_state_is_no_excuse_if_a_log_is_whole_or_a_repaired_member_is_in_reach() {
        let proves = |purged, repairs| proves_for(Who::All, vec![1, 2, 3], purged, repairs);
        assert!(proves([50, 50, 50], 0));
        assert!(!proves([50, 50, 0], 0));
        assert!(!proves([50, 50, 50], 1));
    }

    #[test]
    fn copy_is_left_while_one_log_reaches_the_intact_member_or_one_member_is_repaired() {
        assert!(proves([101, 300], 0));
        assert!(!proves([100, 300], 0));
        assert!(!proves([101, 300], 1));
    }
}
