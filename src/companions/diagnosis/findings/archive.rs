//! Findings about the archive. They never quote the bucket's errors, which can contain parts of credentials.

use super::cluster::Cluster;
use crate::text::duration_text;
use crate::verdict::{Finding, Kind, Severity};

const BEHIND_MS: u64 = 60_000;
const UNREACHABLE_MS: u64 = 60_000;
const UNVERIFIED_MS: u64 = 2 * 86_400_000;

pub(super) fn behind(cluster: Cluster<'_>) -> Option<Finding> {
    let archive = cluster.frame.archive.as_ref()?;
    if archive.needs_base {
        return Some(Finding {
            headline: "The newest writes can't be restored from the archive.".to_owned(),
            evidence: "Objects are missing from the archive, and no new base has replaced them yet. Clients aren't affected."
                .to_owned(),
            next: "If this lasts, check the leader's log, and that a shared directory is mounted on every member."
                .to_owned(),
            ..cluster.finding(Kind::ArchiveBehind, Severity::Warning, &[])
        });
    }
    (archive.behind > BEHIND_MS.max(2 * archive.interval)).then(|| Finding {
        headline: format!("The archive is {} behind.", duration_text(archive.behind)),
        evidence: "Newer writes can't be restored from it yet. Clients aren't affected.".to_owned(),
        next: "Check the leader's log for the bucket's error, and that every member has --archive."
            .to_owned(),
        ..cluster.finding(Kind::ArchiveBehind, Severity::Warning, &[])
    })
}

/// An idle cluster is never behind, even if its archive is gone.
pub(super) fn unreachable(cluster: Cluster<'_>) -> Option<Finding> {
    let archive = cluster.frame.archive.as_ref()?;
    (archive.unreachable > UNREACHABLE_MS && behind(cluster).is_none()).then(|| Finding {
        headline: format!(
            "The archive has been unreachable for {}.",
            duration_text(archive.unreachable)
        ),
        evidence:
            "The member that made this diagnosis can't use the bucket. Clients aren't affected."
                .to_owned(),
        next: "Check that member's log for the bucket's error.".to_owned(),
        ..cluster.finding(Kind::ArchiveUnreachable, Severity::Warning, &[])
    })
}

pub(super) fn unverified(cluster: Cluster<'_>) -> Option<Finding> {
    let archive = cluster.frame.archive.as_ref()?;
    if archive.failed {
        return Some(Finding {
            headline: "The last test restore from the archive failed.".to_owned(),
            evidence: "Part of the archive is damaged or missing.".to_owned(),
            next: "Save a snapshot now.".to_owned(),
            steps: vec![
                "Run `quorate archive verify` with the archive's URL to see what is wrong."
                    .to_owned(),
            ],
            commands: vec!["snapshot save backup.db".to_owned()],
            ..cluster.finding(Kind::ArchiveDamaged, Severity::Warning, &[])
        });
    }
    let age = cluster.since(archive.proven.or(archive.started)?);
    // `oldest` shows that this member has read the bucket. Until then, it knows of no verification.
    (archive.oldest.is_some() && age > UNVERIFIED_MS).then(|| Finding {
        headline: match archive.proven {
            Some(_) => format!(
                "The archive hasn't been verified for {}.",
                duration_text(age)
            ),
            None => "The archive hasn't been verified yet.".to_owned(),
        },
        evidence: "The bucket has no record of a recent test restore.".to_owned(),
        next: "Check the nightly job that runs `quorate archive verify`.".to_owned(),
        ..cluster.finding(Kind::ArchiveUnverified, Severity::Warning, &[])
    })
}
