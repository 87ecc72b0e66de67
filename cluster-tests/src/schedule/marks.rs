//! The product's coverage marks (`src/base/mark.rs`), and the traps that kill a member at one.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};
use std::fmt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Every mark in the product, in alphabetical order.
pub const MARKS: &[&str] = &[
    "applying-stops-at-damage",
    "archive-base-expired",
    "archive-base-uploaded",
    "archive-needs-base",
    "archive-reachable-again",
    "archive-timeline-started",
    "batch-step-staged",
    "call-held",
    "call-takes-detour",
    "call-waits-for-memory",
    "compaction-finished",
    "connections-reversed",
    "corrupt-alarm-raised",
    "defragment-finished",
    "disk-low-but-needed",
    "disk-low-standby",
    "disk-space-recovered",
    "failed-handover-ends-term",
    "large-reply-built-by-follower",
    "leader-commits-stalled",
    "leader-hands-over",
    "leader-log-stalled",
    "lease-clock-stopped",
    "lease-expires",
    "log-end-in-doubt",
    "lost-file-saved",
    "lost-file-saving",
    "member-cut-off",
    "member-learns-of-removal",
    "member-relays",
    "member-starved",
    "membership-changed",
    "nospace-alarm-cleared",
    "other-history-rejected",
    "relayed-call-abandoned",
    "repair-attempt-failed",
    "repair-bounds-lost-end",
    "repair-ends",
    "repair-fetched-state",
    "repair-fetches-entries",
    "repair-finds-no-copy",
    "repair-from-archive",
    "repair-from-own-snapshot",
    "repair-installed-log",
    "repair-installed-state",
    "repair-of-diverged-state",
    "repair-waits",
    "scrub-finds-damaged-log",
    "scrub-finds-damaged-snapshot",
    "scrub-finds-damaged-state",
    "silent-connection-closed",
    "small-file-mended",
    "snapshot-built",
    "snapshot-file-carried-over",
    "snapshot-installed",
    "snapshot-lost-a-file",
    "snapshot-outdated",
    "snapshot-received",
    "snapshot-resumed",
    "snapshot-uses-reserve",
    "staged-batch-undone",
    "stalled-leader-hands-over",
    "start-with-compactions-paused",
    "start-without-hard-links",
    "state-copied-while-voting",
    "undo-retention-enabled",
    "vote-waits-for-longer-log",
    "write-acknowledged-before-apply",
    "write-answered-from-own-log",
    "write-had-stale-stamp",
    "write-outcome-unknown",
    "write-proposed-again",
];

/// Kills the member that reaches a mark, once. Other faults start on a timer, and so rarely hit a narrow window. Only the
/// simulation has traps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Trap {
    pub mark: String,
    /// How often the mark is passed unharmed first, by all members together.
    pub spares: u32,
    /// Whether the member also loses its unsynced writes.
    pub cuts_power: bool,
    pub down_ms: u64,
}

impl fmt::Display for Trap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.cuts_power { "power cut" } else { "kill" };
        write!(formatter, "{what} at {} #{}", self.mark, self.spares + 1)
    }
}

/// Sets a trap at about every third mark. A run reaches only a few of them. Each mark has its own random stream, so that a new
/// one leaves the other traps as they are.
pub(super) fn traps(seed: u64) -> Vec<Trap> {
    let mut traps = Vec::new();
    for mark in MARKS {
        let mut random = StdRng::seed_from_u64(xxh3_64_with_seed(mark.as_bytes(), seed));
        if random.random_ratio(1, 3) {
            traps.push(Trap {
                mark: (*mark).to_owned(),
                spares: [0, 0, 1, 4][random.random_range(0..4)],
                cuts_power: random.random(),
                down_ms: random.random_range(20..600),
            });
        }
    }
    traps
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn collect(dir: &Path, found: &mut Vec<String>) {
        for entry in dir.read_dir().unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                collect(&path, found);
            } else if path.extension().is_some_and(|it| it == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let calls = text.split("reached(\"").skip(1);
                found.extend(calls.map(|it| it.split('"').next().unwrap().to_owned()));
            }
        }
    }

    #[test]
    fn list_has_each_mark_of_the_product_once() {
        let mut found = Vec::new();
        collect(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("../src"),
            &mut found,
        );
        found.sort();
        assert_eq!(found, MARKS);
    }
}
