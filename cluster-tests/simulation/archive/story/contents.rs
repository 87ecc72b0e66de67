//! What the bucket holds. It is read without faults, and without the code that a restore uses to list it.

use crate::archive::SimBucket;
use anyhow::{Context as _, Result};
use futures_util::{FutureExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore};
use quorate_archive::{ArchiveLine, LogName, Point, names};
use std::collections::BTreeMap;

/// The objects of one timeline.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stored {
    pub(super) first_base: Option<Point>,
    /// The newest base or log entry.
    pub(super) end: Option<Point>,
}

pub(super) type Contents = BTreeMap<ArchiveLine, Stored>;

/// What is in the bucket now.
pub(super) fn current(bucket: &SimBucket) -> Result<Contents> {
    let listing = bucket.objects.list(None).try_collect::<Vec<ObjectMeta>>();
    let listing = listing.now_or_never().context("the listing isn't ready")?;
    Ok(of(listing?.into_iter().map(|it| it.location)))
}

/// What has ever been written to the bucket, even if it was deleted since.
pub(super) fn ever(bucket: &SimBucket) -> Contents {
    of(bucket.written().into_iter().map(|(_, path)| path))
}

fn of(paths: impl Iterator<Item = Path>) -> Contents {
    let mut contents = Contents::new();
    for path in paths {
        let mut parts = path.as_ref().split('/');
        let Some(line) = parts.find_map(|part| part.parse::<ArchiveLine>().ok()) else {
            continue;
        };
        let stored = contents.entry(line).or_default();
        let chapter = parts.next().and_then(names::parse_chapter);
        let Some((chapter, name)) = chapter.zip(parts.next()) else {
            continue;
        };
        let base = (name == names::BASE).then_some(chapter);
        let log = LogName::parse(chapter, name).map(|log| log.end);
        stored.first_base = stored.first_base.into_iter().chain(base).min();
        stored.end = stored.end.max(base).max(log);
    }
    contents
}
