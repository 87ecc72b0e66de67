//! Findings about alarms, the quota and the members' disks.

use super::cluster::{Cluster, Trouble, runs};
use crate::frame::{Frame, MemberState};
use crate::text::{bytes_text, duration_text, latency_text};
use crate::verdict::{Finding, Kind, Severity};
use quorate_store::state_machine::command::FILLED;

/// The default limit on the size of a request.
const REQUEST_BYTES: u64 = 3 << 19;
const LOW_DISK_BYTES: u64 = 1_000_000_000;
const DAY_MS: u64 = 86_400_000;
const READS_WORK: &str = "Reads and deletes still work, and no data is lost.";
/// Follows all advice to compact. Every user can read a finding, so `doctor` and the page add the actual deletions.
const PERMANENT: &str = "A compaction makes earlier deletions permanent, unless --undo-retention keeps them, so undo any accident first.";
const DISARM: &str = "alarm disarm";

fn has_alarm(frame: &Frame, kind: &str) -> bool {
    frame.alarms.iter().any(|it| it.alarm == kind)
}

/// A write that would exceed the quota is rejected, so the size never quite reaches it.
fn is_quota_used_up(Frame { size, quota, .. }: &Frame) -> bool {
    quota.saturating_sub(*size) < (quota / 20).max(REQUEST_BYTES.min(quota / 5))
}

/// Whether full disks keep the NOSPACE alarm active.
fn is_out_of_disk(cluster: Cluster<'_>) -> bool {
    has_alarm(cluster.frame, "NOSPACE")
        && cluster.votes(|it| runs(it) && it.full) > 0
        && cluster.votes(|it| runs(it) && !it.full) < cluster.majority()
}

pub(super) fn corrupt(cluster: Cluster<'_>) -> Option<Finding> {
    let alarms = || {
        cluster
            .frame
            .alarms
            .iter()
            .filter(|it| it.alarm == "CORRUPT")
    };
    alarms().next()?;
    if alarms().any(|it| it.id == FILLED.member) {
        return Some(Finding {
            headline: "The cluster serves no data until `adopt` has filled it.".to_owned(),
            evidence: "The CORRUPT alarm that `adopt` raises during its copy is active.".to_owned(),
            next: "If `adopt` has stopped, run it again. Don't disarm the alarm, because the data is incomplete.".to_owned(),
            ..cluster.finding(Kind::Unfilled, Severity::Critical, &[])
        });
    }
    let differing = cluster.having(|state| alarms().any(|it| it.id == state.id));
    let (headline, names) = match cluster.names(&differing) {
        names if names.is_empty() => (
            "The members' data differs.".to_owned(),
            "any member that differs".to_owned(),
        ),
        names => (
            format!("The data on {names} differs from the other members' data."),
            names,
        ),
    };
    Some(Finding {
        headline,
        evidence: "The CORRUPT alarm is active.".to_owned(),
        next: "Compare the members' hashes, and trust the ones that match.".to_owned(),
        steps: vec![
            "Save a snapshot from a member whose hash matches another member's.".to_owned(),
            format!(
                "A member that differs from a majority repairs itself. If the hashes still differ, replace {names}: remove the member, empty its data directory, and add it again."
            ),
            "Clear the alarm.".to_owned(),
        ],
        commands: vec![
            "endpoint hashkv --cluster -w table".to_owned(),
            DISARM.to_owned(),
        ],
        ..cluster.finding(Kind::Corrupt, Severity::Critical, &differing)
    })
}

