//! The product's coverage marks (`src/base/mark.rs`).

/// Every mark in the product, in alphabetical order.
pub const MARKS: &[&str] = &[
    "added-voter-promoted",
    "applying-stops-at-damage",
    "archive-base-expired",
    "archive-base-uploaded",
    "archive-needs-base",
    "archive-reachable-again",
    "archive-timeline-started",
    "batch-forwarded",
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
    "log-purged",
    "log-recovered",
    "log-segment-full",
    "log-truncated",
    "lost-file-saved",
    "lost-file-saving",
    "member-cut-off",
    "member-learns-of-removal",
    "member-relays",
    "member-starved",
    "membership-changed",
    "newcomer-admitted",
    "nospace-alarm-cleared",
    "other-history-rejected",
    "relayed-call-abandoned",
    "relayed-write-answered-from-own-log",
    "removed-replica-rejoined",
    "repair-attempt-failed",
    "repair-bounds-lost-end",
    "repair-ends",
    "repair-fetched-state",
    "repair-fetches-entries",
    "repair-fetches-state",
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
    "silent-replica-removed",
    "small-file-mended",
    "snapshot-built",
    "snapshot-file-carried-over",
    "snapshot-installed",
    "snapshot-lost-a-file",
    "snapshot-outdated",
    "snapshot-received",
    "snapshot-resumed",
    "snapshot-sending",
    "snapshot-stalled",
    "snapshot-uses-reserve",
    "staged-batch-undone",
    "stalled-leader-hands-over",
    "start-with-compactions-paused",
    "start-without-hard-links",
    "state-copied-while-voting",
    "undo-retention-enabled",
    "vote-saved",
    "vote-swapped",
    "vote-swapping",
    "vote-waits-for-longer-log",
    "write-acknowledged-before-apply",
    "write-answered-from-own-log",
    "write-had-stale-stamp",
    "write-outcome-unknown",
    "write-proposed-again",
];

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
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("../../src"),
            &mut found,
        );
        found.sort();
        assert_eq!(found, MARKS);
    }
}
