//! Why a restore failed. `archive verify` must distinguish a damaged archive from other failures.

use quorate_archive::catalog::Survey;
use quorate_archive::{BucketError, Point};
use std::{fmt, io};

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A failure that doesn't show the archive to be damaged. For example, the bucket is unreachable or doesn't cover
    /// the requested time.
    #[error("{0:#}")]
    Impossible(anyhow::Error),
    #[error("the archive is damaged: {0}")]
    Damaged(String),
}

// Not derived, because that would make the cause a source, which is then printed twice.
impl From<anyhow::Error> for RestoreError {
    fn from(error: anyhow::Error) -> Self {
        Self::Impossible(error)
    }
}

impl From<BucketError> for RestoreError {
    fn from(error: BucketError) -> Self {
        Self::Impossible(anyhow::anyhow!("cannot read the archive: {error}"))
    }
}

impl From<io::Error> for RestoreError {
    fn from(error: io::Error) -> Self {
        Self::Impossible(error.into())
    }
}

/// Entries that a timeline lacks.
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    /// The last point that can be restored before the gap.
    pub before: Point,
    /// The base from which the timeline can be restored again.
    pub after: Option<Point>,
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = format!("entry {} is", self.before.index + 1);
        out.write_str(&hole(&entries, self.before, self.after))
    }
}

pub fn gaps(survey: &Survey) -> Vec<Gap> {
    // A gap right after the oldest base is normal. A chapter's first entries are uploaded before its base, so a bucket
    // lifecycle rule can have expired them while the base still exists.
    let stretches = match &survey.stretches[..] {
        [oldest, later @ ..] if oldest.from == oldest.to && !later.is_empty() => later,
        all => all,
    };
    let gaps = stretches.iter().enumerate().map(|(number, stretch)| Gap {
        before: stretch.to,
        after: stretches.get(number + 1).map(|next| next.from),
    });
    let has_more = |gap: &Gap| survey.end.is_some_and(|end| end.index > gap.before.index);
    Vec::from_iter(gaps.filter(|gap| gap.after.is_some() || has_more(gap)))
}

/// Describes the first gap in a timeline, if it has one.
pub fn first_hole(survey: &Survey) -> Option<String> {
    gaps(survey).first().map(Gap::to_string)
}

pub(super) fn hole(entries: &str, before: Point, after: Option<Point>) -> String {
    let after = after.map_or_else(
        || "nothing later until the next base".to_owned(),
        |after| format!("again from {after}"),
    );
    format!(
        "{entries} missing. You can restore up to {before} with --entry {}, and {after}",
        before.index
    )
}