pub(super) fn quota(cluster: Cluster<'_>) -> Option<Finding> {
    let frame = cluster.frame;
    let percent = |part: u64, whole| part.saturating_mul(100).checked_div(whole);
    let used = percent(frame.size, frame.quota)?;
    let old = frame
        .history
        .and_then(|history| percent(history, frame.size));
    let quota = bytes_text(frame.quota);
    let (kind, severity, headline) = if has_alarm(frame, "NOSPACE") && is_quota_used_up(frame) {
        (
            Kind::QuotaExceeded,
            Severity::Critical,
            format!("The {quota} quota is used up."),
        )
    // The threshold is 80%, because the history that is kept for undo can fill 75% of a healthy cluster's quota.
    } else if used >= 80 && old >= Some(50) {
        (
            Kind::QuotaHistory,
            Severity::Warning,
            format!("{used}% of the {quota} quota is used, mostly by old revisions."),
        )
    } else if used >= 90 {
        (
            Kind::QuotaLow,
            Severity::Warning,
            format!("{used}% of the {quota} quota is used."),
        )
    } else {
        return None;
    };
    let raise = "raise --quota-backend-bytes on every member";
    let mut finding = Finding {
        headline,
        evidence: match old {
            Some(old) => format!("Old revisions take up {old}% of the space."),
            None => format!("{} is in use.", bytes_text(frame.size)),
        },
        next: format!("Delete keys that you don't need and then compact, or {raise}. {PERMANENT}"),
        ..cluster.finding(kind, severity, &[])
    };
    if old.is_none_or(|old| old >= 20) && frame.revision > frame.compacted {
        finding.next = format!("Compact old revisions. {PERMANENT}");
        finding
            .commands
            .push(format!("compaction {}", frame.revision));
        finding.steps = vec![
            format!("If that isn't enough, delete keys and compact again, or {raise}."),
            "To keep this from happening again, set or shorten --auto-compaction-retention."
                .to_owned(),
        ];
    }
    if kind == Kind::QuotaExceeded {
        finding.evidence = format!("{READS_WORK} {}", finding.evidence);
        finding
            .steps
            .push("Once there is enough space, clear the alarm.".to_owned());
        finding.commands.push(DISARM.to_owned());
    }
    Some(finding)
}

/// Every user can read this, so it names no prefix.
pub(super) fn prefix_quota(cluster: Cluster<'_>) -> Option<Finding> {
    let (count, percent) = cluster.frame.full_prefixes?;
    Some(Finding {
        headline: match count {
            1 => format!("A prefix has used {percent}% of its quota."),
            _ => format!(
                "{count} prefixes have used 80% of their quotas, and one has used {percent}%."
            ),
        },
        evidence: "Puts that don't fit are rejected. Other prefixes aren't affected.".to_owned(),
        next: format!(
            "Raise the limit with `quota set`, or delete the keys that you don't need and then compact. {PERMANENT}"
        ),
        commands: vec!["quota list".to_owned(), "top".to_owned()],
        ..cluster.finding(Kind::PrefixQuotaLow, Severity::Warning, &[])
    })
}

pub(super) fn stale_alarm(cluster: Cluster<'_>) -> Option<Finding> {
    let has_cause = is_quota_used_up(cluster.frame) || is_out_of_disk(cluster);
    (has_alarm(cluster.frame, "NOSPACE") && !has_cause).then(|| Finding {
        headline: "There is space again, but the NOSPACE alarm is still active.".to_owned(),
        evidence: READS_WORK.to_owned(),
        next: "Clear the alarm to allow writes. You don't need to defragment.".to_owned(),
        commands: vec![DISARM.to_owned()],
        ..cluster.finding(Kind::StaleAlarm, Severity::Critical, &[])
    })
}

fn free(state: &MemberState) -> u64 {
    state.details.as_ref().map_or(0, |it| it.free)
}

