//! Proves from the samples that damage has left no usable copy of the state. Such a cluster needs an operator.

use super::happened;
use crate::history::recording::Recording;
use crate::history::timeline::{Sample, Window};
use crate::schedule::fault::{Fault, Store, Who};

pub const NO_COPY: &str =
    "no member has an intact state that the damaged members' logs can bring up to date";

/// Whether every member's state was damaged, or that of a majority beyond repair.
pub fn has_no_copy(recording: &Recording) -> bool {
    let hits_all = |it: &Window| {
        matches!(
            it.fault,
            Fault::Damage {
                who: Who::All,
                what: Store::State,
                ..
            }
        )
    };
    happened(recording).any(hits_all) || is_out_of_reach(recording)
}

/// Whether a majority's states are damaged and unrepaired, and every other member is behind all of their logs.
fn is_out_of_reach(recording: &Recording) -> bool {
    let damage = happened(recording).find(|it| {
        matches!(
            it.fault,
            Fault::Damage {
                who: Who::Majority,
                what: Store::State,
                ..
            }
        )
    });
    let Some(damage) = damage else {
        return false;
    };
    let last = |node: usize| recording.samples.iter().rfind(|it| it.node == node);
    let nodes = recording
        .samples
        .iter()
        .map(|it| it.node)
        .max()
        .unwrap_or(0);
    let (damaged, intact): (Vec<&Sample>, Vec<&Sample>) = (1..=nodes)
        .filter_map(last)
        .partition(|it| damage.struck.contains(&it.node));
    let newest_intact = intact.iter().map(|it| it.last_log.max(it.applied)).max();
    !damaged.is_empty()
        && damaged
            .iter()
            .all(|it| it.repairs == 0 && Some(it.purged) > newest_intact)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::fault::Corruption;

    fn proves(purged: [u64; 2], repairs: u64) -> bool {
        let sample = |node, purged, repairs| Sample {
            node,
            purged,
            repairs,
            last_log: 100,
            ..Sample::default()
        };
        has_no_copy(&Recording {
            windows: vec![Window {
                step: 0,
                nemesis: "damage-majority".to_owned(),
                fault: Fault::Damage {
                    who: Who::Majority,
                    what: Store::State,
                    how: Corruption::Flip,
                },
                text: String::new(),
                began: 1,
                ended: 2,
                leader: None,
                struck: vec![1, 2],
                skipped: None,
            }],
            samples: vec![
                sample(1, purged[0], 0),
                sample(2, purged[1], repairs),
                sample(3, 0, 0),
            ],
            ..Recording::default()
        })
    }

    #[test]
    fn copy_is_left_while_one_log_reaches_the_intact_member_or_one_member_is_repaired() {
        assert!(proves([101, 300], 0));
        assert!(!proves([100, 300], 0));
        assert!(!proves([101, 300], 1));
    }
}
