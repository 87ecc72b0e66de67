//! Finds the periods in which members were dealing with damage to their files. A member that hasn't noticed its damage
//! yet must serve like any other.

use super::excuses::{happened, lasting, life};
use super::links::is_impaired;
use crate::record::recording::Recording;
use crate::record::timeline::{Life, Sample, Window};
use crate::schedule::fault::{DiskFault, Fault, Store};
use std::ops::{Range, RangeInclusive};

/// The periods in which members were dealing with damage, each with the member's node.
pub(super) struct Repairs(Vec<(usize, Range<u64>)>);

impl Repairs {
    pub(super) fn of(recording: &Recording) -> Self {
        let mut all = Vec::new();
        for window in happened(recording) {
            let struck = window.struck.iter();
            for &node in struck.filter(|it| leaves_damage(recording, window, **it)) {
                let own = periods(recording, window, node);
                all.extend(own.into_iter().map(|it| (node, it)));
            }
        }
        Self(all)
    }

    /// Whether the member was dealing with damage at any moment in `time`.
    pub(super) fn occupy(&self, node: usize, time: RangeInclusive<u64>) -> bool {
        let mut own = self.0.iter().filter(|it| it.0 == node);
        own.any(|(_, it)| it.start <= *time.end() && *time.start() < it.end)
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|(_, it)| [it.start, it.end])
    }

    /// The repairs that may have to wait at this time, because no donor is proven to be in reach.
    pub(super) fn without_donor(&self, recording: &Recording, at: u64) -> Self {
        let all = self.0.iter().cloned();
        Self(Vec::from_iter(
            all.filter(|(node, _)| !has_donor(recording, *node, at)),
        ))
    }
}

/// Whether the fault left the member in need of a repair. A member can't tell a failed read from a bad sector, so after
/// a failed read it needs a repair even if the disk recovers.
fn leaves_damage(recording: &Recording, window: &Window, node: usize) -> bool {
    let Fault::Disk {
        trouble: DiskFault::ReadError,
        ..
    } = window.fault
    else {
        return window.fault.damages().is_some();
    };
    let mut own = recording.samples.iter().filter(|it| it.node == node);
    own.find(|it| it.at >= window.ended)
        .is_some_and(|it| it.knows_damage)
}

/// Whether the member is sure to reach a *donor*: a peer with an intact state that it can copy.
///
/// The link must be healthy, and the peer's state must be recent enough for the member's own log to continue from it.
/// False if anything but the member's state or snapshot is damaged, because some entries of a damaged log may exist
/// only on an unreachable member.
fn has_donor(recording: &Recording, node: usize, at: u64) -> bool {
    let damages = happened(recording).filter(|it| it.fault.damages().is_some() && it.began <= at);
    let damages = Vec::from_iter(damages);
    let mut own = damages.iter().filter(|it| it.struck.contains(&node));
    let latest = |node: usize| {
        let mut samples = recording.samples.iter();
        samples.rfind(|it| it.node == node && it.at <= at)
    };
    let Some(needed_index) = latest(node).map(|it| it.purged) else {
        return false;
    };
    let is_donor = |other: usize| {
        let mut disks = lasting(recording, at).filter(|it| matches!(it.fault, Fault::Disk { .. }));
        !damages.iter().any(|it| it.struck.contains(&other))
            && !disks.any(|it| it.struck.contains(&other))
            && life(recording, other, at) == Life::Up
            && !is_impaired(recording, node, other, at)
            && latest(other).is_some_and(|it| it.applied >= needed_index)
    };
    let last_node = recording.samples.iter().map(|it| it.node).max();
    own.all(|it| hits_state(&it.fault)) && (1..=last_node.unwrap_or(0)).any(is_donor)
}

fn hits_state(fault: &Fault) -> bool {
    match fault {
        Fault::Damage { what, .. } | Fault::DamageRunning { what, .. } => {
            matches!(what, Store::State | Store::Snapshot)
        }
        _ => *fault == Fault::BadSector,
    }
}

/// The periods in which the member was dealing with this fault's damage. Each lies between two samples in which the
/// member is healthy. In between, it reported damage, restarted, or lacked entries because its disk was rolled back.
/// The last period ends with its repair.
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
    // No sample showed a finished repair. The member may be stopped for one, and isn't sampled then, so the time after
    // its last healthy sample counts as a period too.
    periods.extend(Some(well_at..recording.about.stopped).filter(|it| !it.is_empty()));
    periods
}
