//! When members were busy with damage to their files. A member that hasn't met its damage yet must serve like any other.

use super::excuses::happened;
use crate::history::recording::Recording;
use crate::history::timeline::{Sample, Window};
use crate::schedule::fault::Fault;
use std::ops::{Range, RangeInclusive};

/// The periods, each with its node.
pub(super) struct Repairs(Vec<(usize, Range<u64>)>);

impl Repairs {
    pub(super) fn of(recording: &Recording) -> Self {
        let mut all = Vec::new();
        for window in happened(recording).filter(|it| it.fault.damages().is_some()) {
            for &node in &window.struck {
                let own = periods(recording, window, node);
                all.extend(own.into_iter().map(|it| (node, it)));
            }
        }
        Self(all)
    }

    /// Whether the member was busy at any moment of this time.
    pub(super) fn occupy(&self, node: usize, time: RangeInclusive<u64>) -> bool {
        let mut own = self.0.iter().filter(|it| it.0 == node);
        own.any(|(_, it)| it.start <= *time.end() && *time.start() < it.end)
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|(_, it)| [it.start, it.end])
    }
}

/// Each period lies between two samples in which the member is well. In between, it has reported damage, started again, or
/// lacked entries that its old disk has forgotten. The last period ends with its repair.
fn periods(recording: &Recording, window: &Window, node: usize) -> Vec<Range<u64>> {
    let own = recording.samples.iter().filter(|it| it.node == node);
    let (earlier, later): (Vec<&Sample>, Vec<&Sample>) = own.partition(|it| it.at <= window.began);
    let (mut boot, repairs, log_end) =
        (earlier.last()).map_or((0, 0, 0), |it| (it.boot, it.repairs, it.last_log));
    let (mut periods, mut well_at, mut was_busy) = (Vec::new(), window.began, false);
    for sample in later {
        let lacks_entries = window.fault == Fault::OldDisk && sample.last_log < log_end;
        if sample.knows_damage || lacks_entries {
            was_busy = true;
            continue;
        }
        let is_repaired = sample.repairs > repairs;
        if was_busy || is_repaired || sample.boot != boot {
            periods.push(well_at..sample.at);
        }
        if is_repaired {
            return periods;
        }
        (well_at, boot, was_busy) = (sample.at, sample.boot, false);
    }
    // A member isn't sampled while it is stopped for a repair.
    periods.extend(Some(well_at..recording.about.stopped).filter(|it| !it.is_empty()));
    periods
}
