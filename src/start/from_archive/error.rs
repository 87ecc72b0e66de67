//! Why a restore failed. `archive verify` must tell a damaged archive from a bad moment.

use crate::archive::catalog::Survey;
use crate::archive::{BucketError, Point};
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The archive may be fine: the bucket is unreachable, say, or lacks that moment.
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

/// The first hole in a line, if it has one.
pub fn first_hole(survey: &Survey) -> Option<String> {
    // A lifecycle rule can expire a chapter's first entries just before its base, which is uploaded after them.
    let stretches = match &survey.stretches[..] {
        [oldest, later @ ..] if oldest.from == oldest.to && !later.is_empty() => later,
        all => all,
    };
    let before = stretches.first()?.to;
    let has_more = survey.end.is_some_and(|end| end.index > before.index);
    let after = stretches.get(1).map(|next| next.from);
    (has_more || after.is_some())
        .then(|| hole(&format!("entry {} is", before.index + 1), before, after))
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
