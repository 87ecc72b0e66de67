//! The effect of each fault on clients.

use super::figures::{Acknowledged, Availability, Counts, leaders};
use crate::judge::liveness::{bound, longest_silence, recovered};
use crate::record::recording::Recording;
use crate::record::timeline::Window;
use crate::schedule::fault::{Fault, Shape};
use crate::schedule::nemesis;
use serde::{Deserialize, Serialize};

/// The effect of one fault. Times are in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FaultRow {
    pub step: usize,
    pub nemesis: String,
    /// The name of its nemesis or, in a combined nemesis, the kind of this fault.
    pub label: String,
    /// `cut`, `link`, `crash`, `pause` or `change`. Selects the color.
    pub family: String,
    /// A description that names the affected nodes.
    pub text: String,
    pub began: u64,
    pub ended: u64,
    pub leader: Option<usize>,
    pub struck: Vec<usize>,
    /// Why the fault was skipped.
    pub skipped: Option<String>,
    /// The availability during the fault.
    pub availability: Availability,
    /// The longest time during the fault without an acknowledged write, as the liveness judge measures it.
    pub silence: u64,
    /// Whether the liveness judge requires a recovery after this fault.
    pub recovers: bool,
    /// The time from the fault's end to the first acknowledgement of a write sent after it. `None` if there was none.
    pub recovered: Option<u64>,
    /// The time allowed for the recovery.
    pub bound: u64,
    /// The operations that completed during the fault.
    pub counts: Counts,
    /// The number of leaders first seen during the fault or within 2 s after it.
    pub elections: u64,
    /// Whether the cluster must serve during the fault. Otherwise it is allowed to stall.
    pub must_serve: bool,
}

/// The fault's family, which selects its color.
pub fn family(fault: &Fault) -> &'static str {
    match fault {
        Fault::Partition { .. } | Fault::Flapping { .. } | Fault::Swizzle | Fault::Nothing => "cut",
        Fault::Degrade { .. } | Fault::LargeValues { .. } => "link",
        Fault::Kill { .. }
        | Fault::CrashLoop { .. }
        | Fault::PowerCut { .. }
        | Fault::Damage { .. }
        | Fault::DamageRunning { .. }
        | Fault::BadSector
        | Fault::OldDisk
        | Fault::Diverge
        | Fault::RollingRestart
        | Fault::Destroy { .. }
        | Fault::Stutter { .. }
        | Fault::CatchUp { .. } => "crash",
        Fault::Pause { .. }
        | Fault::Throttle { .. }
        | Fault::SlowConsumers { .. }
        | Fault::Defragment
        | Fault::OverQuota
        | Fault::Greedy
        | Fault::Disk { .. }
        | Fault::Clock { .. } => "pause",
        Fault::Members { .. } | Fault::Transfer { .. } | Fault::Bounce { .. } => "change",
    }
}

/// One row for each window, in order.
pub fn rows(recording: &Recording, acknowledged: &Acknowledged) -> Vec<FaultRow> {
    let mut rows: Vec<FaultRow> = recording
        .windows
        .iter()
        .map(|window| row(recording, window, acknowledged))
        .collect();
    for operation in &recording.operations {
        let at = operation.completed;
        for row in rows.iter_mut().filter(|row| lasts(row, at)) {
            row.counts.add(operation);
        }
    }
    // Skip the first leader. It was elected at startup, so no fault caused that election even if one was already
    // active.
    for (at, ..) in leaders(recording).into_iter().skip(1) {
        let first = rows
            .iter_mut()
            .rev()
            .find(|row| row.skipped.is_none() && row.began <= at && at < row.ended + 2_000_000);
        if let Some(row) = first {
            row.elections += 1;
        }
    }
    rows
}

fn lasts(row: &FaultRow, at: u64) -> bool {
    row.skipped.is_none() && row.began <= at && at < row.ended
}

fn row(recording: &Recording, window: &Window, acknowledged: &Acknowledged) -> FaultRow {
    let must_serve = nemesis::find(&window.nemesis)
        .is_some_and(|nemesis| nemesis.expects.serves_within.is_some());
    let mut row = FaultRow {
        step: window.step,
        nemesis: window.nemesis.clone(),
        label: label(window),
        family: family(&window.fault).to_owned(),
        text: window.text.clone(),
        began: window.began,
        ended: window.ended,
        leader: window.leader,
        struck: window.struck.clone(),
        skipped: window.skipped.clone(),
        must_serve,
        ..FaultRow::default()
    };
    if row.skipped.is_none() {
        let (began, ended) = (window.began, window.ended);
        row.availability = acknowledged.availability(began, ended);
        row.silence = longest_silence(acknowledged.writes(), began, ended);
        if let Some(took) = recovered(recording, acknowledged.writes(), window) {
            row.recovers = true;
            row.recovered = took;
            row.bound = bound(window, recording.election_timeout_us());
        }
    }
    row
}

/// A fault's label. The name "combined" says nothing about the individual faults, so those are labeled by kind.
pub(super) fn label(window: &Window) -> String {
    if !window.nemesis.starts_with(nemesis::COMBINED) {
        return window.nemesis.clone();
    }
    match &window.fault {
        Fault::Partition { shape, .. } | Fault::Flapping { shape, .. } => match shape {
            Shape::Exactly(_) => "cut".to_owned(),
            // Use the shape's name from the schedule file, such as `isolate-leader`.
            shape => serde_json::to_value(shape)
                .ok()
                .and_then(|name| name.as_str().map(str::to_owned))
                .unwrap_or_default(),
        },
        Fault::Swizzle => "swizzle".to_owned(),
        Fault::Degrade { .. } | Fault::LargeValues { .. } => "bad links".to_owned(),
        Fault::Kill { .. } | Fault::Stutter { .. } => "kill".to_owned(),
        Fault::CrashLoop { .. } => "crash loop".to_owned(),
        Fault::PowerCut { .. } => "power cut".to_owned(),
        Fault::Pause { .. } => "pause".to_owned(),
        Fault::CatchUp { .. } => "amidst snapshot".to_owned(),
        Fault::RollingRestart => "rolling restart".to_owned(),
        Fault::Throttle { .. } => "slow CPU".to_owned(),
        Fault::Members { .. } => "members".to_owned(),
        Fault::Destroy { .. } => "destroy".to_owned(),
        Fault::Transfer { .. } | Fault::Bounce { .. } => "transfer".to_owned(),
        Fault::SlowConsumers { .. } => "slow consumers".to_owned(),
        Fault::Disk { .. } => "bad disk".to_owned(),
        Fault::Damage { .. } | Fault::DamageRunning { .. } | Fault::BadSector | Fault::Diverge => {
            "damage".to_owned()
        }
        Fault::OldDisk => "old disk".to_owned(),
        Fault::OverQuota => "over quota".to_owned(),
        Fault::Greedy => "greedy clients".to_owned(),
        Fault::Defragment => "defragment".to_owned(),
        Fault::Nothing => "nothing".to_owned(),
        Fault::Clock { .. } => "wrong clock".to_owned(),
    }
}