pub(super) fn full_disk(cluster: Cluster<'_>) -> Option<Finding> {
    let full = cluster.with_trouble(Trouble::Full);
    let least = bytes_text(full.iter().map(|it| free(it)).min()?);
    let mut finding = Finding {
        headline: cluster.disks_are(&full, "full"),
        evidence: format!("Only {least} is free, which is less than a member keeps in reserve."),
        next: format!(
            "Free up disk space on {}. No restart is needed.",
            cluster.names(&full)
        ),
        ..cluster.fault(Kind::DiskFull, &full)
    };
    if is_out_of_disk(cluster) {
        finding.severity = Severity::Critical;
        finding.evidence = format!("{} {READS_WORK}", finding.evidence);
        finding.next += " The NOSPACE alarm clears itself once a majority has room.";
    }
    Some(finding)
}

pub(super) fn low_disk(cluster: Cluster<'_>) -> Option<Finding> {
    let growth = match cluster.frame.quota {
        0 => LOW_DISK_BYTES,
        quota => LOW_DISK_BYTES.min(quota.saturating_sub(cluster.frame.size)),
    };
    let low = cluster.having(|it| runs(it) && !it.full && (1..growth).contains(&free(it)));
    let least = bytes_text(low.iter().map(|it| free(it)).min()?);
    Some(Finding {
        headline: format!(
            "{} running out of disk space.",
            cluster.subject(&low, "is", "are")
        ),
        evidence: format!(
            "Only {least} is free, and the quota lets the data grow by more than that."
        ),
        next: format!("Free up disk space on {}.", cluster.names(&low)),
        ..cluster.finding(Kind::DiskLow, Severity::Warning, &low)
    })
}

/// Reported until the dropped history would have expired anyway, but at most for a day.
pub(super) fn shortened_undo(cluster: Cluster<'_>) -> Option<Finding> {
    let dropped = cluster.frame.dropped_history?;
    let age = cluster.frame.t.abs_diff(dropped.at_ms);
    let (cause, remedy) = match dropped.for_disk {
        true => ("disk space ran out", "Add disk space"),
        false => (
            "the quota was nearly used up",
            "Raise --quota-backend-bytes",
        ),
    };
    (age < dropped.retention_ms.min(DAY_MS)).then(|| Finding {
        headline: format!("Undo history was dropped early, because {cause}."),
        evidence: format!(
            "That last happened {} ago. You can go back to revision {}.",
            duration_text(age),
            dropped.oldest_revision
        ),
        next: format!("{remedy}, or shorten --undo-retention."),
        ..cluster.finding(Kind::UndoShortened, Severity::Warning, &[])
    })
}

pub(super) fn hung_disk(cluster: Cluster<'_>) -> Option<Finding> {
    let hung = cluster.with_trouble(Trouble::Hung);
    let pending = hung.iter().map(|it| it.evidence.log_pending_ms).max()?;
    Some(Finding {
        headline: cluster.disks_are(&hung, "not responding"),
        evidence: format!(
            "A write to the log has been waiting for {}.",
            duration_text(pending)
        ),
        next: format!(
            "Check the volume and the kernel log on {}.",
            cluster.names(&hung)
        ),
        ..cluster.fault(Kind::DiskHung, &hung)
    })
}

pub(super) fn slow_disk(cluster: Cluster<'_>) -> Option<Finding> {
    let slow = cluster.having(|it| runs(it) && it.slow);
    let sync = slow
        .iter()
        .map(|it| it.evidence.slow_sync_ms)
        .reduce(f64::max)?;
    let quick = cluster.votes(|it| !it.slow && cluster.trouble(it).is_none());
    let effect = match cluster.frame.p50 {
        Some(median) => format!(" Writes now take {} (median).", latency_text(median)),
        None if quick < cluster.majority() => " Every write has to wait for that.".to_owned(),
        None => String::new(),
    };
    Some(Finding {
        headline: cluster.disks_are(&slow, "slow"),
        evidence: format!(
            "Recent log syncs took up to {}, and should take under 25 ms.{effect}",
            latency_text(sync)
        ),
        next: format!(
            "Check what else is using the disk on {}, and whether it is throttled.",
            cluster.names(&slow)
        ),
        ..cluster.fault(Kind::SlowDisk, &slow)
    })
}
